//! What clients and nodes both need from the operating system: [`logging`], files, [`tls`], and
//! blocking connections through a [`transport`]. It has no executor; that is `ringlite-runtime`.
//!
//! Applications use the crates `ringlite` and `ringlite-client`. This one has no stable API.

#![forbid(unsafe_code)]

// First, so that all other modules see its macros.
#[macro_use]
pub mod logging;

pub mod deadline;
pub mod duration_units;
pub mod printable;
pub mod small_file;
pub mod text_file;
pub mod tls;
pub mod transport;
pub mod unexpanded_path;
pub mod whole_file;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex even if a panic has poisoned it, so that one panic does not cause others while
/// the node stops.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
