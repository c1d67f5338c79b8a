//! Slowly reads all database files, to find corrupt pages before another copy fails too.

use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_replica::{DatabaseId, Replica};
use ringlite_runtime::executor;
use ringlite_vfs::Database;

use super::Repairs;

/// A node that has just started has more urgent reads.
const FIRST_DELAY: Duration = Duration::from_secs(20);
/// The pause after each slice of 128 KiB, which limits the scan to 1 MiB/s.
const SLICE_PAUSE: Duration = Duration::from_millis(125);
/// The pause after a pass is this many times as long as the pass, but at least ten minutes.
const PASS_PAUSE_FACTOR: u32 = 9;
const PASS_PAUSE_MIN: Duration = Duration::from_secs(600);

impl Repairs {
    pub(in crate::shard) async fn scan_files(self: Rc<Self>) {
        executor::sleep(FIRST_DELAY).await;
        while !self.halt.is_raised() {
            let begun = Instant::now();
            for status in self.replica.with(Replica::databases) {
                self.scan_file(status.id).await;
            }
            executor::sleep(PASS_PAUSE_MIN.max(PASS_PAUSE_FACTOR * begun.elapsed())).await;
        }
    }

    async fn scan_file(&self, id: DatabaseId) -> Option<()> {
        let slices = self.healthy_database(id)?.scan_slices();
        for slice in slices {
            executor::sleep(SLICE_PAUSE).await;
            let (database, numbers) = (self.healthy_database(id)?, slice.clone());
            if executor::unblock(move || database.looks_corrupt(numbers)).await {
                self.confirm_corruption(id, slice).await;
            }
        }
        Some(())
    }

    /// Checks a slice as a repair does, and reports any corrupt page, which starts the repair.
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
