//! Synchronization primitives: those of std or, with the feature `shuttle`, those of that crate,
//! which explores thread interleavings (`tests/interleavings.rs`).

#[cfg(not(feature = "shuttle"))]
pub(crate) use std::{
    hint::spin_loop,
    sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, atomic},
    thread::{sleep, yield_now},
};

#[cfg(feature = "shuttle")]
pub(crate) use shuttle::{
    hint::spin_loop,
    sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard},
    thread::yield_now,
};

/// There is no clock under shuttle, so sleeping yields to the other threads.
#[cfg(feature = "shuttle")]
pub(crate) fn sleep(_duration: std::time::Duration) {
    yield_now();
}

/// Shuttle's atomics, and a fence at which it may switch threads. SQLite has a fence between any
/// two steps that other threads must see in order.
#[cfg(feature = "shuttle")]
pub(crate) mod atomic {
    pub(crate) use shuttle::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};

    pub(crate) fn fence(order: Ordering) {
        // Shuttle can switch threads at every access to one of its atomics.
        AtomicBool::new(false).load(Ordering::SeqCst);
        std::sync::atomic::fence(order);
    }
}
