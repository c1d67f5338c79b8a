//! Whether a run may write, and whether it does.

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
}

impl Byte for WriteAccess {
    fn encode(self) -> u8 {
        self as u8
    }

    fn decode(byte: u8) -> Self {
        [Self::Denied, Self::Offered, Self::Writing, Self::Finishing][usize::from(byte & 3)]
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
}

impl WriteState {
    pub(super) fn begin_run(&self, may_write: bool, writes: bool) {
        self.verb.set(Verb::Other);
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
            WriteAccess::Offered | WriteAccess::Writing
        )
    }

    pub(crate) fn writes(&self) -> bool {
        matches!(
            self.access.get(),
            WriteAccess::Writing | WriteAccess::Finishing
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
    }

    /// The kind of the run's writing statement.
    pub(crate) fn verb(&self) -> Verb {
        self.verb.get()
    }

    /// The run may now take the write lock only if it has already started to write.
    pub(super) fn withdraw_offer(&self) {
        if self.access.get() == WriteAccess::Offered {
            self.access.set(WriteAccess::Denied);
        }
    }
}
