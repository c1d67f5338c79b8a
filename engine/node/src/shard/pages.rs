//! Requests single pages from another node, to repair corrupt ones.

use std::io::{Error, ErrorKind, Result};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringlite_raft::LogIndex;
use ringlite_replica::{DatabaseId, NodeAddress};
use ringlite_vfs::PageNumber;

use crate::executor;
use crate::peers::frame::Frame;
use crate::peers::handshake::Purpose;
use crate::shard::Shard;
use crate::tls::Stream;

/// What one may ask for at once, in bytes of pages.
pub(crate) const ASKED_BYTES_MAX: usize = 1 << 20;
/// How long the next frame may take, and how long a node may take to apply what it is asked for.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two looks whether that is applied.
const LOOK_AFTER: Duration = Duration::from_millis(10);

/// Which pages are asked for.
#[derive(Clone, Debug)]
pub(crate) struct AskedPages {
    pub(crate) database: DatabaseId,
    /// The pages are to contain this entry.
    pub(crate) index_min: LogIndex,
    /// At most [`ASKED_BYTES_MAX`] bytes of pages.
    pub(crate) numbers: Vec<PageNumber>,
}

/// Pages of a database in the state at one entry.
#[derive(Debug)]
pub(crate) struct GivenPages {
    /// The index of the newest entry that they contain.
    pub(crate) applied: LogIndex,
    /// Pages that the other node does not have are left out.
    pub(crate) pages: Vec<(PageNumber, Bytes)>,
}

/// Asks another node for pages.
///
/// # Errors
/// It cannot be reached, or does not have the database at that index soon.
pub(crate) async fn ask_for_pages(
    shard: &Shard,
    of: &NodeAddress,
    asked: AskedPages,
) -> Result<GivenPages> {
    let mut stream = shard.peers().dial(of, Purpose::Pages).await?;
    // The other node may take `TIMEOUT` to apply the entry before it answers.
    stream.set_read_timeout(Some(2 * TIMEOUT));
    stream.set_write_timeout(Some(TIMEOUT));
    let AskedPages {
        database,
        index_min,
        numbers,
    } = asked;
    let ask = Frame::AskPages {
        database,
        index_min,
        numbers,
    };
    stream.write_all(&ask.encode()).await?;
    match Frame::read(&mut stream).await? {
        Frame::Pages { applied, pages, .. } if applied >= index_min => {
            Ok(GivenPages { applied, pages })
        }
        Frame::Refused { reason } => Err(refused(reason)),
        _ => Err(refused("unexpected message".into())),
    }
}

async fn read_pages(shard: &Shard, asked: AskedPages) -> Result<Frame> {
    shard.await_applied(asked.index_min).await?;
    let id = asked.database;
    let (pages, page_size) = shard.pin_pages(id).map_err(Error::other)?;
    if asked.numbers.len() * page_size.as_usize() > ASKED_BYTES_MAX {
        return Err(refused("too many pages requested".into()));
    }
    let applied = pages.applied();
    let read = executor::unblock(move || pages.read(&asked.numbers));
    Ok(Frame::Pages {
        applied,
        page_size,
        pages: read.await.map_err(Error::other)?,
    })
}

impl Shard {
    /// Answers a node that asks for pages.
    ///
    /// # Errors
    /// The connection ends, or what it brings is no question.
    pub(crate) async fn give_pages(&self, mut stream: Stream) -> Result<()> {
        stream.set_read_timeout(Some(TIMEOUT));
        stream.set_write_timeout(Some(TIMEOUT));
        let Frame::AskPages {
            database,
            index_min,
            numbers,
        } = Frame::read(&mut stream).await?
        else {
            return Err(refused("not a page request".into()));
        };
        let asked = AskedPages {
            database,
            index_min,
            numbers,
        };
        let answer = read_pages(self, asked).await;
        let answer = answer.unwrap_or_else(|error| Frame::Refused {
            reason: error.to_string(),
        });
        stream.write_all(&answer.encode()).await
    }

    /// Waits until everything up to `index` is applied here. Whoever asks tries another node if
    /// that takes long.
    pub(crate) async fn await_applied(&self, index: LogIndex) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while self.with_replica(|replica| replica.serves_at().0) < index {
            if Instant::now() >= deadline {
                return Err(Error::new(
                    ErrorKind::TimedOut,
                    format!("this node has not applied the log up to {index} yet"),
                ));
            }
            executor::sleep(LOOK_AFTER).await;
        }
        Ok(())
    }
}

fn refused(reason: String) -> Error {
    Error::new(ErrorKind::ConnectionAborted, reason)
}
