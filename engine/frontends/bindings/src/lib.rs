//! The shared core of the C and Python bindings: a node configured by setting names, connections
//! with one transaction at a time, error categories, and logging. Each binding only adapts these to
//! its language.

#![forbid(unsafe_code)]

mod backend;
mod connection;
mod error;
pub mod log;
mod losses;
mod node;
mod process;
mod settings;
mod waiting;

pub use connection::{BatchError, BatchStatement, Connection, Interrupter};
pub use error::{Error, ErrorKind, Result};
pub use losses::Losses;
pub use node::Node;
pub use process::{OfProcess, check_process};
pub use ringlite_changes::{Change, ChangeBatch, ChangedRow, ChangedTable};
pub use ringlite_client::{
    BatchResult, CODE_CHANGES_DIFFER, CODE_STATE_LOST, Column, Position, ReadLevel, Rows, Value,
};
pub use ringlite_embedded::Changes;
pub use ringlite_router::ChangeStart;
pub use ringlite_sql::functions::{Aggregate, Function, FunctionResult};
pub use settings::Settings;
pub use waiting::Waiting;

/// The version of Ringlite.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
