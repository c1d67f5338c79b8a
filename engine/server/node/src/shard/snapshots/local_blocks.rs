//! The member's own files as a source of blocks for a snapshot. All calls block on the disk.
//!
//! Nothing is assumed about these files: they may be corrupt, be written by a checkpoint, or belong
//! to another database of the same name. A block is read once and stays in memory from its hashing
//! until it is staged, so the staged bytes are exactly those that the leader compared.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;

use bytes::Bytes;
use ringlite_entries::{DatabaseFile, SnapshotHead};
use ringlite_log::Position;
use ringlite_peers::frame::Frame;
use ringlite_peers::frame::delta::{self, REUSED_BLOCKS_MAX};

use super::read_slice;

/// How many blocks a member hashes ahead of the transfer. They take at most 4 MiB of memory, and
/// their hashes occupy a link of 1 Mbit/s for 130 ms.
pub const BLOCKS_AHEAD_MAX: usize = 1 << 10;
/// The same for files, each of which costs a frame even if it is missing.
const FILES_AHEAD_MAX: u32 = 128;

/// The blocks whose hashes were sent, and that the transfer has not passed yet.
#[derive(Debug)]
pub(super) struct LocalBlocks {
    directory: PathBuf,
    blocks: BTreeMap<Position, Bytes>,
    blocks_max: usize,
    /// The next block to hash.
    next: Position,
}

impl LocalBlocks {
    /// `directory` is that of the member's databases.
    pub(super) fn new(directory: PathBuf, blocks_max: usize) -> Self {
        assert!((1..=BLOCKS_AHEAD_MAX).contains(&blocks_max));
        Self {
            directory,
            blocks: BTreeMap::new(),
            blocks_max,
            next: Position::default(),
        }
    }

    pub(super) fn get(&self, at: Position) -> Option<&[u8]> {
        self.blocks.get(&at).map(|block| &block[..])
    }

    /// Releases the blocks before `staged`, and hashes further ones. Afterwards the hashes reach
    /// beyond `staged`, so the leader never waits for hashes while the member waits for a chunk.
    pub(super) fn advance(&mut self, head: &SnapshotHead, staged: Position) -> Vec<Frame> {
        self.blocks = self.blocks.split_off(&staged);
        self.next = self.next.max(staged);
        let count = REUSED_BLOCKS_MAX.min(self.blocks_max);
        let mut frames = Vec::new();
        while self.blocks.len() + count <= self.blocks_max
            && self.next.file - staged.file < FILES_AHEAD_MAX
            && let Some((database, suffix)) = head.file(self.next.file)
        {
            frames.push(self.hash_next(database, suffix, count));
        }
        frames
    }

    fn hash_next(&mut self, database: &DatabaseFile, suffix: &str, count: usize) -> Frame {
        let (at, block_bytes) = (self.next, delta::block_bytes(database.page_size));
        let bytes = count * block_bytes;
        let file = File::open(self.directory.join(format!("{}{suffix}", database.name)));
        // The leader sends the rest of a file that is missing or unreadable here.
        let read = file.and_then(|file| read_slice(&file, at.offset, bytes));
        let mut read = read.unwrap_or_default();
        if suffix.is_empty() {
            // The leader may select any block in place of a corrupt one, so all must be whole.
            read.truncate(read.len() - read.len() % block_bytes);
        }
        let read = Bytes::from(read);
        let mut hashes = Vec::with_capacity(count);
        for (number, block) in read.chunks(block_bytes).enumerate() {
            hashes.push(delta::hash(block));
            let position = at.after(number * block_bytes);
            self.blocks.insert(position, read.slice_ref(block));
        }
        let is_last = read.len() < bytes;
        self.next = if is_last {
            at.next_file()
        } else {
            at.after(bytes)
        };
        Frame::Hashes {
            at,
            is_last,
            hashes,
        }
    }
}
