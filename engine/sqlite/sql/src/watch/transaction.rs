//! What a write transaction has done, over all of its runs.

use std::sync::atomic::{AtomicU64, Ordering};

use super::atomic_enum::{AtomicEnum, Byte};

/// What a transaction has written, which decides whether it may commit on a full disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Changes {
    None,
    OnlyRemovals,
    Any,
}

impl Byte for Changes {
    fn encode(self) -> u8 {
        self as u8
    }

    fn decode(byte: u8) -> Self {
        [Self::None, Self::OnlyRemovals, Self::Any][usize::from(byte)]
    }
}

/// The work since the start of the last run that began without a write lock.
#[derive(Default)]
pub(crate) struct TransactionWork {
    begun_at: AtomicU64,
    pages_read: AtomicU64,
    changes: AtomicEnum<Changes>,
}

impl TransactionWork {
    pub(super) fn begin(&self, begun_at: u64) {
        self.begun_at.store(begun_at, Ordering::Relaxed);
        self.pages_read.store(0, Ordering::Relaxed);
        self.changes.set(Changes::None);
    }

    pub(super) fn begun_at(&self) -> u64 {
        self.begun_at.load(Ordering::Relaxed)
    }

    pub(super) fn note_reads(&self, pages: u32) {
        self.pages_read.fetch_add(pages.into(), Ordering::Relaxed);
    }

    /// The approximate number of pages read.
    pub(crate) fn pages_read(&self) -> u64 {
        self.pages_read.load(Ordering::Relaxed)
    }

    /// Records a statement that changes data, and whether it only removes data.
    pub(crate) fn note_change(&self, only_removes: bool) {
        let change = if only_removes {
            Changes::OnlyRemovals
        } else {
            Changes::Any
        };
        self.changes.set(self.changes.get().max(change));
    }

    pub(super) fn only_removes(&self) -> bool {
        self.changes.get() == Changes::OnlyRemovals
    }
}
