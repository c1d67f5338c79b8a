//! Ringlite is an embeddable SQLite, replicated with Raft.
//!
//! Unmodified SQLite runs on a VFS that keeps the write-ahead log (WAL) in memory. Raft replicates
//! the pages that each transaction changes. A commit is acknowledged only when it is durable on a
//! quorum, which is a majority of the voters.
//!
//! ```no_run
//! use ringlite::{Node, params};
//!
//! let node = Node::builder("data").start()?;
//! let database = node.database("app")?;
//! database.execute("CREATE TABLE IF NOT EXISTS greeting (text TEXT)", ())?;
//! database.execute("INSERT INTO greeting VALUES (?)", params!["hello"])?;
//! for row in database.query("SELECT text FROM greeting", ())?.iter() {
//!     println!("{}", row.get::<String>(0)?);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to start
//!
//! | task | API |
//! |---|---|
//! | run a node in this process | [`Node`], configured with [`NodeBuilder`] |
//! | run SQL on it | [`Database`], [`Rows`] |
//! | run a transaction | [`Database::write`], [`Database::read`], [`Database::begin`] |
//! | choose the consistency of a read | [`ReadLevel`] |
//! | handle errors and retries | [`Error`] |
//! | connect to a cluster over the network | [`Client`] |
//! | enable TLS and authentication | [`TlsFiles`] |
//! | serve the HTTP API | [`http::serve`] |
//!
//! Blocking methods of [`Node`], [`Database`] and the transaction types have `_async` variants,
//! which work with any async runtime.

/// Whether a bug is switched on: never, except in builds that test the tests.
#[cfg(not(feature = "mutations"))]
macro_rules! mutation {
    ($name:ident) => {
        false
    };
}
#[cfg(feature = "mutations")]
macro_rules! mutation {
    ($name:ident) => {
        ringlite_raft::mutation::is_on(stringify!($name))
    };
}

// First, so that all other modules see its macros.
#[macro_use]
mod log;

mod api;
#[cfg(feature = "cli")]
pub mod cli;
pub mod client;
mod deadline;
mod executor;
pub mod http;
#[doc(hidden)]
pub mod internals;
pub mod local_cluster;
mod machine;
#[allow(missing_docs, reason = "`internals` alone shows what is public in it")]
mod peers;
mod printable;
mod server;
#[allow(missing_docs, reason = "`internals` alone shows what is public in it")]
mod shard;
#[allow(missing_docs, reason = "`internals` alone shows what is public in it")]
mod sql;
mod stages;
mod storage;
mod tls;
mod users;
mod whole_file;
pub mod wire;

pub use api::{
    ColumnIndex, Database, Given, InterruptHandle, Node, NodeBuilder, NodeError, OpenTransaction,
    Parameters, Params, Prepared, Row, Rows, StatementKind, StatementText, Statements, ToValue,
    Transaction, Tx, from_sql,
};
pub use client::{Client, ClientError, ClientOptions};
pub use machine::{cores::cores, probe};
pub use ringlite_replica::rows::{Column, ColumnKind, RowBatch, Value};
pub use ringlite_replica::{
    CODE_NOT_LEADER, CODE_OUTCOME_UNKNOWN, Error, Result, ShardPlace, shard_of,
};
/// The version of rusqlite that Ringlite uses, for [`rusqlite::types::FromSql`] and related traits.
pub use rusqlite;
pub use stages::{Stage, StageTimes};
pub use storage::StorageError;
pub use tls::{TlsError, TlsFiles};
pub use wire::backup_head::BackupHead;
pub use wire::read_level::ReadLevel;

/// Types that describe a cluster, as found in a node's status and in errors.
pub mod replica {
    pub use ringlite_replica::{MemberStatus, NodeAddress, Status};

    /// Cluster members.
    pub mod member {
        pub use ringlite_replica::member::Member;
    }

    /// Results of statements.
    pub mod request {
        pub use ringlite_replica::request::Executed;
    }
}
