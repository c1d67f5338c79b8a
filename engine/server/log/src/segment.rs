//! Log segments. They are preallocated and written, so that an append changes no file metadata: an
//! unwritten extent would cost a journal commit for each durable write.
//!
//! A compacted segment is reused under a new number without being erased, since recovery recognises
//! its old records by their lower number. The exception is a segment whose payloads could be
//! mistaken for records. A new file is filled with zeros.

use std::ffi::OsStr;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use super::{StorageError, copy_on_write};
use ringlite_runtime::executor;

/// The size of a segment, which holds several records of the maximum size. Small segments are
/// reused soon, so a new log soon needs no more zero-filling. A truncation, which needs a fresh
/// segment, also never waits long for one to be filled.
pub const SEGMENT_BYTES: u64 = 4 << 20;

const SUFFIX: &str = ".seg";
const UNFINISHED_SUFFIX: &str = ".new";
/// The first segment of a replacement log, until the manifest refers to it.
const STAGED_SUFFIX: &str = ".base";

/// The file of a segment.
pub(super) fn path_in(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}{SUFFIX}"))
}

/// The file of a segment that is still being filled.
pub(super) fn unfinished_path_in(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}{UNFINISHED_SUFFIX}"))
}

/// The file of a staged segment, which is part of the log only if the manifest refers to it.
pub(super) fn staged_path_in(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}{STAGED_SUFFIX}"))
}

/// Durably takes a segment out of the log, until [`unstage`] or [`resolve_staged`] puts it back.
pub(super) async fn stage(directory: &Path, number: u64) -> Result<(), StorageError> {
    rename_off_thread(
        path_in(directory, number),
        staged_path_in(directory, number),
    )
    .await?;
    sync_names(directory).await
}

/// Makes a staged segment part of the log, once the manifest that refers to it is durable.
pub(super) async fn unstage(directory: &Path, number: u64) -> Result<(), StorageError> {
    rename_off_thread(
        staged_path_in(directory, number),
        path_in(directory, number),
    )
    .await?;
    sync_names(directory).await
}

/// Resolves staged segments after a crash. `first`, to which the manifest refers, becomes part of
/// the log, and any other is removed.
pub(super) fn resolve_staged(directory: &Path, first: u64) -> Result<(), StorageError> {
    for name in names_in(directory)? {
        let path = directory.join(name);
        if path.extension() != Some(OsStr::new(&STAGED_SUFFIX[1..])) {
            continue;
        }
        if path == staged_path_in(directory, first) {
            rename(&path, &path_in(directory, first))?;
        } else {
            std::fs::remove_file(&path)
                .map_err(|source| StorageError::io("remove", &path, source))?;
        }
        std::fs::File::open(directory)
            .and_then(|names| names.sync_all())
            .map_err(|source| StorageError::io("sync", directory, source))?;
    }
    Ok(())
}

pub(super) async fn sync_names(directory: &Path) -> Result<(), StorageError> {
    let sync = async { executor::sync(std::fs::File::open(directory)?.as_fd()).await };
    let synced = sync.await;
    synced.map_err(|source| StorageError::io("sync", directory, source))
}

/// The numbers of all segments, ascending.
pub(super) fn numbers_in(directory: &Path) -> Result<Vec<u64>, StorageError> {
    let names = names_in(directory)?;
    let numbers = names.iter().filter_map(|name| name.strip_suffix(SUFFIX));
    let numbers = numbers.filter_map(|number| u64::from_str_radix(number, 16).ok());
    let mut numbers: Vec<u64> = numbers.collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The segments that were still being filled when the node stopped.
pub(super) fn unfinished_in(directory: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let names = names_in(directory)?.into_iter();
    let unfinished = names.filter(|name| name.ends_with(UNFINISHED_SUFFIX));
    Ok(unfinished.map(|name| directory.join(name)).collect())
}

/// A directory that is missing counts as empty, as if its segments were lost.
fn names_in(directory: &Path) -> Result<Vec<String>, StorageError> {
    let failed = |source| StorageError::io("read", directory, source);
    let mut names = Vec::new();
    let files = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(names),
        files => files.map_err(failed)?,
    };
    for file in files {
        let name = file.map_err(failed)?.file_name();
        names.push(name.to_string_lossy().into_owned());
    }
    Ok(names)
}

/// Durably creates a segment with these contents.
pub(super) fn create(directory: &Path, number: u64, bytes: &[u8]) -> Result<(), StorageError> {
    let path = path_in(directory, number);
    let unfinished = unfinished_path_in(directory, number);
    let write = || -> std::io::Result<()> {
        let mut file = std::fs::File::create(&unfinished)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&unfinished, &path)?;
        std::fs::File::open(directory)?.sync_all()
    };
    write().map_err(|source| StorageError::io("write", &path, source))
}

/// Renames a compacted segment on another thread. Returns false instead if overwriting it would
/// need free space.
pub(super) async fn reuse(from: PathBuf, to: PathBuf) -> Result<bool, StorageError> {
    executor::unblock_write(move || {
        if copy_on_write::make_overwritable(&from) {
            rename(&from, &to).map(|()| true)
        } else {
            Ok(false)
        }
    })
    .await
}

/// Renames on another thread, because a directory change can wait for the file system's journal.
pub(super) async fn rename_off_thread(from: PathBuf, to: PathBuf) -> Result<(), StorageError> {
    executor::unblock_write(move || rename(&from, &to)).await
}

fn rename(from: &Path, to: &Path) -> Result<(), StorageError> {
    std::fs::rename(from, to).map_err(|source| StorageError::io("rename", from, source))
}

/// Removes a segment, if it exists.
pub(super) fn remove(directory: &Path, number: u64) -> Result<(), StorageError> {
    let path = path_in(directory, number);
    match std::fs::remove_file(&path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(StorageError::io("remove", &path, source))
        }
        _ => Ok(()),
    }
}
