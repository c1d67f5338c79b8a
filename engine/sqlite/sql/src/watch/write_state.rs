//! Whether a run may write, and whether it does.

use std::sync::atomic::{AtomicBool, Ordering};

use super::atomic_enum::{AtomicEnum, Byte};
use crate::verb::Verb;

/// A run's relation to the write lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteAccess {
    Denied,
    /// It may take the lock, until it leaves the event loop.
    Offered,
    /// It has begun to write, or its session holds the lock.
    Writing,
    /// The same, but it may start no further write.
    Finishing,
    /// It has written, and now only reads. It loses the lock when it next leaves the event loop,
    /// unless it writes again before that.
    Reading,
}

impl Byte for WriteAccess {
    fn encode(self) -> u8 {
        self as u8
    }

    fn decode(byte: u8) -> Self {
        use WriteAccess::{Denied, Finishing, Offered, Reading, Writing};
        [Denied, Offered, Writing, Finishing, Reading][usize::from(byte)]
    }
}

impl Byte for Verb {
    fn encode(self) -> u8 {
        self as u8
    }

    fn decode(byte: u8) -> Self {
        Self::ALL[usize::from(byte)]
    }
}

/// The current run's use of the write lock.
#[derive(Default)]
pub(crate) struct WriteState {
    access: AtomicEnum<WriteAccess>,
    verb: AtomicEnum<Verb>,
    /// Whether it has used the lock. One that has only waited for it keeps it for its write.
    has_used_lock: AtomicBool,
}

impl WriteState {
    pub(super) fn begin_run(&self, may_write: bool, writes: bool) {
        self.verb.set(Verb::Other);
        self.has_used_lock.store(false, Ordering::Relaxed);
        self.access.set(match (may_write, writes) {
            (false, false) => WriteAccess::Denied,
            (true, false) => WriteAccess::Offered,
            (true, true) => WriteAccess::Writing,
            (false, true) => WriteAccess::Finishing,
        });
    }

    /// Whether the run may take the write lock.
    pub(crate) fn may_write(&self) -> bool {
        matches!(
            self.access.get(),
            WriteAccess::Offered | WriteAccess::Writing | WriteAccess::Reading
        )
    }

    pub(crate) fn writes(&self) -> bool {
        matches!(
            self.access.get(),
            WriteAccess::Writing | WriteAccess::Finishing | WriteAccess::Reading
        )
    }

    /// From now on the run may not take the write lock.
    pub(crate) fn forbid_writing(&self) {
        self.access.set(if self.writes() {
            WriteAccess::Finishing
        } else {
            WriteAccess::Denied
        });
    }

    /// Records the start of a writing statement, in a run that may write.
    pub(crate) fn note_write(&self, verb: Verb) {
        self.verb.set(verb);
        self.access.set(WriteAccess::Writing);
        self.note_lock_used();
    }

    /// Records that the run writes, or continues a transaction that has written.
    pub(crate) fn note_lock_used(&self) {
        self.has_used_lock.store(true, Ordering::Relaxed);
    }

    /// Whether the run has used the lock, and would keep it to its end.
    pub(crate) fn keeps_used_lock(&self) -> bool {
        self.access.get() == WriteAccess::Writing && self.has_used_lock.load(Ordering::Relaxed)
    }

    pub(super) fn note_read_after_write(&self) {
        self.access.set(WriteAccess::Reading);
    }

    /// The kind of the run's writing statement.
    pub(crate) fn verb(&self) -> Verb {
        self.verb.get()
    }

    /// The run may now take the write lock only if it is writing.
    pub(super) fn withdraw_offer(&self) {
        if matches!(
            self.access.get(),
            WriteAccess::Offered | WriteAccess::Reading
        ) {
            self.access.set(WriteAccess::Denied);
        }
    }
}
