//! Performs a shard's effects on its database files and its manifest.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringlite_raft::{Configuration, LogIndex};
use ringlite_replica::writes::SavedWrites;
use ringlite_replica::{
    BusyReason, DatabaseFile, DatabaseId, Error, Input, Result,
    request::{Reply, RequestId, TransactionState},
};
use ringlite_vfs::{CommitPoint, Database, VfsError};

use super::Shard;
use crate::executor;
use crate::sql::{Hashing, PinnedPages};
use crate::storage::Manifest;

/// Pages that backfill writes into a file at once.
const BACKFILL_SLICE_PAGES: usize = 512;
/// A backfill of more frames goes on for seconds, and has smaller slices for the log's sake.
const LONG_BACKFILL_FRAMES: usize = 32_768;
const LONG_BACKFILL_SLICE_PAGES: usize = 64;
/// After so many slices each one is synced by itself, also where a sync is to come later. The log
/// is on the same disk, and a write of it waits until that has taken what was synced before.
const UNSYNCED_SLICES_MAX: usize = 4;
/// Until backfill is tried again where the disk was full.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);
/// How often it is looked whether the disk has taken what arrives of a file.
const RESTORE_POLL: Duration = Duration::from_millis(1);
/// Digests that are being taken at once, or wait for a thread. Each keeps its pages from being
/// moved.
const DIGESTS_RUNNING_MAX: usize = 16;

/// Lets go of databases that were removed, on another thread.
pub(super) fn free_blocks(removed: impl IntoIterator<Item = Database> + Send + 'static) {
    let free = move || removed.into_iter().for_each(Database::free);
    executor::spawn(executor::unblock(free)).detach();
}

impl Shard {
    /// Tells the replica what has become of an effect, which is over.
    pub(super) fn tell_done(&self, done: std::result::Result<Option<Input>, VfsError>) {
        match done {
            Ok(None) => {}
            Ok(Some(input)) => {
                // One that is opened at a start may be from a process that was killed.
                if let Input::Opened { database, .. } = input {
                    self.unsynced.borrow_mut().push(database);
                }
                self.answer(input);
            }
            Err(error) => self.halt(unusable(&error)),
        }
    }

    pub(super) fn remove_database(&self, database: DatabaseId) {
        self.readers.forget(database);
        self.watches.end(Some(database));
        self.unsynced.borrow_mut().push(database);
        let removed = self.sql.borrow_mut().remove_database(database);
        self.tell_done(removed.map(|removed| {
            free_blocks(removed);
            None
        }));
    }

    pub(super) fn restart_wal(&self, database: DatabaseId, ends: &[(LogIndex, CommitPoint)]) {
        let restarted = self.sql.borrow_mut().restart_wal(database, ends);
        let is_full = self.has_met_full_disk(restarted.as_ref().map(|(end, _)| *end));
        let restarted = if is_full { Ok((None, None)) } else { restarted };
        self.tell_done(restarted.map(|(end, commit_point)| {
            Some(Input::WalRestarted {
                database,
                end,
                commit_point,
                is_hindered: is_full || self.sql.borrow().is_pinned(database),
            })
        }));
    }

    /// Waits until the disk has taken what has arrived of files that are being restored, so that
    /// whoever sends one sends no faster than that, and hears if the disk does not take it.
    pub(crate) async fn restores_are_written(&self) {
        while self.halted.borrow().is_none() && self.sql.borrow().has_queued_pieces() {
            executor::sleep(RESTORE_POLL).await;
        }
        for restore in self.sql.borrow().failed_restores() {
            self.push(Input::RestoreFailed { restore });
        }
    }

    /// Hashes pages on another thread, and answers the request.
    pub(super) fn hash_pages(self: &Rc<Self>, request: RequestId, pages: Result<PinnedPages>) {
        let pages = match pages {
            Ok(_) if self.digests_running.get() >= DIGESTS_RUNNING_MAX => {
                Err(Error::busy(BusyReason::DigestsRunning))
            }
            pages => pages,
        };
        let pages = match pages {
            Ok(pages) => pages,
            Err(error) => return self.deliver(request, Err(error), TransactionState::None),
        };
        self.digests_running.update(|running| running + 1);
        let shard = Rc::clone(self);
        executor::spawn(async move {
            let mut hashing = Hashing::of(pages);
            let digest = loop {
                let hashed = executor::unblock(move || hashing.go_on().map(|more| (more, hashing)));
                match hashed.await {
                    Ok((true, rest)) if shard.is_awaited(request) => hashing = rest,
                    Ok((_, all)) => break Ok(Reply::Digest(all.digest())),
                    Err(error) => break Err(error),
                }
            };
            shard.digests_running.update(|running| running - 1);
            shard.deliver(request, digest, TransactionState::None);
        })
        .detach();
    }

    pub(super) fn save_manifest(
        self: &Rc<Self>,
        (base, owed): (LogIndex, LogIndex),
        configuration: Configuration,
        databases: Vec<DatabaseFile>,
        writes: SavedWrites,
    ) {
        if self.halted.borrow().is_some() {
            // The manifest would name a file that may be what has failed.
            return;
        }
        let log = self.log.start_behind(base);
        let manifest = Manifest {
            log: log.unwrap_or(self.log_start.get()),
            owed,
            installs: false,
            configuration,
            databases,
            writes,
        };
        let Some(mut file) = self.manifest.borrow_mut().take() else {
            unreachable!("the replica has one manifest saved at a time");
        };
        let unsynced = self.unsynced.take();
        let sync = (!unsynced.is_empty()).then(|| self.sql.borrow().file_syncer(&unsynced));
        let shard = Rc::clone(self);
        executor::spawn(async move {
            if let Some(sync) = sync
                && let Err(error) = executor::unblock_write(sync).await
            {
                return shard.halt(unusable(&error));
            }
            match file.save(&manifest).await {
                Ok(()) => {
                    shard.manifest.replace(Some(file));
                    shard.log_start.set(manifest.log);
                    shard.push(Input::ManifestSaved);
                }
                Err(error) => shard.halt(format!("cannot save the manifest: {error}")),
            }
        })
        .detach();
    }

    pub(super) fn cut_log(&self, up_to: LogIndex) {
        let start = self.log_start.get();
        assert!(
            up_to <= start.base.index,
            "the manifest names the cut first"
        );
        self.log.cut(start);
    }

    /// Writes pages into a database's file, and syncs it if it is to, on another thread.
    pub(super) fn backfill(
        self: &Rc<Self>,
        database: DatabaseId,
        ends: &[(LogIndex, CommitPoint)],
        syncs: bool,
    ) {
        let sql = self.sql.borrow();
        let is_pinned = sql.is_pinned(database);
        let begun = match sql.begin_backfill(database, ends) {
            Ok(begun) => begun,
            Err(error) => return self.halt(unusable(&error)),
        };
        let file = sql.database(database).ok().filter(|_| syncs).cloned();
        let shard = Rc::clone(self);
        let leadership = Arc::clone(self.readers.leadership());
        executor::spawn(async move {
            let written = executor::unblock_write(move || {
                let mut synced = Ok(());
                let written = begun.map(|(end, mut backfill)| {
                    let mut slices = 0;
                    let pages = match backfill.frames() > LONG_BACKFILL_FRAMES {
                        true => LONG_BACKFILL_SLICE_PAGES,
                        false => BACKFILL_SLICE_PAGES,
                    };
                    while backfill.write_slice(pages)? {
                        slices += 1;
                        if syncs || slices > UNSYNCED_SLICES_MAX {
                            synced = backfill.sync();
                        }
                        // What is left of a large transaction is for the next start.
                        if synced.is_err() || leadership.is_stopped() {
                            return Ok(None);
                        }
                    }
                    backfill.publish();
                    Ok(Some(end))
                });
                let synced = synced.and_then(|()| file.map_or(Ok(()), |file| file.sync_file()));
                (written.unwrap_or(Ok(None)), synced)
            });
            let (written, synced) = written.await;
            if let Err(error) = synced {
                return shard.halt(unusable(&error));
            }
            let is_full = shard.has_met_full_disk(written.as_ref().copied());
            // A backfill without a sync is one that others wait for.
            if is_full && syncs {
                executor::sleep(FULL_DISK_PAUSE).await;
            }
            let end = match written {
                Ok(end) => end,
                Err(VfsError::Removed { .. }) => None,
                Err(_) if is_full => None,
                Err(error) => return shard.halt(unusable(&error)),
            };
            shard.push(Input::Backfilled {
                database,
                end,
                is_hindered: is_full || is_pinned,
            });
        })
        .detach();
    }

    /// Whether pages could not be written into a database's file as the disk is full, which is said
    /// once. The WAL and the log still have them, so that it is tried again.
    fn has_met_full_disk(&self, written: std::result::Result<Option<LogIndex>, &VfsError>) -> bool {
        match written {
            Err(error) if error.is_disk_full() => {
                self.log.release_ballast();
                if !self.is_disk_full.replace(true) {
                    let prefix = self.place().prefix();
                    error!(
                        "{prefix}{error}: free some space; until then commits stay in memory and \
                         in the log"
                    );
                }
                return true;
            }
            Ok(Some(_)) => self.is_disk_full.set(false),
            _ => {}
        }
        false
    }
}

pub(super) fn unusable(error: &VfsError) -> String {
    format!("a database is no longer usable: {error}")
}
