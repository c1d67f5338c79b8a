//! Shares a leader's uplink among its links.

use std::time::{Duration, Instant};

use ringlite_raft::{LogIndex, MemberRole, NodeId};
use ringlite_replica::Replica;

const RANK_EVERY: Duration = Duration::from_millis(100);
/// Standbys yield for this long after a commit, since another is likely to follow.
const ACTIVE_FOR: Duration = Duration::from_secs(1);

/// The priority of the bulk data of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// The peer is a voter, or there are no commits that the link could delay. A lagging voter does
    /// not yield: the quorum may need it at any moment.
    Normal,
    /// The link uses the spare capacity, and pauses while the quorum has a backlog.
    Standby,
}

/// The recent history of the commit index, from which priorities follow.
#[derive(Default)]
pub(super) struct Ranking {
    ranked_at: Option<Instant>,
    commit: LogIndex,
    /// When the log last had entries that the previous ranking had not seen committed.
    active_at: Option<Instant>,
}

impl Ranking {
    /// Returns the priority of each node, unless the last ranking is recent.
    pub(super) fn update(
        &mut self,
        replica: &Replica,
        now: Instant,
    ) -> Option<impl Fn(NodeId) -> Priority + use<>> {
        if self.ranked_at.is_some_and(|at| now - at < RANK_EVERY) {
            return None;
        }
        self.ranked_at = Some(now);
        let status = replica.consensus();
        if std::mem::replace(&mut self.commit, status.commit) < status.last {
            self.active_at = Some(now);
        }
        let is_active = self.active_at.is_some_and(|at| now - at < ACTIVE_FOR);
        let peers = replica.peer_statuses();
        let voters = peers.filter(|peer| peer.role == MemberRole::Voter);
        let voters: Vec<NodeId> = voters.map(|voter| voter.id).collect();
        Some(move |id| priority(id, &voters, is_active))
    }
}

fn priority(id: NodeId, other_voters: &[NodeId], is_active: bool) -> Priority {
    if is_active && !other_voters.is_empty() && !other_voters.contains(&id) {
        Priority::Standby
    } else {
        Priority::Normal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_standbys_yield_and_only_while_commits_need_the_uplink() {
        let voters = [NodeId(1), NodeId(2)];
        assert_eq!(priority(NodeId(2), &voters, true), Priority::Normal);
        assert_eq!(priority(NodeId(3), &voters, true), Priority::Standby);
        assert_eq!(priority(NodeId(3), &voters, false), Priority::Normal);
        assert_eq!(priority(NodeId(3), &[], true), Priority::Normal);
    }
}
