//! Keeps the child of a `fork` away from nodes.
//!
//! It has the memory of its parent's nodes and none of their threads, so that it would wait for
//! ever for an answer or for a lock. That holds for a node of its own too, which would share
//! SQLite's locks and a pool of threads with those.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::{Error, Result};

/// The process that has started a node; 0 if none has.
static OWNER: AtomicU32 = AtomicU32::new(0);

/// Makes sure that this is no child of a process that has started a node.
///
/// # Errors
/// If it is one.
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

/// Takes note that this process starts a node.
pub(crate) fn claim_process() -> Result<()> {
    check_process()?;
    OWNER.store(std::process::id(), Ordering::Relaxed);
    Ok(())
}

/// Something that the child of a `fork` neither uses nor drops.
#[derive(Debug)]
pub struct OfProcess<T>(Option<T>);

impl<T> OfProcess<T> {
    /// Takes it.
    pub fn new(value: T) -> Self {
        Self(Some(value))
    }

    /// Lends it.
    ///
    /// # Errors
    /// Those of [`check_process`].
    pub fn get(&self) -> Result<&T> {
        check_process()?;
        Ok(self
            .0
            .as_ref()
            .expect("the value exists until it is dropped"))
    }
}

impl<T> Drop for OfProcess<T> {
    fn drop(&mut self) {
        if check_process().is_err() {
            std::mem::forget(self.0.take());
        }
    }
}
