//! Ringlite is an embeddable SQLite, replicated with Raft.
//!
//! Unmodified SQLite runs on a VFS that keeps the write-ahead log (WAL) in memory. Raft replicates
//! the pages that each transaction changes. A commit is acknowledged only when it is durable on a
//! quorum, which is a majority of the voters.
//!
//! ```no_run
//! use ringlite::{Node, Statements};
//!
//! let node = Node::builder("data").start()?;
//! let database = node.database("app")?;
//! database.execute("CREATE TABLE IF NOT EXISTS accounts (name TEXT, balance INTEGER)", ())?;
//! database.write(|tx| {
//!     tx.execute("INSERT INTO accounts VALUES (?, ?)", ("Ada", 70))?;
//!     tx.execute("INSERT INTO accounts VALUES (?, ?)", ("Bob", 30))
//! })?;
//! let accounts: Vec<(String, i64)> = database.query_as("SELECT * FROM accounts", ())?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to start
//!
//! | task | API |
//! |---|---|
//! | run a node in this process | [`Node`], configured with [`NodeBuilder`] |
//! | run SQL on it | [`Database`], with [`Params`] and [`Row`] |
//! | run a transaction | [`Database::write`], [`Database::read`], [`Database::begin`] |
//! | migrate its schema | [`Database::migrate`] |
//! | reuse code for rusqlite | [`Tx::with_connection`] |
//! | define SQL functions and collations | [`Function`] |
//! | follow changes | [`Database::changes`], [`Database::wait_for_change`] |
//! | run a job on one node | a lease: see `docs/guides/job-leases.md` |
//! | choose the consistency of a read | [`ReadLevel`], [`Position`] |
//! | handle errors and retries | [`Error`] |
//! | connect to a cluster over the network | [`AsyncClient`], or the blocking [`Client`] |
//! | enable TLS and authentication | [`TlsFiles`] |
//! | serve the HTTP API | [`http::serve`] |
//!
//! Blocking methods of [`Node`], [`Database`] and the transaction types have `_async` variants,
//! which work with any async runtime.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod internals;

pub use ringlite_changes::{
    Change, ChangeBatch, ChangeCursor, ChangedRow, ChangedTable, InvalidCursor,
};
pub use ringlite_embedded::{
    AsyncClient, ChangeStream, Changes, ColumnIndex, Database, Given, Node, NodeBuilder,
    OpenTransaction, Params, Prepared, Row, RowStream, Rows, Statements, ToValue, Tx, from_sql,
    params,
};
pub use ringlite_log::StorageError;
pub use ringlite_node::startup::NodeError;
pub use ringlite_os::tls::{TlsError, TlsFiles};
pub use ringlite_protocol::backup_head::BackupHead;
pub use ringlite_protocol::position::Position;
pub use ringlite_protocol::read_level::ReadLevel;
pub use ringlite_router::{ChangeStart, InterruptHandle};
pub use ringlite_sql::functions::{Aggregate, Function, FunctionError, FunctionResult};
pub use ringlite_types::{
    CODE_NOT_LEADER, CODE_OUTCOME_UNKNOWN, CODE_STATE_LOST, Column, ColumnKind, Error, ErrorKind,
    Result, RowBatch, ShardPlace, Value, shard_of,
};
pub use ringlite_wire::{Client, ClientError, ClientOptions};
/// The version of rusqlite that Ringlite uses, for [`rusqlite::types::FromSql`] and related traits.
pub use rusqlite;

/// The `ringlite` command.
#[cfg(feature = "cli")]
pub mod cli {
    pub use ringlite_cli::main;
    #[doc(hidden)]
    pub use ringlite_cli::main_with_allocator;
    #[cfg(feature = "fuzzing")]
    pub use ringlite_cli::{fuzz_events, fuzz_import, fuzz_script};
}

/// The arguments and results of the blocking [`Client`].
pub mod client {
    pub use ringlite_wire::{
        DatabaseDigest, Executed, Leader, PreparedStatement, SourceFile, TriedAddress,
    };
}

/// The rqlite-compatible HTTP API, with metrics and health checks.
pub mod http {
    pub use ringlite_http::serve;
}

/// Types of dqlite's protocol that [`Client`] and [`Node`] take or return.
pub mod wire {
    pub use ringlite_protocol::{DatabaseEntry, Role, ServerEntry, WireError};
}

/// Types that describe a cluster, as found in a node's status and in errors.
pub mod replica {
    pub use ringlite_replica::{MemberStatus, Status};
    pub use ringlite_types::NodeAddress;

    /// Cluster members.
    pub mod member {
        pub use ringlite_entries::Member;
    }

    /// Results of statements.
    pub mod request {
        pub use ringlite_types::Executed;
    }
}
