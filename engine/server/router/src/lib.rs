//! The router, between a node's front ends and its shards.
//!
//! It takes each request to the leader: to this node's shard, or over the shard's link. Its
//! sessions leave retries to `ringlite-session`. Front ends only translate their protocol.
//!
//! | type | role |
//! |---|---|
//! | [`Router`] | the entry point of a node: finds a database's shard |
//! | [`Route`] | the way to the leader, for a request without a session |
//! | [`NodeSession`], [`Transaction`] | stateful sessions, for the Rust API and the bindings |
//! | [`ReadTransaction`] | queries that stream their rows from the leader |
//! | [`ChangeReader`] | a consumer of a database's change stream |
//! | [`BatchRunner`] | stateless batches of statements, for HTTP |
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

#[macro_use]
extern crate ringlite_os;

mod administration;
mod batches;
mod borrowed_transaction;
mod caller_span;
mod cancellation;
mod changes;
mod closure_session;
mod closures;
mod leader_connection;
mod local_session;
mod mode;
mod read_transaction;
mod reads;
mod route;
mod router;
mod session;
mod shard_client;
mod shortcut;
mod source_file;
mod transaction;

pub use batches::{
    BatchAdmission, BatchLevel, BatchResults, BatchRunner, DedicatedSession, StreamSession, errors,
    only_selects,
};
pub use borrowed_transaction::BorrowedTransaction;
pub use changes::{
    ChangeReader, ChangeStart, Polled, StreamProgress, WatchedDatabase, on_worker, poll_until,
};
pub use closures::Connection;
pub use mode::Mode;
pub use read_transaction::ReadTransaction;
pub use route::{Route, Step};
pub use router::Router;
pub use session::{InterruptHandle, NodeSession};
pub use shard_client::{BackupStream, ShardClient};
pub use shortcut::Shortcut;
pub use source_file::SourceFile;
pub use transaction::Transaction;
