//! Atomic, durable file writes, and checks that a file which is read is self-contained.

use std::ffi::OsString;
use std::fs::{File, Permissions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// The first bytes of a database file.
const DATABASE_MAGIC: [u8; 16] = *b"SQLite format 3\0";
/// The first bytes of a hot rollback journal.
const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];

/// A file that is written as `NAME.partial`, and renamed to `NAME` by [`WholeFile::finish`].
/// Dropping it earlier removes it.
pub struct WholeFile {
    path: PathBuf,
    partial: PathBuf,
    file: File,
    is_finished: bool,
}

impl WholeFile {
    /// Starts a file. A partial file that an earlier process left behind is overwritten.
    ///
    /// # Errors
    /// Besides IO errors: the same file is already being written, the path is not a regular file,
    /// or there is a journal or WAL that SQLite would apply to the new file.
    pub fn create(path: &Path) -> io::Result<Self> {
        reject_journal_or_wal(path).map_err(io::Error::other)?;
        if std::fs::metadata(path).is_ok_and(|existing| !existing.is_file()) {
            // The rename would replace it, even a device if this process runs as root.
            let message = "it exists and is not a regular file: give the path of a regular file";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let mut partial = OsString::from(path);
        partial.push(".partial");
        let partial = PathBuf::from(partial);
        let mut options = File::options();
        let file = options
            .write(true)
            .create(true)
            .truncate(false)
            .open(&partial)?;
        // On a file system without locks, assume that there is no other writer.
        let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        // The previous writer may have renamed or removed the file since it was opened.
        let is_same_file = std::fs::metadata(&partial)?.ino() == file.metadata()?.ino();
        if is_locked || !is_same_file {
            let message = format!("{} is being written by another process", partial.display());
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
        }
        file.set_len(0)?;
        Ok(Self {
            path: path.to_owned(),
            file,
            partial,
            is_finished: false,
        })
    }

    /// Starts a copy of a database, at a path that a user has chosen. It gets the permissions of
    /// the file that it replaces, and its owner may write to it.
    ///
    /// # Errors
    /// Those of [`WholeFile::create`], or the path belongs to a running node.
    pub fn create_copy(path: &Path) -> io::Result<Self> {
        if belongs_to_running_node(path) {
            let message = "it is in the data directory of a running node: choose another path, and \
                           load the file with `ringlite restore`";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
        }
        let copy = Self::create(path)?;
        if let Ok(replaced) = std::fs::metadata(path) {
            // After a crash, the next attempt must be able to overwrite the partial file.
            let mode = (replaced.mode() & 0o777) | 0o200;
            // Some file systems have no permissions.
            let _ = copy.file.set_permissions(Permissions::from_mode(mode));
        }
        Ok(copy)
    }

    /// Appends bytes.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// The partial file, for writes at offsets.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Syncs the file and renames it durably. An existing file is replaced.
    pub fn finish(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        reject_journal_or_wal(&self.path).map_err(io::Error::other)?;
        std::fs::rename(&self.partial, &self.path)?;
        self.is_finished = true;
        File::open(directory_of(&self.path))?.sync_all()
    }
}

impl Drop for WholeFile {
    fn drop(&mut self) {
        if !self.is_finished {
            let _ = std::fs::remove_file(&self.partial);
        }
    }
}

fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

/// Whether it is the data directory of a running node.
fn is_in_use(data: &Path) -> bool {
    let is_locked = |data: File| matches!(data.try_lock_shared(), Err(TryLockError::WouldBlock));
    data.join("identity").exists() && File::open(data).is_ok_and(is_locked)
}

/// Whether it is a file in `DATA/shard-N/databases` of a running node. Such a file lacks the
/// commits since the last checkpoint.
pub fn is_database_of_running_node(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|path| {
        directory_of(&path).ends_with("databases") && path.ancestors().nth(3).is_some_and(is_in_use)
    })
}

/// Whether the path is below `DATA/shard-N` or `DATA/webhook` of a running node, or names a file
/// with the node's data in `DATA` itself. An earlier copy or an empty file there may be replaced.
fn belongs_to_running_node(path: &Path) -> bool {
    let is_of_node = |directory: &&Path| {
        let name = directory.file_name().unwrap_or_default();
        name.as_encoded_bytes().starts_with(b"shard-") || name == "webhook"
    };
    let is_no_database = |mut file: File| {
        let mut start = [0; DATABASE_MAGIC.len()];
        (file.read(&mut start)).is_ok_and(|bytes| bytes > 0 && start != DATABASE_MAGIC)
    };
    directory_of(path).canonicalize().is_ok_and(|directory| {
        let inner = directory.ancestors().filter(is_of_node);
        inner.filter_map(Path::parent).any(is_in_use)
            || (is_in_use(&directory)
                && path.is_file()
                && File::open(path).is_ok_and(is_no_database))
    })
}

/// Rejects a database file that has a hot journal or a non-empty WAL. These hold a part of its
/// contents, and SQLite applies them to any file with that name.
///
/// # Errors
/// The problem, worded to follow the file name and a colon.
pub fn reject_journal_or_wal(path: &Path) -> Result<(), String> {
    // SQLite keeps them beside the target of a symbolic link.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let companion = |suffix: &str| {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        PathBuf::from(name)
    };
    let journal = companion("-journal");
    let mut start = [0; JOURNAL_MAGIC.len()];
    let read = File::open(&journal).and_then(|mut file| file.read_exact(&mut start));
    if read.is_ok() && start == JOURNAL_MAGIC {
        return Err(format!(
            "it has a hot journal, {}: an application is writing to it, or crashed in a \
             transaction; run sqlite3 FILE 'PRAGMA quick_check' to roll that back",
            journal.display()
        ));
    }
    let wal = companion("-wal");
    if std::fs::metadata(&wal).is_ok_and(|metadata| metadata.len() > 0) {
        return Err(format!(
            "part of it may be in {}: stop the applications that use it, or run sqlite3 FILE \
             'PRAGMA wal_checkpoint(TRUNCATE)'",
            wal.display()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wal_is_found_through_a_symbolic_link() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        std::fs::write(path("real.db"), "pages").unwrap();
        std::os::unix::fs::symlink(path("real.db"), path("link.db")).unwrap();
        assert_eq!(reject_journal_or_wal(&path("link.db")), Ok(()));
        std::fs::write(path("real.db-wal"), "frames").unwrap();
        assert!(reject_journal_or_wal(&path("link.db")).is_err());
    }

    #[test]
    fn only_a_regular_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("copy.db");
        let _socket = std::os::unix::net::UnixListener::bind(&path).unwrap();
        assert!(WholeFile::create(&path).is_err());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_appears_only_when_it_is_finished() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("copy.db");
        let mut file = WholeFile::create(&path).unwrap();
        file.write(b"ab").unwrap();
        assert!(!path.exists());
        drop(file);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
        let mut file = WholeFile::create(&path).unwrap();
        file.write(b"ab").unwrap();
        file.write(b"c").unwrap();
        file.finish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"abc");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_second_writer_is_rejected_and_a_stale_partial_file_is_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("copy.db");
        std::fs::write(directory.path().join("copy.db.partial"), "left").unwrap();
        let mut file = WholeFile::create(&path).unwrap();
        file.write(b"a").unwrap();
        let Err(error) = WholeFile::create(&path) else {
            panic!("two writers have opened the same file");
        };
        assert!(error.to_string().contains("another"), "{error}");
        file.finish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"a");
    }

    #[test]
    fn a_path_with_a_wal_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("copy.db");
        let file = WholeFile::create(&path).unwrap();
        std::fs::write(directory.path().join("copy.db-wal"), "frames").unwrap();
        assert!(WholeFile::create(&path).is_err());
        assert!(file.finish().is_err());
        assert!(!path.exists());
    }
}
