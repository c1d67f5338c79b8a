//! Stops databases from growing while a disk is nearly full.
//!
//! The WAL is in memory, so SQLite cannot notice that a database file has no space. A commit that
//! would enlarge the file is therefore rejected here, as the file system would reject it. Commits
//! that reuse free pages continue.

use crate::large::Refusal;
use crate::lock;
use crate::registration::Vfs;
use crate::vfs_state::{GrowthLimit, VfsInner};

/// Even a transaction that frees space may need a new page, to split a B-tree node or to record its
/// changes. All such transactions together may grow the databases by this much.
const ALLOWANCE_BYTES: u64 = 256 << 10;

impl Vfs {
    /// Makes commits that enlarge a database fail with `SQLITE_FULL` and this reason, or lifts that
    /// limit. Transactions that [free space](crate::Companion::frees_space) have a small allowance.
    pub fn limit_growth(&self, reason: Option<String>) {
        let mut limit = lock(&self.inner.growth_limit);
        let allowance_bytes = limit.as_ref().map(|limit| limit.allowance_bytes);
        *limit = reason.map(|reason| GrowthLimit {
            reason,
            allowance_bytes: allowance_bytes.unwrap_or(ALLOWANCE_BYTES),
        });
    }
}

impl VfsInner {
    /// Checks that a commit may enlarge its database by `bytes`.
    pub(crate) fn admit_growth(&self, bytes: u64, frees_space: bool) -> Result<(), Refusal> {
        match &mut *lock(&self.growth_limit) {
            None => Ok(()),
            Some(limit) if frees_space && bytes <= limit.allowance_bytes => {
                limit.allowance_bytes -= bytes;
                Ok(())
            }
            Some(limit) => Err(Refusal::Because(limit.reason.clone())),
        }
    }
}
