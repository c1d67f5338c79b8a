//! How the links of a leader share its uplink.

use std::time::{Duration, Instant};

use ringlite_raft::{LogIndex, MemberRole, NodeId, PeerStatus};
use ringlite_replica::Replica;

const RANK_EVERY: Duration = Duration::from_millis(100);
/// A voter that lacks what was committed one to two periods ago is catching up.
const LAG_PERIOD: Duration = Duration::from_secs(1);

/// The priority of the bulk data of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// Commits may be waiting for it, or there are no commits that it could delay.
    Normal,
    /// A lagging voter. It uses the spare capacity, but gets an equal share of a saturated uplink:
    /// if it fell behind without bound, the cluster would not tolerate a failure.
    CatchingUp,
    /// No voter. It uses the spare capacity, and pauses while the quorum has a backlog.
    Standby,
}

/// The recent history of the commit index, from which priorities follow.
#[derive(Default)]
pub(super) struct Ranking {
    ranked_at: Option<Instant>,
    sampled_at: Option<Instant>,
    /// The commit index at the last two samples, the older one first.
    commits: [LogIndex; 2],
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
        if self.sampled_at.is_none_or(|at| now - at >= LAG_PERIOD) {
            self.sampled_at = Some(now);
            self.commits = [self.commits[1], status.commit];
        }
        let peers: Vec<PeerStatus> = replica.peer_statuses().collect();
        let old_commit = self.commits[0];
        Some(move |id| priority(id, &peers, old_commit, status.last))
    }
}

fn priority(id: NodeId, peers: &[PeerStatus], old_commit: LogIndex, last: LogIndex) -> Priority {
    let mut voters = peers.iter().filter(|peer| peer.role == MemberRole::Voter);
    if last == old_commit || voters.clone().next().is_none() {
        return Priority::Normal;
    }
    match voters.find(|voter| voter.id == id) {
        Some(voter) if voter.matched >= old_commit => Priority::Normal,
        Some(_) => Priority::CatchingUp,
        None => Priority::Standby,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_yield_only_while_commits_need_the_uplink() {
        use Priority::{CatchingUp, Normal, Standby};
        let peer = |id, role, matched| PeerStatus {
            id: NodeId(id),
            role,
            mode: ringlite_raft::Mode::Replicate,
            matched: LogIndex(matched),
            silent_ticks: 0,
            room_bytes: 0,
        };
        let peers = [
            peer(1, MemberRole::Voter, 10),
            peer(2, MemberRole::Voter, 9),
            peer(3, MemberRole::Standby, 10),
        ];
        let rank = |peers, last| {
            [1, 2, 3].map(|id| priority(NodeId(id), peers, LogIndex(10), LogIndex(last)))
        };
        assert_eq!(rank(&peers[..], 11), [Normal, CatchingUp, Standby]);
        assert_eq!(rank(&peers[..], 10), [Normal; 3]);
        assert_eq!(rank(&peers[2..], 11), [Normal; 3]);
    }
}
