//! The public API for a node that is embedded in an application.

#![forbid(unsafe_code)]

mod async_client;
mod autocommit;
mod changes;
mod closures;
mod database;
mod migrations;
mod node;
mod on_thread;
mod open_transaction;
mod params;
mod row_as;
mod rows;
mod statement_text;
mod statements;
mod tx;

pub use async_client::{AsyncClient, RowStream};
pub use changes::{ChangeStream, Changes};
pub use database::Database;
pub use node::{Node, NodeBuilder};
pub use open_transaction::OpenTransaction;
#[cfg(feature = "fuzzing")]
pub use params::placeholders::assert_as_sqlite;
pub use params::to_value::ToValue;
pub use params::{Given, Params};
#[doc(hidden)]
pub use ringlite_types::Value;
pub use row_as::from_sql;
pub use rows::{ColumnIndex, Row, Rows};
#[cfg(feature = "fuzzing")]
pub use statement_text::assert_kind_as_sqlite;
pub use statement_text::{StatementKind, StatementText};
pub use statements::{Prepared, Statements};
pub use tx::Tx;
