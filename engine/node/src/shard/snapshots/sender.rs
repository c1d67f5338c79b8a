//! The leader's end: reads the files of its databases while they are written, and sends them.
//!
//! **Commits continue.** The [window](super::window) bounds the bytes in flight, and the rate limit
//! bounds the bytes per second on the wire, so that the network has time for the log. Reading,
//! hashing and compression run on the blocking pool.

use std::fs::File;
use std::io::Result;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_raft::NodeId;
use ringlite_replica::{Input, NodeAddress, SnapshotHead};

use super::{Departure, read_slice};
use crate::executor;
use crate::peers::frame::Frame;
use crate::peers::handshake::Purpose;
use crate::peers::pacer::SocketState;
use crate::shard::Shard;
use crate::shard::snapshots::Sent;
use crate::storage::Position;
use crate::tls;

/// Up to this rate limit, LZ4 is faster than the limit, so it saves time on any link.
const COMPRESSED_RATE_MAX: u64 = 128 << 20;
/// Equal pages still load both disks, so files are read at most this much faster than the rate.
const DISK_RATE_FACTOR: usize = 8;
/// Between two attempts to reach the member.
const REDIAL_AFTER: Duration = Duration::from_millis(200);
/// How long the next answer may take, syncs and the installation included.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// A member to which nothing more has got through for so long is given up, so that it holds the
/// log no longer.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);

/// Why a snapshot is not wanted any more.
const UNWANTED: &str =
    "this node is no longer the leader, or the log retained for the snapshot has grown too long";

/// Sends a snapshot to a member, however often the connection breaks, and tells the replica how
/// that has ended. `bytes_per_second` is the most that leaves.
pub(crate) async fn send(
    shard: &Rc<Shard>,
    to: NodeAddress,
    head: SnapshotHead,
    bytes_per_second: u64,
) {
    let mut stream = Stream {
        shard: Rc::clone(shard),
        head,
        to: to.id,
        bytes_per_second: bytes_per_second.max(1),
        next_slice_at: Instant::now(),
        sent: Position::default(),
        wire_bytes: 0,
        furthest: Position::default(),
        progressed_at: Instant::now(),
    };
    info!("{to} gets a snapshot up to {}", stream.head.base.index);
    let databases = shard.with_sql(|sql| sql.directory().to_owned());
    let of = executor::unblock(move || bytes_in(&databases)).await;
    let sent = Sent { bytes: 0, of };
    shard.snapshots.sent.borrow_mut().insert(to.id, sent);
    let is_installed = loop {
        match stream.attempt(&to).await {
            Ok(()) => {
                let sent = stream.wire_bytes;
                info!("the snapshot for {to} is complete: sent {sent} bytes for files of {of}");
                break true;
            }
            Err(error) if stream.progressed_at.elapsed() > IDLE_TIME_MAX => {
                warn!(
                    "the snapshot for {to} was aborted after no progress for {IDLE_TIME_MAX:?}: \
                     {error}"
                );
                break false;
            }
            Err(error) => debug!("the snapshot for {to} was interrupted: {error}"),
        }
        if !stream.is_wanted() {
            info!("the snapshot for {to} was cancelled: {UNWANTED}");
            return;
        }
        executor::sleep(REDIAL_AFTER).await;
    };
    shard.push(Input::SnapshotSent {
        to: to.id,
        id: stream.head.id,
        is_installed,
    });
}

/// A snapshot on its way, over all connections.
struct Stream {
    shard: Rc<Shard>,
    head: SnapshotHead,
    to: NodeId,
    bytes_per_second: u64,
    next_slice_at: Instant,
    /// Everything before it has been sent at least once.
    sent: Position,
    /// The size of all chunks sent, as encoded.
    wire_bytes: u64,
    /// How far it has come at the most, and when that was. What a member takes again does not
    /// count: its disk may refuse the same place each time.
    furthest: Position,
    progressed_at: Instant,
}

/// One connection of a snapshot, which may take several.
struct SnapshotConnection {
    stream: tls::Stream,
    departure: Departure,
    opened_at: Instant,
}

impl Stream {
    /// The member has acknowledged everything before `at`.
    fn has_got_to(&mut self, at: Position) {
        if at > self.furthest {
            (self.furthest, self.progressed_at) = (at, Instant::now());
        }
    }

    fn is_wanted(&self) -> bool {
        let id = self.head.id;
        self.shard
            .with_replica(|replica| replica.snapshot_targets(id))
            .is_some()
    }

    /// Sends the rest of the snapshot on one connection.
    async fn attempt(&mut self, to: &NodeAddress) -> Result<()> {
        let mut stream = self.shard.peers().dial(to, Purpose::Snapshot).await?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT));
        stream.set_write_timeout(Some(ANSWER_TIMEOUT));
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
            let end = match self.shard.open_database_file(id, suffix)? {
                Some(file) => self.send_file(&mut connection, file).await?,
                // Nothing in the log would tell the member that the database has ended.
                None if self.shard.with_replica(|replica| replica.has_database(id)) => {
                    return Err(refused(format!(
                        "the file of database {:?} is missing here",
                        database.name
                    )));
                }
                None => Frame::FileGone { file: at.file }.encode(),
            };
            connection.stream.write_all(&end).await?;
            connection.departure.file_sent();
        }
        let id = self.head.id;
        let targets = self
            .shard
            .with_replica(|replica| replica.snapshot_targets(id))
            .ok_or_else(|| refused(UNWANTED.into()))?;
        let end = Frame::End { targets }.encode();
        connection.stream.write_all(&end).await?;
        while !self.receive(&mut connection).await? {}
        Ok(())
    }

    /// Takes the member's next frame. Returns whether it reports that the snapshot is installed.
    async fn receive(&mut self, connection: &mut SnapshotConnection) -> Result<bool> {
        let frame = Frame::read(&mut connection.stream).await?;
        if matches!(frame, Frame::Done | Frame::Refused { .. }) {
            return ended(frame).map(|()| true);
        }
        let now = connection.opened_at.elapsed();
        if let Some(staged) = connection.departure.take(&self.head, &frame, now)? {
            self.has_got_to(staged);
        }
        Ok(false)
    }

    /// Sends the rest of a file, wherever its end is by then. Returns the frame that ends it.
    async fn send_file(
        &mut self,
        connection: &mut SnapshotConnection,
        file: File,
    ) -> Result<Vec<u8>> {
        let file = Arc::new(file);
        loop {
            self.pace().await;
            if !self.is_wanted() {
                return Err(refused(UNWANTED.into()));
            }
            let now = connection.opened_at.elapsed();
            let Some(mut slice) = connection.departure.next_slice(&self.head, now) else {
                self.receive(connection).await?;
                continue;
            };
            slice.may_compress = self.bytes_per_second <= COMPRESSED_RATE_MAX
                || SocketState::of(connection.stream.as_fd()).is_ok_and(|it| it.is_slow());
            let (at, file) = (slice.at, Arc::clone(&file));
            // A checkpoint may write concurrently. The log has every page that it tears or updates.
            let encoded = executor::unblock(move || {
                let (frame, bytes) = slice.encode(read_slice(&file, at.offset, slice.bytes)?);
                Ok((frame.encode(), bytes))
            });
            let encoded = encoded.await;
            let (frame, bytes) = encoded.inspect_err(|error| self.note_unreadable(at, error))?;
            if bytes == 0 {
                return Ok(frame);
            }
            let now = connection.opened_at.elapsed();
            connection.departure.chunk_sent(bytes, frame.len(), now);
            connection.stream.write_all(&frame).await?;
            self.count(at, bytes, frame.len());
        }
    }

    /// Counts a chunk towards the reported progress and the rate limit.
    fn count(&mut self, at: Position, file_bytes: usize, wire_bytes: usize) {
        let end = at.after(file_bytes);
        if end > self.sent {
            let new_bytes = end.offset - self.sent.max(at).offset;
            self.sent = end;
            let mut all = self.shard.snapshots.sent.borrow_mut();
            all.entry(self.to).or_default().bytes += new_bytes;
        }
        self.wire_bytes += wire_bytes as u64;
        let charged_bytes = wire_bytes.max(file_bytes / DISK_RATE_FACTOR);
        let time = Duration::from_secs_f64(charged_bytes as f64 / self.bytes_per_second as f64);
        self.next_slice_at = self.next_slice_at.max(Instant::now() - time) + time;
    }

    /// A database whose file cannot be read here is repaired, after which another attempt gets
    /// further.
    fn note_unreadable(&self, at: Position, error: &std::io::Error) {
        if let (Some((database, "")), Some(code)) = (self.head.file(at.file), error.raw_os_error())
        {
            let error = std::io::Error::from_raw_os_error(code);
            self.shard.with_sql(|sql| {
                if let Ok(database) = sql.database(database.id) {
                    database.note_unreadable(at.offset, error);
                }
            });
        }
    }

    /// Waits until the next slice may leave.
    async fn pace(&self) {
        let wait = self.next_slice_at.saturating_duration_since(Instant::now());
        if wait > Duration::ZERO {
            executor::sleep(wait).await;
        }
    }
}

/// What the files in a directory take.
fn bytes_in(directory: &Path) -> u64 {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = files.filter_map(|file| Some(file.metadata().ok()?.len()));
    bytes.sum()
}

/// What the member has said in place of going on.
fn ended(frame: Frame) -> Result<()> {
    match frame {
        Frame::Done => Ok(()),
        Frame::Refused { reason } => Err(refused(reason)),
        other => Err(refused(format!("unexpected message {other:?}"))),
    }
}

fn refused(reason: String) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::ConnectionAborted, reason)
}
