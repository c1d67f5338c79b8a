//! Computes digests of databases on the blocking pool.

use std::rc::Rc;

use ringlite_runtime::executor;
use ringlite_sql::{Hashing, PinnedPages};
use ringlite_types::{BusyReason, DatabaseId, Error, Reply, Result};

use super::long_pins::let_checkpoints_pass;
use super::replica_handle::ReplicaHandle;

/// The most digests that may be running or waiting for a thread. Each one holds a pin.
const RUNNING_MAX: usize = 16;

/// Limits the concurrent digests of a shard.
#[derive(Default)]
pub(super) struct Digests {
    /// Each running digest holds a clone.
    running: Rc<()>,
}

pub(super) struct RunningDigest {
    pages: PinnedPages,
    _slot: Rc<()>,
}

impl Digests {
    /// # Errors
    /// Too many digests are running.
    pub(super) fn start(&self, pages: PinnedPages) -> Result<RunningDigest> {
        if Rc::strong_count(&self.running) > RUNNING_MAX {
            return Err(Error::busy(BusyReason::DigestsRunning));
        }
        let _slot = Rc::clone(&self.running);
        Ok(RunningDigest { pages, _slot })
    }
}

impl RunningDigest {
    /// Hashes the pages in slices. Ends early, with a meaningless digest, once `is_awaited` returns
    /// false.
    pub(super) async fn finish(
        self,
        (replica, id): (&ReplicaHandle, DatabaseId),
        is_awaited: impl Fn() -> bool,
    ) -> Result<Reply> {
        let mut hashing = Hashing::of(self.pages);
        let_checkpoints_pass(replica, id, hashing.pages());
        loop {
            let hashed = executor::unblock(move || hashing.hash_next().map(|more| (more, hashing)));
            match hashed.await? {
                (true, rest) if is_awaited() => hashing = rest,
                (_, all) => return Ok(Reply::Digest(all.digest())),
            }
        }
    }
}
