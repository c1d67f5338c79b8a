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
pub use ringlite_client::{
    AsyncClient, BackupHead, Batch, BatchError, BatchResult, CODE_CHANGES_DIFFER,
    CODE_NO_PROCEDURE, CODE_NOT_LEADER, CODE_OUTCOME_UNKNOWN, CODE_STATE_LOST, Client, ClientError,
    ClientOptions, Column, ColumnIndex, ColumnKind, Error, ErrorKind, Executed, Given, Params,
    Position, Procedure, ProcedureError, ReadLevel, Result, Row, RowBatch, RowStream, Rows,
    TlsError, TlsFiles, ToValue, Value, from_sql, params, rusqlite, wire,
};
pub use ringlite_embedded::{
    ChangeStream, Changes, Database, Node, NodeBuilder, OpenTransaction, Prepared, Statements, Tx,
};
pub use ringlite_log::StorageError;
pub use ringlite_node::startup::NodeError;
pub use ringlite_router::{ChangeStart, InterruptHandle};
pub use ringlite_sql::functions::{Aggregate, Function, FunctionError, FunctionResult};
pub use ringlite_types::{ShardPlace, shard_of};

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
    pub use ringlite_client::client::*;
    pub use ringlite_router::SourceFile;
}

/// The rqlite-compatible HTTP API, with metrics and health checks.
pub mod http {
    pub use ringlite_http::NotReady;

    /// Starts serving the HTTP API on the node's ports, until the node stops. Call it once per
    /// node.
    ///
    /// ```no_run
    /// let node = ringlite::Node::builder("data").listen("127.0.0.1:9001").start()?;
    /// ringlite::http::serve(&node)?;
    /// node.wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn serve(node: &crate::Node) -> std::io::Result<()> {
        let (node, router) = node.internals();
        ringlite_http::serve(node, router)
    }

    /// The node's metrics in Prometheus's text format, for a route of the application. It needs no
    /// [`serve`], and works with any async runtime. The metrics name all databases.
    pub async fn metrics(node: &crate::Node) -> String {
        ringlite_http::metrics(node.internals().0.handle()).await
    }

    /// The check of `/readyz`, for a route of the application. It needs no [`serve`], and works
    /// with any async runtime.
    ///
    /// # Errors
    /// The node does not serve requests, neither locally nor by forwarding them.
    pub async fn readiness(node: &crate::Node) -> Result<(), NotReady> {
        ringlite_http::readiness(node.internals().0.handle()).await
    }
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
