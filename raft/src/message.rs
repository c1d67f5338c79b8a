//! The messages between peers.
//!
//! A message carries its term but not its sender, which the connection identifies.

pub(crate) mod codec;

use bytes::Bytes;

use crate::entry::Entry;
use crate::{EntryId, LogIndex, Term};

/// One message between two nodes of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would grant a vote, without changing its state (thesis, 9.6).
    PreVote {
        /// The term in which the sender would campaign: its own plus one.
        term: Term,
        /// The last entry of its log.
        last: EntryId,
    },
    /// The response to a [`Message::PreVote`].
    PreVoteReply {
        /// The requested term if granted. Otherwise the receiver's own term, so that a node with a
        /// stale term learns the current one.
        term: Term,
        /// Whether the vote would be granted.
        granted: bool,
    },
    /// Requests a vote (Raft paper, 5.2). Sent once the sender's own vote is durable.
    Vote {
        /// The term of the election.
        term: Term,
        /// The last entry of the candidate's log.
        last: EntryId,
        /// The election is part of a leadership transfer, so voters grant it even if they have a
        /// current leader.
        by_transfer: bool,
    },
    /// The response to a [`Message::Vote`]. Sent once the vote is durable.
    VoteReply {
        /// The term of the voter.
        term: Term,
        /// Whether the vote was granted.
        granted: bool,
    },
    /// Zero or more entries from the leader (Raft paper, 5.3). They may not be durable on the
    /// leader yet, because it writes its own copy concurrently (thesis, 10.2.1).
    Append {
        /// The term of the leader.
        term: Term,
        /// The entry just before the first one.
        prev: EntryId,
        /// The leader's commit index. It may be beyond the entries of this message.
        commit: LogIndex,
        /// The index up to which all voters and standbys are known to have a durable log. It is a
        /// hint for cache eviction and log compaction, and never above the commit index.
        matched_by_all: LogIndex,
        /// Contiguous, starting right after `prev`.
        entries: Vec<Entry>,
    },
    /// The response to a [`Message::Append`]. An acceptance is sent once the entries are durable.
    AppendReply {
        /// The term of the follower.
        term: Term,
        /// Whether the entries were accepted.
        result: AppendResult,
    },
    /// Asserts leadership. It has no entries, and the receiver does not check its log.
    Heartbeat {
        /// The term of the leader.
        term: Term,
        /// The commit index, limited to the entries that are known to match on this follower.
        commit: LogIndex,
        /// The index up to which all voters and standbys are known to have a durable log: a hint,
        /// as in an append.
        matched_by_all: LogIndex,
        /// Increases with each round. An echo proves that the sender was still the leader after the
        /// round began.
        round: u64,
    },
    /// The response to a [`Message::Heartbeat`].
    HeartbeatReply {
        /// The term of the follower.
        term: Term,
        /// The round of the heartbeat. A leader of an older term gets 0, which confirms nothing,
        /// because no read waits for that round.
        round: u64,
        /// The follower's free disk space in bytes, as its caller last reported it.
        room_bytes: u64,
    },
    /// Makes the target of a leadership transfer campaign immediately (thesis, 3.10).
    TimeoutNow {
        /// The term of the leader.
        term: Term,
    },
    /// Notifies a node that it was removed from the cluster. It is sent when the removal is
    /// committed, and whenever that node contacts a member. The receiver ignores it if it knows a
    /// newer configuration.
    Removed {
        /// The term of the sender.
        term: Term,
        /// A committed entry as of which the receiver is not a member.
        commit: EntryId,
    },
    /// A message between the state machines above Raft, which shares Raft's links. The caller
    /// handles it; Raft drops it.
    Application {
        /// The term of the sender.
        term: Term,
        /// Opaque to Raft.
        body: Bytes,
    },
    /// A follower's request for the index that its linearizable reads must see (thesis, 6.4).
    ReadIndex {
        /// The term of the follower.
        term: Term,
        /// Identifies the request, also across restarts of the follower.
        request: u64,
    },
    /// The response to a [`Message::ReadIndex`], once the leadership is confirmed.
    ReadIndexReply {
        /// The term of the leader, and of the entry at `commit`.
        term: Term,
        /// The request.
        request: u64,
        /// The commit index at some moment after the request arrived.
        commit: LogIndex,
    },
}

impl Message {
    /// The term in the message.
    pub const fn term(&self) -> Term {
        match self {
            Message::PreVote { term, .. }
            | Message::PreVoteReply { term, .. }
            | Message::Vote { term, .. }
            | Message::VoteReply { term, .. }
            | Message::Append { term, .. }
            | Message::AppendReply { term, .. }
            | Message::Heartbeat { term, .. }
            | Message::HeartbeatReply { term, .. }
            | Message::TimeoutNow { term }
            | Message::Removed { term, .. }
            | Message::Application { term, .. }
            | Message::ReadIndex { term, .. }
            | Message::ReadIndexReply { term, .. } => *term,
        }
    }
}

/// A follower's result for an [`Message::Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendResult {
    /// The follower's log equals the leader's up to this index, durably.
    Accepted {
        /// The last index that the message verified.
        match_index: LogIndex,
    },
    /// The follower has a different entry at the message's `prev`, or none.
    Rejected {
        /// The index of the message's `prev`, which distinguishes a late reply from a current one.
        prev_index: LogIndex,
        /// Where the logs may still agree.
        conflict: Conflict,
    },
    /// A rejection by a follower whose log was corrupt, and may lack entries that it accepted
    /// earlier.
    Damaged {
        /// The index of the message's `prev`.
        prev_index: LogIndex,
        /// Where the logs may still agree.
        conflict: Conflict,
    },
}

/// A follower's hint after a rejection, with which the leader backs up one term per round.
///
/// The logs cannot agree above `index`. If the leader has no entry of `term` there, they cannot
/// agree at or above `first` either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The lower of the rejected index and the follower's last index.
    pub index: LogIndex,
    /// The follower's term at `index`.
    pub term: Term,
    /// The first index of that term in the follower's log; 0 for an empty log.
    pub first: LogIndex,
}
