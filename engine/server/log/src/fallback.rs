//! The state that a snapshot has replaced. The snapshot's files are consistent only once the log
//! has reached some index, and until then a forced recovery returns to this state.
//!
//! ```text
//! shard-N/fallback-INDEX/   manifest.a, manifest.b, log/ and databases/, as in the shard
//! ```
//!
//! It is prepared in the staging area before the switch, with a copy of the manifest. The
//! installation moves the old files into it, and then moves it into the shard. All functions block.

use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use ringlite_entries::DatabaseFile;
use ringlite_raft::LogIndex;
use ringlite_vfs::PageSumsBuilder;

use super::hard_state::{self, HardStateRecord};
use super::manifest::{self, Manifest};
use super::{StorageError, segment};

const PREFIX: &str = "fallback-";
const LOG: &str = "log";
const DATABASES: &str = "databases";
/// Receives the snapshot's files during a rollback. Creating it commits to the rollback.
const UNFINISHED: &str = "unfinished-snapshot";

/// The switch to a snapshot that is not consistent yet.
#[derive(Clone, Copy, Debug)]
pub struct Switch {
    /// The last entry that the snapshot needs.
    pub until: LogIndex,
    /// Whether it continues to use some of the present files, which a fallback would then lack.
    pub omits_files: bool,
    /// The last entry of the present log.
    pub last: LogIndex,
}

/// A shard's state from before a snapshot.
#[derive(Clone, Debug)]
pub struct Fallback {
    /// The directory that contains it.
    parent: PathBuf,
    until: LogIndex,
}

impl Fallback {
    /// The fallback in a directory, which may be partly removed.
    pub(super) fn find(parent: &Path) -> Option<Self> {
        let until = parent.read_dir().ok()?.flatten().find_map(|entry| {
            let name = entry.file_name();
            u64::from_str_radix(name.to_str()?.strip_prefix(PREFIX)?, 16).ok()
        })?;
        Some(Self::at(parent, LogIndex(until)))
    }

    fn at(parent: &Path, until: LogIndex) -> Self {
        let parent = parent.to_owned();
        Self { parent, until }
    }

    /// It is needed until the log has this entry.
    pub fn until(&self) -> LogIndex {
        self.until
    }

    pub(super) fn path(&self) -> PathBuf {
        self.parent.join(format!("{PREFIX}{:016x}", self.until.0))
    }

    /// The directories of its log and its databases.
    pub fn directories(&self) -> [PathBuf; 2] {
        [LOG, DATABASES].map(|name| self.path().join(name))
    }

    /// The one to which a recovery returns a shard with this manifest, whose log ends at `last`.
    pub(super) fn needed(shard: &Path, manifest: &Manifest, last: LogIndex) -> Option<Self> {
        let is_unfinished = unfinished_files(manifest, last).next().is_some();
        Self::find(shard).filter(|it| it.is_whole() && (last < it.until || is_unfinished))
    }

    /// The snapshot's databases whose files are consistent without its log.
    pub(super) fn consistent_successors(&self) -> Vec<String> {
        consistent_files(&self.parent)
    }

    /// False once its removal has begun.
    fn is_whole(&self) -> bool {
        (manifest::paths_in(&self.path()).iter()).any(|path| path.exists())
    }

    /// Prepares a fallback in `staging`, and returns whether it has. An existing one is extended
    /// instead, since the shard's present files are not consistent yet.
    pub(super) fn prepare(shard: &Path, staging: &Path, switch: Switch) -> io::Result<bool> {
        let until = switch.until;
        match Self::find(shard) {
            Some(earlier) if earlier.is_whole() => {
                let extended = Self::at(shard, until.max(earlier.until));
                return rename(&earlier.path(), &extended.path()).map(|()| false);
            }
            Some(rest) => rest.remove_files()?,
            None => {}
        }
        let is_finished = |it: Manifest| unfinished_files(&it, switch.last).next().is_none();
        if switch.omits_files
            || names_in(&shard.join(DATABASES))?.is_empty()
            || !newest_manifest(shard).is_some_and(is_finished)
        {
            return Ok(false);
        }
        let path = Self::at(staging, until).path();
        for name in [LOG, DATABASES] {
            create_directory(&path.join(name))?;
        }
        for (from, to) in manifest::paths_in(shard)
            .iter()
            .zip(manifest::paths_in(&path))
        {
            std::fs::copy(from, &to)?;
            sync(&to)?;
        }
        sync(&path)?;
        sync(staging).map(|()| true)
    }

    /// Moves the files that `new` replaces into this prepared fallback, and that into the shard. It
    /// is safe to call again after an interruption.
    pub(super) fn fill(&self, shard: &Path, new: &Manifest) -> Result<(), StorageError> {
        let path = self.path();
        let old = manifest::copies(&path).into_iter().flatten().next();
        let first = old.map_or(0, |(_, old)| old.log.segment);
        let mut segments = segment::numbers_in(&shard.join(LOG))?;
        segments.retain(|number| (first..new.log.segment).contains(number));
        let fill = || {
            for number in segments {
                let [from, to] = [shard, &path].map(|it| segment::path_in(&it.join(LOG), number));
                std::fs::rename(from, to)?;
            }
            for name in names_in(&shard.join(DATABASES))? {
                let [from, to] = [shard, &path].map(|it| it.join(DATABASES).join(&name));
                std::fs::rename(from, to)?;
            }
            for name in [LOG, DATABASES] {
                sync(&path.join(name))?;
                sync(&shard.join(name))?;
            }
            rename(&path, &Self::at(shard, self.until).path())
        };
        fill().map_err(|source| StorageError::io("move the replaced files to", &path, source))
    }

    /// Removes it. This takes a few seconds per GiB, so that log writes are not delayed.
    ///
    /// # Errors
    /// A file system error.
    pub fn remove(&self) -> Result<(), StorageError> {
        let removed = self.remove_files();
        removed.map_err(|source| StorageError::io("remove", &self.path(), source))
    }

    fn remove_files(&self) -> io::Result<()> {
        let path = self.path();
        for copy in manifest::paths_in(&path).iter().filter(|it| it.exists()) {
            std::fs::remove_file(copy)?;
        }
        sync(&path)?;
        for name in names_in(&path.join(DATABASES))? {
            let name = path.join(DATABASES).join(name);
            let is_sole_name = name
                .symlink_metadata()
                .is_ok_and(|it| it.is_file() && it.nlink() == 1);
            if is_sole_name && let Ok(file) = File::options().write(true).open(&name) {
                // The removal frees any remaining blocks.
                drop(ringlite_vfs::shrink_file(&file));
            }
        }
        std::fs::remove_dir_all(&path)?;
        sync(&self.parent)
    }

    /// The directory to which a rollback moves the snapshot's log and databases.
    pub(super) fn destination(&self) -> PathBuf {
        let mut paths = (1..u32::MAX).map(|it| self.parent.join(format!("{UNFINISHED}-{it}")));
        paths.find(|path| !path.exists()).unwrap_or_default()
    }

    /// Makes it the shard's state again. The node loses entries that it has acknowledged, so it
    /// must already be barred from its cluster.
    pub(super) fn roll_back(&self) -> Result<(), StorageError> {
        let path = self.path();
        let begun = create_directory(&path.join(UNFINISHED)).and_then(|()| sync(&path));
        begun.map_err(|source| StorageError::io("make a directory in", &path, source))?;
        finish_rollback(&self.parent)
    }

    fn move_back(&self) -> io::Result<()> {
        let (path, shard) = (self.path(), &self.parent);
        for name in [LOG, DATABASES] {
            let (old, new) = (path.join(name), shard.join(name));
            let aside = path.join(UNFINISHED).join(name);
            if old.exists() {
                if new.exists() && !aside.exists() {
                    rename(&new, &aside)?;
                }
                rename(&old, &new)?;
            }
        }
        let [old, new] = [&path, shard].map(|it| manifest::paths_in(it));
        for (old, new) in old.iter().zip(new).filter(|(old, _)| old.exists()) {
            rename(old, &new)?;
        }
        Ok(())
    }
}

/// The files that are being overwritten, or whose snapshot needs entries after `last`.
pub(super) fn unfinished_files(
    manifest: &Manifest,
    last: LogIndex,
) -> impl Iterator<Item = &DatabaseFile> {
    manifest.databases.iter().filter(move |it| {
        it.is_incomplete || it.target > it.applied.max(last) && it.target <= manifest.owed
    })
}

/// A shard's databases whose files are consistent without its log. This reads them.
pub(super) fn consistent_files(shard: &Path) -> Vec<String> {
    let mut files = newest_manifest(shard).unwrap_or_default().databases;
    files.retain(|it| is_consistent(&shard.join(DATABASES), it).unwrap_or(false));
    files.into_iter().map(|it| it.name).collect()
}

/// The `target` of an idle database advances with the log, so only its digest shows that the file
/// has not changed since `applied`.
fn is_consistent(directory: &Path, database: &DatabaseFile) -> io::Result<bool> {
    let file = File::open(directory.join(&database.name))?;
    let Some(digest) = database.digest else {
        return Ok(!database.is_incomplete && database.target <= database.applied);
    };
    let mut file = BufReader::with_capacity(1 << 20, file);
    let mut sums = PageSumsBuilder::new(database.page_size);
    while let bytes @ 1.. = file.fill_buf()?.len() {
        sums.update(file.buffer());
        file.consume(bytes);
    }
    Ok(sums.content_digest() == digest)
}

fn newest_manifest(shard: &Path) -> Option<Manifest> {
    let copies = manifest::copies(shard).into_iter().flatten();
    Some(copies.max_by_key(|(stamp, _)| stamp.sequence)?.1)
}

/// The hard state for a fallback's log, to which the durable mark does not refer.
pub(super) fn without_mark(hard_state: HardStateRecord) -> HardStateRecord {
    HardStateRecord {
        log_epoch: 0,
        durable_mark: LogIndex::ZERO,
        ..hard_state
    }
}

/// Completes a rollback, if one has begun in this shard.
pub(super) fn finish_rollback(shard: &Path) -> Result<(), StorageError> {
    let begun = Fallback::find(shard).filter(|it| it.path().join(UNFINISHED).exists());
    let Some(fallback) = begun else {
        return Ok(());
    };
    let path = fallback.path();
    let failed = |source| StorageError::io("return to", &path, source);
    fallback.move_back().map_err(failed)?;
    let copies = hard_state::copies(shard).into_iter().flatten();
    if let Some(mut record) = copies.max_by_key(|copy| copy.sequence) {
        record.sequence += 1;
        hard_state::save(shard, &without_mark(record))?;
    }
    rename(&path.join(UNFINISHED), &fallback.destination()).map_err(failed)?;
    fallback.remove()
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// A directory that is missing counts as empty.
fn names_in(directory: &Path) -> io::Result<Vec<OsString>> {
    match directory.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        files => files?.map(|file| Ok(file?.file_name())).collect(),
    }
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    [to, from]
        .into_iter()
        .filter_map(Path::parent)
        .try_for_each(sync)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
