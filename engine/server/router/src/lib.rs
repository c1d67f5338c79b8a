//! The session layer, between Ringlite's front ends and its shards.
//!
//! It routes each request to the leader, retries it after a leader change, and makes sure that a
//! write is applied exactly once. Front ends only translate their protocol.
//!
//! | type | role |
//! |---|---|
//! | [`Router`] | the entry point of a node: finds a database's shard |
//! | [`machine`] | all decisions about a session's calls, without IO |
//! | [`Route`] | the way to the leader, for a request without a session |
//! | [`NodeSession`], [`Transaction`] | stateful sessions, for the Rust API and the bindings |
//! | [`ReadTransaction`] | queries that stream their rows from the leader |
//! | [`ChangeReader`] | a consumer of a database's change stream |
//! | [`BatchRunner`] | stateless batches of statements, for HTTP |
//! | [`ClientSession`] | a session over a connection, for the shell |
//! | [`ExclusiveSession`] | a session of one asynchronous caller, with or without a node |
//! | [`NetworkSession`] | a blocking session without a node or threads, which survives a fork |
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

#[macro_use(mutation)]
extern crate ringlite_raft;
#[macro_use]
extern crate ringlite_os;

mod administration;
mod batches;
mod borrowed_transaction;
mod calls;
mod cancellation;
mod changes;
mod client_session;
mod closures;
mod exclusive;
mod leader_connection;
mod linked_client;
mod local_session;
pub mod machine;
mod network_session;
mod read_transaction;
mod reads;
mod remote_session;
mod route;
mod router;
mod scope;
mod session;
mod shard_client;
mod shortcut;
mod transaction;
mod wire_session;
mod workers;
mod write_queue;

pub use batches::{
    BatchAdmission, BatchLevel, BatchMemory, BatchResults, BatchRunner, DedicatedSession,
    StreamSession, errors, only_selects,
};
pub use borrowed_transaction::BorrowedTransaction;
pub use changes::{
    ChangeReader, ChangeStart, Polled, StreamProgress, WatchedDatabase, on_worker, poll_until,
};
pub use client_session::{ClientSession, RequestFailure};
pub use closures::Connection;
pub use exclusive::ExclusiveSession;
pub use machine::{Attempted, Failure, RecordedSettings, WriteId};
pub use network_session::{NetworkInterrupter, NetworkSession, Target};
pub use read_transaction::ReadTransaction;
pub use reads::RESULT_BYTES_MAX;
pub use route::{Route, Step};
pub use router::Router;
pub use session::{InterruptHandle, NodeSession};
pub use shard_client::{BackupStream, ShardClient};
pub use shortcut::Shortcut;
pub use transaction::Transaction;
pub use workers::Mode;
