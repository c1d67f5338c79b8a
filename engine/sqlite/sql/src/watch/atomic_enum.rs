//! Enums that threads share without a lock.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicU8, Ordering};

/// An enum that fits into a byte. Its initial state is 0.
pub(super) trait Byte: Copy {
    fn encode(self) -> u8;
    fn decode(byte: u8) -> Self;
}

/// A state that any thread may read, and only one at a time changes.
pub(super) struct AtomicEnum<T>(AtomicU8, PhantomData<T>);

impl<T> Default for AtomicEnum<T> {
    fn default() -> Self {
        Self(AtomicU8::new(0), PhantomData)
    }
}

impl<T: Byte> AtomicEnum<T> {
    pub(super) fn get(&self) -> T {
        T::decode(self.0.load(Ordering::Relaxed))
    }

    pub(super) fn set(&self, state: T) {
        self.0.store(state.encode(), Ordering::Relaxed);
    }
}
