//! The application's directory, which may also hold its own files and those of dqlite.
//!
//! ```text
//! ringlite/            the node's data directory
//! ringlite.importing/  the same, until dqlite's files have been moved aside
//! ringlite.restoring/  data that was set aside, while it replaces the data directory
//! dqlite-original/     dqlite's files, after an import
//! metadata1            a marker, which makes dqlite's own library reject the directory
//! dqlite-lock          locked while Ringlite, or dqlite 1.16.5 or later, uses the directory
//! ```

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use ringlite_dqlite_files::is_dqlite_file;
use ringlite_os::whole_file::WholeFile;

use crate::{Error, Result};

const DATA: &str = "ringlite";
const STAGING: &str = "ringlite.importing";
const RESTORING: &str = "ringlite.restoring";
const ORIGINAL: &str = "dqlite-original";
const MARKER: &str = "metadata1";
const LOCK: &str = "dqlite-lock";
/// dqlite rejects a metadata file of more than 32 bytes.
const MARKER_TEXT: &str = "This directory belongs to Ringlite's libdqlite. This file keeps the \
    original library from starting here with outdated or no data.\n";

/// What a directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Empty,
    /// The files of dqlite's own library.
    Dqlite,
    /// An import has converted them, and was interrupted while it moved them aside.
    Converted,
    /// A recovery was interrupted while it brought back data that had been set aside.
    Restoring,
    Ringlite,
}

pub(crate) struct Directory(pub(crate) PathBuf);

impl Directory {
    pub(crate) fn data(&self) -> PathBuf {
        self.0.join(DATA)
    }

    pub(crate) fn staging(&self) -> PathBuf {
        self.0.join(STAGING)
    }

    pub(crate) fn restoring(&self) -> PathBuf {
        self.0.join(RESTORING)
    }

    /// Makes a copy within the data directory the data directory, and keeps the present one within
    /// it.
    pub(crate) fn restore(&self, aside: &Path) -> Result<()> {
        let moved = fs::rename(aside, self.restoring()).and_then(|()| sync(&self.0));
        moved.map_err(Error::io("move", aside))?;
        self.finish_restoring()
    }

    /// Completes that, also after a crash.
    pub(crate) fn finish_restoring(&self) -> Result<()> {
        let (restoring, data) = (self.restoring(), self.data());
        if !restoring.exists() {
            return Ok(());
        }
        let finish = || {
            if data.exists() {
                fs::rename(&data, restoring.join("incomplete"))?;
                sync(&restoring)?;
            }
            fs::rename(&restoring, &data)?;
            sync(&self.0)
        };
        finish().map_err(Error::io("complete the recovery in", &self.0))
    }

    /// A spare of dqlite may have no files, but switches back like any other member. dqlite takes
    /// the empty file that then replaces the marker for an interrupted write, and removes it.
    pub(crate) fn prepare_empty_original(&self) -> Result<()> {
        let original = self.0.join(ORIGINAL);
        let prepare = || {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&original)?;
            File::create(original.join(MARKER))?;
            sync(&original)
        };
        prepare().map_err(Error::io("write", &original))
    }

    /// Locks the directory until the file is closed.
    pub(crate) fn lock(&self) -> Result<File> {
        let path = self.0.join(LOCK);
        let file = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&path);
        let file = file.map_err(Error::io("open", &path))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::Error(error)) => Err(Error::io("lock", &path)(error)),
            Err(TryLockError::WouldBlock) => Err(self.in_use()),
        }
    }

    /// Detects a running node of an older dqlite, which takes no lock, by its open segments.
    pub(crate) fn check_files_unused(&self) -> Result<()> {
        let names = self.dqlite_files().map_err(Error::io("read", &self.0))?;
        let mut segments = names.iter().filter(|name| name.starts_with("open-"));
        if segments.any(|name| is_open_for_writing(&self.0.join(name))) {
            Err(self.in_use())
        } else {
            Ok(())
        }
    }

    fn in_use(&self) -> Error {
        let directory = self.0.display();
        Error::new(format!(
            "{directory} is in use by another node: stop that one first"
        ))
    }

    /// Fails if a node without a log has earlier data, which may be the last copy. Such data is in
    /// a nested data directory.
    pub(crate) fn check_nothing_set_aside(&self) -> Result<()> {
        let data = self.data();
        for name in names_in(&data).map_err(Error::io("read", &data))? {
            if data.join(&name).join("identity").exists() {
                return Err(Error::new(format!(
                    "this member has no log, and has set earlier data aside in {0}/{name}: recover \
                     another member, or first replace {0} by that directory, or remove it",
                    data.display()
                )));
            }
        }
        Ok(())
    }

    /// Examines the directory without changing it.
    ///
    /// # Errors
    /// It is unclear which data counts, or data is missing.
    pub(crate) fn state(&self) -> Result<State> {
        let failed = || Error::io("read", &self.0);
        let has_marker = self.has_marker().map_err(failed())?;
        let has_dqlite = !self.dqlite_files().map_err(failed())?.is_empty();
        let has_data = !names_in(&self.data()).map_err(failed())?.is_empty();
        let originals = self.0.join(ORIGINAL);
        let has_content =
            |name: &String| originals.join(name).metadata().is_ok_and(|it| it.len() > 0);
        let has_originals = names_in(&originals)
            .map_err(failed())?
            .iter()
            .any(has_content);
        let directory = self.0.display();
        Err(Error::new(match (has_data, has_dqlite) {
            _ if self.restoring().exists() => return Ok(State::Restoring),
            (true, false) => return Ok(State::Ringlite),
            (true, true) => format!(
                "{directory} has both dqlite's files and Ringlite's: remove the outdated ones, \
                 which are those in {DATA}/ if you have switched back"
            ),
            _ if has_marker && self.staging().exists() => return Ok(State::Converted),
            _ if has_marker => format!(
                "{directory}/{DATA} is missing: restore it, or empty {directory} to start this \
                 member without its data"
            ),
            _ if has_originals => format!(
                "{directory}/{ORIGINAL} has the files of an earlier import: move them back, or \
                 remove them"
            ),
            (false, true) => return Ok(State::Dqlite),
            (false, false) => return Ok(State::Empty),
        }))
    }

    /// Keeps dqlite's own library from using the directory.
    pub(crate) fn mark(&self) -> Result<()> {
        let path = self.0.join(MARKER);
        let write = || {
            if self.has_marker()? {
                return Ok(());
            }
            let mut file = WholeFile::create(&path)?;
            file.write(MARKER_TEXT.as_bytes())?;
            file.finish()
        };
        write().map_err(Error::io("write", &path))
    }

    /// Replaces dqlite's files, or the data directory of a node without a log, with the complete
    /// staging directory. It can be repeated after a crash. dqlite's library sees either all of its
    /// files, or the marker.
    pub(crate) fn install_staged(&self) -> Result<()> {
        let (staging, data) = (self.staging(), self.data());
        let saved = staging.join(ORIGINAL);
        let failed = || Error::io("complete the import in", &self.0);
        if !self.has_marker().map_err(failed())? {
            self.save_dqlite_files(&saved).map_err(failed())?;
            self.mark()?;
        }
        let replace = || {
            for name in self.dqlite_files()? {
                fs::remove_file(self.0.join(name))?;
            }
            if saved.exists() {
                // That of a member without files has only an empty one.
                drop(fs::remove_file(self.0.join(ORIGINAL).join(MARKER)));
                fs::rename(&saved, self.0.join(ORIGINAL))?;
            }
            if data.exists() {
                fs::remove_dir_all(&data)?;
            }
            sync(&self.0)?;
            fs::rename(&staging, &data)?;
            sync(&self.0)
        };
        replace().map_err(failed())
    }

    /// Links all files before any is removed: dqlite deletes a snapshot that lacks one of its two
    /// files, even if it then rejects the marker.
    fn save_dqlite_files(&self, saved: &Path) -> io::Result<()> {
        // A copy onto an earlier link would truncate the original.
        if saved.exists() {
            fs::remove_dir_all(saved)?;
        }
        for name in self.dqlite_files()? {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(saved)?;
            let (file, copy) = (self.0.join(&name), saved.join(name));
            fs::hard_link(&file, &copy).or_else(|_| fs::copy(&file, &copy).map(drop))?;
            sync(&copy)?;
        }
        for directory in [saved, &self.staging(), &self.0] {
            if directory.exists() {
                sync(directory)?;
            }
        }
        Ok(())
    }

    fn has_marker(&self) -> io::Result<bool> {
        match fs::read(self.0.join(MARKER)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            read => Ok(read? == MARKER_TEXT.as_bytes()),
        }
    }

    fn dqlite_files(&self) -> io::Result<Vec<String>> {
        let (mut names, has_marker) = (names_in(&self.0)?, self.has_marker()?);
        names.retain(|name| is_dqlite_file(name) && !(has_marker && name == MARKER));
        Ok(names)
    }
}

/// The names in a directory; none if it does not exist.
fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let name = |file: fs::DirEntry| file.file_name().to_string_lossy().into_owned();
    match directory.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        files => files?.map(|file| file.map(name)).collect(),
    }
}

/// The kernel denies a read lease on such a file. Other errors mean that it cannot tell.
fn is_open_for_writing(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| {
        // SAFETY: the descriptor is open, and the command takes an integer.
        let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK) };
        result == -1 && io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
    })
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory_with(files: &[&str]) -> (tempfile::TempDir, Directory) {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory(root.path().to_owned());
        for file in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match *file {
                "marker" => directory.mark().unwrap(),
                _ => fs::write(&path, path.file_name().unwrap().as_encoded_bytes()).unwrap(),
            }
        }
        (root, directory)
    }

    #[test]
    fn an_import_resumes_after_each_of_its_steps() {
        const STAGED: &str = "ringlite.importing/identity";
        const SAVED: [&str; 2] = [
            "ringlite.importing/dqlite-original/metadata1",
            "ringlite.importing/dqlite-original/open-1",
        ];
        const MOVED: [&str; 2] = ["dqlite-original/metadata1", "dqlite-original/open-1"];
        for (files, state) in [
            (&[STAGED, "metadata1", "open-1"][..], State::Dqlite),
            (
                &[STAGED, SAVED[0], SAVED[1], "marker", "open-1"],
                State::Converted,
            ),
            (&[SAVED[0], SAVED[1], "marker", STAGED], State::Converted),
            (&[STAGED, MOVED[0], MOVED[1], "marker"], State::Converted),
        ] {
            let (root, directory) = directory_with(files);
            assert_eq!(directory.state().unwrap(), state, "{files:?}");
            directory.install_staged().unwrap();
            assert_eq!(directory.state().unwrap(), State::Ringlite);
            assert!(directory.has_marker().unwrap());
            for name in ["metadata1", "open-1"] {
                let original = root.path().join(ORIGINAL).join(name);
                assert_eq!(fs::read_to_string(original).unwrap(), name);
            }
        }
    }

    #[test]
    fn restoring_resumes_after_each_of_its_steps_and_keeps_the_present_data() {
        const RESTORED: &str = "ringlite.restoring/old";
        for present in ["ringlite/new", "ringlite.restoring/incomplete/new"] {
            let (_root, directory) = directory_with(&["marker", RESTORED, present]);
            assert_eq!(directory.state().unwrap(), State::Restoring);
            directory.finish_restoring().unwrap();
            assert_eq!(directory.state().unwrap(), State::Ringlite);
            for file in ["old", "incomplete/new"] {
                assert!(directory.data().join(file).exists(), "{file}");
            }
        }
    }

    #[test]
    fn saving_the_files_twice_keeps_their_contents() {
        let (root, directory) = directory_with(&["open-1"]);
        let saved = directory.staging().join(ORIGINAL);
        directory.save_dqlite_files(&saved).unwrap();
        directory.save_dqlite_files(&saved).unwrap();
        for place in [root.path(), &saved] {
            assert_eq!(fs::read_to_string(place.join("open-1")).unwrap(), "open-1");
        }
    }

    #[test]
    fn files_that_are_in_use_or_set_aside_are_protected() {
        let (root, directory) = directory_with(&["open-1", "ringlite/replaced-1/identity"]);
        let segment = File::options()
            .append(true)
            .open(root.path().join("open-1"));
        assert!(directory.check_files_unused().is_err());
        drop(segment);
        directory.check_files_unused().unwrap();
        let message = directory.check_nothing_set_aside().unwrap_err().message;
        assert!(message.contains("replaced-1"), "{message}");
    }

    #[test]
    fn missing_or_ambiguous_data_is_never_an_empty_directory() {
        let state = |files| directory_with(files).1.state();
        assert_eq!(state(&["info.yaml", "db.bin"]).unwrap(), State::Empty);
        for (files, problem) in [
            (&["marker"][..], "is missing"),
            (&["marker", "dqlite-original/open-1"], "is missing"),
            (&["dqlite-original/open-1"], "earlier import"),
            (&["ringlite/identity", "metadata1"], "has both"),
        ] {
            let message = state(files).unwrap_err().message;
            assert!(message.contains(problem), "{files:?}: {message}");
        }
    }
}
