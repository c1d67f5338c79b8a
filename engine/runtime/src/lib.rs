//! The operating system layer of a Ringlite node: an io_uring executor, TLS, CPU cores, clocks and
//! logging. It knows nothing of databases or consensus.
//!
//! Start with [`executor`], on which all asynchronous code of a node runs, and then
//! [`tls::Stream`]. The other modules are small and independent.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

// First, so that all other modules see its macros.
#[macro_use]
pub mod logging;

pub mod boot_clock;
pub mod database_mark;
pub mod deadline;
pub mod direct_io;
mod dma_buffer;
pub mod executor;
pub mod machine;
pub mod printable;
pub mod set_aside;
pub mod slow_commits;
pub mod stages;
pub mod text_file;
pub mod tls;
pub mod transport;
pub mod typed_input;
pub mod whole_file;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex even if a panic has poisoned it, so that one panic does not cause others while
/// the node stops.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
