//! The read-only connections to one database, which successive reads share.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use ringlite_replica::request::RequestId;
use ringlite_replica::{DatabaseId, Result};
use ringlite_runtime::lock;
use ringlite_sql::Access;
use ringlite_sql::memory::Pressure;
use ringlite_sql::reader::{ReadStopper, Reader};
use ringlite_sql::settings::Environment;

use crate::shard::watches::Watch;

/// The idle connections that are kept for each database.
const READERS_KEPT: usize = 16;

/// A database, with the connections that read it.
pub struct ReadDatabase {
    id: DatabaseId,
    handle: ringlite_vfs::Database,
    environment: Environment,
    watch: Arc<Watch>,
    idle: Mutex<Vec<SharedReader>>,
    /// The current read of each connection.
    slots: Mutex<Vec<Weak<ReadSlot>>>,
    /// Whether it was read since the last search for idle databases.
    is_used: AtomicBool,
}

/// A connection that successive reads use.
pub(super) struct SharedReader {
    pub(super) reader: Reader,
    pub(super) slot: Arc<ReadSlot>,
}

/// The current read of a connection, which other threads can stop.
pub(super) struct ReadSlot {
    stopper: ReadStopper,
    /// The read, and since when it runs.
    read: Mutex<Option<(RequestId, Instant)>>,
}

/// Other threads can stop the read while this exists.
pub(super) struct Running(Arc<ReadSlot>);

impl Drop for Running {
    fn drop(&mut self) {
        lock(&self.0.read).take();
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
            handle,
            environment,
            watch,
            idle: Mutex::default(),
            slots: Mutex::default(),
            is_used: AtomicBool::new(true),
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
        Arc::clone(&self.environment.temporary_directory)
    }

    /// Whether a corrupt page has been found in it, and is not repaired yet.
    pub fn is_corrupt(&self) -> bool {
        self.handle.damage().is_some()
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
        for slot in lock(&self.slots).iter().filter_map(Weak::upgrade) {
            // The lock prevents a later read from being stopped instead.
            let read = lock(&slot.read);
            if read.is_some_and(|(read, since)| is_selected(read, since)) {
                stop(&slot.stopper);
            }
        }
    }

    /// A connection for a read. One that a rollback has invalidated would still report its old
    /// schema.
    pub(super) fn take_reader(&self) -> Result<SharedReader> {
        self.is_used.store(true, Ordering::Relaxed);
        while let Some(idle) = { lock(&self.idle).pop() } {
            if !idle.reader.is_ended() {
                return Ok(idle);
            }
        }
        let mut reader = Reader::connect(self.id, &self.handle)?;
        reader.follow(&self.environment)?;
        let slot = Arc::new(ReadSlot {
            stopper: reader.stopper(),
            read: Mutex::default(),
        });
        let mut slots = lock(&self.slots);
        slots.retain(|slot| slot.strong_count() > 0);
        slots.push(Arc::downgrade(&slot));
        Ok(SharedReader { reader, slot })
    }

    pub(super) fn put_back(&self, reader: SharedReader) {
        let is_worth_keeping = reader.reader.is_as_new() && Pressure::now() != Pressure::High;
        let mut idle = lock(&self.idle);
        if idle.len() < READERS_KEPT && is_worth_keeping {
            idle.push(reader);
        }
    }

    pub(super) fn for_each_stopper(&self, mut visit: impl FnMut(&ReadStopper)) {
        let slots = lock(&self.slots);
        (slots.iter().filter_map(Weak::upgrade)).for_each(|slot| visit(&slot.stopper));
    }

    /// Removes the idle connections, unless closing them would run an extension's code.
    pub(super) fn take_idle_readers(&self) -> Vec<SharedReader> {
        match self.handle.has_extensions() {
            true => Vec::new(),
            false => std::mem::take(&mut lock(&self.idle)),
        }
    }

    /// Whether it was not read since the last call, and the event loop may close it.
    pub(super) fn has_stayed_idle(&self) -> bool {
        !self.is_used.swap(false, Ordering::Relaxed) && !self.handle.has_extensions()
    }

    /// Drops the connections that a rollback has invalidated.
    pub(super) fn forget_ended(&self) {
        // This releases their references to the WAL's previous epoch.
        lock(&self.idle).retain(|idle| !idle.reader.is_ended());
    }
}

impl SharedReader {
    pub(super) fn begin(&mut self, read: RequestId, access: Option<Access>) -> Running {
        self.reader.run_for(access);
        *lock(&self.slot.read) = Some((read, Instant::now()));
        Running(Arc::clone(&self.slot))
    }
}
