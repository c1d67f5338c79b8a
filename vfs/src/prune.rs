//! Pruning: superseded page images are dropped from the WAL, so that its memory depends on the
//! number of distinct pages and checkpoints can be rare.
//!
//! The *horizon* is a commit. A frame's image is dropped only if a newer frame at or below the
//! horizon holds the same page. Frame numbers, frame headers and the wal-index do not change.
//!
//! # Why no dropped image is needed
//!
//! Every user of the WAL reads the newest frame of a page at or below some commit. If that commit
//! is at or above the horizon, the frame is not dropped. That holds for each of them:
//!
//! - **Transactions.** The horizon is at or below every read mark in use in both views, and both
//!   views have reached it, so later transactions begin at or above it. This is the protocol of a
//!   checkpoint (`View::safe_frame`). A transaction without a mark reads only the file.
//! - **Pins.** The horizon is at or below every pin. It moves under the `history` lock, under which
//!   a new pin below it is rejected.
//! - **Captures** read frames after the last captured commit, which the horizon does not pass.
//! - **Rollbacks.** The horizon is committed for good, and a rollback below it is rejected.
//! - **Checkpoints.** The horizon does not move during one, and none ends below it.
//!
//! Reading a dropped image nevertheless fails with `FrameFault::Dropped`. It never yields other
//! bytes.

use crate::database::Database;
use crate::error::VfsError;
use crate::frames::Pruned;
use crate::header::CommitPoint;
use crate::lock;
use crate::locks::CHECKPOINT;

impl Database {
    /// Drops the page images that are superseded as of the newest of `ends` that no reader and no
    /// [`Pin`](crate::Pin) blocks. Earlier commits can then no longer be pinned, rolled back to or
    /// checkpointed. Does nothing while a checkpoint runs.
    ///
    /// `ends` are ascending commit points that are committed for good. Those before the last
    /// restart of the WAL are ignored; one that was rolled back is
    /// [`VfsError::UnknownCommitPoint`].
    pub fn prune(&self, ends: &[CommitPoint]) -> Result<Pruned, VfsError> {
        let inner = &*self.inner;
        let _act = lock(&inner.acts);
        let history = lock(&inner.history);
        let ends = inner.require_ends(&history, ends)?;
        let epoch = inner.epoch();
        let no_checkpoint = epoch.live.locks.take_for_vfs([CHECKPOINT]);
        let (Some((newest, last)), Some(_slot)) = (ends.last(), no_checkpoint) else {
            return Ok(epoch.frames.pruned());
        };
        epoch.show_committed(&last.header);
        let mut safe = history.captured.max_frame();
        if !mutation!(PrunedUnderReaders) {
            safe = safe.min(epoch.safe_frame(*newest));
        }
        safe = history.oldest_pin().unwrap_or(safe).min(safe);
        if let Some((horizon, _)) = ends.iter().rfind(|(frame, _)| *frame <= safe) {
            epoch.frames.prune(*horizon);
        }
        Ok(epoch.frames.pruned())
    }
}
