//! Linearizable reads that wait for a confirmation of leadership (ReadIndex; thesis, 6.4).
//!
//! Reads that arrive while a heartbeat round is in flight share the next one. A leader never reuses
//! a round number (etcd #20418 reused one for a retry and served stale data). A follower's response
//! to a round proves that it still followed this leader after that round's reads had arrived.

use std::collections::VecDeque;

use crate::types::ReadId;
use crate::{LogIndex, NodeId};

/// The requester of a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    Own(ReadId),
    Follower { from: NodeId, request: u64 },
}

#[derive(Clone, Debug)]
struct Batch {
    round: u64,
    index: LogIndex,
    ids: Vec<Reader>,
}

/// The outstanding reads of a leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// Reads that have no round yet: they arrived in this iteration, during another round, or
    /// before the leader's no-op was committed.
    arrived: Vec<Reader>,
    /// Waiting for their round, in order of rounds.
    batches: VecDeque<Batch>,
    /// Whether a tick has passed since the newest round began.
    is_round_slow: bool,
}

impl Reads {
    pub(crate) fn push(&mut self, id: Reader) {
        self.arrived.push(id);
    }

    pub(crate) fn has_arrivals(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Whether the reads that have arrived should get a round now. They wait for the one in flight,
    /// but only until the next tick, so that a distant quorum does not double their latency.
    pub(crate) fn need_round(&self) -> bool {
        self.has_arrivals() && (self.batches.is_empty() || self.is_round_slow)
    }

    pub(crate) fn tick(&mut self) {
        self.is_round_slow = true;
    }

    /// Takes the reads that have no round yet, so that the caller can serve them immediately.
    pub(crate) fn take_arrivals(&mut self) -> Vec<Reader> {
        std::mem::take(&mut self.arrived)
    }

    /// Assigns `round` to the reads that have none. `index` is the current commit index.
    pub(crate) fn start_round(&mut self, round: u64, index: LogIndex) {
        let ids = std::mem::take(&mut self.arrived);
        if !ids.is_empty() {
            let is_new = |batch: &Batch| batch.round < round || mutation!(ReadRoundReused);
            assert!(self.batches.back().is_none_or(is_new));
            self.batches.push_back(Batch { round, index, ids });
            self.is_round_slow = false;
        }
    }

    /// Takes the reads that are confirmed now that a quorum has echoed `round`.
    pub(crate) fn confirm(&mut self, round: u64) -> Vec<(Reader, LogIndex)> {
        let mut ready = Vec::new();
        while self
            .batches
            .front()
            .is_some_and(|batch| batch.round <= round)
        {
            if let Some(Batch { index, ids, .. }) = self.batches.pop_front() {
                ready.extend(ids.into_iter().map(|id| (id, index)));
            }
        }
        ready
    }

    pub(crate) fn clear(&mut self) {
        *self = Reads::default();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.arrived.is_empty() && self.batches.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_confirms_only_the_reads_that_arrived_before_it() {
        let own = |id| Reader::Own(ReadId(id));
        let mut reads = Reads::default();
        reads.push(own(1));
        reads.push(own(2));
        reads.start_round(5, LogIndex(7));
        reads.push(own(3));
        reads.start_round(6, LogIndex(8));
        reads.push(own(4));
        assert_eq!(reads.confirm(4), []);
        assert_eq!(
            reads.confirm(5),
            [(own(1), LogIndex(7)), (own(2), LogIndex(7))]
        );
        assert_eq!(reads.confirm(9), [(own(3), LogIndex(8))]);
        assert!(reads.has_arrivals());
    }
}
