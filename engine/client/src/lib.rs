//! A client for Ringlite, a replicated SQLite. It connects to a running cluster, and builds without
//! the server. The crate `ringlite` re-exports all of it, and can also run a node.
//!
//! ```no_run
//! # async fn example() -> ringlite_client::Result<()> {
//! let nodes = ["10.0.0.1:9001".to_owned(), "10.0.0.2:9001".to_owned()];
//! let mut client = ringlite_client::AsyncClient::connect(&nodes, "shop").await?;
//! client.execute("INSERT INTO orders (item) VALUES (?)", ["tea"]).await?;
//! let items: Vec<String> = client.query_as("SELECT item FROM orders", ()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`AsyncClient`] follows the leader, and runs each write exactly once. The blocking [`Client`]
//! speaks dqlite's protocol, and is meant for administration.

#![forbid(unsafe_code)]

mod async_client;
mod batch;
mod params;
mod procedure;
mod row_as;
mod rows;

pub use async_client::{AsyncClient, RowStream};
pub use batch::{Batch, BatchError, BatchResult};
pub use params::to_value::ToValue;
pub use params::{Given, Params};
pub use procedure::{Procedure, ProcedureError};
pub use ringlite_os::tls::{TlsError, TlsFiles};
pub use ringlite_protocol::backup_head::BackupHead;
pub use ringlite_protocol::position::Position;
pub use ringlite_protocol::read_level::ReadLevel;
pub use ringlite_types::{
    CODE_CHANGES_DIFFER, CODE_NO_PROCEDURE, CODE_NOT_LEADER, CODE_OUTCOME_UNKNOWN, CODE_STATE_LOST,
    Column, ColumnKind, Error, ErrorKind, Executed, Result, RowBatch, Value,
};
pub use ringlite_wire::{Client, ClientError, ClientOptions};
pub use row_as::from_sql;
pub use rows::{ColumnIndex, Row, Rows};
/// The version of rusqlite that Ringlite uses, for [`rusqlite::types::FromSql`] and related traits.
pub use rusqlite;

/// The arguments and results of the blocking [`Client`].
pub mod client {
    pub use ringlite_wire::{
        DatabaseDigest, Executed, Leader, PreparedStatement, RestoreSource, TriedAddress,
    };
}

/// Types of dqlite's protocol that [`Client`] takes or returns.
pub mod wire {
    pub use ringlite_protocol::{DatabaseEntry, Role, ServerEntry, WireError};
}
