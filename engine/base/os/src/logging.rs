//! The engine's logging macros: `error!`, `warn!`, `info!` and `debug!`.
//!
//! They take a format string and emit a `tracing` event whose message is a single line of bounded
//! length. Messages often quote a client, so they are sanitised here, before any subscriber sees
//! them. Repeated warnings and errors are logged at a bounded rate. The engine does not use the
//! event macros of `tracing` directly.

mod repeats;

use std::fmt;
use std::panic::Location;
use std::sync::{LazyLock, Mutex};
use std::time::Instant;

pub use repeats::RepeatLimit;
#[doc(hidden)]
pub use tracing;

use crate::lock;
use crate::printable::{escape, shorten};

const MESSAGE_CHARACTERS_MAX: usize = 1_200;
/// How often a node logs the same warning in a minute.
const EQUAL_LINES_MAX: u64 = 10;
/// The same for the warnings of one place in the code, each of which may name another database.
const SIMILAR_LINES_MAX: u64 = 1_000;

struct Warnings {
    /// By the hash of the text, which is seeded with the node's span.
    equal: RepeatLimit<u64>,
    similar: RepeatLimit<&'static Location<'static>>,
}

static WARNINGS: LazyLock<Mutex<Warnings>> = LazyLock::new(|| {
    Mutex::new(Warnings {
        equal: RepeatLimit::new(EQUAL_LINES_MAX),
        similar: RepeatLimit::new(SIMILAR_LINES_MAX),
    })
});

/// Escapes and shortens a message. It is public only for the macros.
#[doc(hidden)]
pub fn sanitise(message: fmt::Arguments<'_>) -> String {
    escape(&shorten(&message.to_string(), MESSAGE_CHARACTERS_MAX)).into_owned()
}

/// The line for a warning, or `None` if there have been too many. It is public only for the macros.
#[doc(hidden)]
#[track_caller]
pub fn limit_repeats(message: fmt::Arguments<'_>) -> Option<String> {
    let (line, now) = (sanitise(message), Instant::now());
    let node = tracing::Span::current().id().map_or(0, |id| id.into_u64());
    let key = xxhash_rust::xxh3::xxh3_64_with_seed(line.as_bytes(), node);
    let mut warnings = lock(&WARNINGS);
    let equal = warnings.equal.admit(key, now)?;
    Some(
        match equal + warnings.similar.admit(Location::caller(), now)? {
            0 => line,
            omitted => format!("{line} ({omitted} such lines were omitted)"),
        },
    )
}

/// Like `log_at`, at a bounded rate.
#[doc(hidden)]
#[macro_export]
macro_rules! log_limited_at {
    ($level:ident, $($message:tt)+) => {{
        use $crate::logging::tracing::{Level, event};
        if let Some(line) = $crate::logging::limit_repeats(format_args!($($message)+)) {
            event!(Level::$level, "{line}");
        }
    }};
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
    ($($message:tt)+) => { $crate::log_limited_at!(ERROR, $($message)+) };
}

/// Logs a sanitised message at level WARN.
#[macro_export]
macro_rules! warn {
    ($($message:tt)+) => { $crate::log_limited_at!(WARN, $($message)+) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_warnings_have_a_lower_limit_than_similar_ones() {
        let equal = (0..5_000).filter_map(|_| limit_repeats(format_args!("a test's warning")));
        assert_eq!(equal.count() as u64, EQUAL_LINES_MAX);
        let similar = (0..5_000).filter_map(|it| limit_repeats(format_args!("warning {it}")));
        assert_eq!(similar.count() as u64, SIMILAR_LINES_MAX);
    }
}
