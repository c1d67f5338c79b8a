//! The states that decide whether a run can be stopped, and how its transaction may end.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicU8, Ordering};

/// An enum that fits into a byte. Its initial state is 0.
pub(super) trait Byte: Copy {
    fn encode(self) -> u8;
    fn decode(byte: u8) -> Self;
}

/// A state that any thread may read, and only one at a time changes.
pub(super) struct State<T>(AtomicU8, PhantomData<T>);

impl<T: Byte> State<T> {
    pub(super) const fn initial() -> Self {
        Self(AtomicU8::new(0), PhantomData)
    }

    pub(super) fn get(&self) -> T {
        T::decode(self.0.load(Ordering::Relaxed))
    }

    pub(super) fn set(&self, state: T) {
        self.0.store(state.encode(), Ordering::Relaxed);
    }
}

/// What the session's caller is doing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Waiting,
    /// It reads the rows of a statement that has finished writing, and cannot interrupt that.
    ReadingWrittenRows,
    /// The run has its outcome, and stores it for an idempotency key.
    AwaitingStoredOutcome,
    /// The shard has closed the session for good, so no verdict on a large commit will arrive.
    Gone,
}

/// Where a run is relative to a commit. Each state has the number of checks that remain after the
/// commit, and that neither pause nor stop the run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CommitPhase {
    Outside(u8),
    /// In a commit to several databases, the run does not pause or stop at all.
    Joint(u8),
}

impl Byte for CommitPhase {
    fn encode(self) -> u8 {
        match self {
            Self::Outside(grace) => grace << 1,
            Self::Joint(grace) => grace << 1 | 1,
        }
    }

    fn decode(byte: u8) -> Self {
        match byte & 1 {
            0 => Self::Outside(byte >> 1),
            _ => Self::Joint(byte >> 1),
        }
    }
}

/// A run's relation to the write lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteAccess {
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

/// What a transaction has written, which decides whether it may commit on a full disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Changes {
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
