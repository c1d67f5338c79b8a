//! The staging area for an incoming snapshot. Its files replace the shard's databases with one
//! update of the manifest.
//!
//! ```text
//! shard-N/snapshot/state    identifies the snapshot, and how much of it is durable
//! shard-N/snapshot/ID.db*   the files of a database, ID being 16 hexadecimal digits
//! ```
//!
//! Files arrive in order, each from its start. The data is synced as it arrives, and every few MiB
//! `state` records the position, so that a node resumes from there after a kill or a power loss.
//!
//! **The switch.** When all files are durable, the node saves a manifest that lists these databases
//! and has `installs` set. From then on they are the shard's databases, and every start renames any
//! files that are still here. Before the switch, this directory has no effect on the shard.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use ringlite_os::whole_file::WholeFile;
use ringlite_vfs::DATABASE_FILE_SUFFIXES;

use super::fallback::{Fallback, Switch};
use super::manifest::{self, Manifest, Stamp};
use super::{StorageError, segment};

const DIRECTORY: &str = "snapshot";
const STATE: &str = "state";

const MAGIC: [u8; 8] = *b"RNGLSNAP";
const VERSION: u32 = 1;
/// Magic, version, file, offset, and the length of the head.
const STATE_BYTES: usize = 8 + 4 + 4 + 8 + 4;
const CRC_BYTES: usize = 4;

/// The most bytes that may be unsynced. A sync of this size only briefly delays a log write on the
/// same disk.
const UNSYNCED_BYTES_MAX: u64 = 1 << 20;
/// The most bytes that may arrive between two saves of `state`, and so the most that a kill loses.
const UNSAVED_BYTES_MAX: u64 = 8 << 20;
/// How long a partial snapshot is kept after its connection has ended. A leader abandons the
/// transfer much sooner.
pub const STAGING_RETENTION: Duration = Duration::from_secs(300);

/// One of a database's files in the staging area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StagedFile {
    /// The database's id.
    pub database: u64,
    /// The suffix that follows the database's name in the file name.
    pub suffix: &'static str,
}

impl StagedFile {
    fn name(self) -> String {
        format!("{:016x}.db{}", self.database, self.suffix)
    }
}

/// How much of a snapshot has arrived: all files before the one with index `file` in its list, and
/// that file up to `offset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The index of the current file.
    pub file: u32,
    /// The offset in that file, in bytes.
    pub offset: u64,
}

impl Position {
    /// The position `bytes` further in the same file.
    pub fn after(self, bytes: usize) -> Self {
        let offset = self.offset + bytes as u64;
        Self { offset, ..self }
    }

    /// The start of the next file.
    pub fn next_file(self) -> Self {
        Self {
            file: self.file + 1,
            offset: 0,
        }
    }
}

/// An incoming snapshot. All methods block.
#[derive(Debug)]
pub struct Staging {
    directory: PathBuf,
    /// Identifies the snapshot. This module does not interpret it.
    head: Bytes,
    position: Position,
    /// The file at `position`, once it is open.
    file: Option<File>,
    unsynced_bytes: u64,
    unsaved_bytes: u64,
    /// A write or sync has failed. The kernel reports a failed writeback only once, so no later
    /// sync proves that the data since the last save is durable.
    has_failed: bool,
}

/// The directory in which a shard receives snapshots.
#[derive(Clone, Debug)]
pub struct StagingArea {
    shard: PathBuf,
}

impl StagingArea {
    /// The staging area in this shard directory.
    pub fn in_shard(shard: &Path) -> Self {
        Self {
            shard: shard.to_owned(),
        }
    }

    /// The directory of the staged files.
    pub fn directory(&self) -> PathBuf {
        self.shard.join(DIRECTORY)
    }

    /// The directory of the databases that a snapshot replaces.
    pub fn databases(&self) -> PathBuf {
        self.shard.join("databases")
    }

    /// Starts a snapshot, and discards any previous one.
    pub fn begin(&self, head: Bytes) -> Result<Staging, StorageError> {
        self.clear()?;
        let directory = self.directory();
        let make = || -> std::io::Result<()> {
            std::fs::DirBuilder::new().mode(0o700).create(&directory)?;
            File::open(&self.shard)?.sync_all()
        };
        make().map_err(|source| StorageError::io("make", &directory, source))?;
        Ok(Staging {
            directory,
            head,
            position: Position::default(),
            file: None,
            unsynced_bytes: 0,
            unsaved_bytes: 0,
            has_failed: false,
        })
    }

    /// Resumes the snapshot that an earlier connection or run has saved. Returns `None` if there is
    /// nothing to resume.
    pub fn resume(&self) -> Result<Option<Staging>, StorageError> {
        let directory = self.directory();
        let path = directory.join(STATE);
        match std::fs::read(&path) {
            Ok(state) => Ok(decode(&state).map(|(position, head)| Staging {
                directory,
                head,
                position,
                file: None,
                unsynced_bytes: 0,
                unsaved_bytes: 0,
                has_failed: false,
            })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(StorageError::io("read", &path, source)),
        }
    }

    /// Removes a snapshot from an earlier run that is too old for any leader to resume.
    fn clear_stale(&self) -> Result<(), StorageError> {
        let state = self.directory().join(STATE);
        let age = std::fs::metadata(state)
            .and_then(|state| state.modified())
            .map(|modified| modified.elapsed().unwrap_or_default());
        match age {
            Ok(age) if age < STAGING_RETENTION => Ok(()),
            _ => self.clear(),
        }
    }

    /// Removes the staged snapshot.
    ///
    /// # Errors
    /// A file system error.
    pub fn clear(&self) -> Result<(), StorageError> {
        let directory = self.directory();
        match std::fs::remove_dir_all(&directory) {
            Err(source) if source.kind() != ErrorKind::NotFound => {
                Err(StorageError::io("remove", &directory, source))
            }
            _ => Ok(()),
        }
    }

    /// The state that a snapshot has replaced, if the shard still has it.
    pub fn fallback(&self) -> Option<Fallback> {
        Fallback::find(&self.shard)
    }

    /// Precedes a switch. With `switch`, the shard's present state becomes a [`Fallback`], unless
    /// it has one already, could not be recovered from that state, or lacks the space. Returns
    /// whether it does. Its log and its databases must then be left to [`StagingArea::install`].
    ///
    /// # Errors
    /// A file system error.
    pub fn prepare_fallback(&self, switch: Option<Switch>) -> Result<bool, StorageError> {
        let directory = self.directory();
        let discard = || Fallback::find(&directory).map_or(Ok(()), |it| it.remove());
        discard()?;
        match switch.map_or(Ok(false), |it| {
            Fallback::prepare(&self.shard, &directory, it)
        }) {
            Err(error) if ringlite_vfs::is_disk_full(&error) => discard().map(|()| false),
            kept => kept.map_err(|it| StorageError::io("keep the old files of", &self.shard, it)),
        }
    }

    /// Renames the staged files to the databases that `manifest` lists. The old files go to a
    /// prepared fallback, or are removed. Incomplete databases keep the files that they have. The
    /// manifest must be durable with `installs` set, and no database may be open. It is safe to
    /// call again after an interruption. The result is durable on return.
    ///
    /// # Errors
    /// A file is neither staged nor installed, or the file system reports an error.
    pub fn install(&self, manifest: &Manifest) -> Result<(), StorageError> {
        if let Some(prepared) = Fallback::find(&self.directory()) {
            prepared.fill(&self.shard, manifest)?;
        }
        let databases = self.databases();
        let failed =
            |operation, path: &Path, source| Err(StorageError::io(operation, path, source));
        let mut names = BTreeSet::new();
        let files = manifest.databases.iter().flat_map(|database| {
            // A database file is renamed only after its checksum file.
            let suffixes = DATABASE_FILE_SUFFIXES.into_iter().rev();
            suffixes.map(move |suffix| (database, suffix))
        });
        for (database, suffix) in files {
            let file = StagedFile {
                database: database.id.0.0,
                suffix,
            };
            let name = format!("{}{suffix}", database.name);
            let from = self.directory().join(file.name());
            let to = databases.join(&name);
            names.insert(OsString::from(name));
            if database.is_incomplete {
                continue;
            }
            match std::fs::rename(&from, &to) {
                Err(error) if error.kind() == ErrorKind::NotFound && to.exists() => {}
                Err(error) => return failed("install", &from, error),
                Ok(()) => {}
            }
        }
        let list = |source| StorageError::io("list", &databases, source);
        for file in std::fs::read_dir(&databases).map_err(list)? {
            let file = file.map_err(list)?;
            if !names.contains(&file.file_name())
                && let Err(error) = std::fs::remove_file(file.path())
            {
                return failed("remove", &file.path(), error);
            }
        }
        match File::open(&databases).and_then(|directory| directory.sync_all()) {
            Err(error) => failed("sync", &databases, error),
            Ok(()) => self.clear(),
        }
    }
}

/// Completes or discards an installation that a crash has interrupted, depending on whether the
/// switch was made. Returns the resulting manifest.
pub(super) fn finish_interrupted_install(
    shard: &Path,
    mut stamp: Stamp,
    mut manifest: Manifest,
) -> Result<(Stamp, Manifest), StorageError> {
    let area = StagingArea::in_shard(shard);
    segment::resolve_staged(&shard.join("log"), manifest.log.segment)?;
    if manifest.installs && !mutation!(InstallationForgotten) {
        area.install(&manifest)?;
        manifest.installs = false;
        stamp.sequence += 1;
        manifest::replace(shard, &stamp, &manifest)?;
    }
    area.clear_stale()?;
    Ok((stamp, manifest))
}

impl Staging {
    /// The head that was passed to [`StagingArea::begin`].
    pub fn head(&self) -> &Bytes {
        &self.head
    }

    /// The position of the next byte.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Appends to the current file.
    pub fn write(&mut self, file: StagedFile, bytes: &[u8]) -> Result<(), StorageError> {
        let path = self.directory.join(file.name());
        let offset = self.position.offset;
        let written = self.write_at(&path, bytes, offset);
        self.has_failed |= written.is_err();
        written.map_err(|source| StorageError::io("write", &path, source))?;
        self.position.offset += bytes.len() as u64;
        self.unsynced_bytes += bytes.len() as u64;
        self.unsaved_bytes += bytes.len() as u64;
        if self.unsaved_bytes >= UNSAVED_BYTES_MAX {
            self.save()?;
        } else if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.sync_file()?;
        }
        Ok(())
    }

    fn write_at(&mut self, path: &Path, bytes: &[u8], offset: u64) -> std::io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => open(path, offset)?,
        };
        file.write_all_at(bytes, offset)?;
        self.file = Some(file);
        Ok(())
    }

    /// Syncs the current file, which is complete, and moves to the next.
    pub fn end_file(&mut self, file: StagedFile) -> Result<(), StorageError> {
        if self.file.is_none() {
            // An empty file must exist too.
            self.write(file, &[])?;
        }
        self.sync_file()?;
        self.next_file();
        Ok(())
    }

    /// Discards the current file, because its database was dropped during the transfer.
    pub fn skip_file(&mut self, file: StagedFile) -> Result<(), StorageError> {
        let path = self.directory.join(file.name());
        self.next_file();
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != ErrorKind::NotFound => {
                Err(StorageError::io("remove", &path, source))
            }
            _ => Ok(()),
        }
    }

    /// Whether all files of a database are staged.
    pub fn has(&self, database: u64) -> bool {
        let mut files = DATABASE_FILE_SUFFIXES
            .map(|suffix| StagedFile { database, suffix })
            .into_iter();
        files.all(|file| self.directory.join(file.name()).exists())
    }

    fn next_file(&mut self) {
        self.file = None;
        self.position = self.position.next_file();
    }

    /// Syncs the received data and then records the position, from which a later run can resume.
    pub fn save(&mut self) -> Result<(), StorageError> {
        self.sync_file()?;
        let named = self.sync_names();
        self.has_failed |= named.is_err();
        named?;
        let path = self.directory.join(STATE);
        let save = || -> std::io::Result<()> {
            let mut state = WholeFile::create(&path)?;
            state.write(&encode(self.position, &self.head))?;
            state.finish()
        };
        save().map_err(|source| StorageError::io("write", &path, source))?;
        self.unsaved_bytes = 0;
        Ok(())
    }

    fn sync_file(&mut self) -> Result<(), StorageError> {
        let synced = match &self.file {
            _ if self.has_failed => Err(std::io::Error::other("an earlier write or sync failed")),
            Some(file) => file.sync_data(),
            None => Ok(()),
        };
        self.has_failed |= synced.is_err();
        self.unsynced_bytes = 0;
        synced.map_err(|source| StorageError::io("sync a file in", &self.directory, source))
    }

    fn sync_names(&self) -> Result<(), StorageError> {
        File::open(&self.directory)
            .and_then(|directory| directory.sync_all())
            .map_err(|source| StorageError::io("sync", &self.directory, source))
    }
}

/// Opens a file to continue at `offset`, and truncates anything that an earlier run wrote after it.
fn open(path: &Path, offset: u64) -> std::io::Result<File> {
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)?;
    file.set_len(offset)?;
    Ok(file)
}

fn encode(position: Position, head: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(STATE_BYTES + head.len() + CRC_BYTES);
    out.put_slice(&MAGIC);
    out.put_u32_le(VERSION);
    out.put_u32_le(position.file);
    out.put_u64_le(position.offset);
    out.put_u32_le(head.len() as u32);
    out.put_slice(head);
    out.put_u32_le(crc32fast::hash(&out));
    out
}

/// Returns `None` for an invalid state, in which case the snapshot starts again.
fn decode(state: &[u8]) -> Option<(Position, Bytes)> {
    let (record, mut crc) = state.split_at_checked(state.len().checked_sub(CRC_BYTES)?)?;
    let mut rest = record.strip_prefix(&MAGIC)?;
    if crc.get_u32_le() != crc32fast::hash(record)
        || record.len() < STATE_BYTES
        || rest.get_u32_le() != VERSION
    {
        return None;
    }
    let position = Position {
        file: rest.get_u32_le(),
        offset: rest.get_u64_le(),
    };
    let is_all = rest.get_u32_le() as usize == rest.len();
    is_all.then(|| (position, Bytes::copy_from_slice(rest)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::database;

    fn area() -> (tempfile::TempDir, StagingArea) {
        let shard = tempfile::tempdir().unwrap();
        std::fs::create_dir(shard.path().join("databases")).unwrap();
        let area = StagingArea {
            shard: shard.path().to_owned(),
        };
        (shard, area)
    }

    fn head() -> Bytes {
        Bytes::from_static(b"a snapshot's head")
    }

    fn pages(database: u64) -> StagedFile {
        let suffix = "";
        StagedFile { database, suffix }
    }

    fn sums(database: u64) -> StagedFile {
        let suffix = ".sum";
        StagedFile { database, suffix }
    }

    /// The kernel reports a failed writeback only once, so the next sync would succeed.
    #[test]
    fn the_position_is_not_saved_after_a_failed_sync() {
        let (_shard, area) = area();
        let mut staging = area.begin(head()).unwrap();
        staging.write(pages(1), &[1; 100]).unwrap();
        staging.save().unwrap();
        staging.write(pages(1), &[2; 100]).unwrap();
        let whole = staging.file.take();
        // A pipe cannot be synced.
        let (pipe, _other) = std::io::pipe().unwrap();
        staging.file = Some(File::from(std::os::fd::OwnedFd::from(pipe)));
        assert!(staging.save().is_err());
        staging.file = whole;
        assert!(staging.save().is_err());
        assert!(staging.end_file(pages(1)).is_err());
        drop(staging);
        assert_eq!(area.resume().unwrap().unwrap().position(), at(0, 100));
    }

    #[test]
    fn the_position_is_not_saved_after_a_failed_write() {
        let (_shard, area) = area();
        let mut staging = area.begin(head()).unwrap();
        staging.write(pages(1), &[1; 100]).unwrap();
        let path = staging.directory.join(pages(1).name());
        staging.file = Some(File::open(path).unwrap());
        assert!(staging.write(pages(1), &[2; 100]).is_err());
        assert!(staging.save().is_err());
        assert!(area.resume().unwrap().is_none());
    }

    fn at(file: u32, offset: u64) -> Position {
        Position { file, offset }
    }

    fn manifest(databases: &[(u64, &str)]) -> Manifest {
        let databases = databases
            .iter()
            .map(|(id, name)| database(*id, name, (9, 9)));
        Manifest {
            installs: true,
            databases: databases.collect(),
            ..Manifest::default()
        }
    }

    /// The names and contents of the databases.
    fn installed(shard: &Path) -> Vec<(String, Vec<u8>)> {
        let files = std::fs::read_dir(shard.join("databases")).unwrap();
        let mut found: Vec<_> = files
            .map(|file| {
                let file = file.unwrap();
                let name = file.file_name().into_string().unwrap();
                (name, std::fs::read(file.path()).unwrap())
            })
            .collect();
        found.sort();
        found
    }

    /// Stages a database's files in the order in which a leader sends them.
    fn put(staging: &mut Staging, database: u64, bytes: &[u8]) {
        staging.write(pages(database), bytes).unwrap();
        staging.end_file(pages(database)).unwrap();
        staging.write(sums(database), b"sums").unwrap();
        staging.end_file(sums(database)).unwrap();
    }

    /// The expected files of databases with these names and contents.
    fn wanted(databases: &[(&str, &str)]) -> Vec<(String, Vec<u8>)> {
        let files = databases.iter().flat_map(|(name, content)| {
            [
                ((*name).to_owned(), content.as_bytes().to_vec()),
                (format!("{name}.sum"), b"sums".to_vec()),
            ]
        });
        files.collect()
    }

    #[test]
    fn a_transfer_resumes_at_the_saved_position() {
        let (shard, area) = area();
        assert!(area.resume().unwrap().is_none());
        let mut staging = area.begin(head()).unwrap();
        assert!(area.resume().unwrap().is_none(), "nothing is durable yet");
        put(&mut staging, 7, b"seven");
        staging.write(pages(8), b"ei").unwrap();
        staging.save().unwrap();
        staging.write(pages(8), b"XXXXXXXX").unwrap();
        drop(staging);
        let mut staging = area.resume().unwrap().unwrap();
        assert_eq!((staging.head(), staging.position()), (&head(), at(2, 2)));
        put(&mut staging, 8, b"ght");
        staging.end_file(pages(9)).unwrap();
        assert!(staging.has(8) && !staging.has(9));
        staging.skip_file(sums(9)).unwrap();
        put(&mut staging, 10, b"");
        assert_eq!(staging.position(), at(8, 0));
        area.install(&manifest(&[(7, "a"), (8, "b"), (10, "c")]))
            .unwrap();
        let wanted = wanted(&[("a", "seven"), ("b", "eight"), ("c", "")]);
        assert_eq!(installed(shard.path()), wanted);
        assert!(area.resume().unwrap().is_none());
    }

    #[test]
    fn a_start_removes_only_a_stale_snapshot() {
        let (shard, area) = area();
        area.clear_stale().unwrap();
        let mut staging = area.begin(head()).unwrap();
        staging.write(pages(7), b"seven").unwrap();
        staging.save().unwrap();
        area.clear_stale().unwrap();
        assert!(area.resume().unwrap().is_some());
        let state = File::options()
            .write(true)
            .open(shard.path().join("snapshot").join(STATE))
            .unwrap();
        let old = std::time::SystemTime::now() - STAGING_RETENTION;
        state.set_modified(old).unwrap();
        area.clear_stale().unwrap();
        assert!(!shard.path().join("snapshot").exists());
    }

    #[test]
    fn a_skipped_file_is_removed() {
        let (shard, area) = area();
        let mut staging = area.begin(head()).unwrap();
        staging.write(pages(7), b"seven").unwrap();
        staging.skip_file(pages(7)).unwrap();
        assert!(!shard.path().join("snapshot").join(pages(7).name()).exists());
    }

    /// After the switch, the process dies after each of the renames.
    #[test]
    fn an_installation_is_finished_wherever_it_was_interrupted() {
        let named = manifest(&[(7, "a"), (8, "b")]);
        for renamed in 0..=4 {
            let (shard, area) = area();
            let databases = shard.path().join("databases");
            for name in ["a", "old", "old.sum", "b"] {
                std::fs::write(databases.join(name), "old contents").unwrap();
            }
            let mut staging = area.begin(head()).unwrap();
            put(&mut staging, 7, b"seven");
            put(&mut staging, 8, b"eight");
            let all = [
                (sums(7), "a"),
                (pages(7), "a"),
                (sums(8), "b"),
                (pages(8), "b"),
            ];
            for (file, name) in all.into_iter().take(renamed) {
                let from = shard.path().join("snapshot").join(file.name());
                let name = format!("{name}{}", file.suffix);
                std::fs::rename(from, databases.join(name)).unwrap();
            }
            area.install(&named).unwrap();
            area.install(&named).unwrap();
            let wanted = wanted(&[("a", "seven"), ("b", "eight")]);
            assert_eq!(installed(shard.path()), wanted);
        }
    }

    #[test]
    fn a_missing_file_fails_the_installation() {
        let (_shard, area) = area();
        area.begin(head()).unwrap();
        let error = area.install(&manifest(&[(7, "a")])).unwrap_err();
        assert!(error.to_string().starts_with("cannot install"), "{error}");
    }

    #[test]
    fn a_corrupt_or_truncated_state_is_rejected() {
        let state = encode(at(3, 4), &head());
        assert_eq!(decode(&state), Some((at(3, 4), head())));
        for place in 0..state.len() {
            let mut corrupt = state.clone();
            corrupt[place] ^= 4;
            assert_eq!(decode(&corrupt), None, "byte {place}");
            assert_eq!(decode(&state[..place]), None, "truncated to {place} bytes");
        }
    }
}
