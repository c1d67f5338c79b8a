//! A number for each page of a database.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ringlite_vfs::PageNumber;
use tempfile::{NamedTempFile, TempPath};

const BLOCK_ENTRIES: u32 = 512;
const ENTRY_BYTES: usize = size_of::<u64>();
const BLOCK_BYTES: u64 = BLOCK_ENTRIES as u64 * ENTRY_BYTES as u64;

/// All entries are zero at first. One block is in memory, so access should be in ascending order.
///
/// The others are in a file, which small databases never need. It is open only while a block is
/// exchanged, since a node may have thousands of tables.
pub(super) struct PageTable {
    directory: PathBuf,
    path: Option<TempPath>,
    block: u32,
    bytes: Vec<u8>,
    is_modified: bool,
}

impl PageTable {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            path: None,
            block: 0,
            bytes: Vec::new(),
            is_modified: false,
        }
    }

    pub(super) fn clear(&mut self) {
        (self.path, self.block, self.bytes, self.is_modified) = (None, 0, Vec::new(), false);
    }

    pub(super) fn get(&mut self, number: PageNumber) -> io::Result<u64> {
        self.entry(number).map(|entry| u64::from_le_bytes(*entry))
    }

    pub(super) fn set(&mut self, number: PageNumber, value: u64) -> io::Result<()> {
        *self.entry(number)? = value.to_le_bytes();
        self.is_modified = true;
        Ok(())
    }

    fn entry(&mut self, number: PageNumber) -> io::Result<&mut [u8; ENTRY_BYTES]> {
        let (block, index) = (
            number.0 / BLOCK_ENTRIES,
            (number.0 % BLOCK_ENTRIES) as usize,
        );
        if block != self.block {
            self.exchange(block)?;
        }
        let bytes = self.bytes.len().max((index + 1) * ENTRY_BYTES);
        self.bytes.resize(bytes, 0);
        Ok(&mut self.bytes.as_chunks_mut().0[index])
    }

    fn exchange(&mut self, block: u32) -> io::Result<()> {
        let path = match &mut self.path {
            Some(path) => path,
            empty => empty.insert(NamedTempFile::new_in(&self.directory)?.into_temp_path()),
        };
        let mut file = File::options().read(true).write(true).open(&*path)?;
        if self.is_modified {
            file.write_all_at(&self.bytes, u64::from(self.block) * BLOCK_BYTES)?;
        }
        let mut bytes = Vec::with_capacity(BLOCK_BYTES as usize);
        file.seek(SeekFrom::Start(u64::from(block) * BLOCK_BYTES))?;
        file.take(BLOCK_BYTES).read_to_end(&mut bytes)?;
        (self.block, self.bytes, self.is_modified) = (block, bytes, false);
        Ok(())
    }
}
