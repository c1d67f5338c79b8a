//! Receives a snapshot into the staging area, and requests its installation.

use std::cell::Cell;
use std::io::{Error, ErrorKind, Result};
use std::rc::Rc;
use std::time::Duration;

use ringlite_raft::FormatLevel;
use ringlite_replica::{SnapshotHead, SnapshotOutcome};

use super::arrival::{Arrival, Progress, nonsense};
use super::local_blocks::BLOCKS_AHEAD_MAX;
use crate::executor;
use crate::peers::frame::Frame;
use crate::shard::Shard;
use crate::storage::{KEPT_FOR, StagingArea};
use crate::tls::Stream;

/// How long the next frame may take. The leader sends one now and then, whatever its rate.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a connection looks whether a newer one has taken its place.
const LOOK_AFTER: Duration = Duration::from_millis(50);

/// Where snapshots arrive: one connection at a time, the newest.
pub(crate) struct Arrivals {
    area: StagingArea,
    newest: Cell<u64>,
    is_taken: Cell<bool>,
}

impl Arrivals {
    pub(crate) fn new(area: StagingArea) -> Self {
        Self {
            area,
            newest: Cell::new(0),
            is_taken: Cell::new(false),
        }
    }

    pub(crate) fn area(&self) -> &StagingArea {
        &self.area
    }

    /// Waits until the connection before this one has ended. `None` if a newer one waits too.
    async fn enter(&self) -> Option<WritingRight<'_>> {
        let number = self.newest.get() + 1;
        self.newest.set(number);
        while self.is_taken.get() {
            executor::sleep(LOOK_AFTER).await;
            if self.newest.get() != number {
                return None;
            }
        }
        self.is_taken.set(true);
        Some(WritingRight {
            arrivals: self,
            number,
        })
    }
}

/// The right to write, which one connection has at a time.
struct WritingRight<'a> {
    arrivals: &'a Arrivals,
    number: u64,
}

impl WritingRight<'_> {
    /// Waits until a newer connection has come.
    async fn superseded(&self) -> Error {
        while self.arrivals.newest.get() == self.number {
            executor::sleep(LOOK_AFTER).await;
        }
        Error::new(
            ErrorKind::ConnectionAborted,
            "superseded by a newer connection",
        )
    }
}

impl Drop for WritingRight<'_> {
    fn drop(&mut self) {
        self.arrivals.is_taken.set(false);
    }
}

impl Shard {
    /// Receives a snapshot on a connection that a leader has dialled, and has it installed.
    /// `understood` is the leader's highest format level.
    pub(crate) async fn receive_snapshot(&self, stream: Stream, understood: FormatLevel) {
        let level = understood.min(self.peers().identity().format_level_max);
        receive(self, stream, level).await;
    }
}

async fn receive(shard: &Shard, mut stream: Stream, level: FormatLevel) {
    let arrivals = Rc::clone(shard.arrivals());
    let Some(right) = arrivals.enter().await else {
        return;
    };
    let ended = async {
        stream.set_read_timeout(Some(READ_TIMEOUT));
        stream.set_write_timeout(Some(READ_TIMEOUT));
        match receive_all(shard, &mut stream, &right, level).await {
            Ok(()) => send(&mut stream, &[Frame::Done]).await,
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
        let number = right.number;
        drop(right);
        executor::spawn(discard_deserted(arrivals, number, KEPT_FOR)).detach();
    }
}

/// Throws away what has arrived in an earlier life of the node, unless that goes on soon.
pub(crate) fn discard_earlier(arrivals: &Rc<Arrivals>) {
    executor::spawn(discard_deserted(Rc::clone(arrivals), 0, KEPT_FOR)).detach();
}

/// Throws away what the connection `number` has left, unless another one has come within `time` to
/// go on with it.
async fn discard_deserted(arrivals: Rc<Arrivals>, number: u64, time: Duration) {
    executor::sleep(time).await;
    if arrivals.newest.get() == number
        && let Some(_right) = arrivals.enter().await
        && let Err(error) = clear(arrivals.area.clone()).await
    {
        warn!("cannot remove a partially received snapshot: {error}");
    }
}

async fn send(stream: &mut Stream, frames: &[Frame]) -> Result<()> {
    let frames: Vec<_> = frames.iter().map(Frame::encode).collect();
    stream.write_all(&frames.concat()).await
}

async fn receive_all(
    shard: &Shard,
    stream: &mut Stream,
    right: &WritingRight<'_>,
    level: FormatLevel,
) -> Result<()> {
    let Frame::Offer(head) = Frame::read(stream).await? else {
        return Err(nonsense());
    };
    let area = right.arrivals.area.clone();
    if !shard.with_replica(|replica| replica.wants_snapshot(&head)) {
        return clear(area).await;
    }
    let base = head.base.index;
    let begun_in = area.clone();
    let blocks_ahead = (level >= FormatLevel::COMPRESSION).then_some(BLOCKS_AHEAD_MAX);
    let begin = move || Arrival::begin(&begun_in, head, blocks_ahead);
    let (arrival, response) = executor::unblock_write(begin).await?;
    let at = arrival.position();
    let (file, offset) = (at.file, at.offset);
    info!("a snapshot up to {base} resumes at file {file}, offset {offset}");
    let mut arrival = Arriving {
        arrival: Some(arrival),
    };
    send(stream, &response).await?;
    let arrived = arrival.receive_files(stream, right).await;
    if arrived.is_err() {
        // The next connection goes on from here.
        arrival.blocking(Arrival::save).await?;
    }
    let head = arrived?;
    match shard.install_snapshot(head).await {
        SnapshotOutcome::Installed => Ok(()),
        SnapshotOutcome::NotNeeded => clear(area).await,
        SnapshotOutcome::Refused => Err(Error::new(
            ErrorKind::ConnectionAborted,
            "this node is not following a leader",
        )),
    }
}

/// Throws away what has arrived.
async fn clear(area: StagingArea) -> Result<()> {
    executor::unblock_write(move || area.clear().map_err(Error::other)).await
}

/// A snapshot that arrives on a connection.
struct Arriving {
    /// `None` while a thread of the blocking pool has it.
    arrival: Option<Arrival>,
}

impl Arriving {
    /// Does what blocks on another thread. Once begun it is not given up, so that nobody else ever
    /// writes to these files at the same time.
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

    /// Takes in all files; returns what the snapshot consists of now that it is whole.
    async fn receive_files(
        &mut self,
        stream: &mut Stream,
        right: &WritingRight<'_>,
    ) -> Result<SnapshotHead> {
        loop {
            let superseded = async { Err(right.superseded().await) };
            let frame = futures_lite::future::or(Frame::read(stream), superseded).await?;
            match self.blocking(move |arrival| arrival.take(frame)).await? {
                Progress::Responds(frames) if frames.is_empty() => {}
                Progress::Responds(frames) => send(stream, &frames).await?,
                Progress::Whole(head) => return Ok(head),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// A member that has caught up by its log never needed it again, and had it on its disk until
    /// its next start.
    #[test]
    fn what_nobody_goes_on_with_is_thrown_away() {
        let shard = tempfile::tempdir().unwrap();
        let area = StagingArea::in_shard(shard.path());
        executor::run_here(async move {
            let arrivals = Rc::new(Arrivals::new(area.clone()));
            for is_deserted in [false, true] {
                let right = arrivals.enter().await.unwrap();
                let number = right.number;
                area.begin(Bytes::new()).unwrap().save().unwrap();
                drop(right);
                let later = if is_deserted {
                    None
                } else {
                    arrivals.enter().await
                };
                discard_deserted(Rc::clone(&arrivals), number, Duration::ZERO).await;
                drop(later);
                assert_eq!(area.resume().unwrap().is_none(), is_deserted);
            }
        });
        drop(shard);
    }
}
