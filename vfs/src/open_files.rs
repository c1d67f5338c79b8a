//! Bounds the file descriptors of a VFS, by closing the files that were not used recently.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::error::VfsError;

/// The open files of all databases of a VFS.
pub(crate) struct OpenFiles {
    count_max: usize,
    /// The next to be closed is first. Locked before any [`State`].
    open: Mutex<VecDeque<Weak<Shared>>>,
}

struct Shared {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Its device and inode.
    identity: (u64, u64),
    file: Option<Arc<File>>,
    /// Whether it was used since it last came up for closing.
    is_used: bool,
    writes: u64,
    synced_writes: u64,
    /// Whether its database has ended, so that its path may name another one's file.
    is_ended: bool,
}

/// A file that is open only while it is among the recently used ones.
pub(crate) struct ReopenedFile {
    shared: Arc<Shared>,
    all: Arc<OpenFiles>,
}

impl OpenFiles {
    pub(crate) fn new(count_max: usize) -> Arc<Self> {
        let open = Mutex::default();
        Arc::new(Self { count_max, open })
    }

    /// Opens an existing file for reading and writing.
    pub(crate) fn open(self: &Arc<Self>, path: PathBuf) -> io::Result<ReopenedFile> {
        let (file, identity) = self.open_in_free_place(&path)?;
        let state = Mutex::new(State {
            identity,
            file: Some(Arc::new(file)),
            ..State::default()
        });
        let shared = Arc::new(Shared { path, state });
        locked(&self.open).push_back(Arc::downgrade(&shared));
        let all = Arc::clone(self);
        Ok(ReopenedFile { shared, all })
    }

    fn open_in_free_place(&self, path: &Path) -> io::Result<(File, (u64, u64))> {
        self.close_down_to(self.count_max.saturating_sub(1));
        let open = || File::options().read(true).write(true).open(path);
        let file = open().or_else(|error| match error.raw_os_error() {
            // Other parts of the process have taken the descriptors.
            Some(libc::EMFILE | libc::ENFILE) => {
                self.close_down_to(0);
                open()
            }
            _ => Err(error),
        })?;
        let identity = identity_of(&file.metadata()?);
        Ok((file, identity))
    }

    /// A file with unsynced writes stays open, or a failed write-back might not be reported. One
    /// that has lost its name stays open for good, since this may be the last copy of its data.
    fn close_down_to(&self, count: usize) {
        let (mut open, mut closed) = (locked(&self.open), Vec::new());
        for _ in 0..2 * open.len() {
            if open.len() <= count {
                break;
            }
            let Some(shared) = open.pop_front().and_then(|it| it.upgrade()) else {
                continue;
            };
            let mut state = locked(&shared.state);
            let is_busy = (state.file.as_ref()).is_some_and(|it| Arc::strong_count(it) > 1);
            match std::mem::take(&mut state.is_used) || is_busy || state.has_unsynced_writes() {
                true => open.push_back(Arc::downgrade(&shared)),
                false if !state.is_ended && has_lost_its_name(&shared.path, state.identity) => {}
                false => closed.extend(state.file.take()),
            }
        }
        // Closing a deleted file frees its blocks, which must not hold up other threads.
        drop(open);
        drop(closed);
    }
}

impl State {
    fn has_unsynced_writes(&self) -> bool {
        self.synced_writes < self.writes
    }
}

impl ReopenedFile {
    pub(crate) fn path(&self) -> &Path {
        &self.shared.path
    }

    /// The file, unless it is closed.
    pub(crate) fn if_open(&self) -> Option<Arc<File>> {
        let mut state = locked(&self.shared.state);
        state.is_used = true;
        state.file.clone()
    }

    /// The file, for reading. It is opened again if necessary.
    pub(crate) fn get(&self) -> Result<Arc<File>, VfsError> {
        if let Some(file) = self.if_open() {
            return Ok(file);
        }
        let opened = self.all.open_in_free_place(&self.shared.path);
        let (mut open, mut state) = (locked(&self.all.open), locked(&self.shared.state));
        if let Some(file) = &state.file {
            return Ok(Arc::clone(file));
        }
        // This is checked only now, since the database ends before its name is reused.
        if state.is_ended {
            let name = self.shared.path.file_name().unwrap_or_default();
            let name = name.to_string_lossy().into_owned();
            return Err(VfsError::Removed { name });
        }
        let (file, identity) = opened.map_err(|error| self.failed("open", error))?;
        if identity != state.identity {
            let error = io::Error::other("another file has taken its place");
            return Err(self.failed("open", error));
        }
        open.push_back(Arc::downgrade(&self.shared));
        Ok(Arc::clone(state.file.insert(Arc::new(file))))
    }

    /// Reads or examines the file. `operation` is for the error message.
    pub(crate) fn read<T>(
        &self,
        operation: &'static str,
        read: impl FnOnce(&File) -> io::Result<T>,
    ) -> Result<T, VfsError> {
        read(&*self.get()?).map_err(|error| self.failed(operation, error))
    }

    /// Changes the file, which then stays open until it is synced.
    pub(crate) fn write<T>(
        &self,
        operation: &'static str,
        write: impl FnOnce(&File) -> io::Result<T>,
    ) -> Result<T, VfsError> {
        let file = self.get()?;
        let written = write(&file);
        locked(&self.shared.state).writes += 1;
        written.map_err(|error| self.failed(operation, error))
    }

    /// Makes the content and the size durable, unless the file is removed or [gone](Self::is_gone).
    pub(crate) fn sync(&self) -> Result<(), VfsError> {
        let writes = locked(&self.shared.state).writes;
        match self.read("sync", File::sync_data) {
            Ok(()) | Err(VfsError::Removed { .. }) => {}
            Err(VfsError::Io {
                operation: "open", ..
            }) if self.has_lost_its_name() => {}
            Err(error) => return Err(error),
        }
        let mut state = locked(&self.shared.state);
        state.synced_writes = state.synced_writes.max(writes);
        Ok(())
    }

    /// Lets it be closed without a sync, because its writes will be repeated.
    pub(crate) fn abandon_writes(&self) {
        let mut state = locked(&self.shared.state);
        state.synced_writes = state.writes;
    }

    /// From now on it is not opened again.
    pub(crate) fn end(&self) {
        locked(&self.shared.state).is_ended = true;
    }

    /// Whether its path has come to name another file, or none.
    pub(crate) fn has_lost_its_name(&self) -> bool {
        let identity = locked(&self.shared.state).identity;
        has_lost_its_name(self.path(), identity)
    }

    /// Whether it is closed and has lost its name, so that its content is out of reach.
    pub(crate) fn is_gone(&self) -> bool {
        let state = locked(&self.shared.state);
        let is_closed = state.file.is_none() && !state.is_ended;
        drop(state);
        is_closed && self.has_lost_its_name()
    }

    /// Continues with a new, empty file in the place of one that [is gone](Self::is_gone). Fails if
    /// the path names a file.
    pub(crate) fn start_anew(&self) -> Result<(), VfsError> {
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600);
        let created = options.open(self.path()).and_then(|file| file.metadata());
        let metadata = created.map_err(|error| self.failed("create", error))?;
        locked(&self.shared.state).identity = identity_of(&metadata);
        Ok(())
    }

    pub(crate) fn failed(&self, operation: &'static str, error: io::Error) -> VfsError {
        VfsError::io(operation, &self.shared.path, error)
    }

    #[cfg(test)]
    pub(crate) fn swap(&self, file: Arc<File>) -> Arc<File> {
        locked(&self.shared.state).file.replace(file).unwrap()
    }
}

fn has_lost_its_name(path: &Path, identity: (u64, u64)) -> bool {
    match path.metadata() {
        Ok(named) => identity_of(&named) != identity,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

fn identity_of(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

/// These locks are those of std even under shuttle, since their holders never yield.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    fn open<const N: usize>(directory: &Path) -> [ReopenedFile; N] {
        let all = OpenFiles::new(2);
        std::array::from_fn(|number| {
            let path = directory.join(number.to_string());
            std::fs::write(&path, [number as u8]).unwrap();
            all.open(path).unwrap()
        })
    }

    fn first_byte(file: &ReopenedFile) -> Result<u8, VfsError> {
        let mut byte = [0];
        file.read("read", |it| it.read_exact_at(&mut byte, 0))?;
        Ok(byte[0])
    }

    fn is_open(file: &ReopenedFile) -> bool {
        locked(&file.shared.state).file.is_some()
    }

    #[test]
    fn only_a_file_with_unsynced_writes_outlasts_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let files = open::<5>(directory.path());
        let read_others = || {
            for (number, file) in (0..).zip(&files).skip(1).cycle().take(8) {
                assert_eq!(first_byte(file).unwrap(), number);
                assert_eq!(files.iter().filter(|it| is_open(it)).count(), 2);
            }
        };
        (files[0].write("write", |it| it.write_all_at(&[9], 0))).unwrap();
        read_others();
        assert!(is_open(&files[0]));
        files[0].sync().unwrap();
        read_others();
        assert!(!is_open(&files[0]));
        assert_eq!(first_byte(&files[0]).unwrap(), 9);
    }

    #[test]
    fn a_file_that_is_deleted_while_it_is_open_stays_open() {
        let directory = tempfile::tempdir().unwrap();
        let [others @ .., deleted] = open::<5>(directory.path());
        std::fs::remove_file(deleted.path()).unwrap();
        for file in others.iter().cycle().take(8) {
            first_byte(file).unwrap();
        }
        assert_eq!(first_byte(&deleted).unwrap(), 4);
    }

    #[test]
    fn another_file_of_the_same_name_is_never_opened() {
        let directory = tempfile::tempdir().unwrap();
        let [replaced, ended, other, _] = open(directory.path());
        let aside = directory.path().join("aside");
        std::fs::rename(replaced.path(), &aside).unwrap();
        std::fs::rename(other.path(), replaced.path()).unwrap();
        let error = first_byte(&replaced).unwrap_err().to_string();
        assert!(error.contains("another file"), "{error}");
        std::fs::rename(aside, replaced.path()).unwrap();
        assert_eq!(first_byte(&replaced).unwrap(), 0);

        ended.end();
        assert!(matches!(first_byte(&ended), Err(VfsError::Removed { .. })));
    }
}
