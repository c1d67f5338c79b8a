//! The reasons for which Raft rejects a request. A rejected request changes nothing.

use crate::membership::ConfigurationError;
use crate::{LogIndex, NodeId, Term};

/// This replica is not the leader, so nothing was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node is not the leader{}", leader_clause(.leader))]
pub struct NotLeader {
    /// The leader, if known.
    pub leader: Option<NodeId>,
}

fn leader_clause(leader: &Option<NodeId>) -> String {
    match leader {
        Some(leader) => format!("; {leader} is"),
        None => String::new(),
    }
}

/// Why a proposal was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This replica is not the leader.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// Leadership is being transferred. If that fails, proposals are accepted again within one
    /// election timeout.
    #[error("leadership is being transferred to {to}")]
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
}

/// Why a member is not eligible to become a voter or the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unfit {
    /// It has not responded within the shortest election timeout.
    #[error("{id} has not responded for {silent_ticks} ticks")]
    Silent {
        /// The member.
        id: NodeId,
        /// For how long, in ticks.
        silent_ticks: u32,
    },
    /// It lacks too much of the log.
    #[error("{id} has the log only up to {matched} of {last}: let it catch up first")]
    Lagging {
        /// The member.
        id: NodeId,
        /// The index up to which its log is known to be durable.
        matched: LogIndex,
        /// The end of the leader's log.
        last: LogIndex,
    },
}

/// Why a membership change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// This replica is not the leader.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// No entry of this leader's term is committed yet. Until then, an earlier leader's uncommitted
    /// change may still take effect (Ongaro, raft-dev, 2015).
    #[error("this node has only just become leader: retry when it is serving")]
    NotServing,
    /// Only one change can be in progress at a time.
    #[error("the membership change at {index} is not committed yet: retry later")]
    InProgress {
        /// The index of that change.
        index: LogIndex,
    },
    /// Leadership is being transferred.
    #[error("leadership is being transferred to {to}: retry at the new leader")]
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// The member cannot vote yet.
    #[error("the member cannot be made a voter: {0}")]
    Unfit(#[from] Unfit),
    /// The change is invalid.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
}

/// Why a leadership transfer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This replica is not the leader.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// Another transfer is in progress.
    #[error("leadership is already being transferred to {to}")]
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// Only another voter can lead.
    #[error("{to} is not another voter of this cluster")]
    NotAVoter {
        /// The target of the transfer.
        to: NodeId,
    },
    /// No other voter is eligible to lead.
    #[error("no other voter is reachable and up to date")]
    Nobody,
    /// The chosen voter is not eligible to lead.
    #[error("leadership cannot be transferred: {0}")]
    Unfit(#[from] Unfit),
}

/// Why a snapshot cannot be installed, at least not now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InstallError {
    /// This replica is the leader or a candidate.
    #[error("this node is not a follower")]
    NotAFollower,
    /// The log already covers the snapshot, so installing it would add nothing and could lose
    /// entries. Discard the snapshot.
    #[error("this node already has the log up to {base}")]
    NotNeeded {
        /// The last index that the snapshot covers.
        base: LogIndex,
    },
    /// The hard state must first be durable at the snapshot's term. Otherwise a crash after the
    /// installation would leave a log that is ahead of it. The next heartbeat advances it: retry
    /// then.
    #[error(
        "the snapshot ends in {snapshot}, and this node's hard state is not yet durable in that \
         term"
    )]
    TermNotDurable {
        /// The term of the last entry that the snapshot covers.
        snapshot: Term,
    },
    /// Another snapshot is being installed.
    #[error("a snapshot up to {base} is already being installed")]
    Installing {
        /// The last index that it covers.
        base: LogIndex,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_sentences() {
        let leader = Some(NodeId(2));
        let not_leader = NotLeader { leader };
        assert_eq!(not_leader.to_string(), "this node is not the leader; n2 is");
        let no_leader = ProposeError::from(NotLeader { leader: None });
        assert_eq!(no_leader.to_string(), "this node is not the leader");
        let lagging = Unfit::Lagging {
            id: NodeId(3),
            matched: LogIndex(4),
            last: LogIndex(90),
        };
        assert_eq!(
            ChangeError::from(lagging).to_string(),
            "the member cannot be made a voter: n3 has the log only up to i4 of i90: let it catch \
             up first"
        );
    }
}
