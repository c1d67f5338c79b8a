//! The public API for a node that is embedded in an application.

mod closures;
mod database;
pub(crate) mod extensions;
mod lent_session;
mod node;
mod on_thread;
mod open_transaction;
mod parameters;
mod params;
mod requests;
mod row_as;
mod rows;
mod session;
mod statement_text;
mod statements;
mod transaction;
mod tx;
mod write_turns;

pub use database::Database;
pub use node::{Node, NodeBuilder, NodeError};
pub(crate) use node::{Remote, StopStep};
pub use open_transaction::OpenTransaction;
pub use parameters::{Parameters, ToValue};
#[cfg(fuzzing)]
pub(crate) use params::placeholders::assert_as_sqlite;
pub use params::{Given, Params};
pub use row_as::from_sql;
pub use rows::{ColumnIndex, Row, Rows};
pub use session::InterruptHandle;
#[cfg(fuzzing)]
pub(crate) use statement_text::assert_kind_as_sqlite;
pub use statement_text::{StatementKind, StatementText};
pub use statements::{Prepared, Statements};
pub use transaction::Transaction;
pub use tx::Tx;
