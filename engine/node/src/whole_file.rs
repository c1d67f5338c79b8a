//! Atomic, durable file writes, and checks that a file which is read is self-contained.

use std::ffi::OsString;
use std::fs::{File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// How a rollback journal begins that has something to roll back.
const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];

/// `NAME.partial`, until [`WholeFile::finish`] makes it `NAME`. Dropping it before removes it.
pub struct WholeFile {
    path: PathBuf,
    partial: PathBuf,
    file: File,
    is_finished: bool,
}

impl WholeFile {
    /// Begins a file. What an earlier process has left of one is overwritten.
    ///
    /// # Errors
    /// Also while another one of the same name is written, if something else than a file is there,
    /// and if SQLite would apply a journal or a WAL that is there to the new file.
    pub fn create(path: &Path) -> io::Result<Self> {
        refuse_companions(path).map_err(io::Error::other)?;
        if std::fs::metadata(path).is_ok_and(|there| !there.is_file()) {
            // It would be replaced, which root may do with a device, too.
            let what = "it exists and is not a regular file: give the path of a regular file";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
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
        // A file system without locks is one where nobody is known to write it.
        let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        // The one before may have got its name, or have been removed, just now.
        let is_there = std::fs::metadata(&partial)?.ino() == file.metadata()?.ino();
        if is_locked || !is_there {
            let what = format!("{} is being written by another process", partial.display());
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, what));
        }
        file.set_len(0)?;
        Ok(Self {
            path: path.to_owned(),
            file,
            partial,
            is_finished: false,
        })
    }

    /// Appends to it.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// The partial file, for writes at offsets.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Gives it its name, durably. A file that had the name is replaced.
    pub fn finish(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        refuse_companions(&self.path).map_err(io::Error::other)?;
        std::fs::rename(&self.partial, &self.path)?;
        self.is_finished = true;
        let directory = match self.path.parent() {
            Some(parent) if parent != Path::new("") => parent,
            _ => Path::new("."),
        };
        File::open(directory)?.sync_all()
    }
}

impl Drop for WholeFile {
    fn drop(&mut self) {
        if !self.is_finished {
            let _ = std::fs::remove_file(&self.partial);
        }
    }
}

/// Refuses a file of which a part is elsewhere: in a journal or a WAL beside it, which SQLite
/// applies to whatever file has the name.
///
/// # Errors
/// What is wrong with it, to stand behind the name of the file and a colon.
pub(crate) fn refuse_companions(path: &Path) -> Result<(), String> {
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
             transaction; open it once with sqlite3 to roll that back",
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
    fn what_is_no_file_is_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("copy.db");
        let _socket = std::os::unix::net::UnixListener::bind(&path).unwrap();
        assert!(WholeFile::create(&path).is_err());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_is_there_when_it_is_finished_and_not_before() {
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
    fn two_at_once_do_not_mix_and_what_an_earlier_one_has_left_is_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("copy.db");
        std::fs::write(directory.path().join("copy.db.partial"), "left").unwrap();
        let mut file = WholeFile::create(&path).unwrap();
        file.write(b"a").unwrap();
        let Err(refused) = WholeFile::create(&path) else {
            panic!("two write one file");
        };
        assert!(refused.to_string().contains("another"), "{refused}");
        file.finish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"a");
    }

    #[test]
    fn a_file_gets_no_name_whose_wal_or_journal_sqlite_would_apply_to_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("copy.db");
        let file = WholeFile::create(&path).unwrap();
        std::fs::write(directory.path().join("copy.db-wal"), "frames").unwrap();
        assert!(WholeFile::create(&path).is_err());
        assert!(file.finish().is_err());
        assert!(!path.exists());
    }
}
