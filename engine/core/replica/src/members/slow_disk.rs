//! Transfers leadership away from a disk that stays slower than those of a quorum.
//!
//! The other voters hide a slow log write of the leader, since they commit without it. But its
//! checkpoints and cold reads cannot be hidden, and would soon slow all writers down.

use std::collections::VecDeque;

use ringlite_raft::{LogIndex, MemberRole, NodeId};

use super::Members;
use crate::context::Context;

/// The leader's disk lags if it lacks an entry that the other voters committed this many ticks ago.
const LAG_TICKS: usize = 2;
/// It is slow once it has lagged for this many more ticks than it has kept up.
const SLOW_TICKS: u64 = 300;

/// How this leader's disk compares with those of a quorum.
#[derive(Debug, Default)]
pub(crate) struct DiskLag {
    /// The commit index at the latest ticks, oldest first.
    commits: VecDeque<LogIndex>,
    lagging_ticks: u64,
    /// Whether `lagging_ticks` has reached its limit since it was last 0.
    is_slow: bool,
    /// How often the disk has become slow.
    episodes: u64,
}

impl DiskLag {
    /// Takes the sample of one tick. A node that is not serving starts afresh.
    pub(crate) fn tick(&mut self, context: &Context) {
        if !context.serving {
            self.commits.clear();
            (self.lagging_ticks, self.is_slow) = (0, false);
            return;
        }
        self.commits.push_back(context.raft.commit());
        let is_full = self.commits.len() > LAG_TICKS;
        let earlier = is_full.then(|| self.commits.pop_front()).flatten();
        self.lagging_ticks = if earlier > Some(context.raft.durable()) {
            SLOW_TICKS.min(self.lagging_ticks + 1)
        } else {
            self.lagging_ticks.saturating_sub(1)
        };
        let is_slow = self.lagging_ticks == SLOW_TICKS || self.is_slow && self.lagging_ticks > 0;
        self.episodes += u64::from(is_slow && !self.is_slow);
        self.is_slow = is_slow;
    }

    pub(crate) fn episodes(&self) -> u64 {
        self.episodes
    }
}

impl Members {
    /// The voter to which this leader should transfer leadership, if its own disk is slow.
    pub(crate) fn successor_with_faster_disk(&self, context: &Context) -> Option<NodeId> {
        if !self.disk_lag.is_slow || context.is_flushing {
            return None;
        }
        let holders = context.reachable_holders();
        let voters = holders.filter(|member| member.role == MemberRole::Voter);
        let best = self.best_of(context, voters.map(|voter| voter.id));
        self.successor(context).or(best)
    }
}
