//! Measures the free disk space, and reports a disk that is nearly full or hangs.

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering;

use ringlite_replica::{DiskSpace, Input, Replica};

use super::Shard;

/// A disk is nearly full with this much free space, or a twentieth of a smaller disk.
const RESERVE_BYTES_MAX: u64 = 256 << 20;

/// What a shard has last reported about disks.
#[derive(Default)]
pub(super) struct DiskReport {
    is_nearly_full: Cell<bool>,
    hangs: Cell<bool>,
    /// The leader's limit on writes, because a disk is full here or elsewhere.
    limit: RefCell<Option<String>>,
}

impl Shard {
    /// Passes the state of the disk to the replica and the log, at the start and with each tick.
    pub(super) fn measure_disk(&self) {
        let is_exhausted = self.log.is_exhausted();
        (self.handle().is_log_exhausted).store(is_exhausted, Ordering::Relaxed);
        self.report_hanging_disk(is_exhausted);
        let Some((free_bytes, reserve_bytes)) = self.free_and_reserve_bytes() else {
            return;
        };
        let was_full = self.disk_report.is_nearly_full.get();
        let is_full = free_bytes <= reserve_bytes * if was_full { 2 } else { 1 };
        let space = match is_full {
            _ if is_exhausted => DiskSpace::Exhausted,
            true => DiskSpace::Reserve(free_bytes),
            false => DiskSpace::Free(free_bytes - reserve_bytes),
        };
        self.answer(Input::DiskSpace(space));
        self.log
            .set_budget(space.log_budget_bytes(self.place().count));
        self.disk_report.is_nearly_full.set(is_full);
        if is_full != was_full && self.place().is_first() {
            self.report_own_disk(is_full, 2 * reserve_bytes);
        }
        self.report_write_limit();
    }

    /// `None` if the file system does not report its size.
    fn free_and_reserve_bytes(&self) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(self.log.directory()).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        let reserve_bytes = RESERVE_BYTES_MAX.min(bytes(disk.f_blocks) / 20);
        (disk.f_blocks > 0).then(|| (bytes(disk.f_bavail), reserve_bytes))
    }

    fn report_own_disk(&self, is_full: bool, required_bytes: u64) {
        let warning = is_full.then(|| {
            format!(
                "the disk of node {} is nearly full: it needs {} MiB of free space",
                self.peers.identity().node,
                required_bytes.div_ceil(1 << 20)
            )
        });
        self.shards.set_warnings("disk", Vec::from_iter(warning));
        if !is_full {
            info!("the disk has enough free space again");
        }
    }

    fn report_hanging_disk(&self, is_exhausted: bool) {
        let hangs = self.with_replica(Replica::disk_hangs);
        if self.disk_report.hangs.replace(hangs) == hangs {
            return;
        }
        let (prefix, node) = (self.place().prefix(), self.peers.identity().node);
        let (problem, remedy) = match is_exhausted {
            true => ("the disk has no space for the log", "free some space"),
            false => (
                "the disk hangs: a log write has not completed",
                "check the disk",
            ),
        };
        let warning = hangs.then(|| {
            format!(
                "{prefix}{problem}. Node {node} acknowledges nothing, and any other voters \
                 continue without it; {remedy}"
            )
        });
        let source = format!("{prefix}log writes");
        self.shards.set_warnings(&source, Vec::from_iter(warning));
        if !hangs {
            info!("{prefix}the disk hangs no longer, and this node has resumed");
        }
    }

    fn report_write_limit(&self) {
        let limit = self.with_replica(Replica::write_limit);
        if *self.disk_report.limit.borrow() == limit {
            return;
        }
        let prefix = self.place().prefix();
        let warning = limit.iter().map(|limit| format!("{prefix}{limit}"));
        let source = format!("{prefix}write limit");
        self.shards.set_warnings(&source, warning.collect());
        self.disk_report.limit.replace(limit);
    }
}
