//! The outcome of running a statement without its session.

use ringlite_types::Result;

/// The outcome of an attempt to run a statement directly on one of this node's connections, which
/// saves the handoff to the shard's event loop or to the leader.
#[derive(Debug)]
#[must_use]
pub enum Shortcut<T> {
    /// The statement has this result, and must not run again.
    Taken(Result<T>),
    /// The attempt had no effect. The session has to run the statement.
    Unavailable,
}
