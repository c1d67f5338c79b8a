//! The end of a link that sends the requests: a follower, or a client without a node.

use ringlite_protocol::link::Link;
use ringlite_types::Error;

/// What a [`LinkSession`](super::LinkSession) needs from the owner of its link.
pub trait LinkEnd: Send + Sync {
    /// The link.
    fn link(&self) -> &Link;

    /// A number that no other session on the link has had.
    fn new_session_number(&self) -> u64;

    /// The term in which this node follows the leader, or 0 for a client.
    fn term(&self) -> u64;

    /// Why the leader has rejected the link, if another attempt would not help.
    fn rejection(&self) -> Option<&Error>;

    /// A response has reported that this index includes its commits.
    fn acknowledge(&self, index: u64);

    /// A response has shown that the other end has lost the leadership. A follower learns that from
    /// Raft instead.
    fn note_not_leader(&self) {}
}
