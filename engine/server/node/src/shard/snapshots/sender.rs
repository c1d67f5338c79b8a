//! The leader's side of a snapshot: reads its database files while they are written, and sends
//! them.
//!
//! **Commits continue.** The [window](super::window) bounds the bytes in flight, and the rate limit
//! bounds the bytes per second on the wire, so that the network has time for the log. Reading,
//! hashing and compression run on the blocking pool.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Result};
use std::os::fd::AsFd as _;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_entries::{SnapshotHead, SnapshotId};
use ringlite_log::Position;
use ringlite_peers::Peers;
use ringlite_peers::frame::Frame;
use ringlite_peers::handshake::Purpose;
use ringlite_peers::pacer::SocketState;
use ringlite_raft::NodeId;
use ringlite_replica::Input;
use ringlite_runtime::executor;
use ringlite_runtime::stream::Stream;
use ringlite_sql::Sql;
use ringlite_types::NodeAddress;
use ringlite_vfs::Database;

use super::{Departure, bytes_in, read_slice};
use crate::shard::replica_handle::ReplicaHandle;
use crate::shard::snapshots::Sent;

/// Up to this rate limit, LZ4 is faster than the limit, so it saves time on any link.
const COMPRESSED_RATE_MAX: u64 = 128 << 20;
/// Equal pages still load both disks, so files are read at most this much faster than the rate.
const DISK_RATE_FACTOR: usize = 8;
/// The delay between two attempts to connect to the member.
const RECONNECT_AFTER: Duration = Duration::from_millis(200);
/// The timeout for the next response, including syncs and the installation.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// A transfer that has made no progress for this long is aborted, so that it no longer prevents log
/// compaction.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a transfer waits for the repair of a corrupt page.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(10);

/// The reasons why a snapshot is cancelled.
const CANCELLED: &str =
    "this node is no longer the leader, or the log retained for the snapshot has grown too long";

/// The leader's side of a shard's snapshots.
pub(in crate::shard) struct SnapshotSender {
    /// The rate limit of each snapshot.
    bytes_per_second: u64,
    sent: RefCell<BTreeMap<NodeId, Sent>>,
    /// A snapshot that has been replaced may end after its successor has begun.
    newest: RefCell<BTreeMap<NodeId, SnapshotId>>,
    replica: ReplicaHandle,
    sql: Rc<RefCell<Sql>>,
    peers: Rc<Peers>,
}

impl SnapshotSender {
    pub(in crate::shard) fn new(
        bytes_per_second: u64,
        replica: &ReplicaHandle,
        sql: &Rc<RefCell<Sql>>,
        peers: &Rc<Peers>,
    ) -> Rc<Self> {
        Rc::new(Self {
            bytes_per_second: bytes_per_second.max(1),
            sent: RefCell::default(),
            newest: RefCell::default(),
            replica: replica.clone(),
            sql: Rc::clone(sql),
            peers: Rc::clone(peers),
        })
    }

    /// The progress of each snapshot that is being sent.
    pub(in crate::shard) fn progress(&self) -> BTreeMap<NodeId, Sent> {
        self.sent.borrow().clone()
    }

    /// Sends a snapshot to a member in the background.
    pub(in crate::shard) fn start(self: &Rc<Self>, to: NodeId, head: SnapshotHead) {
        let Some(peer) = self.peers.address_of(to) else {
            return self.replica.push(Input::SnapshotSent {
                to,
                id: head.id,
                is_installed: false,
            });
        };
        let (sender, id) = (Rc::clone(self), head.id);
        self.newest.borrow_mut().insert(to, id);
        executor::spawn(async move {
            send(&sender, peer, head).await;
            if sender.newest.borrow().get(&to) == Some(&id) {
                sender.newest.borrow_mut().remove(&to);
                sender.sent.borrow_mut().remove(&to);
            }
        })
        .detach();
    }
}

/// Sends a snapshot, reconnecting as often as necessary, and reports the outcome to the replica.
async fn send(sender: &SnapshotSender, to: NodeAddress, head: SnapshotHead) {
    let mut transfer = Transfer {
        sender,
        head,
        to: to.id,
        next_slice_at: Instant::now(),
        sent: Position::default(),
        wire_bytes: 0,
        furthest: Position::default(),
        progressed_at: Instant::now(),
        awaited: BTreeSet::new(),
    };
    let (id, base) = (transfer.head.id, transfer.head.base.index);
    if transfer.head.overwrites {
        info!("{to} may overwrite its files, to catch up from {base}");
    } else {
        info!("{to} gets a snapshot up to {base}");
    }
    let databases = sender.sql.borrow().directory().to_owned();
    let of = executor::unblock(move || bytes_in(&databases)).await;
    let sent = Sent { bytes: 0, of };
    sender.sent.borrow_mut().insert(to.id, sent);
    let is_installed = loop {
        match transfer.attempt(&to).await {
            Ok(()) => {
                let sent = transfer.wire_bytes;
                info!("the snapshot for {to} is complete: sent {sent} bytes for files of {of}");
                break true;
            }
            Err(error)
                if error.kind() == ErrorKind::StorageFull
                    && sender.replica.with(|replica| replica.may_overwrite(to.id)) =>
            {
                return (sender.replica).push(Input::SnapshotDoesNotFit { to: to.id, id });
            }
            Err(error) if transfer.progressed_at.elapsed() > IDLE_TIME_MAX => {
                warn!(
                    "the snapshot for {to} was aborted after no progress for {IDLE_TIME_MAX:?}: \
                     {error}"
                );
                break false;
            }
            Err(error) => debug!("the snapshot for {to} was interrupted: {error}"),
        }
        if !transfer.is_wanted() {
            info!("the snapshot for {to} was cancelled: {CANCELLED}");
            return;
        }
        executor::sleep(RECONNECT_AFTER).await;
    };
    sender.replica.push(Input::SnapshotSent {
        to: to.id,
        id,
        is_installed,
    });
}

/// An outgoing snapshot, across all of its connections.
struct Transfer<'a> {
    sender: &'a SnapshotSender,
    head: SnapshotHead,
    to: NodeId,
    next_slice_at: Instant,
    /// Everything before it has been sent at least once.
    sent: Position,
    /// The size of all chunks sent, as encoded.
    wire_bytes: u64,
    /// The furthest acknowledged position, and when it was reached. Data that the member receives
    /// again is not progress, since its disk may fail at the same position each time.
    furthest: Position,
    progressed_at: Instant,
    /// The files whose repair it has waited for.
    awaited: BTreeSet<u32>,
}

/// One connection of a snapshot, which may take several.
struct SnapshotConnection {
    stream: Stream,
    departure: Departure,
    opened_at: Instant,
}

impl Transfer<'_> {
    /// The member has acknowledged everything before `at`.
    fn record_progress(&mut self, at: Position) {
        if at > self.furthest {
            (self.furthest, self.progressed_at) = (at, Instant::now());
        }
    }

    fn is_wanted(&self) -> bool {
        let id = self.head.id;
        (self.sender.replica).with(|replica| replica.is_sending_snapshot(id))
    }

    /// Sends the rest of the snapshot on one connection.
    async fn attempt(&mut self, to: &NodeAddress) -> Result<()> {
        let mut stream = self.sender.peers.dial(to, Purpose::Snapshot).await?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT));
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT));
        let offer = Frame::Offer(self.head.clone()).encode();
        stream.write_all(&offer).await?;
        let response = Frame::read(&mut stream).await?;
        let Some(departure) = Departure::begin(&response) else {
            return ended(response);
        };
        let mut connection = SnapshotConnection {
            stream,
            departure,
            opened_at: Instant::now(),
        };
        while let Some((database, suffix)) = self.head.file(connection.departure.position().file) {
            let at = connection.departure.position();
            let id = database.id;
            let (file, pages) = {
                let sql = self.sender.sql.borrow();
                let pages = sql.database(id).ok().filter(|_| suffix.is_empty()).cloned();
                (sql.open_file(id, suffix), pages)
            };
            let end = match file {
                _ if database.is_incomplete => Frame::FileGone { file: at.file }.encode(),
                Err(error) => return Err(error),
                Ok(Some(file)) => self.send_file(&mut connection, file, pages).await?,
                // The member would treat the database as dropped, but the log has no such entry.
                Ok(None) if self.sender.replica.with(|replica| replica.has_database(id)) => {
                    return Err(aborted(format!(
                        "the file of database {:?} is missing here",
                        database.name
                    )));
                }
                Ok(None) => Frame::FileGone { file: at.file }.encode(),
            };
            connection.stream.write_all(&end).await?;
            connection.departure.file_sent();
        }
        let id = self.head.id;
        let targets = self
            .sender
            .replica
            .with(|replica| replica.snapshot_targets(id))
            .ok_or_else(|| aborted(CANCELLED.into()))?;
        let end = Frame::End { targets }.encode();
        connection.stream.write_all(&end).await?;
        while !self.receive(&mut connection).await? {}
        Ok(())
    }

    /// Processes the member's next frame. Returns whether it reports that the snapshot is
    /// installed.
    async fn receive(&mut self, connection: &mut SnapshotConnection) -> Result<bool> {
        let frame = Frame::read(&mut connection.stream).await?;
        if matches!(frame, Frame::Done | Frame::Refused { .. }) {
            return ended(frame).map(|()| true);
        }
        let now = connection.opened_at.elapsed();
        if let Some(staged) = connection.departure.take(&self.head, &frame, now)? {
            self.record_progress(staged);
        }
        Ok(false)
    }

    /// Sends the rest of a file, wherever its end is by then. Returns the frame that ends it.
    /// `database` is given if this is the file of its pages.
    async fn send_file(
        &mut self,
        connection: &mut SnapshotConnection,
        file: File,
        database: Option<Database>,
    ) -> Result<Vec<u8>> {
        let file = Arc::new(file);
        loop {
            self.pace().await;
            if !self.is_wanted() {
                return Err(aborted(CANCELLED.into()));
            }
            let now = connection.opened_at.elapsed();
            let Some(mut slice) = connection.departure.next_slice(&self.head, now) else {
                self.receive(connection).await?;
                continue;
            };
            slice.may_compress = self.sender.bytes_per_second <= COMPRESSED_RATE_MAX
                || SocketState::of(connection.stream.as_fd()).is_ok_and(|it| it.is_slow());
            let (at, file, pages) = (slice.at, Arc::clone(&file), database.clone());
            // A checkpoint may write concurrently. The log has every page that it tears or updates.
            let encoded = executor::unblock(move || {
                let read = read_slice(&file, at.offset, slice.bytes)?;
                let (frame, bytes) = slice.encode(read, pages.as_ref());
                Ok((frame.encode(), bytes))
            });
            let encoded = encoded.await;
            let (frame, bytes) = encoded.inspect_err(|error| self.report_unreadable(at, error))?;
            if let Some(database) = &database {
                self.await_repair(at, database).await?;
            }
            if bytes == 0 {
                return Ok(frame);
            }
            let now = connection.opened_at.elapsed();
            connection.departure.chunk_sent(bytes, frame.len(), now);
            connection.stream.write_all(&frame).await?;
            self.count(at, bytes, frame.len());
        }
    }

    /// Once for each file with a corrupt page: waits for its repair, and fails, so that the next
    /// attempt reads the page again. If the repair takes longer, the member gets the corrupt page.
    async fn await_repair(&mut self, at: Position, database: &Database) -> Result<()> {
        if database.damage().is_none() || !self.awaited.insert(at.file) {
            return Ok(());
        }
        let begun = Instant::now();
        while database.damage().is_some() && begun.elapsed() < REPAIR_WAIT_MAX {
            executor::sleep(RECONNECT_AFTER).await;
        }
        self.progressed_at += begun.elapsed();
        Err(aborted("a corrupt page is being repaired".into()))
    }

    /// Counts a chunk towards the reported progress and the rate limit.
    fn count(&mut self, at: Position, file_bytes: usize, wire_bytes: usize) {
        let end = at.after(file_bytes);
        if end > self.sent {
            let new_bytes = end.offset - self.sent.max(at).offset;
            self.sent = end;
            let mut all = self.sender.sent.borrow_mut();
            all.entry(self.to).or_default().bytes += new_bytes;
        }
        self.wire_bytes += wire_bytes as u64;
        let charged_bytes = wire_bytes.max(file_bytes / DISK_RATE_FACTOR);
        let time =
            Duration::from_secs_f64(charged_bytes as f64 / self.sender.bytes_per_second as f64);
        self.next_slice_at = self.next_slice_at.max(Instant::now() - time) + time;
    }

    /// Triggers the repair of a file that cannot be read, after which another attempt gets further.
    fn report_unreadable(&self, at: Position, error: &std::io::Error) {
        if let (Some((database, "")), Some(code)) = (self.head.file(at.file), error.raw_os_error())
        {
            let error = std::io::Error::from_raw_os_error(code);
            if let Ok(database) = self.sender.sql.borrow().database(database.id) {
                database.note_unreadable(at.offset, error);
            }
        }
    }

    /// Waits until the rate limit allows the next slice.
    async fn pace(&self) {
        let wait = self.next_slice_at.saturating_duration_since(Instant::now());
        if wait > Duration::ZERO {
            executor::sleep(wait).await;
        }
    }
}

/// Converts the frame with which the member has ended the transfer into a result.
fn ended(frame: Frame) -> Result<()> {
    match frame {
        Frame::Done => Ok(()),
        Frame::Refused { reason } => Err(aborted(reason)),
        Frame::NoSpace => Err(ErrorKind::StorageFull.into()),
        other => Err(aborted(format!("unexpected message {other:?}"))),
    }
}

fn aborted(reason: String) -> std::io::Error {
    std::io::Error::new(ErrorKind::ConnectionAborted, reason)
}
