//! The deltas of recent entries, kept for members that lag. Followers keep them too, since any of
//! them may lead next.

use std::collections::VecDeque;

use bytes::Bytes;
use ringlite_raft::{EntryId, LogIndex};

/// The memory that a delta takes besides its bytes.
const OVERHEAD_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(super) struct Store {
    /// By ascending index.
    deltas: VecDeque<(EntryId, Bytes)>,
    bytes: usize,
}

impl Store {
    pub(super) fn is_empty(&self) -> bool {
        self.deltas.is_empty()
    }

    /// Adds the delta of the log's last entry, and evicts the oldest ones beyond `bytes_max`.
    pub(super) fn push(&mut self, entry: EntryId, delta: Bytes, bytes_max: usize) {
        let kept = self
            .deltas
            .partition_point(|(id, _)| id.index < entry.index);
        self.remove(kept..self.deltas.len());
        self.bytes += delta.len() + OVERHEAD_BYTES;
        self.deltas.push_back((entry, delta));
        while self.bytes > bytes_max {
            self.remove(0..1);
        }
    }

    /// The term is compared too: the log may have been truncated since a delta was added.
    pub(super) fn get(&self, entry: EntryId) -> Option<&Bytes> {
        let place = self
            .deltas
            .partition_point(|(id, _)| id.index < entry.index);
        let (id, delta) = self.deltas.get(place)?;
        let is_of_entry = if mutation!(DeltaOfAnotherTerm) {
            id.index == entry.index
        } else {
            *id == entry
        };
        is_of_entry.then_some(delta)
    }

    pub(super) fn forget_up_to(&mut self, index: LogIndex) {
        self.remove(0..self.deltas.partition_point(|(id, _)| id.index <= index));
    }

    fn remove(&mut self, places: std::ops::Range<usize>) {
        for (_, delta) in self.deltas.drain(places) {
            self.bytes -= delta.len() + OVERHEAD_BYTES;
        }
    }
}
