//! The databases of a running node: real SQL over its files, and what is on its way into these.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ringlite::internals::sql::Sql;
use ringlite_entries::DatabaseFile;
use ringlite_raft::LogIndex;
use ringlite_replica::{DatabaseEffect, Input, Obstacle};
use ringlite_runtime::database_mark;
use ringlite_types::DatabaseId;
use ringlite_vfs::{Backfill, CommitPoint, Reach, Verdict, VfsError, VfsOptions};

use super::disk::{Disk, Trouble};
use super::tally::{Kind, Tally};

/// Pages on their way into a database's file.
struct Filing {
    end: Option<LogIndex>,
    backfill: Option<Backfill>,
    /// It is to be tried again, as the disk was full.
    lacks_room: bool,
    /// Then it is done.
    due: u64,
}

/// SQL over the files of one process.
pub(crate) struct Databases {
    pub(super) sql: Sql,
    /// One at a time, and those of large transactions beside it.
    filings: BTreeMap<DatabaseId, Filing>,
    /// The file of each database.
    names: BTreeMap<DatabaseId, String>,
    /// How far the file of each database may have been written in this life.
    written: BTreeMap<DatabaseId, LogIndex>,
    /// The databases with corrupt pages that are not repaired yet.
    pub(super) corrupt: BTreeSet<DatabaseId>,
}

impl Databases {
    pub(super) fn new(directory: PathBuf, temporary: &Path, memory_bytes: usize) -> Databases {
        let mut options = VfsOptions::new(directory, temporary);
        options.transaction_memory_bytes = memory_bytes;
        // Several databases take turns.
        options.open_files_max = 2;
        Databases {
            sql: Sql::with_options(options).expect("SQLite"),
            filings: BTreeMap::new(),
            names: BTreeMap::new(),
            written: BTreeMap::new(),
            corrupt: BTreeSet::new(),
        }
    }

    /// How far the file of a database may have been written in this life.
    pub(crate) fn written(&self, database: DatabaseId) -> Option<LogIndex> {
        self.written.get(&database).copied()
    }

    /// Whether pages are on their way into a file.
    pub(super) fn is_filing(&self) -> bool {
        !self.filings.is_empty()
    }

    /// A part of the file of a database; `None` if there is no such database any more.
    pub(crate) fn read_file(
        &mut self,
        database: DatabaseId,
        suffix: &str,
        offset: u64,
        length: usize,
    ) -> Option<Vec<u8>> {
        let opened = self.sql.open_file(database, suffix);
        let file = opened.expect("the file of a database")?;
        let mut bytes = vec![0; length];
        let mut done = 0;
        while done < length {
            let read = file.read_at(&mut bytes[done..], offset + done as u64);
            match read.expect("a readable file") {
                0 => break,
                more => done += more,
            }
        }
        bytes.truncate(done);
        Some(bytes)
    }

    /// The files of a snapshot take the place of all databases.
    pub(super) fn replaced(&mut self, new: &[DatabaseFile]) {
        self.sql.remove_databases(new).expect("a removal");
        self.names.clear();
        self.written.clear();
    }

    /// Goes on with what is being written into the files of databases; what the replica is told of
    /// it. `fails`: the next write does.
    pub(super) fn advance(
        &mut self,
        now: u64,
        fails: &mut bool,
        (disk, tally): (&mut Disk, &mut Tally),
    ) -> Result<Vec<Input>, Trouble> {
        let databases: Vec<_> = self.filings.keys().copied().collect();
        let advance = |database| {
            self.advance_one(database, now, fails, (disk, tally))
                .transpose()
        };
        databases.into_iter().filter_map(advance).collect()
    }

    fn advance_one(
        &mut self,
        database: DatabaseId,
        now: u64,
        fails: &mut bool,
        (disk, tally): (&mut Disk, &mut Tally),
    ) -> Result<Option<Input>, Trouble> {
        let Some(filing) = self.filings.get_mut(&database) else {
            return Ok(None);
        };
        if now < disk.health.hangs_until {
            return Ok(None);
        }
        let name = self.names.get(&database);
        if let Some(mut backfill) = filing.backfill.take() {
            if std::mem::take(fails) {
                tally.count(Kind::FileError);
                return Err(Trouble::Failed);
            }
            if let Some(name) = name {
                disk.files.writes(name);
            }
            match backfill.write_slice(1) {
                Ok(true) => filing.backfill = Some(backfill),
                Ok(false) => {
                    backfill.publish();
                    tally.count(Kind::Backfill);
                    filing.due = now + disk.delay(tally);
                }
                Err(VfsError::Removed { .. }) => {
                    filing.end = None;
                    filing.due = now;
                }
                Err(error) => panic!("a file that cannot be written: {error}"),
            }
        } else if filing.due <= now {
            if let Some(name) = name {
                disk.files.note_safe(name);
            }
            let done = Input::Checkpointed {
                database,
                end: filing.end,
                obstacle: if filing.lacks_room {
                    Obstacle::FullDisk
                } else {
                    self.sql.checkpoint_obstacle(database)
                },
                has_unverified_pages: (self.sql.database(database))
                    .is_ok_and(|it| it.has_unverified_pages()),
            };
            self.filings.remove(&database);
            return Ok(Some(done));
        }
        Ok(None)
    }

    pub(super) fn begin_backfill(
        &mut self,
        database: DatabaseId,
        ends: &[(LogIndex, CommitPoint)],
        now: u64,
        (disk, tally): (&mut Disk, &mut Tally),
    ) {
        assert!(
            !self.filings.contains_key(&database),
            "one backfill at a time"
        );
        tally.add(Kind::BackfillAside, u64::from(self.is_filing()));
        disk.check_announced(database, ends);
        let begun = self.sql.begin_checkpoint(database, ends);
        let (mut end, mut backfill) = begun.expect("known commits").unzip();
        let grows = backfill.as_ref().is_some_and(|backfill: &Backfill| {
            let name = self.names.get(&database);
            let file = name.map(|name| disk.files.directory.join(name));
            let length = file.and_then(|file| Some(std::fs::metadata(file).ok()?.len()));
            let page_size = self.sql.page_size(database);
            let pages = u64::from(backfill.end().page_count());
            page_size.is_some_and(|size| length < Some(pages * u64::from(size.bytes())))
        });
        let lacks_room = grows && disk.health.is_full;
        if lacks_room {
            tally.count(Kind::DiskFull);
            (end, backfill) = (None, None);
        }
        if let Some(end) = end {
            self.written.insert(database, end);
        }
        self.filings.insert(
            database,
            Filing {
                end,
                backfill,
                lacks_room,
                due: now + disk.delay(tally),
            },
        );
    }

    /// Has SQL do something; what the replica is told of it.
    pub(super) fn perform(
        &mut self,
        mut effect: DatabaseEffect,
        (disk, tally): (&mut Disk, &mut Tally),
    ) -> Result<Option<Input>, Trouble> {
        // What the real page cache holds must not decide the course of a run.
        if let DatabaseEffect::CaptureBases(Some(reach)) = &mut effect {
            *reach = Reach::Disk;
        }
        let made = match &effect {
            DatabaseEffect::Apply { change, .. } => {
                tally.add(Kind::PatchApplied, change.patches.len() as u64);
                None
            }
            DatabaseEffect::ReportUnverifiedPages { .. } => {
                tally.count(Kind::PageUnverified);
                None
            }
            DatabaseEffect::Create {
                id,
                name,
                is_optional,
                ..
            }
            | DatabaseEffect::FinishRestore {
                id,
                name,
                is_optional,
                ..
            } => Some((*id, name.clone(), *is_optional)),
            DatabaseEffect::Open { id, name, .. } => {
                self.names.insert(*id, name.clone());
                None
            }
            DatabaseEffect::Judge { verdict, .. } => {
                tally.count(match verdict {
                    Verdict::Sent => Kind::LargeSent,
                    Verdict::Whole(_) | Verdict::Refused(_) => Kind::LargeNotSent,
                });
                None
            }
            DatabaseEffect::RollBack { .. } => {
                tally.count(Kind::RollBack);
                None
            }
            _ => None,
        };
        if let Some((.., is_optional)) = made
            && disk.health.is_full
        {
            tally.count(Kind::DiskFull);
            return if is_optional {
                Ok(None)
            } else {
                Err(Trouble::Full)
            };
        }
        let answer = self.sql.perform(effect).expect("files in order");
        if let Some(Input::WalPruned { database, .. }) = &answer {
            let wal = self.sql.database(*database).expect("an open database");
            let pruned = wal.prune(&[]).expect("no commits");
            tally.add(Kind::WalPruned, u64::from(pruned.dropped > 0));
        }
        if let Some((id, name, is_optional)) = made {
            self.note_made(id, name, is_optional, answer.is_some(), disk);
        }
        Ok(answer)
    }

    /// A replay may omit only a file whose name a later database has taken.
    fn note_made(
        &mut self,
        id: DatabaseId,
        name: String,
        is_optional: bool,
        is_made: bool,
        disk: &mut Disk,
    ) {
        if is_made {
            disk.files.note_safe(&name);
            self.names.insert(id, name);
        } else {
            let is_taken =
                database_mark::belongs_to_later(&self.sql.directory().join(&name), id.0.0);
            assert!(is_optional && is_taken, "{name} was not made");
        }
    }

    pub(super) fn remove(&mut self, database: DatabaseId, disk: &mut Disk) {
        self.sql.remove_database(database).expect("a removal");
        if let Some(name) = self.names.remove(&database) {
            disk.files.note_safe(&name);
        }
    }

    pub(super) fn restart_wal(&self, database: DatabaseId, tally: &mut Tally) -> Input {
        // Readers are on this thread, so waiting for them would not help.
        let result = self.sql.restart_wal(database, false);
        if let Input::WalRestarted {
            is_restarted: true, ..
        } = result
        {
            let wal = self.sql.database(database).expect("an open database");
            tally.count(Kind::WalRestart);
            tally.add(Kind::WalCarriedOver, u64::from(wal.wal_frames() > 0));
        }
        result
    }
}
