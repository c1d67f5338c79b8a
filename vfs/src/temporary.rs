//! SQLite's temporary files, which stay in memory up to a limit and then move to disk.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::unnamed_file::{Owner, UnnamedFile, has_spare_descriptors};

/// A file of up to this size stays in memory, however many there are.
const SMALL_BYTES_MAX: usize = 16 << 10;

static BYTES: AtomicUsize = AtomicUsize::new(0);
static BYTES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

/// The memory of all temporary files in this process.
pub fn temporary_bytes() -> usize {
    BYTES.load(Ordering::Relaxed)
}

/// From now on, a temporary file moves to disk early if all together take more than `bytes`, and if
/// there is space and a file descriptor for it.
pub fn limit_temporary_bytes(bytes: usize) {
    BYTES_MAX.fetch_min(bytes, Ordering::Relaxed);
}

/// Bytes that count in [`temporary_bytes`].
#[derive(Default)]
pub(crate) struct Counted(Vec<u8>);

impl Counted {
    fn resize(&mut self, length: usize) {
        BYTES.fetch_add(length.wrapping_sub(self.0.len()), Ordering::Relaxed);
        self.0.resize(length, 0);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The contents of one of SQLite's temporary files (a sorter's run, a statement journal, a temp
/// database). They are lost when this is dropped, and in a crash.
pub(crate) enum TemporaryContent {
    /// Everything so far fits in memory.
    Memory(Counted),
    /// It has exceeded the memory limit.
    Spilled(UnnamedFile),
}

impl TemporaryContent {
    /// An empty file.
    pub(crate) fn new() -> TemporaryContent {
        TemporaryContent::Memory(Counted::default())
    }

    /// Reads at `offset`, with zeros beyond the end. Returns the number of bytes that existed.
    pub(crate) fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        match self {
            TemporaryContent::Memory(Counted(bytes)) => {
                let start = usize::try_from(offset)
                    .unwrap_or(usize::MAX)
                    .min(bytes.len());
                done = into.len().min(bytes.len() - start);
                into[..done].copy_from_slice(&bytes[start..start + done]);
            }
            TemporaryContent::Spilled(spilled) => {
                let file = &spilled.file;
                while done < into.len() {
                    match file.read_at(&mut into[done..], offset + done as u64) {
                        Ok(0) => break,
                        Ok(count) => done += count,
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        Err(error) => return Err(error),
                    }
                }
                spilled.check_write_back()?;
            }
        }
        into[done..].fill(0);
        Ok(done)
    }

    /// Writes at `offset`, which may lie beyond the end. Content that would need more than
    /// `memory_bytes_max` moves to an unlinked file in `directory`, unless the disk is nearly full.
    pub(crate) fn write(
        &mut self,
        offset: u64,
        from: &[u8],
        memory_bytes_max: usize,
        directory: &Path,
    ) -> io::Result<()> {
        if let TemporaryContent::Memory(bytes) = self {
            let start = usize::try_from(offset).unwrap_or(usize::MAX);
            let end = start.saturating_add(from.len());
            let spill = || {
                let file = UnnamedFile::create(directory, Owner::Statement { modest_bytes: 0 })?;
                file.write(0, &bytes.0).map(|()| file)
            };
            let spills_early = end > SMALL_BYTES_MAX.max(bytes.0.len())
                && temporary_bytes() > BYTES_MAX.load(Ordering::Relaxed)
                && has_spare_descriptors();
            let spilled = if end > memory_bytes_max {
                Some(spill()?)
            } else {
                spills_early.then(spill).and_then(Result::ok)
            };
            let Some(spilled) = spilled else {
                bytes.resize(end.max(bytes.0.len()));
                bytes.0[start..end].copy_from_slice(from);
                return Ok(());
            };
            *self = TemporaryContent::Spilled(spilled);
        }
        match self {
            TemporaryContent::Spilled(spilled) => spilled.write(offset, from),
            TemporaryContent::Memory(_) => Ok(()),
        }
    }

    /// Truncates the contents to `length`, or extends them with zeros.
    pub(crate) fn truncate(&mut self, length: u64) -> io::Result<()> {
        match self {
            TemporaryContent::Memory(bytes) => {
                // SQLite only shortens files. Extending one would have to respect the memory limit.
                bytes.resize(length.min(bytes.0.len() as u64) as usize);
                Ok(())
            }
            TemporaryContent::Spilled(spilled) => spilled.truncate(length),
        }
    }

    /// The length in bytes.
    pub(crate) fn length(&self) -> io::Result<u64> {
        match self {
            TemporaryContent::Memory(bytes) => Ok(bytes.0.len() as u64),
            TemporaryContent::Spilled(spilled) => Ok(spilled.file.metadata()?.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_the_same_before_and_after_it_spills() {
        let directory = tempfile::tempdir().unwrap();
        let mut content = TemporaryContent::new();
        let mut expected = vec![0u8; 5000];
        for (offset, length, value) in [(0, 100, 1), (900, 100, 2), (50, 100, 3), (4000, 1000, 4)] {
            expected[offset..offset + length].fill(value);
            let bytes = vec![value; length];
            content
                .write(offset as u64, &bytes, 1000, directory.path())
                .unwrap();
            let spilled = matches!(content, TemporaryContent::Spilled(_));
            assert_eq!(spilled, offset == 4000);
            let end = content.length().unwrap() as usize;
            let mut found = vec![9; 5000];
            assert_eq!(content.read(0, &mut found).unwrap(), end);
            assert_eq!(found[..end], expected[..end]);
            assert!(found[end..].iter().all(|byte| *byte == 0));
        }
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
        content.truncate(70).unwrap();
        assert_eq!(content.length().unwrap(), 70);
        assert_eq!(content.read(60, &mut [0; 20]).unwrap(), 10);
    }

    #[test]
    fn a_write_fails_if_it_cannot_spill() {
        let mut content = TemporaryContent::new();
        let nowhere = Path::new("/nonexistent/directory");
        assert!(content.write(0, &[1; 10], 5, nowhere).is_err());
        assert!(content.write(0, &[1; 5], 5, nowhere).is_ok());
    }
}
