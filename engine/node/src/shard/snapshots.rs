//! Sending and installing snapshots.
//!
//! The leader opens a separate connection to the member that needs one. Files are read and written
//! in slices on the blocking pool, which bounds memory and the work on the event loop. After a
//! broken connection, the leader reconnects and the member reports where to resume.

mod arrival;
mod departure;
mod local_blocks;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;
mod window;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

pub use arrival::{Arrival, Progress};
pub use departure::{Departure, Slice};
pub use local_blocks::BLOCKS_AHEAD_MAX;
use receiver::Arrivals;
pub(super) use receiver::discard_earlier;
use ringlite_raft::{LogIndex, NodeId};
use ringlite_replica::{DatabaseId, Input, SnapshotHead, SnapshotOutcome};

use super::Shard;
use super::files::free_blocks;
use crate::executor;
use crate::executor::Signal;
use crate::storage::{LogStart, Manifest, StagingArea};

/// The default limit of a snapshot, in bytes per second on the wire: half of a 1 Gbit/s network,
/// and well above the growth of the log, so that the copy ends.
pub(crate) const SNAPSHOT_RATE_DEFAULT: u64 = 64 << 20;

/// How far the snapshot for a member is.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sent {
    pub(crate) bytes: u64,
    /// What all files took when it began.
    pub(crate) of: u64,
}

/// What a shard needs for snapshots.
pub struct Snapshots {
    bytes_per_second: u64,
    sent: RefCell<BTreeMap<NodeId, Sent>>,
    arrivals: Rc<Arrivals>,
    outcome: RefCell<Option<SnapshotOutcome>>,
    ended: Signal,
}

impl Snapshots {
    pub fn new(area: StagingArea, bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            sent: RefCell::default(),
            arrivals: Rc::new(Arrivals::new(area)),
            outcome: RefCell::default(),
            ended: Signal::default(),
        }
    }

    /// Tells the task that waits for the installation how it has ended.
    pub(super) fn end(&self, outcome: SnapshotOutcome) {
        self.outcome.replace(Some(outcome));
        self.ended.raise();
    }
}

/// Reads `bytes` at `offset`, or fewer at the end of the file.
fn read_slice(file: &File, offset: u64, bytes: usize) -> std::io::Result<Vec<u8>> {
    let mut slice = vec![0; bytes];
    let mut done = 0;
    while done < bytes {
        match file.read_at(&mut slice[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(more) => done += more,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    slice.truncate(done);
    slice.shrink_to_fit();
    Ok(slice)
}

impl Shard {
    /// Where snapshots arrive.
    pub(crate) fn arrivals(&self) -> &Rc<Arrivals> {
        &self.snapshots.arrivals
    }

    /// How far the snapshots are that this node sends.
    pub(crate) fn snapshots_sent(&self) -> BTreeMap<NodeId, Sent> {
        self.snapshots.sent.borrow().clone()
    }

    pub(super) fn send_snapshot(self: &Rc<Self>, to: NodeId, head: SnapshotHead) {
        let Some(peer) = self.peers.address_of(to) else {
            let (id, is_installed) = (head.id, false);
            return self.push(Input::SnapshotSent {
                to,
                id,
                is_installed,
            });
        };
        let shard = Rc::clone(self);
        executor::spawn(async move {
            sender::send(&shard, peer, head, shard.snapshots.bytes_per_second).await;
            shard.snapshots.sent.borrow_mut().remove(&to);
        })
        .detach();
    }

    /// Opens a file of a database for reading its bytes as they are; `None` if there is no such
    /// database any more.
    pub(crate) fn open_database_file(
        &self,
        id: DatabaseId,
        suffix: &str,
    ) -> std::io::Result<Option<File>> {
        self.sql.borrow().open_file(id, suffix)
    }

    /// Has a snapshot installed that has arrived as a whole.
    pub(crate) async fn install_snapshot(&self, head: SnapshotHead) -> SnapshotOutcome {
        self.push(Input::SnapshotArrived { head });
        loop {
            if let Some(outcome) = self.snapshots.outcome.take() {
                return outcome;
            }
            self.snapshots.ended.wait().await;
        }
    }

    /// Puts a snapshot in the place of everything that is here.
    pub(super) fn replace_by_snapshot(self: &Rc<Self>, head: SnapshotHead) {
        let Some(file) = self.manifest.borrow_mut().take() else {
            unreachable!("the replica has one manifest saved at a time");
        };
        let targets = head.databases.iter().map(|database| database.target);
        let manifest = Manifest {
            // Where the log begins is known once its first segment is there.
            log: LogStart::default(),
            owed: targets.max().unwrap_or(LogIndex::ZERO),
            installs: true,
            configuration: head.configuration,
            databases: head.databases,
            writes: head.writes,
        };
        let shard = Rc::clone(self);
        executor::spawn(async move {
            let base = head.base;
            let (mut file, mut manifest) = shard.writer.replace_log(base, file, manifest).await;
            shard.log_start.set(manifest.log);
            if let Err(error) = shard.replace_databases(&manifest) {
                return shard.halt(format!("cannot install a snapshot: {error}"));
            }
            manifest.installs = false;
            match file.save(&manifest).await {
                Ok(()) => {
                    info!("a snapshot up to {} was installed", base.index);
                    shard.manifest.replace(Some(file));
                    shard.push(Input::SnapshotInstalled);
                }
                Err(error) => shard.halt(format!("cannot save the manifest: {error}")),
            }
        })
        .detach();
    }

    /// Replaces the files. By now the manifest says durably that it installs a snapshot.
    fn replace_databases(
        &self,
        manifest: &Manifest,
    ) -> std::result::Result<(), Box<dyn std::error::Error>> {
        let mut sql = self.sql.borrow_mut();
        self.readers.replace_all();
        self.watches.end(None);
        free_blocks(sql.remove_databases()?);
        self.snapshots.arrivals.area().install(manifest)?;
        Ok(())
    }
}
