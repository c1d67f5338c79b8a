//! Slowly reads all database files, to find corrupt pages before another copy fails too. A file
//! without a digest is first read once at a higher rate. Before the cluster shrinks to one voter,
//! all files are read at full speed.

use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor;
use ringlite_types::DatabaseId;
use ringlite_vfs::Database;

use super::Repairs;
use crate::shard::commands::ShardCommand;

/// A node that has just started has more urgent reads.
const FIRST_DELAY: Duration = Duration::from_secs(20);
const BACKGROUND_BYTES_PER_SECOND: u64 = 1 << 20;
/// Each file has a fixed cost, which would keep a node with thousands of small ones busy.
const FILE_PAUSE: Duration = Duration::from_secs(1);
/// How often a verification checks whether a scan or a repair has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long its scan counts. That may outlast its request, which an operator then has to repeat.
const VERIFIED_TIME: Duration = Duration::from_mins(10);
/// The pause after a pass is this many times as long as the pass, but at least ten minutes.
const PASS_PAUSE_FACTOR: u32 = 9;
const PASS_PAUSE_MIN: Duration = Duration::from_secs(600);

/// A scan of all of a shard's files for a membership change.
#[derive(Clone, Copy)]
pub(super) enum Verification {
    Running,
    Ended(Instant),
}

impl Repairs {
    pub(in crate::shard) async fn scan_files(self: Rc<Self>) {
        executor::sleep(FIRST_DELAY).await;
        while !self.halt.is_raised() {
            let begun = Instant::now();
            let databases = self.replica.with(Replica::databases).into_iter();
            for id in Box::<[_]>::from_iter(databases.map(|status| status.id)) {
                self.scan_file(id, BACKGROUND_BYTES_PER_SECOND).await;
                executor::sleep(FILE_PAUSE).await;
            }
            executor::sleep(PASS_PAUSE_MIN.max(PASS_PAUSE_FACTOR * begun.elapsed())).await;
        }
    }

    /// Scans the files that wait for their first digests, one after another. One with a corrupt
    /// page is scanned again after its repair.
    pub(super) async fn scan_for_digests(self: Rc<Self>) {
        for id in self.replica.with(Replica::files_to_scan) {
            let has_digest = self.replica.with(|it| it.logged_digest(id)).is_some();
            if !has_digest && self.scan_file(id, self.bytes_per_second).await.is_some() {
                self.replica.step(Input::FileScanned { database: id });
            }
        }
        self.scans_for_digests.set(false);
    }

    /// Reports to the replica if the files of all shards are verified.
    pub(super) async fn verify_node(self: Rc<Self>) {
        let verified = self.shards.query(ShardCommand::VerifyFiles).await;
        if verified.len() == self.peers.place().count as usize && !verified.contains(&false) {
            self.replica.push(Input::FilesVerified);
        }
        executor::sleep(POLL_INTERVAL).await;
        self.verifies_node.set(false);
    }

    /// Whether this shard's files were scanned recently, and none awaits a repair now. Starts the
    /// scan if only that is missing.
    pub(in crate::shard) fn verify_files(self: &Rc<Self>) -> bool {
        let databases = self.replica.with(Replica::databases);
        let ids = Vec::from_iter(databases.into_iter().map(|status| status.id));
        let is_sound = |id: &DatabaseId| {
            (self.healthy_database(*id)).is_some_and(|it| !it.has_unverified_pages())
        };
        // The list lacks the databases whose files are wrong, or need more entries.
        if ids.len() < self.replica.with(Replica::database_count) || !ids.iter().all(is_sound) {
            return false;
        }
        match self.verification.get() {
            Some(Verification::Ended(at)) if at.elapsed() < VERIFIED_TIME => return true,
            Some(Verification::Running) => {}
            _ => {
                self.verification.set(Some(Verification::Running));
                executor::spawn(Rc::clone(self).scan_at_full_speed(ids)).detach();
            }
        }
        false
    }

    /// A file with a corrupt page is scanned again after its repair.
    async fn scan_at_full_speed(self: Rc<Self>, ids: Vec<DatabaseId>) {
        let is_wanted = |id| !self.halt.is_raised() && self.replica.with(|it| it.has_database(id));
        for id in ids {
            while is_wanted(id) && self.scan_file(id, u64::MAX).await.is_none() {
                executor::sleep(POLL_INTERVAL).await;
            }
        }
        (self.verification).set(Some(Verification::Ended(Instant::now())));
    }

    /// Returns `None` unless all pages were read and are intact, and the file is still the same.
    async fn scan_file(&self, id: DatabaseId, bytes_per_second: u64) -> Option<()> {
        let (database, mut is_complete) = (self.healthy_database(id)?, true);
        let healthy = || self.healthy_database(id).filter(|it| it.is_same(&database));
        for slice in database.scan_slices() {
            let bytes = slice.len() * database.page_size().as_usize();
            executor::sleep(Duration::from_secs_f64(
                bytes as f64 / bytes_per_second as f64,
            ))
            .await;
            let (file, numbers) = (healthy()?, slice.clone());
            if executor::unblock(move || file.looks_corrupt(numbers)).await {
                is_complete &= self.confirm_corruption(id, slice).await.is_some();
            }
        }
        (is_complete && healthy().is_some()).then_some(())
    }

    /// Checks a slice as a repair does, and reports any corrupt page, which starts the repair.
    /// Returns `None` if the check has failed.
    async fn confirm_corruption(&self, id: DatabaseId, slice: Range<u32>) -> Option<()> {
        let status = self.replica.with(|replica| replica.database_of(id))?;
        let pin = self.healthy_database(id)?.pin(&status.commit_point).ok()?;
        let confirm = move || pin.check_file(slice, 1).map(|check| check.report());
        executor::unblock(confirm).await.ok()
    }

    /// `None` if the database is gone, or is being repaired.
    fn healthy_database(&self, id: DatabaseId) -> Option<Database> {
        self.replica.with(|replica| replica.database_of(id))?;
        let database = self.sql.borrow().database(id).ok()?.clone();
        (database.damage().is_none() && !self.halt.is_raised()).then_some(database)
    }
}
