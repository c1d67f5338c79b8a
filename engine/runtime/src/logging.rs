//! The engine's logging macros: `error!`, `warn!`, `info!` and `debug!`.
//!
//! They take a format string and emit a `tracing` event whose message is a single line of bounded
//! length. Messages often quote a client, so they are sanitised here, before any subscriber sees
//! them. The engine does not use the event macros of `tracing` directly.

use std::fmt;

#[doc(hidden)]
pub use tracing;

use crate::printable::{escape, shorten};

const MESSAGE_CHARACTERS_MAX: usize = 1_200;

/// Escapes and shortens a message. It is public only for the macros.
#[doc(hidden)]
pub fn sanitise(message: fmt::Arguments<'_>) -> String {
    escape(&shorten(&message.to_string(), MESSAGE_CHARACTERS_MAX)).into_owned()
}

/// The message is formatted only if a subscriber wants the event.
#[doc(hidden)]
#[macro_export]
macro_rules! log_at {
    ($level:ident, $($message:tt)+) => {
        $crate::logging::tracing::event!(
            $crate::logging::tracing::Level::$level,
            "{}",
            $crate::logging::sanitise(format_args!($($message)+))
        )
    };
}

/// Logs a sanitised message at level ERROR.
#[macro_export]
macro_rules! error {
    ($($message:tt)+) => { $crate::log_at!(ERROR, $($message)+) };
}

/// Logs a sanitised message at level WARN.
#[macro_export]
macro_rules! warn {
    ($($message:tt)+) => { $crate::log_at!(WARN, $($message)+) };
}

/// Logs a sanitised message at level INFO.
#[macro_export]
macro_rules! info {
    ($($message:tt)+) => { $crate::log_at!(INFO, $($message)+) };
}

/// Logs a sanitised message at level DEBUG.
#[macro_export]
macro_rules! debug {
    ($($message:tt)+) => { $crate::log_at!(DEBUG, $($message)+) };
}
