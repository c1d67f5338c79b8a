//! The identity of a session.

/// Identifies a session on this node or on the leader, between its opening and its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// On this node's shard.
    Local(u64),
    /// On another node.
    Remote(u64),
}
