//! Writes committed pages from the WAL into the database files.
//!
//! The log is on the same disk, and each of its writes waits for those before it. So a checkpoint
//! writes a small slice at a time, waits until the disk has it, and pauses if it is ahead.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

use ringlite_log::Log;
use ringlite_raft::LogIndex;
use ringlite_replica::{Input, Obstacle};
use ringlite_runtime::executor;
use ringlite_sql::Sql;
use ringlite_types::{DatabaseId, ShardPlace};
use ringlite_vfs::{Backfill, CommitPoint, Database, VfsError};

use super::commit_times::Intervals;
use super::halt::Halt;
use super::replica_handle::ReplicaHandle;

/// The pages in a slice of a checkpoint that is on schedule.
const SLICE_PAGES: usize = 16;
/// A checkpoint of this many pages takes seconds, and mostly writes them sequentially.
const LONG_CHECKPOINT_PAGES: usize = 32_768;
const LONG_CHECKPOINT_SLICE_PAGES: usize = 64;
/// A checkpoint that is late uses larger slices, so that it would catch up within this many.
const CATCH_UP_SLICES: usize = 16;
/// The file is synced after this many pages, which also limits a slice. The disk's cache would
/// otherwise be flushed in one long step.
const SYNC_PAGES: usize = 512;
/// The pause before the next slice of a checkpoint that is ahead of its schedule.
const SLICE_PAUSE: Duration = Duration::from_millis(5);
/// The delay before a checkpoint is retried on a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Why a checkpoint has not completed.
enum Failure {
    /// The WAL and the log still have the pages, so the checkpoint may be retried.
    Write(VfsError),
    /// The kernel may have dropped written pages.
    Sync(VfsError),
}

pub(super) struct Checkpoints {
    /// Whether the last write to a database file failed because the disk was full.
    is_disk_full: Cell<bool>,
    place: ShardPlace,
    /// Holds the space that is reserved for a full disk.
    log: Rc<Log>,
    writes: Rc<Intervals>,
    replica: ReplicaHandle,
    halt: Halt,
}

impl Checkpoints {
    pub(super) fn new(
        place: ShardPlace,
        log: &Rc<Log>,
        writes: &Rc<Intervals>,
        replica: &ReplicaHandle,
        halt: &Halt,
    ) -> Rc<Self> {
        Rc::new(Self {
            is_disk_full: Cell::new(false),
            place,
            log: Rc::clone(log),
            writes: Rc::clone(writes),
            replica: replica.clone(),
            halt: halt.clone(),
        })
    }

    /// Starts a checkpoint in the background, and reports its result to the replica.
    pub(super) fn start(
        self: &Rc<Self>,
        sql: &Sql,
        database: DatabaseId,
        ends: &[(LogIndex, CommitPoint)],
    ) {
        let holder = sql.checkpoint_obstacle(database);
        let begun = match sql.begin_checkpoint(database, ends) {
            Ok(begun) => begun,
            Err(error) => return self.halt.database_failed(&error),
        };
        let mut has_unverified_pages = sql
            .database(database)
            .is_ok_and(Database::has_unverified_pages);
        let this = Rc::clone(self);
        executor::spawn(async move {
            let written = match begun {
                Some((end, checkpoint)) => this.write(database, checkpoint).await.map(|has_any| {
                    has_unverified_pages = has_any;
                    Some(end)
                }),
                None => Ok(None),
            };
            let (end, obstacle) = match written {
                Ok(end) => {
                    this.is_disk_full
                        .set(this.is_disk_full.get() && end.is_none());
                    (end, holder)
                }
                Err(Failure::Write(error)) if error.is_disk_full() => {
                    this.report_full_disk(&error);
                    executor::sleep(RETRY_PAUSE).await;
                    (None, Obstacle::FullDisk)
                }
                // The database was dropped. Or its file was deleted or moved while it was closed,
                // which has its own warning.
                Err(Failure::Write(
                    VfsError::Removed { .. }
                    | VfsError::Io {
                        operation: "open", ..
                    },
                )) => (None, Obstacle::LostFile),
                Err(Failure::Write(error) | Failure::Sync(error)) => {
                    return this.halt.database_failed(&error);
                }
            };
            this.replica.push(Input::Checkpointed {
                database,
                end,
                obstacle,
                has_unverified_pages,
            });
        })
        .detach();
    }

    /// Writes, publishes and syncs a checkpoint. If the shard stops first, its next start replays
    /// the log instead. Returns whether the file has unverified pages.
    async fn write(&self, database: DatabaseId, mut checkpoint: Backfill) -> Result<bool, Failure> {
        loop {
            let pace = self.replica.with(|it| it.checkpoint_pace(database));
            let (written, all) = checkpoint.progress();
            let late_pages =
                ((all as u64 * pace.due_percent / 100) as usize).saturating_sub(written);
            if pace.pauses && late_pages == 0 && written > 0 {
                executor::sleep(SLICE_PAUSE).await;
            }
            let pages_min = if all > LONG_CHECKPOINT_PAGES {
                LONG_CHECKPOINT_SLICE_PAGES
            } else {
                SLICE_PAGES
            };
            let pages = match pace.due_percent {
                100.. => SYNC_PAGES,
                _ => (late_pages / CATCH_UP_SLICES).clamp(pages_min, SYNC_PAGES),
            };
            self.writes.begin();
            let written = executor::unblock_write(move || write_slice(checkpoint, pages)).await;
            self.writes.end();
            match written? {
                ControlFlow::Continue(unfinished) => checkpoint = unfinished,
                ControlFlow::Break(has_unverified_pages) => return Ok(has_unverified_pages),
            }
        }
    }

    /// Logs a full disk once, and gives up the space that was reserved for this.
    fn report_full_disk(&self, error: &VfsError) {
        self.log.release_ballast();
        if !self.is_disk_full.replace(true) {
            let prefix = self.place.prefix();
            error!(
                "{prefix}{error}: free some space; until then commits stay in memory and in the log"
            );
        }
    }
}

/// Writes one slice to the disk. Returns the checkpoint or, once it is complete, whether the file
/// has unverified pages. This blocks.
fn write_slice(
    mut checkpoint: Backfill,
    pages: usize,
) -> Result<ControlFlow<bool, Backfill>, Failure> {
    let (before, _) = checkpoint.progress();
    if !checkpoint.write_slice(pages).map_err(Failure::Write)? {
        checkpoint.publish();
        checkpoint.sync().map_err(Failure::Sync)?;
        return Ok(ControlFlow::Break(checkpoint.has_unverified_pages()));
    }
    let (written, all) = checkpoint.progress();
    // After the last page, each slice truncates the file.
    let synced = if written / SYNC_PAGES > before / SYNC_PAGES || written == all {
        checkpoint.sync()
    } else {
        checkpoint.write_back()
    };
    synced.map_err(Failure::Sync)?;
    Ok(ControlFlow::Continue(checkpoint))
}
