//! The API of a node that is embedded in an application: [`Node`] and [`Database`]. Applications
//! use it through the `ringlite` crate.

#![forbid(unsafe_code)]

mod autocommit;
mod batches;
mod changes;
mod closures;
mod database;
mod migrations;
mod node;
mod on_thread;
mod open_transaction;
mod procedures;
mod registry;
mod statements;
mod tx;

pub use changes::{ChangeStream, Changes};
pub use database::Database;
pub use node::{Node, NodeBuilder};
pub use open_transaction::OpenTransaction;
pub use statements::{Prepared, Statements};
pub use tx::Tx;
