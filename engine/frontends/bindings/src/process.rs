//! Prevents the use of nodes in a forked child process.
//!
//! The child has the memory of its parent's nodes but none of their threads, so it would wait
//! forever for a response or a lock. This also applies to a new node in the child, which would
//! share SQLite's locks and a thread pool with the inherited ones.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::{Error, Result};

/// The id of the process that has started a node; 0 if none has.
static OWNER: AtomicU32 = AtomicU32::new(0);

/// Checks that this process was not forked from one that had started a node.
///
/// # Errors
/// Fails in such a child process.
pub fn check_process() -> Result<()> {
    let owner = OWNER.load(Ordering::Relaxed);
    if owner == 0 || owner == std::process::id() {
        return Ok(());
    }
    Err(Error::misuse(
        "this process was forked from one that had started a node, so it cannot use nodes: start \
         nodes after the fork, or spawn the child with exec",
    ))
}

/// Records that this process starts a node.
pub(crate) fn claim_process() -> Result<()> {
    check_process()?;
    OWNER.store(std::process::id(), Ordering::Relaxed);
    Ok(())
}

/// A value that a forked child can neither access nor drop, unless it is inheritable.
#[derive(Debug)]
pub struct OfProcess<T> {
    value: Option<T>,
    is_inheritable: bool,
}

impl<T> OfProcess<T> {
    /// Wraps a value that needs the threads of a node.
    pub fn new(value: T) -> Self {
        Self {
            value: Some(value),
            is_inheritable: false,
        }
    }

    /// Wraps a value that handles a fork itself.
    pub fn inheritable(value: T) -> Self {
        Self {
            value: Some(value),
            is_inheritable: true,
        }
    }

    /// Returns a reference to the value.
    ///
    /// # Errors
    /// Those of [`check_process`].
    pub fn get(&self) -> Result<&T> {
        if !self.is_inheritable {
            check_process()?;
        }
        Ok((self.value.as_ref()).expect("the value exists until it is dropped"))
    }
}

impl<T> Drop for OfProcess<T> {
    fn drop(&mut self) {
        if self.get().is_err() {
            std::mem::forget(self.value.take());
        }
    }
}
