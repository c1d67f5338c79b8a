//! Keeps the state that a snapshot replaces, until the snapshot's files are consistent. See
//! [`ringlite_log::Fallback`].

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ringlite_log::{StagingArea, StorageError, Switch};
use ringlite_raft::LogIndex;
use ringlite_replica::Replica;
use ringlite_runtime::executor;

use crate::shard::manifest::ManifestStore;
use crate::shard::replica_handle::ReplicaHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Decides how long a shard has a fallback.
pub(in crate::shard) struct Retention {
    /// While there is one: the entry with which the snapshot's files become consistent.
    until: Cell<Option<LogIndex>>,
    /// Whether it is being removed, or a snapshot is being installed.
    is_busy: Cell<bool>,
    area: StagingArea,
    manifest: Rc<ManifestStore>,
    replica: ReplicaHandle,
}

impl Retention {
    pub(in crate::shard) fn new(
        area: StagingArea,
        manifest: &Rc<ManifestStore>,
        replica: &ReplicaHandle,
    ) -> Rc<Self> {
        Rc::new(Self {
            until: Cell::new(area.fallback().map(|it| it.until())),
            is_busy: Cell::new(false),
            area,
            manifest: Rc::clone(manifest),
            replica: replica.clone(),
        })
    }

    pub(super) fn area(&self) -> &StagingArea {
        &self.area
    }

    /// Removes a fallback that is no longer needed, or whose space the node may need to catch up.
    pub(super) fn tick(self: &Rc<Self>) {
        if self.until.get().is_some()
            && !self.is_busy.get()
            && (self.is_obsolete() || self.replica.with(Replica::lacks_space))
        {
            self.is_busy.set(true);
            let this = Rc::clone(self);
            executor::spawn(async move {
                this.remove().await;
                this.is_busy.set(false);
            })
            .detach();
        }
    }

    /// Until the replica has learnt of an installation, only its commit index is below the base.
    fn is_obsolete(&self) -> bool {
        let raft = self.replica.with(Replica::consensus);
        (self.until.get()).is_some_and(|until| until <= raft.durable.min(raft.commit))
            && !self.manifest.lists_incomplete_file()
    }

    /// Removes the fallback for the sake of its space. Returns whether there was one.
    pub(super) async fn give_up(&self) -> bool {
        let has_one = self.until.get().is_some() || self.is_busy.get();
        self.lock().await;
        self.remove().await;
        self.is_busy.set(false);
        has_one
    }

    /// Precedes the switch to a snapshot that is consistent from `until` on; `None` if it needs no
    /// fallback. Returns whether the installation keeps the present files.
    pub(in crate::shard) async fn begin_install(
        &self,
        until: Option<LogIndex>,
        omits_files: bool,
    ) -> Result<bool, StorageError> {
        self.lock().await;
        if self.is_obsolete() {
            self.remove().await;
        }
        let last = self.replica.with(Replica::consensus).last;
        let switch = until.map(|until| Switch {
            until,
            omits_files,
            last,
        });
        let area = self.area.clone();
        executor::unblock_write(move || area.prepare_fallback(switch)).await
    }

    pub(in crate::shard) fn end_install(&self) {
        self.until.set(self.area.fallback().map(|it| it.until()));
        self.is_busy.set(false);
    }

    async fn lock(&self) {
        while self.is_busy.replace(true) {
            executor::sleep(POLL_INTERVAL).await;
        }
    }

    async fn remove(&self) {
        let Some(fallback) = self.until.take().and_then(|_| self.area.fallback()) else {
            return;
        };
        if let Err(error) = executor::unblock(move || fallback.remove()).await {
            warn!("cannot remove the files that a snapshot has replaced: {error}");
        }
    }
}
