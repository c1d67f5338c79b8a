//! What Ringlite's libraries for C and for Python have in common: a node that is set up by the
//! names of its settings, connections with one transaction at a time, errors in a few kinds, and
//! the lines of the log. Each library only translates these into its language.

#![forbid(unsafe_code)]

mod connection;
mod error;
pub mod log;
mod node;
mod process;
mod settings;
mod waiting;

pub use connection::{Connection, Interrupter};
pub use error::{Error, ErrorKind, Result};
pub use node::Node;
pub use process::{OfProcess, check_process};
pub use settings::Settings;
pub use waiting::Waiting;

/// The version of Ringlite.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
