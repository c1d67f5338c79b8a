//! Chooses the one data directory from which a cluster continues, after a recovery to a list of
//! members or an import from dqlite.
//!
//! The members' logs may differ, and none of them knows what was committed. So they compare the
//! ends of their logs. One becomes the *source*: it starts a new cluster with its data, and the
//! others set theirs aside and join with empty logs.
//!
//! A node becomes a *candidate*, by pledging to itself, when it sees a quorum of its voters whose
//! logs rank no higher than its own. Any other node pledges to the highest candidate that outranks
//! it. A candidate is the source once a quorum of its voters has pledged to it. A pledge is durable
//! before it is reported.
//!
//! **The source has every committed entry.** Its log is at least as up to date as those of a quorum
//! of the voters in its newest configuration. That is the condition on which Raft elects a leader
//! (Raft paper, 5.4.1), and no log changes during the comparison.
//!
//! **There is at most one source.** A pledge only moves to a higher rank, so a candidate that has
//! pledged to another node is never a candidate again. A node withdraws its pledge to another only
//! after it has seen that happen. A source has not withdrawn, so the pledges of its quorum stay.
//! Any second quorum overlaps that one: two nodes that could both be elected have the same voters,
//! or voters that differ by one change (thesis, 4.1).
//!
//! The argument assumes that a directory is not replaced by a fresh copy while it has a pledge and
//! has not joined. A later copy gets no pledges, and joins like an empty directory, unless it is
//! the only voter in its list: then it starts another cluster, as a second recovery would.

use crate::{EntryId, NodeId};

/// What a node reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The node.
    pub id: NodeId,
    /// The last entry of its log.
    pub last: EntryId,
    /// Whether it is a voter in its own list of members.
    pub is_voter: bool,
    /// The candidate that it supports, which may be itself.
    pub pledge: Option<NodeId>,
}

impl Report {
    /// No two nodes have the same rank. Among equal logs, a voter's is preferred.
    fn rank(&self) -> (EntryId, bool, NodeId) {
        if mutation!(LogsNotCompared) {
            (EntryId::default(), self.is_voter, self.id)
        } else {
            (self.last, self.is_voter, self.id)
        }
    }

    fn is_candidate(&self) -> bool {
        self.pledge == Some(self.id)
    }
}

/// A node's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Nothing can be decided yet.
    Wait,
    /// Save this pledge, and then report it.
    Pledge(NodeId),
    /// This node is the source.
    Source,
}

/// Decides a node's next step. `voters` are those in its own list of members. `others` has at most
/// one report from each other node, of any age.
pub fn decide(own: &Report, voters: &[NodeId], others: &[Report]) -> Decision {
    let has_quorum = |counts: &dyn Fn(&Report) -> bool| {
        let all = others.iter().chain([own]);
        let counted = all.filter(|report| voters.contains(&report.id) && counts(report));
        counted.count() > voters.len() / 2
    };
    let is_supporter = |report: &Report| report.pledge == Some(own.id);
    if own.is_candidate() && (has_quorum(&is_supporter) || mutation!(SourceWithoutPledges)) {
        return Decision::Source;
    }
    let has_withdrawn = |id: NodeId| {
        let mut reports = others.iter().filter(|report| report.id == id);
        reports.any(|report| report.pledge.is_some() && !report.is_candidate())
    };
    let is_free = own.is_candidate() || own.pledge.is_none_or(has_withdrawn);
    let candidates = others.iter().filter(|report| report.is_candidate());
    let best = candidates.max_by_key(|report| report.rank());
    // A recovery may list several new nodes. They must not outvote the one that has the data.
    let is_empty = |report: &Report| report.last == EntryId::default();
    let reports_empty = |id: &NodeId| (others.iter()).any(|it| it.id == *id && is_empty(it));
    let may_stand = !is_empty(own) || (voters.iter()).all(|id| *id == own.id || reports_empty(id));
    let is_eligible = may_stand && has_quorum(&|report| report.rank() <= own.rank());
    match best.filter(|best| best.rank() > own.rank() && own.pledge != Some(best.id)) {
        Some(best) if is_free || mutation!(PledgeBroken) => Decision::Pledge(best.id),
        _ if own.pledge.is_none() && is_eligible => Decision::Pledge(own.id),
        _ => Decision::Wait,
    }
}
