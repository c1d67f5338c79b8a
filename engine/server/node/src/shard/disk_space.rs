//! Measures the free disk space, and reports a disk that is nearly full, is slow or hangs.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ringlite_log::Log;
use ringlite_raft::Role;
use ringlite_replica::request::{Admin, Request};
use ringlite_replica::{DiskSpace, Input, Replica};
use ringlite_types::ShardPlace;
use ringlite_vfs::Disk;

use super::handles::Shards;
use super::replica_handle::ReplicaHandle;

/// A disk is nearly full with this much free space, or a twentieth of a smaller disk.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// The free space that is required for each new database. Its files take up to 68 KiB, and other
/// writes may take space before the next measurement.
const NEW_DATABASE_BYTES: u64 = 256 << 10;
/// The same for inodes, of which it takes up to three.
const NEW_DATABASE_INODES: u64 = 8;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Monitors a shard's disk, and remembers its last reports so that only changes are logged.
pub(super) struct DiskMonitor {
    is_nearly_full: Cell<bool>,
    lacks_inodes: Cell<bool>,
    /// When the space for a database was last refused, unless it has been granted since.
    refused_at: Cell<Option<Instant>>,
    /// The number of new databases for which the file system last reported space.
    reported_databases: Cell<u64>,
    hangs: Cell<bool>,
    slow_episodes: Cell<u64>,
    /// The leader's limit on writes, because a disk is full here or elsewhere.
    limit: RefCell<Option<String>>,
    place: ShardPlace,
    node: u64,
    log: Rc<Log>,
    replica: ReplicaHandle,
    shards: Shards,
}

impl DiskMonitor {
    pub(super) fn new(
        place: ShardPlace,
        node: u64,
        log: &Rc<Log>,
        replica: &ReplicaHandle,
        shards: &Shards,
    ) -> Self {
        Self {
            is_nearly_full: Cell::new(false),
            lacks_inodes: Cell::new(false),
            refused_at: Cell::new(None),
            reported_databases: Cell::new(0),
            hangs: Cell::new(false),
            slow_episodes: Cell::new(0),
            limit: RefCell::default(),
            place,
            node,
            log: Rc::clone(log),
            replica: replica.clone(),
            shards: shards.clone(),
        }
    }

    /// Passes the state of the disk to the replica and the log, at the start and with each tick.
    pub(super) fn measure(&self) {
        let is_exhausted = self.log.is_exhausted();
        (self.shards.at(self.place).is_log_exhausted).store(is_exhausted, Ordering::Relaxed);
        self.report_hanging_disk(is_exhausted);
        self.report_slow_disk();
        let Ok(disk) = Disk::at(self.log.directory()) else {
            return;
        };
        // Some file systems do not report their size.
        let free_bytes = if disk.bytes > 0 {
            disk.free_bytes
        } else {
            u64::MAX
        };
        let reserve_bytes = RESERVE_BYTES_MAX.min(disk.bytes / 20);
        let was_full = self.is_nearly_full.get();
        let full_shards = self.shards.with_full_disk();
        let is_full = full_shards.measured(self.place.number, free_bytes, reserve_bytes);
        let space = match is_full {
            _ if is_exhausted => DiskSpace::Exhausted,
            true => DiskSpace::Reserve(free_bytes),
            false => DiskSpace::Free(free_bytes - reserve_bytes),
        };
        self.replica.step(Input::DiskSpace(space));
        let by_inodes = disk.free_inodes / NEW_DATABASE_INODES;
        (self.reported_databases).set((free_bytes / NEW_DATABASE_BYTES).min(by_inodes));
        if (self.refused_at.get()).is_some_and(|at| at.elapsed() > PROBE_INTERVAL) {
            self.probe();
        }
        self.replica.step(self.space_for_databases());
        // A full XFS has no inodes either, since it allocates them on demand.
        self.report_inodes(by_inodes == 0 && !is_full);
        self.log
            .set_budget(space.log_budget_bytes(self.place.count));
        self.is_nearly_full.set(is_full);
        if is_full != was_full && self.place.is_first() {
            self.report_own_disk(is_full, 2 * reserve_bytes);
        }
        self.report_write_limit();
    }

    /// Tries to allocate the space for a database that a request would create. A file system may
    /// report free space to a node that has used up its quota.
    pub(super) fn before_request(&self, request: &Request) {
        let (Request::Open {
            database: name,
            create: true,
        }
        | Request::Admin(Admin::Create { name, .. } | Admin::BeginRestore { name, .. })) = request
        else {
            return;
        };
        if (self.replica).with(|it| it.role() == Role::Leader && it.find_database(name).is_none()) {
            self.probe();
        }
    }

    pub(super) fn probe(&self) {
        let is_refused = self.log.refuses(NEW_DATABASE_BYTES);
        let was_refused = self
            .refused_at
            .replace(is_refused.then(Instant::now))
            .is_some();
        if is_refused != was_refused {
            self.replica.step(self.space_for_databases());
        }
    }

    fn space_for_databases(&self) -> Input {
        Input::SpaceForDatabases(match self.refused_at.get() {
            Some(_) => 0,
            None => self.reported_databases.get(),
        })
    }

    fn report_own_disk(&self, is_full: bool, required_bytes: u64) {
        let warning = is_full.then(|| {
            format!(
                "the disk of node {} is nearly full: it needs {} MiB of free space",
                self.node,
                required_bytes.div_ceil(1 << 20)
            )
        });
        self.shards.set_warnings("disk", Vec::from_iter(warning));
        if !is_full {
            info!("the disk has enough free space again");
        }
    }

    fn report_inodes(&self, are_used_up: bool) {
        if self.lacks_inodes.replace(are_used_up) == are_used_up || !self.place.is_first() {
            return;
        }
        let warning = are_used_up.then(|| {
            format!(
                "the disk of node {} is out of inodes, so the node cannot create databases or \
                 temporary files: delete other files",
                self.node
            )
        });
        self.shards.set_warnings("inodes", Vec::from_iter(warning));
    }

    fn report_slow_disk(&self) {
        let episodes = self.replica.with(Replica::slow_disk_episodes);
        if self.slow_episodes.replace(episodes) != episodes {
            warn!(
                "{}the disk of node {} stays slower than those of the other voters, so it \
                 transfers leadership; check the disk",
                self.place.prefix(),
                self.node
            );
        }
    }

    fn report_hanging_disk(&self, is_exhausted: bool) {
        let hangs = self.replica.with(Replica::disk_hangs);
        if self.hangs.replace(hangs) == hangs {
            return;
        }
        let (prefix, node) = (self.place.prefix(), self.node);
        let (problem, remedy) = if is_exhausted {
            ("the disk has no space for the log", "free some space")
        } else {
            (
                "the disk hangs: a log write has not completed",
                "check the disk",
            )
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
            info!("{prefix}the log is being written again, and this node has resumed");
        }
    }

    fn report_write_limit(&self) {
        let limit = self.replica.with(Replica::write_limit);
        if *self.limit.borrow() == limit {
            return;
        }
        let prefix = self.place.prefix();
        let warning = limit.iter().map(|limit| format!("{prefix}{limit}"));
        let source = format!("{prefix}write limit");
        self.shards.set_warnings(&source, warning.collect());
        self.limit.replace(limit);
    }
}
