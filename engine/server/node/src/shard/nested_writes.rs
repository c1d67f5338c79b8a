//! Detects a write within a write to the same database, which would wait for its own thread.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::sync::Arc;

use ringlite_types::{Error, Result};
use rusqlite::ffi;

use super::readers::Readers;

thread_local! {
    /// The databases whose closures or procedures this thread runs. The address of a shard's
    /// readers distinguishes the nodes of a process.
    static WRITING: RefCell<Vec<(usize, String)>> = const { RefCell::new(Vec::new()) };
}

/// While it lives, this thread holds the write lock of a database.
pub struct Writing(PhantomData<*const ()>);

impl Writing {
    /// Call it before application code runs in a write transaction.
    pub fn enter(shard: &Arc<Readers>, database: &str) -> Self {
        WRITING.with_borrow_mut(|all| all.push((Arc::as_ptr(shard).addr(), database.to_owned())));
        Self(PhantomData)
    }

    /// Call it before a write.
    ///
    /// # Errors
    /// This thread holds the lock that the write needs.
    pub fn check(shard: &Arc<Readers>, database: &str) -> Result<()> {
        let is_same = |it: &(usize, String)| it.0 == Arc::as_ptr(shard).addr() && it.1 == database;
        if !WRITING.with_borrow(|all| all.iter().any(is_same)) {
            return Ok(());
        }
        let what = format!(
            "a write within a closure or procedure of the database {database:?} would wait for its \
             own write lock: run it on the transaction that the closure was given"
        );
        Err(Error::misuse(ffi::SQLITE_LOCKED, what))
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        WRITING.with_borrow_mut(Vec::pop);
    }
}
