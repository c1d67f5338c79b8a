//! The second session of a handle, in which its procedures and batches run.
//!
//! They are transactions of their own. They neither wait for the handle's statements, nor see or
//! change its counts. Only its PRAGMAs apply.

use std::sync::{Arc, Mutex};

use ringlite_os::lock;
use ringlite_types::pragmas::{Setting, Settings};
use ringlite_types::{Error, Result};
use rusqlite::ffi;

use crate::exclusive::ExclusiveSession;

/// It is opened at its first use, and replaced when the handle's PRAGMAs change.
pub struct SideSession<S>(Mutex<Option<(Settings, Arc<S>)>>);

impl<S> Default for SideSession<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S> SideSession<S> {
    /// The session, if it has been used.
    pub fn current(&self) -> Option<Arc<S>> {
        Some(Arc::clone(&lock(&self.0).as_ref()?.1))
    }

    /// Makes the next transaction open another.
    pub fn forget(&self) {
        lock(&self.0).take();
    }
}

impl<S: ExclusiveSession> SideSession<S> {
    /// The session for the next transaction of `owner`. `fork` creates one with these PRAGMAs.
    ///
    /// # Errors
    /// The owner has a transaction, for whose write lock the new one might wait, or private state.
    pub fn get(&self, owner: &S, fork: impl FnOnce(Settings) -> S) -> Result<Arc<S>> {
        if owner.in_transaction() {
            let what = "a batch or a procedure is a transaction of its own: commit or roll back \
                        the open one first";
            return Err(Error::misuse(ffi::SQLITE_MISUSE, what));
        }
        if owner.calls().has_private_state() {
            let what = "a batch or a procedure would not see this session's temporary objects and \
                        attached databases: use a transaction, or another session";
            return Err(Error::misuse(ffi::SQLITE_MISUSE, what));
        }
        let (settings, mut side) = (owner.calls().settings_for_transaction(), lock(&self.0));
        side.take_if(|(had, it)| {
            // A transaction uses a transient PRAGMA up. A connection with attached databases keeps
            // what a batch has left in it.
            let is_used_up =
                had.iter().any(Setting::is_transient) || !it.scope().attached.is_empty();
            is_used_up || *had != settings || it.calls().has_private_state()
        });
        let (_, session) = side.get_or_insert_with(|| (settings, Arc::new(fork(settings))));
        Ok(Arc::clone(session))
    }
}
