//! Stops databases from growing while a disk is nearly full.
//!
//! The WAL is in memory, so SQLite cannot notice that a database file has no space. A commit that
//! would enlarge the file is therefore rejected here, as the file system would reject it. Commits
//! that reuse free pages continue.

use crate::large::Refusal;
use crate::lock;
use crate::registration::Vfs;
use crate::vfs_state::{ActiveLimit, VfsInner};

/// Even a transaction that frees space may need a new page, to split a B-tree node or to record its
/// changes. All such transactions together may grow the databases by this much.
const ALLOWANCE_BYTES: u64 = 256 << 10;

/// The restrictions on commits while a disk is nearly full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrowthLimit {
    /// The error message for a commit that would enlarge its database.
    pub reason: String,
    /// The maximum number of bytes that a transaction may write to one database.
    pub transaction_bytes_max: u64,
}

impl Vfs {
    /// Makes commits that exceed the limit fail with `SQLITE_FULL`, or lifts it. Transactions that
    /// [free space](crate::Companion::frees_space) may enlarge their database a little.
    pub fn limit_growth(&self, limit: Option<GrowthLimit>) {
        let mut active = lock(&self.inner.growth_limit);
        let allowance_bytes = active.as_ref().map(|active| active.allowance_bytes);
        *active = limit.map(|limit| ActiveLimit {
            reason: limit.reason,
            transaction_bytes_max: limit.transaction_bytes_max,
            allowance_bytes: allowance_bytes.unwrap_or(ALLOWANCE_BYTES),
        });
    }
}

impl VfsInner {
    /// Checks that a transaction of `bytes` may commit, and enlarge its database by `growth_bytes`.
    pub(crate) fn admit_commit(
        &self,
        bytes: u64,
        growth_bytes: u64,
        frees_space: impl FnOnce() -> bool,
    ) -> Result<(), Refusal> {
        let Some(limit) = &mut *lock(&self.growth_limit) else {
            return Ok(());
        };
        if growth_bytes > 0 && !(growth_bytes <= limit.allowance_bytes && frees_space()) {
            return Err(Refusal::Because(limit.reason.clone()));
        }
        if bytes > limit.transaction_bytes_max {
            return Err(Refusal::Because(format!(
                "a disk is nearly full, so a transaction may change only {} MiB, and this one was \
                 rolled back: delete or update the rows in smaller batches, or free some space",
                limit.transaction_bytes_max >> 20
            )));
        }
        limit.allowance_bytes -= growth_bytes;
        Ok(())
    }
}
