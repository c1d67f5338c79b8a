//! Gives backups consistent states of databases, concurrently with writes.
//!
//! A copy is of one applied index. Its pages are located at the start, and then read in slices,
//! which bounds memory, by threads that may block on the disk.

use std::rc::Rc;
use std::sync::Arc;

use ringlite_raft::LogIndex;
use ringlite_replica::{
    BusyReason, DatabaseId, Error, Replica, Result,
    request::{Admin, Request, SessionOptions},
};
use ringlite_vfs::Pin;

use super::Shard;
use crate::executor;
use crate::sql::PinnedPages;
use crate::wire::backup_head::BackupHead;

/// About how long a slice is, in bytes.
const SLICE_BYTES: usize = 256 << 10;

/// All databases of a shard, pinned at one applied index.
pub struct PinnedShard {
    pub applied: LogIndex,
    pub applied_term: Option<u64>,
    pub databases: Vec<(DatabaseId, Pin)>,
}

impl Shard {
    /// Pins the committed state of every database.
    pub(super) fn pin_databases(&self) -> Result<PinnedShard> {
        let incomplete = || Error::busy(BusyReason::DatabaseIncomplete);
        let all = self.with_replica(Replica::all_databases);
        let sql = self.sql.borrow();
        let pins = all.ok_or_else(incomplete)?.into_iter().map(|status| {
            let pin = sql.database(status.id)?.pin(&status.commit_point);
            Ok((status.id, pin.map_err(|_| incomplete())?))
        });
        let applied = self.with_replica(|replica| replica.status().applied);
        Ok(PinnedShard {
            applied,
            applied_term: self.with_replica(|replica| replica.term_at(applied)),
            databases: pins.collect::<Result<_>>()?,
        })
    }
}

/// A copy under way.
pub(crate) struct Backup {
    pages: Arc<PinnedPages>,
    head: BackupHead,
    next_page: u32,
}

impl Backup {
    /// Begins a copy of the database of this name: on the leader, of a state that has everything
    /// acknowledged before the call; with `local`, of what this node has applied.
    pub(crate) async fn begin(shard: Rc<Shard>, name: &str, local: bool) -> Result<Self> {
        if !local {
            let session = shard.new_session();
            let confirm = Request::Admin(Admin::Confirm);
            shard
                .ask(session, SessionOptions::default(), confirm)
                .reply()
                .await?;
        }
        shard.with_replica(|replica| replica.check_whole(name))?;
        // Everything acknowledged before the confirmation is committed here.
        let (status, applied) =
            shard.with_replica(|replica| (replica.database(name), replica.status().applied));
        let status = status.ok_or_else(|| {
            Error::misuse(
                rusqlite::ffi::SQLITE_NOTFOUND,
                format!("there is no database named {name:?} on this node"),
            )
        })?;
        let (pages, page_size) = shard.with_sql(|sql| {
            let pages = sql.pin_pages(status.id, &status.commit_point, applied)?;
            Ok::<_, Error>((pages, sql.page_size(status.id)))
        })?;
        let head = BackupHead {
            applied,
            page_size: page_size.map_or(0, ringlite_vfs::PageSize::bytes),
            page_count: status.commit_point.page_count(),
        };
        Ok(Self {
            pages: Arc::new(pages),
            head,
            next_page: 1,
        })
    }

    /// What the copy is of.
    pub(crate) fn head(&self) -> BackupHead {
        self.head
    }

    /// Whether everything was read.
    pub(crate) fn is_complete(&self) -> bool {
        self.next_page > self.head.page_count
    }

    /// The next pages, read on another thread.
    ///
    /// # Errors
    /// If the state is not to be had any more: the database was dropped, or was rolled back with
    /// this node's leadership. Then the copy has to be begun anew.
    pub(crate) async fn next_slice(&mut self) -> Result<Vec<u8>> {
        let (pages, first) = (Arc::clone(&self.pages), self.next_page);
        let slice = executor::unblock(move || pages.slice(first, SLICE_BYTES)).await?;
        self.next_page += slice.len() as u32 / self.head.page_size.max(1);
        Ok(slice)
    }
}
