//! Pruning: superseded page images are dropped from the WAL, so that its memory depends on the
//! number of distinct pages and checkpoints can be rare.
//!
//! The *horizon* is a commit. A frame's image is dropped only if a newer frame at or below the
//! horizon holds the same page. If that frame is a patch, the older one is first merged into it.
//! Frame numbers, frame headers and the wal-index do not change.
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
//! - **Rollbacks.** The horizon is a final commit, and a rollback below it is rejected.
//! - **Checkpoints.** None begins with an end below the horizon, and once it has begun, no frame up
//!   to its end is dropped.
//!
//! Reading a dropped image nevertheless fails with `FrameFault::Dropped`. It never yields other
//! bytes.

use crate::database::Database;
use crate::error::VfsError;
use crate::frames::Pruned;
use crate::header::CommitPoint;
use crate::lock;

/// How many of a database's frames no longer take memory. All counts start when it is opened, like
/// [`CommitPoint::total_frames`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// The frames up to here have been checkpointed, or examined by pruning.
    pub horizon: u64,
    /// The number of frames that are checkpointed or pruned.
    pub released_frames: u64,
    /// How much less memory the other frames need than whole pages, because they are patches.
    pub saved_bytes: u64,
}

impl Database {
    /// Drops the page images that are superseded as of the newest of `ends` that no reader and no
    /// [`Pin`](crate::Pin) blocks. Earlier commits can then no longer be pinned, rolled back to or
    /// checkpointed, but a running checkpoint is not affected.
    ///
    /// `ends` are ascending commit points that are final. Those before the last restart of the WAL
    /// are ignored. One that was rolled back gives [`VfsError::UnknownCommitPoint`].
    pub fn prune(&self, ends: &[CommitPoint]) -> Result<Pruned, VfsError> {
        let inner = &*self.inner;
        let _maintenance = lock(&inner.maintenance);
        let history = lock(&inner.history);
        let ends = inner.require_ends(&history, ends)?;
        let epoch = inner.epoch();
        let Some((last, _)) = ends.last() else {
            return Ok(epoch.frames.pruned());
        };
        epoch.show_committed(&last.header);
        let mut safe = history.captured.max_frame();
        if !mutation!(PrunedUnderReaders) {
            safe = safe.min(epoch.safe_frame(last.position.frame));
        }
        safe = history.oldest_pin().unwrap_or(safe).min(safe);
        let mut frames = ends.iter().map(|(end, _)| end.position.frame);
        if let Some(horizon) = frames.rfind(|frame| *frame <= safe) {
            (epoch.frames).prune(horizon, epoch.live.index.backfill_attempted());
        }
        Ok(epoch.frames.pruned())
    }

    /// How many frames pruning and checkpoints have released.
    pub fn retention(&self) -> Retention {
        let inner = &*self.inner;
        let _maintenance = lock(&inner.maintenance);
        let history = lock(&inner.history);
        let epoch = inner.epoch();
        let Pruned { horizon, dropped } = epoch.frames.pruned();
        Retention {
            horizon: history.total_frames(horizon),
            released_frames: history.total_frames(epoch.live.index.backfilled() + dropped),
            saved_bytes: epoch.frames.saved_bytes(),
        }
    }

    /// From now on, images of patched pages are cached only while the WAL takes at most `bytes`.
    pub fn limit_cached_images(&self, bytes: u64) {
        self.inner.epoch().frames.limit_cache(bytes);
    }
}
