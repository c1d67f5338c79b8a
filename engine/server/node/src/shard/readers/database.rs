//! A database that is open for reads of this node's copy, and its running reads.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ringlite_os::lock;
use ringlite_sql::reader::{ReadStopper, Reader, ReaderPool, Spare};
use ringlite_sql::{Access, Environment};
use ringlite_types::pragmas::Settings;
use ringlite_types::{BusyReason, DatabaseId, Error, RequestId, Result};

use crate::shard::watches::Watch;

/// A database, with the connections that read it.
pub struct ReadDatabase {
    id: DatabaseId,
    handle: ringlite_vfs::Database,
    temporary_directory: Arc<Path>,
    watch: Arc<Watch>,
    pool: ReaderPool,
    /// The running reads, and since when they run.
    running: Mutex<Vec<(ReadStopper, RequestId, Instant)>>,
    /// Whether it was read since the last search for idle databases.
    is_used: AtomicBool,
    /// Whether a snapshot has replaced its file.
    is_replaced: AtomicBool,
}

/// Other threads can stop a read while this exists. It must be dropped before the reader is
/// released, so that no later read is stopped instead.
pub(super) struct Running<'a>(&'a ReadDatabase, ReadStopper);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        lock(&self.0.running).retain(|(stopper, ..)| *stopper != self.1);
    }
}

/// Interrupts a read on another thread when its future is dropped.
pub(super) struct AwaitedRead {
    pub(super) database: Arc<ReadDatabase>,
    pub(super) read: RequestId,
}

impl Drop for AwaitedRead {
    fn drop(&mut self) {
        self.database.interrupt(self.read);
    }
}

impl ReadDatabase {
    /// A database without readers yet: their connections are opened on demand.
    pub fn new(
        id: DatabaseId,
        handle: ringlite_vfs::Database,
        environment: Environment,
        watch: Arc<Watch>,
    ) -> Self {
        Self {
            id,
            temporary_directory: Arc::clone(&environment.temporary_directory),
            pool: ReaderPool::new(id, &handle, environment),
            handle,
            watch,
            running: Mutex::default(),
            is_used: AtomicBool::new(true),
            is_replaced: AtomicBool::new(false),
        }
    }

    /// A restore gives a database a new id.
    pub fn id(&self) -> DatabaseId {
        self.id
    }

    /// Notifies of its changes. Unlike the database, it may be held while waiting.
    pub fn watch(&self) -> &Arc<Watch> {
        &self.watch
    }

    /// Where its readers put temporary files.
    pub fn temporary_directory(&self) -> Arc<Path> {
        Arc::clone(&self.temporary_directory)
    }

    /// Whether a corrupt page has been found in it, and is not repaired yet.
    pub fn is_corrupt(&self) -> bool {
        self.handle.damage().is_some()
    }

    /// Whether a read can pause from its start. Opening a connection cannot, nor can an extension.
    pub(super) fn can_pause_read(&self) -> bool {
        !self.handle.has_extensions() && self.pool.has_spare()
    }

    /// Interrupts a read, if it is running.
    pub fn interrupt(&self, read: RequestId) {
        self.stop(|running, _| running == read, ReadStopper::interrupt);
    }

    /// Stops the running reads that `is_selected` selects.
    pub(super) fn stop(
        &self,
        is_selected: impl Fn(RequestId, Instant) -> bool,
        stop: impl Fn(&ReadStopper),
    ) {
        for (stopper, read, since) in lock(&self.running).iter() {
            if is_selected(*read, *since) {
                stop(stopper);
            }
        }
    }

    /// Starts a read, as a new session.
    pub(super) fn begin(
        &self,
        read: RequestId,
        access: Option<Access>,
        settings: &Settings,
    ) -> Result<(Reader, Running<'_>)> {
        self.is_used.store(true, Ordering::Relaxed);
        let taken = self.pool.take(access, settings);
        if self.is_replaced.load(Ordering::Acquire) {
            return Err(Error::busy(BusyReason::DatabaseIncomplete));
        }
        let reader = taken?;
        let stopper = reader.stopper();
        lock(&self.running).push((stopper.clone(), read, Instant::now()));
        Ok((reader, Running(self, stopper)))
    }

    /// Makes later reads fail with an error that can be retried. It precedes the file's removal.
    pub(super) fn mark_replaced(&self) {
        self.is_replaced.store(true, Ordering::Release);
    }

    pub(super) fn for_each_stopper(&self, mut visit: impl FnMut(&ReadStopper)) {
        (lock(&self.running).iter()).for_each(|(stopper, ..)| visit(stopper));
    }

    /// Removes the idle connections, unless closing them would run an extension's code.
    pub(super) fn take_idle_readers(&self) -> Vec<Spare> {
        if self.handle.has_extensions() {
            Vec::new()
        } else {
            self.pool.remove_spares()
        }
    }

    /// Whether it was not read since the last call, and the event loop may close it.
    pub(super) fn has_stayed_idle(&self) -> bool {
        !self.is_used.swap(false, Ordering::Relaxed) && !self.handle.has_extensions()
    }
}
