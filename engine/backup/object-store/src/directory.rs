//! Objects as files below a directory.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ring::digest::{SHA256, digest};
use tempfile::TempPath;

use crate::activity::Activity;
use crate::error::StoreError;
use crate::object::{Object, SMALL_OBJECT_BYTES_MAX, Upload, Version, is_key};

/// One lock in the root serves all keys, so that no lock file keeps a directory from being removed.
const LOCK_NAME: &str = ".~lock";
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
const LOCK_PAUSE: Duration = Duration::from_millis(5);
/// The creation time in seconds follows, since the modification time is set by the caller.
const TEMPORARY_PREFIX: &str = ".~tmp-";
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Larger syncs delay the commits of a database on the same disk.
const SYNC_INTERVAL_BYTES: u64 = 1 << 20;
const WRITE_BUFFER_BYTES: usize = 64 << 10;
const CREATE_ATTEMPTS_MAX: usize = 100;

pub(crate) struct Directory {
    root: PathBuf,
    activity: Arc<Activity>,
    has_written: AtomicBool,
}

impl Directory {
    pub(crate) fn new(root: &Path, activity: Arc<Activity>) -> Directory {
        Directory {
            root: root.to_owned(),
            activity,
            has_written: AtomicBool::new(false),
        }
    }

    pub(crate) fn describe(&self, key: &str) -> String {
        match key {
            "" => self.root.display().to_string(),
            _ => self.root.join(key).display().to_string(),
        }
    }

    fn failed(&self, action: &'static str, key: &str, error: &io::Error) -> StoreError {
        let object = self.describe(key);
        if self.activity.is_cancelled() {
            return StoreError::Cancelled { object };
        }
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => "; check the owner and permissions of the directory",
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "; free some space",
            ErrorKind::ReadOnlyFilesystem => {
                "; mount it for writing, and under systemd add it to ReadWritePaths= with \
                 `systemctl edit ringlite`"
            }
            ErrorKind::NotADirectory => {
                "; a part of the path is a file, so choose another location"
            }
            _ => "",
        };
        StoreError::Failed {
            action,
            object,
            cause: format!("{error}{remedy}"),
        }
    }

    pub(crate) fn upload<'a>(
        &'a self,
        key: &'a str,
        time: SystemTime,
    ) -> Result<NewFile<'a>, StoreError> {
        self.activity.count_request();
        let created = self.create_temporary(key);
        let (file, temporary) = created.map_err(|error| self.failed("write", key, &error))?;
        Ok(NewFile {
            directory: self,
            key,
            time,
            file: BufWriter::with_capacity(WRITE_BUFFER_BYTES, file),
            temporary: Some(temporary),
            bytes: 0,
        })
    }

    /// The file is created next to its destination, which keeps that directory from being removed.
    fn create_temporary(&self, key: &str) -> io::Result<(File, TempPath)> {
        let path = self.root.join(key);
        let parent = path.parent().expect("a key has a segment");
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let prefix = format!("{TEMPORARY_PREFIX}{now}-");
        for _ in 0..CREATE_ATTEMPTS_MAX {
            let created = create_directories(parent)
                .and_then(|()| tempfile::Builder::new().prefix(&prefix).tempfile_in(parent));
            // A concurrent delete may have removed a directory that was still empty.
            if !is_missing(&created) {
                return Ok(created?.into_parts());
            }
        }
        Err(io::Error::other(
            "its directory cannot be created; check for a broken symbolic link in the path",
        ))
    }

    /// The directories that contain a key, from the innermost to the root.
    fn parents(&self, key: &str) -> impl Iterator<Item = PathBuf> {
        let parents = Path::new(key).ancestors().skip(1);
        parents.map(|parent| self.root.join(parent))
    }

    fn remove_empty_parents(&self, key: &str) {
        for parent in self.parents(key) {
            if parent == self.root || fs::remove_dir(parent).is_err() {
                break;
            }
        }
    }

    fn open(&self, key: &str) -> io::Result<Option<File>> {
        let opened = File::open(self.root.join(key));
        if is_missing(&opened) {
            return Ok(None);
        }
        let file = opened?;
        Ok((!file.metadata()?.is_dir()).then_some(file))
    }

    pub(crate) fn read(&self, key: &str) -> Result<FileReader<'_>, StoreError> {
        self.activity.count_request();
        match self.open(key) {
            Ok(Some(file)) => Ok(FileReader {
                directory: self,
                key: key.to_owned(),
                file,
            }),
            Ok(None) => Err(StoreError::NotFound {
                object: self.describe(key),
            }),
            Err(error) => Err(self.failed("read", key, &error)),
        }
    }

    pub(crate) fn load(&self, key: &str) -> Result<Option<(Vec<u8>, Version)>, StoreError> {
        self.activity.count_request();
        let loaded = self.read_small(key);
        loaded.map_err(|error| self.failed("read", key, &error))
    }

    fn read_small(&self, key: &str) -> io::Result<Option<(Vec<u8>, Version)>> {
        let Some(file) = self.open(key)? else {
            return Ok(None);
        };
        if file.metadata()?.len() >= SMALL_OBJECT_BYTES_MAX {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let mut bytes = Vec::new();
        file.take(SMALL_OBJECT_BYTES_MAX).read_to_end(&mut bytes)?;
        let version = version_of(&bytes);
        Ok(Some((bytes, version)))
    }

    /// Returns `None` on a conflict.
    pub(crate) fn swap(
        &self,
        key: &str,
        expected: Option<&Version>,
        bytes: &[u8],
    ) -> Result<Option<Version>, StoreError> {
        let mut file = self.upload(key, SystemTime::now())?;
        file.append(bytes)?;
        let is_published = file.publish(expected);
        let is_published = is_published.map_err(|error| self.failed("write", key, &error))?;
        Ok(is_published.then(|| version_of(bytes)))
    }

    fn lock(&self) -> io::Result<File> {
        let path = self.root.join(LOCK_NAME);
        let mut options = File::options();
        let file = options.append(true).create(true).mode(0o600).open(&path)?;
        let start = Instant::now();
        while start.elapsed() < LOCK_TIMEOUT && !self.activity.is_cancelled() {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) => self.activity.pause(LOCK_PAUSE),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Err(io::Error::other(format!(
            "{} has been locked for {LOCK_TIMEOUT:?}; look for a stalled process that uses it",
            path.display()
        )))
    }

    pub(crate) fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.activity.count_request();
        let removed = fs::remove_file(self.root.join(key));
        if let Err(error) = &removed
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory)
        {
            return Err(self.failed("delete", key, error));
        }
        self.remove_empty_parents(key);
        Ok(())
    }

    pub(crate) fn list(&self, directory: &str) -> Result<Vec<Object>, StoreError> {
        self.activity.count_request();
        let mut objects = Vec::new();
        // The kernel's limit on symbolic links in a path ends any cycle with an error.
        let mut pending = vec![String::new()];
        while let Some(prefix) = pending.pop() {
            let path = self.root.join(directory).join(&prefix);
            let listed = self.list_one(&path, &prefix, &mut objects, &mut pending);
            if !is_missing(&listed) {
                listed.map_err(|error| self.failed("list", directory, &error))?;
            }
        }
        Ok(objects)
    }

    fn list_one(
        &self,
        path: &Path,
        prefix: &str,
        objects: &mut Vec<Object>,
        pending: &mut Vec<String>,
    ) -> io::Result<()> {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !is_key(&name) {
                if self.has_written.load(Ordering::Relaxed) && is_abandoned(&name, &entry) {
                    let _ = fs::remove_file(entry.path());
                }
                continue;
            }
            let metadata = fs::metadata(entry.path());
            if is_missing(&metadata) {
                continue;
            }
            let (metadata, key) = (metadata?, format!("{prefix}{name}"));
            if metadata.is_dir() {
                pending.push(key + "/");
            } else if metadata.is_file() {
                let bytes = metadata.len();
                objects.push(Object { key, bytes });
            }
        }
        Ok(())
    }
}

fn is_missing<T>(result: &io::Result<T>) -> bool {
    matches!(result, Err(error) if error.kind() == ErrorKind::NotFound)
}

fn is_abandoned(name: &str, entry: &fs::DirEntry) -> bool {
    let created = name.strip_prefix(TEMPORARY_PREFIX).and_then(|rest| {
        let seconds = rest.split_once('-')?.0.parse().ok()?;
        UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
    });
    let is_old = |time: SystemTime| time.elapsed().is_ok_and(|age| age > ABANDONED_AFTER);
    let modified = || entry.metadata().and_then(|metadata| metadata.modified());
    created.is_some_and(is_old) && modified().is_ok_and(is_old)
}

fn version_of(bytes: &[u8]) -> Version {
    Version(data_encoding::HEXLOWER.encode(digest(&SHA256, bytes).as_ref()))
}

fn create_directories(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else {
        return Ok(());
    };
    create_directories(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| sync_directory(parent)),
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    match File::open(path).and_then(|directory| directory.sync_all()) {
        // A concurrent delete has removed it, or the file system cannot sync directories.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidInput) => {
            Ok(())
        }
        synced => synced,
    }
}

/// A temporary file that becomes an object.
pub(crate) struct NewFile<'a> {
    directory: &'a Directory,
    key: &'a str,
    time: SystemTime,
    file: BufWriter<File>,
    temporary: Option<TempPath>,
    bytes: u64,
}

impl NewFile<'_> {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let until_sync = SYNC_INTERVAL_BYTES - self.bytes % SYNC_INTERVAL_BYTES;
            let (chunk, rest) = bytes.split_at(bytes.len().min(until_sync as usize));
            self.file.write_all(chunk)?;
            self.bytes += chunk.len() as u64;
            if self.bytes.is_multiple_of(SYNC_INTERVAL_BYTES) {
                self.file.flush()?;
                self.file.get_ref().sync_data()?;
            }
            bytes = rest;
        }
        Ok(())
    }

    /// Renames the file if the object is at the version `expected`, and returns whether it did.
    fn publish(&mut self, expected: Option<&Version>) -> io::Result<bool> {
        let directory = self.directory;
        self.file.flush()?;
        self.file.get_ref().set_modified(self.time)?;
        self.file.get_ref().sync_all()?;
        let path = directory.root.join(self.key);
        let temporary = self.temporary.take().expect("a file is published once");
        if expected.is_some() {
            let _lock = directory.lock()?;
            let current = directory.read_small(self.key)?;
            if current.map(|(_, version)| version).as_ref() != expected {
                return Ok(false);
            }
            temporary.persist(path)?;
        } else {
            match temporary.persist_noclobber(path) {
                Err(failure) if failure.error.kind() == ErrorKind::AlreadyExists => {
                    return Ok(false);
                }
                persisted => persisted?,
            }
        }
        // Another writer may have created a parent and not yet synced it.
        for parent in directory.parents(self.key) {
            sync_directory(&parent)?;
        }
        directory.has_written.store(true, Ordering::Relaxed);
        directory.activity.count_upload(self.bytes);
        Ok(true)
    }
}

impl Upload for NewFile<'_> {
    fn append(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        let written = self.write(bytes);
        written.map_err(|error| self.directory.failed("write", self.key, &error))
    }

    fn commit(mut self: Box<Self>) -> Result<(), StoreError> {
        match self.publish(None) {
            Ok(true) => Ok(()),
            Ok(false) => Err(StoreError::Exists {
                object: self.directory.describe(self.key),
            }),
            Err(error) => Err(self.directory.failed("write", self.key, &error)),
        }
    }
}

impl Drop for NewFile<'_> {
    fn drop(&mut self) {
        self.temporary = None;
        self.directory.remove_empty_parents(self.key);
    }
}

pub(crate) struct FileReader<'a> {
    directory: &'a Directory,
    key: String,
    file: File,
}

impl Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = loop {
            if self.directory.activity.is_cancelled() {
                break Err(ErrorKind::Other.into());
            }
            match self.file.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => break result,
            }
        };
        result.map_err(|error| io::Error::other(self.directory.failed("read", &self.key, &error)))
    }
}
