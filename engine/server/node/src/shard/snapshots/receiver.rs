//! Receives a snapshot into the staging area, and requests its installation.

use std::cell::{Cell, RefCell};
use std::io::{Error, ErrorKind, Result};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_entries::{SnapshotHead, SnapshotOutcome};
use ringlite_log::{STAGING_RETENTION, StagingArea, StorageError};
use ringlite_peers::Peers;
use ringlite_peers::frame::Frame;
use ringlite_raft::LogIndex;
use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor::{self, Signal};
use ringlite_runtime::stream::Stream;
use ringlite_types::{DatabaseId, ShardPlace};
use ringlite_vfs::Disk;

use super::arrival::{Arrival, Progress, out_of_sequence};
use super::bytes_in;
use super::local_blocks::BLOCKS_AHEAD_MAX;
use super::retention::Retention;
use super::shortage::{Shortage, databases_of};
use crate::shard::handles::Shards;
use crate::shard::replica_handle::ReplicaHandle;

/// The timeout for the next frame. The leader sends frames regularly, even at a low rate limit.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a connection checks whether a newer one has replaced it.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A lack of space is reported after this time, in which the leader may let this member overwrite
/// its files instead.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// Gives the staging area to one connection at a time: the newest.
struct StagingLock {
    area: StagingArea,
    newest: Cell<u64>,
    is_locked: Cell<bool>,
}

impl StagingLock {
    fn new(area: StagingArea) -> Self {
        Self {
            area,
            newest: Cell::new(0),
            is_locked: Cell::new(false),
        }
    }

    /// Waits until the previous connection has ended. Returns `None` if a newer one is also
    /// waiting.
    async fn lock(&self) -> Option<StagingGuard<'_>> {
        let number = self.newest.get() + 1;
        self.newest.set(number);
        while self.is_locked.get() {
            executor::sleep(POLL_INTERVAL).await;
            if self.newest.get() != number {
                return None;
            }
        }
        self.is_locked.set(true);
        Some(StagingGuard {
            staging: self,
            number,
        })
    }
}

/// One connection's exclusive access to the staging area.
struct StagingGuard<'a> {
    staging: &'a StagingLock,
    number: u64,
}

impl StagingGuard<'_> {
    /// Waits until a newer connection has arrived.
    async fn superseded(&self) -> Error {
        while self.staging.newest.get() == self.number {
            executor::sleep(POLL_INTERVAL).await;
        }
        Error::new(
            ErrorKind::ConnectionAborted,
            "superseded by a newer connection",
        )
    }
}

impl Drop for StagingGuard<'_> {
    fn drop(&mut self) {
        self.staging.is_locked.set(false);
    }
}

/// The member's side of a shard's snapshots.
pub(in crate::shard) struct SnapshotReceiver {
    staging: Rc<StagingLock>,
    /// The outcome of an installation, until the connection's task takes it.
    outcome: RefCell<Option<SnapshotOutcome>>,
    finished: Signal,
    retention: Rc<Retention>,
    /// How long the snapshot that has arrived last needs a fallback.
    fallback_until: Cell<Option<LogIndex>>,
    /// Set after an attempt has filled the disk.
    shortage: RefCell<Option<Shortage>>,
    /// Set while offers are rejected for lack of space: the base of the first one, and its time.
    lacks_space: Cell<Option<(LogIndex, Instant)>>,
    place: ShardPlace,
    node: u64,
    replica: ReplicaHandle,
    shards: Shards,
}

impl SnapshotReceiver {
    pub(in crate::shard) fn new(
        retention: Rc<Retention>,
        replica: &ReplicaHandle,
        peers: &Peers,
        shards: &Shards,
    ) -> Self {
        Self {
            staging: Rc::new(StagingLock::new(retention.area().clone())),
            outcome: RefCell::default(),
            finished: Signal::default(),
            retention,
            fallback_until: Cell::new(None),
            shortage: RefCell::default(),
            lacks_space: Cell::new(None),
            place: peers.place(),
            node: peers.identity().node,
            replica: replica.clone(),
            shards: shards.clone(),
        }
    }

    pub(in crate::shard) fn area(&self) -> &StagingArea {
        &self.staging.area
    }

    /// Precedes the installation of the snapshot that has arrived. Returns whether the present
    /// files are kept as a fallback.
    pub(in crate::shard) async fn begin_install(
        &self,
        head: &SnapshotHead,
    ) -> std::result::Result<bool, StorageError> {
        let omits_files = head.databases.iter().any(|file| file.is_incomplete);
        let until = self.fallback_until.get();
        self.retention.begin_install(until, omits_files).await
    }

    pub(in crate::shard) fn end_install(&self) {
        self.retention.end_install();
    }

    /// Discards the data that was received before this node's start, unless its transfer is resumed
    /// soon.
    pub(in crate::shard) fn discard_leftovers(&self) {
        executor::spawn(discard_abandoned(
            Rc::clone(&self.staging),
            0,
            STAGING_RETENTION,
        ))
        .detach();
    }

    /// Reports the outcome of an installation to the task that has requested it.
    pub(in crate::shard) fn finish(&self, outcome: SnapshotOutcome) {
        self.outcome.replace(Some(outcome));
        self.finished.raise();
    }

    /// Requests the installation of a complete snapshot, and waits for the outcome.
    async fn install(&self, head: SnapshotHead) -> SnapshotOutcome {
        self.replica.push(Input::SnapshotArrived { head });
        loop {
            if let Some(outcome) = self.outcome.take() {
                return outcome;
            }
            self.finished.wait().await;
        }
    }

    fn free_bytes(&self) -> u64 {
        Disk::at(&self.area().databases()).map_or(u64::MAX, |disk| disk.free_bytes)
    }

    /// The response to an offer that is known not to fit. The space of a partial snapshot is then
    /// freed, since the log may need it.
    async fn refusal_for_space(&self, head: &SnapshotHead) -> Result<Option<Frame>> {
        let directories = [self.area().directory(), self.area().databases()];
        let measure = move || directories.map(|directory| bytes_in(&directory));
        let [staged_bytes, own_bytes] = executor::unblock(measure).await;
        let (free_bytes, databases) = (self.free_bytes(), databases_of(head));
        let fits = |reused_bytes| head.bytes <= free_bytes.saturating_add(reused_bytes);
        let can_overwrite =
            || head.bytes > 0 && fits(own_bytes) && self.shards.begin_overwrite(self.place.number);
        let lasts = |it: &Shortage| it.lasts(&databases, free_bytes, Instant::now());
        let has_failed = self.shortage.borrow().as_ref().is_some_and(lasts);
        let refusal = match head.overwrites {
            true if can_overwrite() => return Ok(None),
            false if fits(staged_bytes) && !has_failed => return Ok(None),
            false if can_overwrite() => Frame::NoSpace,
            _ => refused("the member's disk has no space for a snapshot"),
        };
        let area = self.area().clone();
        let fallback_bytes = executor::unblock(move || {
            let directories = area.fallback().into_iter().flat_map(|it| it.directories());
            directories.map(|it| bytes_in(&it)).sum::<u64>()
        });
        let fallback_bytes = fallback_bytes.await;
        // The fallback is the only consistent copy, so it goes only if its space is enough.
        let is_enough = !head.overwrites && fits(staged_bytes + fallback_bytes)
            || !fits(own_bytes) && fits(own_bytes + fallback_bytes);
        if is_enough && self.retention.give_up().await {
            return Ok(Some(refused("the member is freeing space for a snapshot")));
        }
        self.note_lack_of_space(head.base.index);
        clear(self.area().clone()).await.map(|()| Some(refusal))
    }

    fn note_lack_of_space(&self, base: LogIndex) {
        let first = self.lacks_space.get().unwrap_or((base, Instant::now()));
        self.lacks_space.set(Some(first));
    }

    /// Frees the space of a snapshot that has not fitted.
    async fn begin_shortage(&self, databases: Vec<DatabaseId>, free_before: u64) -> Result<()> {
        clear(self.area().clone()).await?;
        // Some file systems report the space of deleted files only later.
        let free_bytes = self.free_bytes().max(free_before);
        let shortage = Shortage::new(self.shortage.take(), databases, free_bytes);
        self.shortage.replace(Some(shortage));
        Ok(())
    }

    /// Called with each tick.
    pub(in crate::shard) fn tick(&self) {
        if self.replica.with(Replica::has_incomplete_file) {
            self.shards.begin_overwrite(self.place.number);
        } else if !self.staging.is_locked.get() {
            self.shards.end_overwrite(self.place.number);
        }
        self.report_lack_of_space();
        self.retention.tick();
    }

    /// The warning stays until the member has caught up, by whichever means.
    fn report_lack_of_space(&self) {
        let Some((base, since)) = self.lacks_space.get() else {
            return;
        };
        if base <= self.replica.with(|replica| replica.consensus().commit) {
            self.lacks_space.set(None);
            self.shortage.take();
        } else if since.elapsed() < WARN_AFTER {
            return;
        }
        let (prefix, node) = (self.place.prefix(), self.node);
        let warning = self.lacks_space.get().map(|_| {
            format!(
                "{prefix}node {node} cannot catch up, because its disk has no space for a \
                 snapshot: free as much space as the databases take. If the cluster accepts \
                 writes, you can instead start it with an empty data directory and --join"
            )
        });
        let source = format!("{prefix}snapshot");
        self.shards.set_warnings(&source, Vec::from_iter(warning));
    }

    /// Receives a snapshot on a connection that a leader has opened, and has it installed.
    pub(in crate::shard) async fn receive(&self, mut stream: Stream) {
        let staging = Rc::clone(&self.staging);
        let Some(guard) = staging.lock().await else {
            return;
        };
        let ended = async {
            stream.set_read_timeout(Some(READ_TIMEOUT));
            stream.set_write_timeout(Some(READ_TIMEOUT));
            match receive_all(self, &mut stream, &guard).await {
                Ok(last) => send(&mut stream, &[last]).await,
                Err(error) => {
                    let reason = error.to_string();
                    // Most likely the connection is broken.
                    let _ = send(&mut stream, &[Frame::Refused { reason }]).await;
                    Err(error)
                }
            }
        };
        if let Err(error) = ended.await {
            info!("the incoming snapshot was interrupted: {error}");
            let number = guard.number;
            drop(guard);
            executor::spawn(discard_abandoned(staging, number, STAGING_RETENTION)).detach();
        }
    }
}

fn refused(reason: &str) -> Frame {
    let reason = reason.to_owned();
    Frame::Refused { reason }
}

fn is_disk_full(error: &Error) -> bool {
    let cause = error.get_ref().and_then(|it| it.downcast_ref());
    cause.is_some_and(StorageError::is_disk_full)
}

/// Discards the data that the connection `number` has left, unless another connection arrives
/// within `time` to resume the transfer.
async fn discard_abandoned(staging: Rc<StagingLock>, number: u64, time: Duration) {
    executor::sleep(time).await;
    if staging.newest.get() == number
        && let Some(_guard) = staging.lock().await
        && let Err(error) = clear(staging.area.clone()).await
    {
        warn!("cannot remove a partially received snapshot: {error}");
    }
}

async fn send(stream: &mut Stream, frames: &[Frame]) -> Result<()> {
    let frames: Vec<_> = frames.iter().map(Frame::encode).collect();
    stream.write_all(&frames.concat()).await
}

/// Returns the frame that ends the connection.
async fn receive_all(
    receiver: &SnapshotReceiver,
    stream: &mut Stream,
    guard: &StagingGuard<'_>,
) -> Result<Frame> {
    let Frame::Offer(head) = Frame::read(stream).await? else {
        return Err(out_of_sequence());
    };
    if !(receiver.replica).with(|replica| replica.wants_snapshot(&head)) {
        return clear(receiver.area().clone()).await.map(|()| Frame::Done);
    }
    if !(receiver.replica).with(|replica| replica.has_omitted_files(&head)) {
        return Ok(refused(
            "this node has a wrong file, and the member's copy of it is not current",
        ));
    }
    if let Some(refusal) = receiver.refusal_for_space(&head).await? {
        return Ok(refusal);
    }
    let (base, databases) = (head.base.index, databases_of(&head));
    let free_before = receiver.free_bytes();
    let received = receive_offered(receiver, stream, guard, head).await;
    if received.as_ref().is_err_and(is_disk_full) {
        receiver.note_lack_of_space(base);
        receiver.begin_shortage(databases, free_before).await?;
    }
    received.map(|()| Frame::Done)
}

async fn receive_offered(
    receiver: &SnapshotReceiver,
    stream: &mut Stream,
    guard: &StagingGuard<'_>,
    head: SnapshotHead,
) -> Result<()> {
    let area = receiver.area().clone();
    let base = head.base.index;
    let own_area = area.clone();
    let begin = move || Arrival::begin(&own_area, head, BLOCKS_AHEAD_MAX);
    let (arrival, response) = executor::unblock_write(begin).await?;
    let at = arrival.position();
    let (file, offset) = (at.file, at.offset);
    info!("a snapshot up to {base} resumes at file {file}, offset {offset}");
    let mut arrival = Transfer {
        arrival: Some(arrival),
    };
    send(stream, &response).await?;
    let arrived = arrival.receive_files(stream, guard).await;
    // The next connection resumes from here. If a write has failed, so does this, and the write's
    // error names the cause.
    if arrived.is_err()
        && let Err(error) = arrival.blocking(Arrival::save).await
    {
        debug!("cannot save the position of the incoming snapshot: {error}");
    }
    let head = arrived?;
    let until = arrival.arrival.as_ref().and_then(Arrival::consistent_from);
    receiver.fallback_until.set(until);
    match receiver.install(head).await {
        SnapshotOutcome::Installed => Ok(()),
        SnapshotOutcome::NotNeeded => clear(area).await,
        SnapshotOutcome::Rejected => Err(Error::new(
            ErrorKind::ConnectionAborted,
            "the member follows no leader, or lacks a file that the snapshot omits",
        )),
    }
}

/// Discards the received data.
async fn clear(area: StagingArea) -> Result<()> {
    executor::unblock_write(move || area.clear().map_err(Error::other)).await
}

/// The snapshot that one connection is receiving.
struct Transfer {
    /// `None` while a thread of the blocking pool has it.
    arrival: Option<Arrival>,
}

impl Transfer {
    /// Runs `act` on the blocking pool. Callers never cancel this, so that no other connection can
    /// write to the files concurrently.
    async fn blocking<T: Send + 'static>(
        &mut self,
        act: impl FnOnce(&mut Arrival) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let Some(mut arrival) = self.arrival.take() else {
            return Err(Error::other(
                "the snapshot's files are in use: this is a bug",
            ));
        };
        let blocking = executor::unblock_write(move || {
            let done = act(&mut arrival);
            (arrival, done)
        });
        let (arrival, done) = blocking.await;
        self.arrival = Some(arrival);
        done
    }

    /// Receives all files, and returns the head of the complete snapshot.
    async fn receive_files(
        &mut self,
        stream: &mut Stream,
        guard: &StagingGuard<'_>,
    ) -> Result<SnapshotHead> {
        loop {
            let superseded = async { Err(guard.superseded().await) };
            let frame = futures_lite::future::or(Frame::read(stream), superseded).await?;
            match self.blocking(move |arrival| arrival.take(frame)).await? {
                Progress::Responds(frames) if frames.is_empty() => {}
                Progress::Responds(frames) => send(stream, &frames).await?,
                Progress::Complete(head) => return Ok(head),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// A member that catches up from the log never needs the partial snapshot, which would
    /// otherwise stay on its disk.
    #[test]
    fn a_partial_snapshot_is_discarded_unless_it_is_resumed() {
        let shard = tempfile::tempdir().unwrap();
        let area = StagingArea::in_shard(shard.path());
        executor::run_for_test(async move {
            let staging = Rc::new(StagingLock::new(area.clone()));
            for is_abandoned in [false, true] {
                let guard = staging.lock().await.unwrap();
                let number = guard.number;
                area.begin(Bytes::new()).unwrap().save().unwrap();
                drop(guard);
                let later = if is_abandoned {
                    None
                } else {
                    staging.lock().await
                };
                discard_abandoned(Rc::clone(&staging), number, Duration::ZERO).await;
                drop(later);
                assert_eq!(area.resume().unwrap().is_none(), is_abandoned);
            }
        });
        drop(shard);
    }
}
