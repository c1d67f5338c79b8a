//! Detects a quota: checkpoints keep running out of space, although the file system reports free
//! space. The node then behaves as on a disk that is completely full.

use super::checkpoint::needs_checkpoint_while_wrong;
use super::{DatabaseState, Databases};
use crate::context::Context;
use crate::{DiskSpace, Obstacle};

/// One failure is no proof: it is reported after a pause, in which space may have been freed.
const QUOTA_FAILURES_MIN: u64 = 2;

impl Databases {
    pub(crate) fn is_quota_used_up(&self) -> bool {
        self.checkpoints.full_disk_failures >= QUOTA_FAILURES_MIN
    }

    /// The space that checkpoints can really use, given this measurement of the file system.
    pub(crate) fn usable_space(&mut self, context: &Context, measured: DiskSpace) -> DiskSpace {
        let is_explained = !measured.is_free() && !self.is_quota_used_up();
        if self.checkpoints.full_disk_failures > 0
            && (is_explained || !self.retries_for_space(context))
        {
            self.checkpoints.full_disk_failures = 0;
        }
        if self.is_quota_used_up() && measured != DiskSpace::Exhausted {
            DiskSpace::Reserve(0)
        } else {
            measured
        }
    }

    /// Whether a checkpoint has run out of space, and will be repeated.
    fn retries_for_space(&self, context: &Context) -> bool {
        let is_retried = |state: &DatabaseState| {
            state.file.held_by == Some(Obstacle::FullDisk)
                && (!state.is_wrong() || needs_checkpoint_while_wrong(context, state))
        };
        let mut with_wals = self.catalogue.active().chain(self.catalogue.queued());
        with_wals.any(|(_, state)| is_retried(state))
    }
}
