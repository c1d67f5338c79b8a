//! Repairs a file that is missing or differs from the log, in place.
//!
//! It compares the file's pages with the checksums of a member where those are right, and replaces
//! those that differ. The replica then checks the file against the log again. So a crash, or any
//! mistake here, only leaves a file that is still known to be wrong, or pages that fail their
//! checksums.

use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor;
use ringlite_types::{DatabaseId, NodeAddress, Result};
use ringlite_users::USERS_DATABASE;
use ringlite_vfs::Database;

use super::{Repairs, failed, incomplete, none_missing};
use crate::shard::pages::{FetchedChecksums, REQUEST_BYTES_MAX, await_applied, fetch_checksums};

/// The pause after a round over all wrong files. It doubles while no other member can supply them.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(10);

impl Repairs {
    /// The databases with a wrong file that a repair could be verified for. That of the users is
    /// first, since the node serves no client without it.
    pub(super) fn repairable(&self) -> Vec<DatabaseId> {
        let mut files = self.replica.with(Replica::wrong_files);
        files.sort_by_key(|file| file.name != USERS_DATABASE);
        files
            .into_iter()
            .filter_map(|it| it.has_digest.then_some(it.id))
            .collect()
    }

    /// Repairs one database after another, until none is left.
    pub(super) async fn repair_wrong_files(self: Rc<Self>) {
        let mut pause = PAUSE_MIN;
        while let ids @ [_, ..] = &self.repairable()[..]
            && !self.halt.is_raised()
        {
            let mut opened = Vec::new();
            for id in ids {
                opened.push(self.prepare_wrong_file(*id).await);
            }
            for (id, database) in ids.iter().zip(opened) {
                let repaired = async { self.repair_wrong_file(*id, database?).await };
                match repaired.await {
                    Ok(()) => {}
                    Err(error) if pause < PAUSE_MAX => debug!("cannot repair a file yet: {error}"),
                    Err(error) => warn!("cannot repair a database file yet, retrying: {error}"),
                }
            }
            executor::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
        self.repairs_wrong_files.set(false);
    }

    /// Opens a file if another member can supply it, and reserves its space. Otherwise the log
    /// could take that, and might not be compacted before the repair has ended.
    async fn prepare_wrong_file(&self, id: DatabaseId) -> Result<Database> {
        self.save_if_outvoted(id).await?;
        let (_, right) = self.right_checksums(id, u32::MAX).await?;
        let database = self.open_wrong_file(id)?;
        let file = database.clone();
        // The repair of another file may still free space.
        if let Err(error) = executor::unblock(move || file.reserve_space(right.page_count)).await {
            debug!("cannot reserve the space of {}: {error}", database.name());
        }
        Ok(database)
    }

    /// Replaces as many pages as possible, and has the file checked again. If only pages that fail
    /// their checksums are left, it may pass as a file with corrupt pages.
    async fn repair_wrong_file(&self, id: DatabaseId, database: Database) -> Result<()> {
        let (mut next, mut replaced, mut missing) = (Some(1), 0, None);
        while let Some(first) = next {
            let (source, right) = self.right_checksums(id, first).await?;
            let caught_up = await_applied(&self.replica, right.applied).await;
            caught_up.map_err(|error| failed(&error.to_string()))?;
            self.correct_size(id, &database, right.page_count)?;
            if right.checksums.is_empty() {
                break;
            }
            let begun = Instant::now();
            let file = self.replica.with(|replica| replica.wrong_file(id));
            let at = file.and_then(|it| it.commit_point).ok_or_else(incomplete)?;
            let pin = database.pin(&at).map_err(|it| failed(&it.to_string()))?;
            let page_bytes = database.page_size().as_usize();
            let pages_max = REQUEST_BYTES_MAX / page_bytes;
            let compared = right.checksums.len();
            let check = move || pin.compare_file(first, &right.checksums, pages_max);
            let check = executor::unblock(check).await;
            let check = check.map_err(|error| failed(&error.to_string()))?;
            next = check.next();
            let mut sources = self.sources_for(id);
            sources.sort_by_key(|other| other.id != source.id);
            let (written, lacking) = self.replace_pages(id, check, sources).await?;
            (replaced, missing) = (replaced + written, missing.or(lacking));
            // This round will be repeated, so its reads count towards the rate limit too.
            let pages = missing.map_or(written, |_| compared);
            let seconds = (pages * page_bytes) as f64 / self.bytes_per_second as f64;
            executor::sleep(Duration::from_secs_f64(seconds).saturating_sub(begun.elapsed())).await;
        }
        let sync = self.sql.borrow().file_syncer(&[id]);
        let synced = executor::unblock_write(sync).await;
        synced.map_err(|error| self.write_failed(&error))?;
        self.replica.push(Input::Repaired { database: id });
        none_missing(missing)?;
        let name = database.name();
        info!("repaired database {name} from other nodes; wrong pages replaced: {replaced}");
        Ok(())
    }

    /// The checksums of the pages from `first` on, and the member that has supplied them.
    pub(super) async fn right_checksums(
        &self,
        id: DatabaseId,
        first: u32,
    ) -> Result<(NodeAddress, FetchedChecksums)> {
        let mut reason = "no other node has it".to_owned();
        for other in self.sources_for(id) {
            let index_min = self.replica.with(|it| it.source_index_min(id));
            match fetch_checksums(&self.peers, &other, id, index_min, first).await {
                Ok(fetched) => return Ok((other, fetched)),
                Err(error) => reason = format!("{other}: {error}"),
            }
        }
        Err(failed(&reason))
    }

    /// The handle of a wrong file. A missing one is created empty.
    fn open_wrong_file(&self, id: DatabaseId) -> Result<Database> {
        let file = self.replica.with(|replica| replica.wrong_file(id));
        let file = file
            .filter(|_| !self.halt.is_raised())
            .ok_or_else(incomplete)?;
        if file.commit_point.is_none() {
            let created = self.sql.borrow_mut().create_for_repair(&file);
            let opened = created.map_err(|error| self.write_failed(&error))?;
            self.replica.step(opened);
        }
        self.sql.borrow().database(id).cloned()
    }

    fn correct_size(&self, id: DatabaseId, database: &Database, page_count: u32) -> Result<()> {
        if self.replica.with(|it| it.wrong_file(id)).is_none() {
            return Err(incomplete());
        }
        let corrected = database.correct_size(page_count);
        corrected.map_err(|error| self.write_failed(&error))?;
        self.replica.step(Input::Opened {
            database: id,
            page_size: database.page_size(),
            commit_point: database.commit_point(),
        });
        Ok(())
    }
}
