//! Opens and removes databases, applies pages to them, and reads their past states.

use std::fs::File;
use std::io::ErrorKind::NotFound;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringlite_entries::DatabaseFile;
use ringlite_entries::payload::{DatabaseChange, RestoreId};
use ringlite_replica::deltas::Bases;
use ringlite_replica::{DatabaseEffect, Input, Obstacle, WrongFile};
use ringlite_runtime::database_mark;
use ringlite_types::{DatabaseId, Error, LogIndex};
use ringlite_vfs::{Backfill, CommitPoint, Database, PageSize, Reach, VfsError};
use rustix::io::Errno;

use super::restore::RestoreFile;
use super::{PinnedPages, Sql, io_error};

/// How long a restart of a WAL waits for readers on other threads.
const RESTART_WAIT: Duration = Duration::from_micros(500);
/// The files of more databases are synced together with their whole file system.
const SEPARATE_SYNCS_MAX: usize = 256;

/// Returns false if the call is denied, as a seccomp profile may do.
fn sync_file_system(path: &Path) -> Result<bool, VfsError> {
    let directory = File::open(path).map_err(io_error("sync", path))?;
    match rustix::fs::syncfs(directory) {
        Ok(()) => Ok(true),
        Err(Errno::PERM | Errno::NOSYS) => Ok(false),
        Err(error) => Err(io_error("sync", path)(error.into())),
    }
}

fn applied(database: DatabaseId, index: LogIndex, commit_point: CommitPoint) -> Input {
    Input::Applied {
        database,
        index,
        commit_point,
    }
}

impl Sql {
    /// Performs an effect of the replica. Returns the input that reports its result, if any.
    pub fn perform(&mut self, effect: DatabaseEffect) -> Result<Option<Input>, VfsError> {
        match effect {
            DatabaseEffect::CloseSession { session } => self.close_session(session),
            DatabaseEffect::SetWritable(writable) => self.set_writable(writable),
            DatabaseEffect::CaptureBases(reach) => self.vfs.capture_bases(reach),
            DatabaseEffect::LimitGrowth(limit) => self.vfs.limit_growth(limit),
            DatabaseEffect::Open {
                id,
                name,
                page_size,
                has_digest,
            } => return self.open_database(id, &name, page_size, has_digest),
            DatabaseEffect::Create {
                id,
                name,
                page_size,
                is_optional,
            } => {
                let create = |sql: &mut Self| sql.create_database(id, &name, page_size).map(Some);
                return self.make_file(id, &name, is_optional, create);
            }
            DatabaseEffect::ComputeDigest {
                database,
                at,
                survey,
            } => return Ok(self.compute_digest(database, at, survey)),
            DatabaseEffect::FileChecked { database, is_right } => {
                return self.file_checked(database, is_right);
            }
            DatabaseEffect::BeginRestore { restore } => self.begin_restore(restore)?,
            DatabaseEffect::WriteRestore { restore, bytes } => self.write_restore(restore, bytes),
            DatabaseEffect::FinishRestore {
                restore,
                id,
                name,
                is_optional,
            } => {
                let file = self.restores.remove(&restore);
                let finish = |sql: &mut Self| sql.finish_restore(file, id, &name);
                return self.make_file(id, &name, is_optional, finish);
            }
            DatabaseEffect::DiscardRestore { restore } => self.discard_restore(restore),
            DatabaseEffect::Judge { database, verdict } => self.judge(database, verdict),
            DatabaseEffect::Stage { change } => self.stage(change),
            DatabaseEffect::DiscardStaged { database } => self.discard_staged(database),
            DatabaseEffect::Apply { index, change } => {
                let commit = self.apply(&change)?;
                return Ok(commit.map(|commit| applied(change.database, index, commit)));
            }
            DatabaseEffect::ShowCommitted { database, to } => self.show_committed(database, &to)?,
            DatabaseEffect::PruneWal {
                database,
                ends,
                cache_limit_bytes,
            } => return self.prune(database, &ends, cache_limit_bytes),
            DatabaseEffect::PreferFile { database, index } => {
                return self.prefer_file(database, index);
            }
            DatabaseEffect::ReportUnverifiedPages { database } => {
                return Ok(self.report_unverified_pages(database));
            }
            DatabaseEffect::RollBack { database, to } => {
                let rolled_back = self.roll_back(database, &to)?;
                return Ok(rolled_back.map(|to| Input::RolledBack { database, to }));
            }
        }
        Ok(None)
    }

    fn report_unverified_pages(&self, database: DatabaseId) -> Option<Input> {
        let file = self.databases.get(&database);
        let has_any = file.is_some_and(Database::report_unverified_pages);
        (!has_any).then_some(Input::PagesVerified { database })
    }

    fn prune(
        &self,
        database: DatabaseId,
        ends: &[CommitPoint],
        cache_limit_bytes: u64,
    ) -> Result<Option<Input>, VfsError> {
        let Some(wal) = self.databases.get(&database) else {
            return Ok(None);
        };
        wal.prune(ends)?;
        wal.limit_cached_images(cache_limit_bytes);
        let retention = wal.retention();
        Ok(Some(Input::WalPruned {
            database,
            retention,
        }))
    }

    fn prefer_file(
        &self,
        database: DatabaseId,
        index: LogIndex,
    ) -> Result<Option<Input>, VfsError> {
        let file = self.databases.get(&database);
        let commit = file.map_or(Ok(None), Database::prefer_file_to_patches)?;
        Ok(commit.map(|commit| applied(database, index, commit)))
    }

    fn file_checked(&mut self, id: DatabaseId, is_right: bool) -> Result<Option<Input>, VfsError> {
        let Some(database) = self.databases.get(&id) else {
            return Ok(None);
        };
        database.set_file_wrong(!is_right);
        if is_right {
            database_mark::correct(&self.directory.join(database.name()), id.0.0);
            return Ok(None);
        }
        // Its connections may have cached pages that a repair replaces.
        let to = database.commit_point();
        self.perform(DatabaseEffect::RollBack { database: id, to })
    }

    fn compute_digest(
        &self,
        id: DatabaseId,
        at: Option<CommitPoint>,
        survey: Option<LogIndex>,
    ) -> Option<Input> {
        let database = self.databases.get(&id)?;
        let at = at.unwrap_or_else(|| database.commit_point());
        let digest = match survey {
            Some(_) => database.content_digest(&at),
            None => database.checked_digest(&at),
        };
        Some(Input::DigestComputed {
            database: id,
            survey,
            digest: digest.ok(),
            has_rebuilt_checksums: database.has_rebuilt_checksums(),
        })
    }

    /// Sets whether SQL may write to the databases.
    pub fn set_writable(&mut self, writable: bool) {
        self.environment.end_leader_period();
        self.writable = writable;
        // A follower has no sessions that would use them.
        self.recent_pools.clear();
        for database in self.databases.values() {
            database.set_writable(writable);
        }
    }

    /// Calls `make`, which makes the file of a database and opens it. A replay does without an
    /// optional database rather than fail on a full disk, or remove a file that it will need.
    fn make_file(
        &mut self,
        id: DatabaseId,
        name: &str,
        is_optional: bool,
        make: impl FnOnce(&mut Self) -> Result<Option<Input>, VfsError>,
    ) -> Result<Option<Input>, VfsError> {
        if is_optional && database_mark::belongs_to_later(&self.directory.join(name), id.0.0) {
            return Ok(None);
        }
        match make(self) {
            Err(error) if is_optional && error.is_disk_full() => Ok(None),
            opened => opened,
        }
    }

    /// Creates a database's file and opens it.
    pub fn create_database(
        &mut self,
        id: DatabaseId,
        name: &str,
        page_size: PageSize,
    ) -> Result<Input, VfsError> {
        let path = self.directory.join(name);
        let is_of_another = database_mark::belongs_to_another(&path, id.0.0).unwrap_or(true);
        if !is_of_another && ringlite_vfs::page_size_if_new(&path) == Some(page_size) {
            // It stays until it is replaced. On a full disk, its removal might free no space.
            self.vfs.close(name);
        } else {
            // The file that this entry has made before has no data, unless it was overwritten.
            let is_made_here = database_mark::is_set_to(&path, id.0.0);
            self.free_name(name, !is_made_here && self.is_leftover(id, name))?;
        }
        let page_one = ringlite_vfs::first_page(page_size);
        ringlite_vfs::create_marked_database_file(&self.directory, name, &page_one, |file| {
            database_mark::set(file, id.0.0)
        })?;
        let database = self.vfs.open(name)?;
        Ok(self.opened(id, database))
    }

    /// Creates an empty file in the place of a missing one, which a repair then fills.
    pub fn create_for_repair(&mut self, file: &WrongFile) -> Result<Input, VfsError> {
        let opened = self.create_database(file.id, &file.name, file.page_size)?;
        self.databases[&file.id].set_file_wrong(true);
        Ok(opened)
    }

    /// A function for another thread that makes the creation, restore or removal of these
    /// databases durable. It has to succeed before a manifest that follows them is saved; until
    /// then a restart repeats them from the log.
    pub fn file_syncer(
        &self,
        ids: &[DatabaseId],
    ) -> impl FnOnce() -> Result<(), VfsError> + Send + use<> {
        let existing = ids.iter().filter_map(|id| self.databases.get(id));
        let existing: Vec<Database> = existing.cloned().collect();
        let directory = self.directory.clone();
        move || {
            if existing.len() <= SEPARATE_SYNCS_MAX || !sync_file_system(&directory)? {
                existing.iter().try_for_each(Database::sync_file)?;
            }
            match super::sync_directory(&directory) {
                // An operator has removed it. The open files can still be backed up.
                Err(VfsError::Io { source, .. }) if source.kind() == NotFound => Ok(()),
                synced => synced,
            }
        }
    }

    /// Opens an existing database after a restart. Its file may lack pages that are still in the
    /// log, and need not even be a valid database. Returns `None` if a log entry has removed the
    /// file, or if it has no digest and is marked as another database's.
    pub(crate) fn open_database(
        &mut self,
        id: DatabaseId,
        name: &str,
        page_size: PageSize,
        has_digest: bool,
    ) -> Result<Option<Input>, VfsError> {
        let path = self.directory.join(name);
        let belongs_to_another = database_mark::belongs_to_another(&path, id.0.0);
        if belongs_to_another.map_err(io_error("examine", &path))? && !has_digest {
            debug!("the file of database {name:?} has already been replaced");
            return Ok(None);
        }
        match self.vfs.reopen(name, page_size) {
            Ok(database) => Ok(Some(self.opened(id, database))),
            Err(VfsError::Io { source, .. }) if source.kind() == NotFound => {
                debug!("the file of database {name:?} is gone");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn opened(&mut self, id: DatabaseId, database: Database) -> Input {
        database.set_label(id.0.0);
        database.set_writable(self.writable);
        let opened = Input::Opened {
            database: id,
            page_size: database.page_size(),
            commit_point: database.commit_point(),
        };
        self.databases.insert(id, database);
        opened
    }

    /// Begins a checkpoint of a database, as far as its readers allow. Also returns the entry up to
    /// which the file will then be complete.
    pub fn begin_checkpoint(
        &self,
        id: DatabaseId,
        ends: &[(LogIndex, CommitPoint)],
    ) -> Result<Option<(LogIndex, Backfill)>, VfsError> {
        let Some(database) = self.databases.get(&id) else {
            return Ok(None);
        };
        let points: Vec<CommitPoint> = ends.iter().map(|(_, point)| *point).collect();
        let backfill = database.begin_backfill(&points)?;
        Ok(backfill.and_then(|backfill| {
            let reached = ends.iter().find(|(_, point)| point == backfill.end())?;
            Some((reached.0, backfill))
        }))
    }

    /// Attempts to restart a database's WAL, and returns the result for the replica.
    pub fn restart_wal(&self, id: DatabaseId, waits_for_readers: bool) -> Input {
        let is_hindered = self.is_pinned(id);
        let restart = |database: &Database| {
            // A database that has rested has nothing left to remove.
            let mut is_restarted =
                database.backfilled_frames() == 0 || database.restart_carrying_over();
            if !is_restarted && waits_for_readers && !is_hindered {
                // Readers on other threads finish their transactions, and start no new ones.
                let _parking = database.park(RESTART_WAIT);
                let deadline = Instant::now() + RESTART_WAIT;
                while !is_restarted && Instant::now() < deadline {
                    std::thread::yield_now();
                    is_restarted = database.restart_carrying_over();
                }
            }
            is_restarted
        };
        Input::WalRestarted {
            database: id,
            is_restarted: self.databases.get(&id).is_some_and(restart),
            is_hindered,
        }
    }

    /// Removes a database and its file, if it exists. It must have no sessions. Dropping the
    /// returned handle makes the file system free the file's blocks, which is slow for a large one.
    pub fn remove_database(&mut self, id: DatabaseId) -> Result<Option<Database>, VfsError> {
        self.close_spares(id, usize::MAX);
        self.pools.remove(&id);
        self.recent_pools.remove(id);
        self.discard_staged(id);
        let removed = self.databases.remove(&id);
        if let Some(database) = &removed {
            let path = self.directory.join(database.name());
            // The file of a later database may be the only copy, if the log has lost its creation.
            let is_of_another = database_mark::belongs_to_another(&path, id.0.0).unwrap_or(false);
            if is_of_another || database.has_lost_its_file() && path.exists() {
                self.vfs.close(database.name());
            } else {
                self.vfs.remove(database.name())?;
            }
        }
        Ok(removed)
    }

    /// Like [`Sql::remove_database`], for all databases, before those of a snapshot replace them.
    /// The files that it omits are only closed.
    pub fn remove_databases(&mut self, new: &[DatabaseFile]) -> Result<Vec<Database>, VfsError> {
        for omitted in new.iter().filter(|file| file.is_incomplete) {
            self.vfs.close(&omitted.name);
            self.databases.remove(&omitted.id);
            self.remove_database(omitted.id)?;
        }
        let ids: Vec<DatabaseId> = self.databases.keys().copied().collect();
        let removed = ids.into_iter().map(|id| self.remove_database(id));
        removed.filter_map(Result::transpose).collect()
    }

    /// Closes all databases, and leaves their files.
    pub fn close_databases(&mut self) -> Result<(), VfsError> {
        for (id, database) in std::mem::take(&mut self.databases) {
            self.vfs.close(database.name());
            self.remove_database(id)?;
        }
        Ok(())
    }

    /// The directory of the database files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The handles of all open databases, including those with a wrong file.
    pub fn open_databases(&self) -> Vec<Database> {
        self.databases.values().cloned().collect()
    }

    /// Opens the file with a database's name plus `suffix`, to read its raw bytes. `None` if the
    /// database does not exist.
    pub fn open_file(&self, id: DatabaseId, suffix: &str) -> std::io::Result<Option<File>> {
        let database = self.databases.get(&id);
        database.map(|it| it.duplicate_file(suffix)).transpose()
    }

    /// Creates the temporary file of a restore.
    pub(crate) fn begin_restore(&mut self, restore: RestoreId) -> Result<(), VfsError> {
        self.restore_directories()?;
        let file = RestoreFile::create(&self.temporary_directory, restore)?;
        self.restores.insert(restore, file);
        Ok(())
    }

    /// Appends to the file of a restore.
    pub(crate) fn write_restore(&self, restore: RestoreId, bytes: Bytes) {
        if let Some(file) = self.restores.get(&restore) {
            file.write(bytes);
        }
    }

    /// Whether chunks of restored files are waiting to be written.
    pub fn has_queued_chunks(&self) -> bool {
        self.restores.values().any(RestoreFile::has_queued)
    }

    /// The restores for which a write to this node's disk has failed.
    pub fn failed_restores(&self) -> impl Iterator<Item = RestoreId> {
        let failed = self.restores.iter().filter(|(_, file)| file.has_failed());
        failed.map(|(restore, _)| *restore)
    }

    /// Installs the file of a restore as a new database, and opens it. `None` if the restore does
    /// not exist.
    pub(crate) fn finish_restore(
        &mut self,
        file: Option<RestoreFile>,
        id: DatabaseId,
        name: &str,
    ) -> Result<Option<Input>, VfsError> {
        let Some(mut file) = file else {
            return Ok(None);
        };
        let (sums, is_leftover) = (file.finish()?, self.is_leftover(id, name));
        // A replay finds the file that this entry has installed before.
        let is_installed = is_leftover
            && database_mark::is_set_to(&self.directory.join(name), id.0.0)
            && sums.is_installed(&self.directory, name);
        if is_installed {
            self.vfs.close(name);
        } else {
            self.free_name(name, is_leftover)?;
        }
        match file.install(sums, &self.directory, name, id) {
            Err(error) if is_installed && error.is_disk_full() => {}
            installed => installed?,
        }
        let database = self.vfs.open(name)?;
        Ok(Some(self.opened(id, database)))
    }

    /// Removes the file of a restore.
    pub(crate) fn discard_restore(&mut self, restore: RestoreId) {
        self.restores.remove(&restore);
    }

    /// The databases in which a corrupt page was found since the last call.
    pub fn take_corrupt(&self) -> Vec<DatabaseId> {
        let corrupt = self.vfs.take_damaged().into_iter();
        corrupt.map(|label| DatabaseId(LogIndex(label))).collect()
    }

    /// The size of a database's pages.
    pub fn page_size(&self, id: DatabaseId) -> Option<PageSize> {
        self.databases.get(&id).map(Database::page_size)
    }

    /// Whether a past state of a database is being read.
    pub fn is_pinned(&self, id: DatabaseId) -> bool {
        self.databases.get(&id).is_some_and(Database::is_pinned)
    }

    /// What limits its checkpoints, if anything does.
    pub fn checkpoint_obstacle(&self, id: DatabaseId) -> Obstacle {
        if self.databases.get(&id).is_some_and(Database::is_pin_oldest) {
            Obstacle::Pin
        } else {
            Obstacle::Readers
        }
    }

    /// The handle of a database.
    pub fn database(&self, id: DatabaseId) -> Result<&Database, Error> {
        self.databases.get(&id).ok_or_else(|| {
            Error::misuse(
                rusqlite::ffi::SQLITE_NOTFOUND,
                "the database no longer exists",
            )
        })
    }

    /// Applies committed pages after the staged ones. `None` if the database does not exist.
    pub fn apply(&mut self, change: &DatabaseChange) -> Result<Option<CommitPoint>, VfsError> {
        let staged = self.take_staged(change.database)?;
        self.databases
            .get(&change.database)
            .map(|database| {
                database.apply_patched(staged, &change.pages, &change.patches, change.page_count)
            })
            .transpose()
    }

    /// A function that fills in the missing bases of a delta, on this thread or another.
    pub fn base_reader(&self, mut bases: Bases, reach: Reach) -> impl FnOnce() -> Bases + use<> {
        let of_one = bases.pages.chunk_by(|a, b| a.database == b.database);
        let databases = of_one.map(|pages| self.databases.get(&pages[0].database).cloned());
        let databases: Vec<_> = databases.collect();
        move || {
            let of_one = bases.pages.chunk_by_mut(|a, b| a.database == b.database);
            for (pages, database) in of_one.zip(databases) {
                for page in pages.iter_mut().filter(|page| page.image.is_none()) {
                    let state = database.as_ref().zip(page.at);
                    page.image = state.and_then(|(it, at)| it.base_page(&at, page.number, reach));
                }
            }
            bases
        }
    }

    /// The aligned windows of database files that hold the missing bases, by their offsets.
    pub fn cold_windows(&self, bases: &Bases, window_bytes: u64) -> Vec<(Database, u64)> {
        let missing = bases.pages.iter().filter(|page| page.image.is_none());
        let windows = missing.filter_map(|page| {
            let database = self.databases.get(&page.database)?;
            let page_bytes = u64::from(database.page_size().bytes());
            let offset = u64::from(page.number.0.saturating_sub(1)) * page_bytes;
            Some((database.clone(), offset - offset % window_bytes))
        });
        let mut windows: Vec<_> = windows.collect();
        windows.dedup_by_key(|(database, offset)| (database.label(), *offset));
        windows
    }

    /// Extends the committed view, which readers on other threads see, up to `to`.
    pub(crate) fn show_committed(&self, id: DatabaseId, to: &CommitPoint) -> Result<(), VfsError> {
        match self.databases.get(&id) {
            Some(database) => database.show_committed(to),
            // The database's removal has been committed too.
            None => Ok(()),
        }
    }

    /// Undoes the commits after `to`. Returns the same state in the new VFS epoch, or `None` if the
    /// database does not exist.
    ///
    /// It does not wait for runs on other threads. They continue in the old epoch, where they can
    /// neither commit nor be captured, until they notice that they are stopped.
    pub fn roll_back(
        &mut self,
        id: DatabaseId,
        to: &CommitPoint,
    ) -> Result<Option<CommitPoint>, VfsError> {
        let Some(database) = self.databases.get(&id) else {
            return Ok(None);
        };
        // Their epoch ends.
        self.close_spares(id, usize::MAX);
        database.roll_back(to)?;
        Ok(Some(database.commit_point()))
    }

    /// How often SQLite has requested the recovery of an in-memory WAL. More than 0 is a bug.
    pub fn recovery_requests(&self) -> u64 {
        let databases = self.databases.values();
        databases.map(Database::recovery_requests).sum()
    }

    /// Pins the pages of a database as of `at`, to be read on any thread.
    pub fn pin_pages(
        &self,
        id: DatabaseId,
        at: &CommitPoint,
        applied: LogIndex,
    ) -> Result<PinnedPages, Error> {
        PinnedPages::new(self.database(id)?, at, applied)
    }
}
