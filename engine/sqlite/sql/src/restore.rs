//! Stages the chunks of a restored database file until it is complete.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use ringlite_entries::payload::RestoreId;
use ringlite_replica::file_header;
use ringlite_runtime::database_mark;
use ringlite_types::DatabaseId;
use ringlite_vfs::{PageSumsBuilder, VfsError};

use super::io_error;

/// The prefix of the temporary files.
const PREFIX: &str = "restore-";
/// The maximum number of chunks that wait to be written. The sender of a file waits while there are
/// any (see [`RestoreFile::has_queued`]), so they accumulate only on a follower whose disk is
/// slower than its log and the leader's disk. As a last resort, its event loop blocks.
const CHUNKS_QUEUED_MAX: usize = 64;
/// The file is synced after this many bytes, so that the last sync is short.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

/// An incoming database file. Dropping this removes the file.
///
/// A dedicated thread writes and syncs it. The last chunk is durable before it leaves the queue, so
/// the leader learns of a failure before it proposes the end of the restore.
pub(super) struct RestoreFile {
    path: PathBuf,
    /// `None` once all chunks have arrived.
    chunks: Option<SyncSender<Bytes>>,
    writer: Option<JoinHandle<Written>>,
    progress: Arc<Progress>,
    /// The writer's result, once it has ended.
    result: io::Result<()>,
}

#[derive(Default)]
struct Progress {
    /// The number of chunks that wait to be written.
    queued: AtomicUsize,
    has_failed: AtomicBool,
}

/// The checksums of all chunks, if there were any, and whether the file has them all.
type Written = (Option<PageSumsBuilder>, io::Result<()>);

impl RestoreFile {
    /// Creates an empty file in `directory`, overwriting one from before a restart.
    pub(super) fn create(directory: &Path, restore: RestoreId) -> Result<Self, VfsError> {
        let path = directory.join(format!("{PREFIX}{}", restore.0.0));
        // A failure counts only at the end, like that of a write: a replay may not need the file.
        let file = File::create(&path);
        let (chunks, incoming) = sync_channel(CHUNKS_QUEUED_MAX);
        let progress = Arc::new(Progress::default());
        let writer = std::thread::Builder::new()
            .name("ringlite-restore".into())
            .spawn({
                let progress = Arc::clone(&progress);
                move || write_all(file, &incoming, &progress)
            })
            .map_err(io_error("start a thread for", &path))?;
        Ok(Self {
            path,
            chunks: Some(chunks),
            writer: Some(writer),
            progress,
            result: Ok(()),
        })
    }

    /// Appends to the file.
    pub(super) fn write(&self, bytes: Bytes) {
        // A failure is reported at the end, because the restore may still be aborted.
        if let Some(chunks) = &self.chunks {
            self.progress.queued.fetch_add(1, Ordering::Relaxed);
            let _ = chunks.send(bytes);
        }
    }

    /// Whether chunks are waiting to be written. False if the writer has failed.
    pub(super) fn has_queued(&self) -> bool {
        self.progress.queued.load(Ordering::Acquire) > 0 && !self.has_failed()
    }

    /// Whether a write or a sync has failed. [`Self::install`] then fails.
    pub(super) fn has_failed(&self) -> bool {
        let has_panicked = self.writer.as_ref().is_some_and(JoinHandle::is_finished);
        has_panicked || self.progress.has_failed.load(Ordering::Relaxed)
    }

    /// Ends the file, and returns the checksums that it should have, even if a write has failed.
    pub(super) fn finish(&mut self) -> Result<PageSumsBuilder, VfsError> {
        self.chunks = None;
        let writer = self.writer.take().expect("a restore ends once");
        let failed = |what| io_error("write", &self.path)(io::Error::other(what));
        let (sums, result) = writer.join().map_err(|_| failed("its thread panicked"))?;
        self.result = result;
        sums.ok_or_else(|| failed("no data was received"))
    }

    /// Installs the finished file and its checksums as the database `name`, in place of any files
    /// of that name. Nothing is synced here: see `Sql::file_syncer`.
    pub(super) fn install(
        mut self,
        sums: PageSumsBuilder,
        directory: &Path,
        name: &str,
        id: DatabaseId,
    ) -> Result<(), VfsError> {
        std::mem::replace(&mut self.result, Ok(())).map_err(io_error("write", &self.path))?;
        let marked = File::open(&self.path).and_then(|file| database_mark::set(&file, id.0.0));
        marked.map_err(io_error("mark", &self.path))?;
        sums.install_unsynced(directory, name)?;
        std::fs::rename(&self.path, directory.join(name)).map_err(io_error("rename", &self.path))
    }
}

impl Drop for RestoreFile {
    fn drop(&mut self) {
        // After `install` the file no longer exists. If this fails, the next start removes it.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// After a failure it only computes the checksums.
fn write_all(mut file: io::Result<File>, chunks: &Receiver<Bytes>, progress: &Progress) -> Written {
    let mut unsynced_bytes = 0;
    let mut missing_bytes = 0;
    let mut sums = None;
    while let Ok(bytes) = chunks.recv() {
        let sums = sums.get_or_insert_with(|| {
            missing_bytes = file_header::file_bytes_min(&bytes);
            // The leader checked the first chunk before appending it to the log.
            PageSumsBuilder::new(file_header::page_size(&bytes).unwrap_or_default())
        });
        sums.update(&bytes);
        unsynced_bytes += bytes.len();
        missing_bytes = missing_bytes.saturating_sub(bytes.len() as u64);
        let syncs = unsynced_bytes > UNSYNCED_BYTES_MAX || missing_bytes == 0;
        if syncs {
            unsynced_bytes = 0;
        }
        file = file.and_then(|file| append(file, &bytes, syncs));
        if let Err(error) = &file
            && !progress.has_failed.swap(true, Ordering::Relaxed)
        {
            error!("cannot write the restored file on this node: {error}");
        }
        progress.queued.fetch_sub(1, Ordering::Release);
    }
    (sums, file.map(drop))
}

fn append(mut file: File, bytes: &[u8], syncs: bool) -> io::Result<File> {
    let mut written = file.write_all(bytes);
    if syncs {
        written = written.and_then(|()| file.sync_data());
    }
    // The log may need the space before the restore ends. The file is not removed, because its name
    // may belong to another restore by now.
    written.inspect_err(|_| drop(file.set_len(0)))?;
    Ok(file)
}

/// Removes the files of restores that a restart has interrupted.
pub(super) fn remove_leftovers(directory: &Path) -> Result<(), VfsError> {
    for file in directory.read_dir().map_err(io_error("list", directory))? {
        let file = file.map_err(io_error("list", directory))?;
        if file.file_name().to_string_lossy().starts_with(PREFIX) {
            std::fs::remove_file(file.path()).map_err(io_error("remove", &file.path()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringlite_types::LogIndex;
    use ringlite_vfs::PageSize;

    use super::*;

    /// `/dev/null` accepts writes and fails syncs, like a disk that fails during write-back.
    #[test]
    fn a_failure_of_the_last_chunk_is_known_before_the_end_of_the_restore() {
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev/null", directory.path().join("restore-7")).unwrap();
        let file = RestoreFile::create(directory.path(), RestoreId(LogIndex(7))).unwrap();
        file.write(ringlite_vfs::first_page(PageSize::DEFAULT).into());
        while file.has_queued() {
            std::thread::yield_now();
        }
        assert!(file.has_failed());
    }

    #[test]
    fn a_file_that_cannot_be_created_fails_only_its_restore() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        let mut file = RestoreFile::create(&missing, RestoreId(LogIndex(7))).unwrap();
        file.write(ringlite_vfs::first_page(PageSize::DEFAULT).into());
        let (sums, id) = (file.finish().unwrap(), DatabaseId(LogIndex(8)));
        assert!(file.install(sums, directory.path(), "app", id).is_err());
    }

    /// An aborted restore and a later one may have the same id, because a new leader may reuse the
    /// index of a lost entry.
    #[test]
    fn an_aborted_restore_does_not_affect_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let restore = RestoreId(LogIndex(7));
        for round in 0..200 {
            drop(RestoreFile::create(directory.path(), restore).unwrap());
            let mut file = RestoreFile::create(directory.path(), restore).unwrap();
            file.write(ringlite_vfs::first_page(PageSize::DEFAULT).into());
            let name = format!("{round}.db");
            let (sums, id) = (file.finish().unwrap(), DatabaseId(LogIndex(1)));
            file.install(sums, directory.path(), &name, id).unwrap();
        }
    }
}
