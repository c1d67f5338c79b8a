//! A client's session, which follows the leader. It retries requests after a leader change, makes
//! sure that a write takes effect exactly once, and restores the session's state.
//!
//! | item | role |
//! |---|---|
//! | [`machine`] | all decisions about a session's calls, without IO |
//! | [`Calls`] | performs the machine's actions with a [`Transport`] |
//! | [`RemoteSession`] | the transport over a link. The other one, in process, is the router's |
//! | [`ClientSession`] | a session of a process without a node, for asynchronous callers |
//! | [`BlockingSession`] | the same without threads, which survives a fork |
//! | [`ExclusiveSession`] | a session of one asynchronous caller, with or without a node |
//!
//! Applications use the crates `ringlite` and `ringlite-client`. This one has no stable API.

#![forbid(unsafe_code)]

#[macro_use]
extern crate ringlite_os;
#[macro_use(mutation)]
extern crate ringlite_types;

mod blocking_session;
mod calls;
mod client;
mod connect_error;
mod exclusive;
pub mod machine;
mod remote_session;
mod scope;
mod side_session;
mod target;
pub mod workers;

pub use blocking_session::{BlockingSession, Interrupter};
pub use calls::{Calls, Outgoing, Transport};
pub use client::{ClientSession, Cluster};
pub use exclusive::{ExclusiveSession, Replying};
pub use remote_session::{RemoteSession, Upstream};
pub use scope::{Scope, batched_query, is_read};
pub use side_session::SideSession;
pub use target::Target;
