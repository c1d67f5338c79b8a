//! Repairs corrupt pages of database files with copies from another node.
//! [`ringlite_vfs::FileCheck`] explains why those are correct.
//!
//! A statement that reads a corrupt page fails. The whole file is then checked in slices on the
//! blocking pool, concurrently with other work.

mod lost_files;
mod scan;
mod set_aside;
mod wrong_files;

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_peers::Peers;
use ringlite_raft::MemberRole;
use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor;
use ringlite_sql::Sql;
use ringlite_types::{BusyReason, DatabaseId, Error, NodeAddress, Result};
use ringlite_vfs::{FileCheck, PageNumber, VfsError};

use super::halt::Halt;
use super::handles::Shards;
use super::pages::{FetchedPages, PageRequest, REQUEST_BYTES_MAX, await_applied, fetch_pages};
use super::replica_handle::ReplicaHandle;

/// The number of pages that are checked before other writes to the file may continue.
const SLICE_PAGES: u32 = 4096;
/// The delay between the first repair of a database and the next attempt. It doubles with each
/// attempt, so that a disk which cannot retain a page is not read continuously.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The delay is reset for a database that has needed no repair for this long.
const RESET_AFTER: Duration = Duration::from_secs(3600);

/// Exponential backoff between the repairs of each database.
#[derive(Default)]
struct Backoff {
    /// For each database, the time of the latest attempt and the delay after it.
    attempts: RefCell<HashMap<DatabaseId, (Instant, Duration)>>,
}

impl Backoff {
    /// Records the next attempt, and returns the time to wait before it.
    fn next_pause(&self, id: DatabaseId) -> Duration {
        let now = Instant::now();
        let mut attempts = self.attempts.borrow_mut();
        attempts.retain(|_, (newest, _)| now.saturating_duration_since(*newest) < RESET_AFTER);
        let Some((newest, pause)) = attempts.get_mut(&id) else {
            attempts.insert(id, (now, PAUSE_MIN));
            return Duration::ZERO;
        };
        let wait = (*newest + *pause).saturating_duration_since(now);
        *newest = now + wait;
        *pause = (2 * *pause).min(PAUSE_MAX);
        wait
    }
}

pub(super) struct Repairs {
    backoff: Backoff,
    /// The databases with corrupt pages whose last repair has failed.
    unrepaired: RefCell<HashSet<DatabaseId>>,
    /// The outvoted databases whose copies have been saved.
    saved: RefCell<HashSet<DatabaseId>>,
    /// Whether the task that repairs wrong files is running.
    repairs_wrong_files: Cell<bool>,
    /// Whether the task that scans files for their first digests is running.
    scans_for_digests: Cell<bool>,
    /// Whether the task that asks all shards to verify their files is running.
    verifies_node: Cell<bool>,
    /// This shard's scan for that.
    verification: Cell<Option<scan::Verification>>,
    /// The rate limit of the first two tasks, which is that of snapshots.
    bytes_per_second: u64,
    replica: ReplicaHandle,
    sql: Rc<RefCell<Sql>>,
    peers: Rc<Peers>,
    shards: Shards,
    halt: Halt,
}

impl Repairs {
    pub(super) fn new(
        bytes_per_second: u64,
        replica: &ReplicaHandle,
        sql: &Rc<RefCell<Sql>>,
        peers: &Rc<Peers>,
        shards: &Shards,
        halt: &Halt,
    ) -> Rc<Self> {
        Rc::new(Self {
            backoff: Backoff::default(),
            unrepaired: RefCell::default(),
            saved: RefCell::default(),
            repairs_wrong_files: Cell::new(false),
            scans_for_digests: Cell::new(false),
            verifies_node: Cell::new(false),
            verification: Cell::new(None),
            bytes_per_second: bytes_per_second.max(1),
            replica: replica.clone(),
            sql: Rc::clone(sql),
            peers: Rc::clone(peers),
            shards: shards.clone(),
            halt: halt.clone(),
        })
    }

    /// Starts repairing wrong files, and the databases in which a corrupt page was found since the
    /// last call.
    pub(super) fn start_new(self: &Rc<Self>) {
        let has_database = |id: &DatabaseId| self.replica.with(|it| it.has_database(*id));
        if self
            .unrepaired
            .borrow_mut()
            .extract_if(|id| !has_database(id))
            .count()
            > 0
        {
            self.report_unrepaired();
        }
        let corrupt = self.sql.borrow().take_corrupt();
        for id in corrupt {
            executor::spawn(Rc::clone(self).repair(id)).detach();
        }
        if !self.repairs_wrong_files.get() && !self.repairable().is_empty() {
            self.repairs_wrong_files.set(true);
            executor::spawn(Rc::clone(self).repair_wrong_files()).detach();
        }
        if !self.scans_for_digests.get() && !self.replica.with(Replica::files_to_scan).is_empty() {
            self.scans_for_digests.set(true);
            executor::spawn(Rc::clone(self).scan_for_digests()).detach();
        }
        if self.replica.with(Replica::wants_verification) && !self.verifies_node.replace(true) {
            executor::spawn(Rc::clone(self).verify_node()).detach();
        }
    }

    /// Repairs a database, with as many attempts as necessary.
    async fn repair(self: Rc<Self>, id: DatabaseId) {
        loop {
            executor::sleep(self.backoff.next_pause(id)).await;
            // A wrong file has its own repair.
            while self.replica.with(|it| it.wrong_file(id)).is_some() && !self.halt.is_raised() {
                executor::sleep(PAUSE_MIN).await;
            }
            if self.halt.is_raised() || !self.replica.with(|replica| replica.has_database(id)) {
                break;
            }
            match self.repair_file(id).await {
                Ok((name, 0)) => {
                    info!("database {name} has no corrupt pages any more");
                    break;
                }
                Ok((name, pages)) => {
                    info!(
                        "repaired database {name} from other nodes; corrupt pages replaced: {pages}"
                    );
                    break;
                }
                Err(Error::Stopped) => break,
                Err(error) => warn!("cannot repair a corrupt database file yet, retrying: {error}"),
            }
            self.unrepaired.borrow_mut().insert(id);
            self.report_unrepaired();
        }
        self.unrepaired.borrow_mut().remove(&id);
        self.report_unrepaired();
    }

    /// Only the log names the databases, since every user can read the warnings.
    fn report_unrepaired(&self) {
        let (prefix, node) = (self.peers.place().prefix(), self.peers.identity().node);
        let warning = (!self.unrepaired.borrow().is_empty()).then(|| {
            format!(
                "{prefix}node {node} has corrupt pages in a database, which its log names, and no \
                 other member has supplied them: start the other members, or replace the database \
                 with `ringlite restore --replace`"
            )
        });
        (self.shards).set_warnings(&format!("{prefix}pages"), Vec::from_iter(warning));
    }

    /// Checks the whole file of a database and rewrites its corrupt pages. Returns the database's
    /// name and the number of those pages.
    async fn repair_file(&self, id: DatabaseId) -> Result<(String, usize)> {
        let mut repaired = 0;
        let mut next = Some(1_u32);
        while let Some(first) = next {
            let status = self.replica.with(|replica| replica.database_of(id));
            let at = status.ok_or_else(incomplete)?.commit_point;
            let database = self.sql.borrow().database(id).cloned()?;
            let pin = database
                .pin(&at)
                .map_err(|error| failed(&error.to_string()))?;
            let corrupt_max = REQUEST_BYTES_MAX / database.page_size().as_usize();
            let numbers = first..first.saturating_add(SLICE_PAGES);
            let check = executor::unblock(move || pin.check_file(numbers, corrupt_max));
            let check = check.await.map_err(|error| failed(&error.to_string()))?;
            next = check.next();
            let others = self.sources_for(id);
            if others.is_empty() && !check.damaged().is_empty() {
                return Err(failed("no other node has it"));
            }
            let (written, missing) = self.replace_pages(id, check, others).await?;
            none_missing(missing)?;
            repaired += written;
        }
        // The check may have rebuilt checksums, and either file may be new.
        let sync = self.sql.borrow().file_syncer(&[id]);
        let synced = executor::unblock_write(sync).await;
        synced.map_err(|error| self.write_failed(&error))?;
        let database = self.sql.borrow().database(id).cloned()?;
        database.forget_damage();
        Ok((database.name().to_owned(), repaired))
    }

    /// Replaces the pages that a check has found with those of the `sources`. Returns how many it
    /// has written, and the first that no source has provided.
    async fn replace_pages(
        &self,
        id: DatabaseId,
        mut check: FileCheck,
        sources: Vec<NodeAddress>,
    ) -> Result<(usize, Option<PageNumber>)> {
        let (mut missing, mut repaired) = (check.damaged().to_vec(), 0);
        for other in sources {
            if missing.is_empty() {
                break;
            }
            let request = PageRequest {
                database: id,
                index_min: self.replica.with(|replica| replica.source_index_min(id)),
                numbers: missing.clone(),
            };
            let fetched = match fetch_pages(&self.peers, &other, request).await {
                Ok(fetched) => fetched,
                Err(error) => {
                    debug!("cannot fetch pages from {other}: {error}");
                    continue;
                }
            };
            let FetchedPages { applied, pages } = fetched;
            self.replica.step(Input::PinWaits(true));
            let awaited = await_applied(&self.replica, applied).await;
            self.replica.step(Input::PinWaits(false));
            awaited.map_err(|error| failed(&error.to_string()))?;
            missing.retain(|number| pages.iter().all(|(page, _)| page != number));
            let written = executor::unblock_write(move || {
                let pages: Vec<(PageNumber, &[u8])> = pages
                    .iter()
                    .map(|(number, page)| (*number, &page[..]))
                    .collect();
                let count = check.repair(&pages);
                (check, count)
            });
            let (back, count) = written.await;
            check = back;
            repaired += count.map_err(|error| self.write_failed(&error))?;
        }
        if !missing.is_empty() {
            // A wrong file may pass its check with them, and is then repaired as a corrupt one.
            check.report();
        }
        Ok((repaired, missing.first().copied()))
    }

    /// As in a checkpoint, the state of the file is unknown after a failed write, unless only space
    /// was lacking or the file could not be opened.
    fn write_failed(&self, error: &VfsError) -> Error {
        let was_tried = matches!(error, VfsError::Io { operation, .. } if *operation != "open");
        if !was_tried || error.is_disk_full() {
            return failed(&error.to_string());
        }
        self.halt.database_failed(error);
        Error::Stopped
    }

    /// The other nodes that store the databases, in the order in which to ask them for one.
    fn sources_for(&self, id: DatabaseId) -> Vec<NodeAddress> {
        let (members, preferred) = self
            .replica
            .with(|replica| (replica.members(), replica.preferred_sources(id)));
        let own = self.peers.identity().node;
        let mut others: Vec<_> = members
            .iter()
            .filter(|member| member.role != MemberRole::Spare && member.id.0 != own)
            .map(|member| member.node_address())
            .collect();
        others.sort_by_key(|other| !preferred.contains(&other.id));
        others
    }
}

fn none_missing(missing: Option<PageNumber>) -> Result<()> {
    match missing {
        Some(page) => Err(failed(&format!("no other node has provided page {page}"))),
        None => Ok(()),
    }
}

fn incomplete() -> Error {
    Error::busy(BusyReason::DatabaseIncomplete)
}

fn failed(reason: &str) -> Error {
    Error::misuse(rusqlite::ffi::SQLITE_IOERR, reason.to_owned())
}

#[cfg(test)]
mod tests {
    use ringlite_raft::LogIndex;

    use super::*;

    #[test]
    fn the_delay_doubles_with_each_repair_of_a_database() {
        let backoff = Backoff::default();
        let [one, other] = [1, 2].map(|id| DatabaseId(LogIndex(id)));
        assert_eq!(backoff.next_pause(one), Duration::ZERO);
        let mut until = Duration::ZERO;
        let mut pause = PAUSE_MIN;
        for _ in 0..20 {
            until += pause;
            pause = (2 * pause).min(PAUSE_MAX);
            let wait = backoff.next_pause(one);
            assert!(
                wait <= until && wait + Duration::from_millis(500) > until,
                "{wait:?}"
            );
        }
        assert_eq!(pause, PAUSE_MAX);
        assert_eq!(backoff.next_pause(other), Duration::ZERO);
    }
}
