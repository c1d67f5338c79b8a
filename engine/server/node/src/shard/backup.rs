//! Gives backups consistent states of databases, concurrently with writes.
//!
//! A backup has the state at one applied index. Its pages are located at the start, and then read
//! on the blocking pool in slices, which bounds memory.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_protocol::backup_head::BackupHead;
use ringlite_raft::LogIndex;
use ringlite_replica::Replica;
use ringlite_replica::request::{Admin, Request};
use ringlite_runtime::executor;
use ringlite_sql::{PinnedPages, Sql};
use ringlite_types::{BusyReason, DatabaseId, Error, Result, SessionOptions};
use ringlite_vfs::Pin;

use super::Shard;
use super::long_pins::let_checkpoints_pass;

/// The approximate size of a slice.
const SLICE_BYTES: usize = 256 << 10;
/// The pause after each slice while the shard commits. At full speed, reading and sending keep two
/// threads busy, and commits wait for their time slices to end.
const SLICE_PAUSE: Duration = Duration::from_millis(1);
/// The pauses continue for this long after a commit.
const PACED_TIME: Duration = Duration::from_millis(100);

/// Selects the databases that the continuous backup has to read.
#[derive(Default)]
pub struct PinRequest {
    /// All that entries after this one have created or changed.
    pub changed_since: LogIndex,
    /// Further ones.
    pub others: Vec<DatabaseId>,
}

/// Databases of a shard, pinned at one applied index.
pub struct PinnedShard {
    /// The applied index.
    pub applied: LogIndex,
    /// The term of the entry at that index, if it is still known.
    pub applied_term: Option<u64>,
    /// The pinned state of at least the requested databases.
    pub databases: BTreeMap<DatabaseId, Pin>,
    /// The number of all databases.
    pub count: usize,
}

impl PinnedShard {
    fn pin(replica: &Replica, sql: &Sql, wanted: &PinRequest) -> Result<Self> {
        let incomplete = || Error::busy(BusyReason::DatabaseIncomplete);
        let changed = replica.databases_changed_since(wanted.changed_since);
        let others = (wanted.others.iter()).filter_map(|id| replica.database_of(*id));
        let all = changed.ok_or_else(incomplete)?.into_iter().chain(others);
        let pins = all.map(|status| {
            let pin = sql.database(status.id)?.pin(&status.commit_point);
            Ok((status.id, pin.map_err(|_| incomplete())?))
        });
        let applied = replica.serves_at().0;
        Ok(Self {
            applied,
            applied_term: replica.term_at(applied),
            databases: pins.collect::<Result<_>>()?,
            count: replica.database_count(),
        })
    }
}

impl Shard {
    pub(super) fn pin_databases(&self, wanted: &PinRequest) -> Result<PinnedShard> {
        self.with_replica(|replica| PinnedShard::pin(replica, &self.sql.borrow(), wanted))
    }
}

/// A backup in progress.
pub(crate) struct Backup {
    pages: Arc<PinnedPages>,
    head: BackupHead,
    next_page: u32,
    shard: Rc<Shard>,
    database: DatabaseId,
    /// The applied index at the last slice.
    applied: LogIndex,
    paced_until: Instant,
    next_slice_at: Instant,
}

impl Backup {
    /// Starts a backup of a database. On the leader, it has every write that was acknowledged
    /// before the call. With `local`, it has the state that this node has applied.
    pub(crate) async fn begin(shard: Rc<Shard>, name: &str, local: bool) -> Result<Self> {
        if local {
            shard.check_is_member()?;
            shard.readers.check_caught_up()?;
        } else {
            let session = shard.new_session();
            let confirm = Request::Admin(Admin::Confirm);
            shard
                .submit(session, SessionOptions::default(), confirm)
                .reply()
                .await?;
        }
        shard.with_replica(|replica| replica.check_whole(name))?;
        // Everything acknowledged before the confirmation is committed here.
        let (status, applied) =
            shard.with_replica(|replica| (replica.database(name), replica.serves_at().0));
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
        let pages = Arc::new(pages);
        let_checkpoints_pass(&shard.replica, status.id, &pages);
        Ok(Self {
            pages,
            head,
            next_page: 1,
            shard,
            database: status.id,
            applied,
            paced_until: Instant::now(),
            next_slice_at: Instant::now(),
        })
    }

    /// The index and the size of the backup.
    pub(crate) fn head(&self) -> BackupHead {
        self.head
    }

    /// Whether all pages have been read.
    pub(crate) fn is_complete(&self) -> bool {
        self.next_page > self.head.page_count
    }

    /// The next pages, read on another thread.
    ///
    /// # Errors
    /// The state is no longer available: the database was dropped, or was rolled back when this
    /// node lost leadership. The backup must then be restarted.
    pub(crate) async fn next_slice(&mut self) -> Result<Vec<u8>> {
        let pause = self.next_slice_at.saturating_duration_since(Instant::now());
        if !pause.is_zero() {
            executor::sleep(pause).await;
        }
        let (pages, first) = (Arc::clone(&self.pages), self.next_page);
        let read = move || {
            pages.discard_before(first);
            pages.slice(first, SLICE_BYTES)
        };
        let slice = executor::unblock(read).await?;
        self.next_page += slice.len() as u32 / self.head.page_size.max(1);
        self.schedule_next_slice();
        Ok(slice)
    }

    fn schedule_next_slice(&mut self) {
        let now = Instant::now();
        let applied = self.shard.with_replica(|replica| replica.serves_at().0);
        if std::mem::replace(&mut self.applied, applied) != applied {
            self.paced_until = now + PACED_TIME;
        }
        // A longer backup would have to save more pages.
        let is_urgent = (self.shard).with_replica(|it| it.is_checkpoint_behind(self.database));
        if now < self.paced_until && !is_urgent {
            self.next_slice_at = now + SLICE_PAUSE;
        }
    }
}
