//! A request body that can be sent more than once.

use std::fs::{DirBuilder, File};
use std::io::{self, Read, Seek as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::Path;

use md5::{Digest as _, Md5};

const MEMORY_BYTES_MAX: usize = 256 << 10;

/// The content is the start of `file`, followed by `tail`.
#[derive(Default)]
pub(crate) struct Payload {
    file: Option<File>,
    file_bytes: u64,
    tail: Vec<u8>,
    md5: Md5,
}

impl From<&[u8]> for Payload {
    fn from(bytes: &[u8]) -> Payload {
        Payload {
            tail: bytes.to_vec(),
            md5: Md5::new_with_prefix(bytes),
            ..Payload::default()
        }
    }
}

impl Payload {
    pub(crate) fn bytes(&self) -> u64 {
        self.file_bytes + self.tail.len() as u64
    }

    pub(crate) fn content_md5(&self) -> String {
        data_encoding::BASE64.encode(&self.md5.clone().finalize())
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8], scratch_directory: &Path) -> io::Result<()> {
        self.md5.update(bytes);
        while !bytes.is_empty() {
            if self.tail.len() == MEMORY_BYTES_MAX {
                self.spill(scratch_directory)?;
            }
            let (chunk, rest) = bytes.split_at(bytes.len().min(MEMORY_BYTES_MAX - self.tail.len()));
            self.tail.reserve_exact(MEMORY_BYTES_MAX - self.tail.len());
            self.tail.extend_from_slice(chunk);
            bytes = rest;
        }
        Ok(())
    }

    fn spill(&mut self, scratch_directory: &Path) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let mut builder = DirBuilder::new();
                (builder.recursive(true).mode(0o700)).create(scratch_directory)?;
                self.file.insert(tempfile::tempfile_in(scratch_directory)?)
            }
        };
        file.write_all_at(&self.tail, self.file_bytes)?;
        self.file_bytes += self.tail.len() as u64;
        self.tail.clear();
        Ok(())
    }

    pub(crate) fn reader(&self) -> io::Result<Box<dyn Read + '_>> {
        let Some(mut file) = self.file.as_ref() else {
            return Ok(Box::new(&*self.tail));
        };
        file.rewind()?;
        Ok(Box::new(file.take(self.file_bytes).chain(&*self.tail)))
    }
}
