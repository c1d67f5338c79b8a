//! Ringlite: replicated SQLite at the speed of the disk.
//!
//! Unmodified SQLite runs over a VFS that keeps the WAL in memory; what a transaction changed
//! travels as page images through Raft, whose log is written with direct io_uring writes on a
//! pinned core. An acknowledged commit is on the stable storage of a majority.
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
/// SQLite itself, as [`Row::get`] takes what implements [`rusqlite::types::FromSql`].
pub use rusqlite;
pub use stages::{Stage, StageTimes};
pub use storage::StorageError;
pub use tls::{TlsError, TlsFiles};
pub use wire::backup_head::BackupHead;
pub use wire::read_level::ReadLevel;

/// What nodes, and errors, tell of a cluster.
pub mod replica {
    pub use ringlite_replica::{MemberStatus, NodeAddress, Status};

    /// A member of a cluster.
    pub mod member {
        pub use ringlite_replica::member::Member;
    }

    /// The answer to a statement.
    pub mod request {
        pub use ringlite_replica::request::Executed;
    }
}
