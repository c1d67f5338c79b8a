//! Stages the chunks of a restored database file until it is complete.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use ringlite_replica::{DatabaseId, file_header, payload::RestoreId};
use ringlite_vfs::{PageSumsBuilder, VfsError};

use ringlite_runtime::database_mark;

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
    writer: Option<JoinHandle<io::Result<Option<PageSumsBuilder>>>>,
    /// The number of chunks that wait to be written.
    queued: Arc<AtomicUsize>,
}

impl RestoreFile {
    /// Creates an empty file in `directory`, overwriting one from before a restart.
    pub(super) fn create(directory: &Path, restore: RestoreId) -> Result<Self, VfsError> {
        let path = directory.join(format!("{PREFIX}{}", restore.0.0));
        // A failure counts only at the end, like that of a write: a replay may not need the file.
        let file = File::create(&path);
        let (chunks, incoming) = sync_channel(CHUNKS_QUEUED_MAX);
        let queued = Arc::new(AtomicUsize::new(0));
        let writer = std::thread::Builder::new()
            .name("ringlite-restore".into())
            .spawn({
                let queued = Arc::clone(&queued);
                move || {
                    let written = file.and_then(|file| {
                        // The log may need the space before the restore ends. The file is not
                        // removed, because its name may belong to another restore by now.
                        write_all(&file, &incoming, &queued).inspect_err(|_| drop(file.set_len(0)))
                    });
                    written.inspect_err(|error| {
                        error!("cannot write the restored file on this node: {error}");
                    })
                }
            })
            .map_err(io_error("start a thread for", &path))?;
        Ok(Self {
            path,
            chunks: Some(chunks),
            writer: Some(writer),
            queued,
        })
    }

    /// Appends to the file.
    pub(super) fn write(&self, bytes: Bytes) {
        // A failure is reported at the end, because the restore may still be aborted.
        if let Some(chunks) = &self.chunks {
            self.queued.fetch_add(1, Ordering::Relaxed);
            let _ = chunks.send(bytes);
        }
    }

    /// Whether chunks are waiting to be written. False if the writer has failed.
    pub(super) fn has_queued(&self) -> bool {
        let is_writing = self
            .writer
            .as_ref()
            .is_some_and(|writer| !writer.is_finished());
        is_writing && self.queued.load(Ordering::Relaxed) > 0
    }

    /// Whether a write or a sync has failed. [`Self::finish`] then fails.
    pub(super) fn has_failed(&self) -> bool {
        let mut writer = self.writer.iter();
        self.chunks.is_some() && writer.any(JoinHandle::is_finished)
    }

    /// Waits until all chunks are written, marks the file, and returns its checksums. Call it once.
    pub(super) fn finish(&mut self, id: DatabaseId) -> Result<PageSumsBuilder, VfsError> {
        self.chunks = None;
        let writer = self.writer.take().expect("a restore ends once");
        let written = writer
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("its thread panicked")));
        let written =
            written.and_then(|sums| sums.ok_or_else(|| io::Error::other("no data was received")));
        let sums = written.map_err(io_error("write", &self.path))?;
        let marked = File::open(&self.path).and_then(|file| database_mark::set(&file, id.0.0));
        marked.map_err(io_error("mark", &self.path))?;
        Ok(sums)
    }

    /// Installs the finished file and its checksums as the database `name`, which must not exist in
    /// `directory`. Nothing is synced here: see `Sql::file_syncer`.
    pub(super) fn install(
        self,
        sums: PageSumsBuilder,
        directory: &Path,
        name: &str,
    ) -> Result<(), VfsError> {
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

/// Returns no checksums if the restore was aborted before its first chunk.
fn write_all(
    mut file: &File,
    chunks: &Receiver<Bytes>,
    queued: &AtomicUsize,
) -> io::Result<Option<PageSumsBuilder>> {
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
        file.write_all(&bytes)?;
        unsynced_bytes += bytes.len();
        missing_bytes = missing_bytes.saturating_sub(bytes.len() as u64);
        if unsynced_bytes > UNSYNCED_BYTES_MAX || missing_bytes == 0 {
            file.sync_data()?;
            unsynced_bytes = 0;
        }
        queued.fetch_sub(1, Ordering::Relaxed);
    }
    Ok(sums)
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
    use ringlite_raft::LogIndex;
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
        assert!(file.finish(DatabaseId(LogIndex(8))).is_err());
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
            let sums = file.finish(DatabaseId(LogIndex(1))).unwrap();
            file.install(sums, directory.path(), &name).unwrap();
        }
    }
}
