//! Allocation of write ids on the node that sends the writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::write_tag::NUMBER_MAX;
use crate::{Attempt, LogIndex, Term, WriteTag};

/// What a node knows about its shard's log, as far as tags depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The node's term.
    pub term: Term,
    /// The highest index that is known to be committed, whether or not this node has the entry.
    pub committed: LogIndex,
}

/// The allocator of one shard's write ids. Clones share their state.
#[derive(Clone, Debug)]
pub struct WriteIds(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    term: AtomicU64,
    committed: AtomicU64,
    next_writer: AtomicU64,
    /// The writers without a write in flight. The most recently used one is reused first, which
    /// keeps the replicated table small.
    idle: Mutex<Vec<Writer>>,
}

#[derive(Clone, Copy, Debug)]
struct Writer {
    id: u64,
    /// The sequence number of its next write.
    sequence: u32,
}

impl WriteIds {
    /// Writer ids count up from `seed`, which must be random: no two processes may share an id.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Shared {
            term: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            next_writer: AtomicU64::new(seed),
            idle: Mutex::default(),
        }))
    }

    /// Continues with new writer ids. The child of a fork must not use its parent's, since a leader
    /// would take its writes for retries.
    pub fn reseed(&self, seed: u64) {
        self.idle().clear();
        self.0.next_writer.store(seed, Ordering::Relaxed);
    }

    /// Updates what later tags carry. Call this before publishing a new leader.
    pub fn publish(&self, position: LogPosition) {
        let shared = &self.0;
        shared.term.store(position.term.0, Ordering::Release);
        (shared.committed).store(position.committed.0, Ordering::Release);
    }

    /// Records that an index is committed.
    pub fn raise_committed(&self, index: LogIndex) {
        self.0.committed.fetch_max(index.0, Ordering::Release);
    }

    /// Allocates the id of a write.
    pub fn begin(&self) -> PendingWrite {
        let idle = self.idle().pop();
        let writer = idle.unwrap_or_else(|| Writer {
            id: self.0.next_writer.fetch_add(1, Ordering::Relaxed),
            sequence: 0,
        });
        PendingWrite {
            ids: self.clone(),
            writer,
            key: None,
            last: None,
            highest_term: None,
        }
    }

    /// Begins a write that is identified by `key`, on whichever node it is sent.
    pub fn begin_with_key(&self, key: [u8; 16]) -> PendingWrite {
        let mut pending = self.begin();
        pending.key = Some(key);
        pending
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Writer>> {
        self.0.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A write whose outcome is not known yet.
///
/// End it with [`PendingWrite::finish`]. If it is dropped instead, its attempts may still commit,
/// so its writer id is never used again.
#[derive(Debug)]
pub struct PendingWrite {
    ids: WriteIds,
    writer: Writer,
    key: Option<[u8; 16]>,
    last: Option<WriteTag>,
    /// That of any attempt so far. A client without a node may reach a former leader in between.
    highest_term: Option<Term>,
}

impl PendingWrite {
    /// Returns the tag of the next attempt. Call this immediately before sending it: a leader
    /// rejects a tag of another term with `NotLeader`.
    pub fn tag(&mut self, attempt: Attempt) -> WriteTag {
        let shared = &self.ids.0;
        let term = Term(shared.term.load(Ordering::Acquire));
        let committed = LogIndex(shared.committed.load(Ordering::Acquire));
        let (last, shares_term) = (self.last, self.highest_term >= Some(term));
        self.highest_term = self.highest_term.max(Some(term));
        *self.last.insert(WriteTag {
            writer: self.writer.id,
            sequence: self.writer.sequence,
            number: last.map_or(0, |last| NUMBER_MAX.min(last.number + 1)),
            attempt,
            term,
            shares_term,
            after: last.map_or(committed, |last| last.after),
            key: self.key,
        })
    }

    /// The last attempt has its final response, so the writer id can be reused.
    pub fn finish(mut self) {
        if let Some(next) = self.writer.sequence.checked_add(1) {
            self.writer.sequence = next;
            self.last = None;
        }
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        if self.last.is_none() {
            self.ids.idle().push(self.writer);
        }
    }
}
