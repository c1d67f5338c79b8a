//! A session with one asynchronous caller, with or without a node.

use std::pin::Pin;
use std::task::{Context, Waker};

use ringlite_types::pragmas::Settings;
use ringlite_types::{Reply, Result, SessionOptions, Work};

use crate::calls::Calls;
use crate::scope::Scope;

/// The future of a call.
pub type Replying<'a> = Pin<Box<dyn Future<Output = Result<Reply>> + Send + 'a>>;

/// A session that runs one request at a time: on a node of this process, or over the network.
pub trait ExclusiveSession: Send + Sync {
    /// The state of its calls.
    fn calls(&self) -> &Calls;

    /// Its databases and options.
    fn scope(&self) -> &Scope;

    /// A new session on the same databases. It takes no round trip.
    fn fork_boxed(&self, options: SessionOptions, settings: Settings) -> Box<dyn ExclusiveSession>;

    /// Runs SQL text on the leader, exactly once. Dropping the future cancels a read.
    ///
    /// # Errors
    /// SQLite's, `NotLeader` if nothing was committed, and `OutcomeUnknown`.
    fn call(&self, work: Work) -> Replying<'_>;

    /// Cancels the running statement.
    fn interrupt(&self);

    /// Whether the caller has a transaction to end, as far as the returned results show.
    fn in_transaction(&self) -> bool;

    /// Whether a session that has run its calls has ended, as far as is known without a request.
    fn is_lost(&self) -> bool;

    /// Ends a query with unread rows, so that it releases its snapshot.
    fn end_query(&self) {
        // The first poll sends the request.
        let mut end = self.call(Work::Interrupt);
        drop(end.as_mut().poll(&mut Context::from_waker(Waker::noop())));
    }
}
