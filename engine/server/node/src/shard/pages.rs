//! Requests single pages or their checksums from another node, to repair a file.

use std::cell::RefCell;
use std::io::{Error, ErrorKind, Result};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringlite_peers::Peers;
use ringlite_peers::frame::Frame;
use ringlite_peers::handshake::Purpose;
use ringlite_raft::LogIndex;
use ringlite_runtime::executor;
use ringlite_runtime::stream::Stream;
use ringlite_sql::{PinnedPages, Sql};
use ringlite_types::{DatabaseId, NodeAddress};
use ringlite_vfs::{CommitPoint, Database, PageNumber};

use super::replica_handle::ReplicaHandle;

/// The most bytes of pages in one request.
pub(super) const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The number of checksums in one response.
const CHECKSUMS_MAX: u32 = 4096;
/// The timeout for the next frame, and for a node to apply the requested index.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often the applied index is checked while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A request for pages of one database.
#[derive(Clone, Debug)]
pub(super) struct PageRequest {
    pub(super) database: DatabaseId,
    /// The pages must include the changes of this entry.
    pub(super) index_min: LogIndex,
    /// At most [`REQUEST_BYTES_MAX`] bytes of pages.
    pub(super) numbers: Vec<PageNumber>,
}

/// Pages of a database, as of one log entry.
#[derive(Debug)]
pub(super) struct FetchedPages {
    /// The index of the newest entry that they contain.
    pub(super) applied: LogIndex,
    /// Pages that the other node does not have are omitted.
    pub(super) pages: Vec<(PageNumber, Bytes)>,
}

/// The checksums of consecutive pages of a database, as of one log entry.
#[derive(Debug)]
pub(super) struct FetchedChecksums {
    pub(super) applied: LogIndex,
    /// The size of the database then.
    pub(super) page_count: u32,
    pub(super) checksums: Vec<u32>,
}

/// Requests the checksums of pages from `first` on.
///
/// # Errors
/// As [`fetch_pages`].
pub(super) async fn fetch_checksums(
    peers: &Peers,
    from: &NodeAddress,
    database: DatabaseId,
    index_min: LogIndex,
    first: u32,
) -> Result<FetchedChecksums> {
    let request = Frame::AskChecksums {
        database,
        index_min,
        first,
    };
    match exchange(peers, from, &request).await? {
        Frame::Checksums {
            applied,
            page_count,
            checksums,
        } if applied >= index_min => Ok(FetchedChecksums {
            applied,
            page_count,
            checksums,
        }),
        _ => Err(aborted("unexpected message".into())),
    }
}

async fn exchange(peers: &Peers, with: &NodeAddress, request: &Frame) -> Result<Frame> {
    let mut stream = peers.dial(with, Purpose::Pages).await?;
    // The other node may take `TIMEOUT` to apply the entry before it responds.
    stream.set_read_timeout(Some(2 * TIMEOUT));
    stream.set_write_timeout(Some(TIMEOUT));
    stream.write_all(&request.encode()).await?;
    match Frame::read(&mut stream).await? {
        Frame::Refused { reason } => Err(aborted(reason)),
        response => Ok(response),
    }
}

/// Requests pages from another node.
///
/// # Errors
/// The node is unreachable, or does not have the database at that index in time.
pub(super) async fn fetch_pages(
    peers: &Peers,
    from: &NodeAddress,
    request: PageRequest,
) -> Result<FetchedPages> {
    let PageRequest {
        database,
        index_min,
        numbers,
    } = request;
    let frame = Frame::AskPages {
        database,
        index_min,
        numbers,
    };
    match exchange(peers, from, &frame).await? {
        Frame::Pages { applied, pages, .. } if applied >= index_min => {
            Ok(FetchedPages { applied, pages })
        }
        _ => Err(aborted("unexpected message".into())),
    }
}

async fn read_pages(
    request: PageRequest,
    replica: &ReplicaHandle,
    sql: &RefCell<Sql>,
) -> Result<Frame> {
    await_applied(replica, request.index_min).await?;
    let (database, at, applied) = state_to_supply(request.database, replica, sql).await?;
    let page_size = database.page_size();
    let pages = PinnedPages::new(&database, &at, applied).map_err(Error::other)?;
    if request.numbers.len() * page_size.as_usize() > REQUEST_BYTES_MAX {
        return Err(aborted("too many pages requested".into()));
    }
    let read = executor::unblock(move || pages.read(&request.numbers));
    Ok(Frame::Pages {
        applied,
        page_size,
        pages: read.await.map_err(Error::other)?,
    })
}

async fn read_checksums(
    id: DatabaseId,
    first: u32,
    replica: &ReplicaHandle,
    sql: &RefCell<Sql>,
) -> Result<Frame> {
    let (database, at, applied) = state_to_supply(id, replica, sql).await?;
    let past = database.past_state(&at).map_err(Error::other)?;
    let numbers = first..first.saturating_add(CHECKSUMS_MAX);
    let checksums = executor::unblock(move || database.checksums_at(&past, numbers));
    Ok(Frame::Checksums {
        applied,
        page_count: at.page_count(),
        checksums: checksums.await.map_err(Error::other)?,
    })
}

/// A database with its state at the applied index, unless its file is gone or its checksums differ
/// from the log.
async fn state_to_supply(
    id: DatabaseId,
    replica: &ReplicaHandle,
    sql: &RefCell<Sql>,
) -> Result<(Database, CommitPoint, LogIndex)> {
    let refused = || aborted("this node has no right copy either".into());
    let database = sql.borrow().database(id).cloned().map_err(|_| refused())?;
    let source = replica.with(|it| it.repair_source(id));
    let source = (source.filter(|_| !database.is_file_gone(""))).ok_or_else(refused)?;
    if let Some(required) = source.required_digest {
        let file = database.clone();
        let digest = executor::unblock(move || file.content_digest(&source.at)).await;
        if digest.ok() != Some(required) {
            return Err(refused());
        }
    }
    Ok((database, source.at, source.applied))
}

/// Responds to a node that requests pages.
///
/// # Errors
/// The connection fails, or does not carry a page request.
pub(super) async fn serve(
    mut stream: Stream,
    replica: &ReplicaHandle,
    sql: &RefCell<Sql>,
) -> Result<()> {
    stream.set_read_timeout(Some(TIMEOUT));
    stream.set_write_timeout(Some(TIMEOUT));
    let response = match Frame::read(&mut stream).await? {
        Frame::AskPages {
            database,
            index_min,
            numbers,
        } => {
            let request = PageRequest {
                database,
                index_min,
                numbers,
            };
            read_pages(request, replica, sql).await
        }
        Frame::AskChecksums {
            database,
            index_min,
            first,
        } => match await_applied(replica, index_min).await {
            Ok(()) => read_checksums(database, first, replica, sql).await,
            Err(error) => Err(error),
        },
        _ => return Err(aborted("not a page request".into())),
    };
    let response = response.unwrap_or_else(|error| Frame::Refused {
        reason: error.to_string(),
    });
    stream.write_all(&response.encode()).await
}

/// Waits until this node has applied `index`. After a timeout, the repair tries another node.
pub(super) async fn await_applied(replica: &ReplicaHandle, index: LogIndex) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while replica.with(|replica| replica.serves_at().0) < index {
        if Instant::now() >= deadline {
            return Err(Error::new(
                ErrorKind::TimedOut,
                format!("this node has not applied the log up to {index} yet"),
            ));
        }
        executor::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn aborted(reason: String) -> Error {
    Error::new(ErrorKind::ConnectionAborted, reason)
}
