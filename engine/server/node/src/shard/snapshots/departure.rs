//! The leader's state of one snapshot connection: what to read next, and how to encode it. It is
//! shared with the simulator.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Result;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringlite_entries::SnapshotHead;
use ringlite_log::Position;
use ringlite_os::lock;
use ringlite_peers::compression::Compressor;
use ringlite_peers::frame::delta::{self, BlockHash, Delta, REUSED_BLOCKS_MAX};
use ringlite_peers::frame::{CHUNK_BYTES_MAX, Frame};
use ringlite_vfs::Database;

use super::arrival::out_of_sequence;
use super::local_blocks::BLOCKS_AHEAD_MAX;
use super::window::Window;

/// An outgoing snapshot on one connection. Times are measured from any fixed instant.
pub struct Departure {
    at: Position,
    window: Window,
    /// The hashes of the member's blocks that the transfer has not passed yet.
    hashes: BTreeMap<Position, BlockHash>,
    /// The member has sent all hashes before this position.
    hashes_end: Position,
    /// Shared with the current slice, which is encoded on another thread.
    compressor: Arc<Mutex<Compressor>>,
}

/// The part of a file to read for the next frame.
pub struct Slice {
    /// The position at which to read.
    pub at: Position,
    /// The most bytes to read.
    pub bytes: usize,
    /// Whether the frame may be compressed.
    pub may_compress: bool,
    compressor: Arc<Mutex<Compressor>>,
    block_bytes: usize,
    literal_bytes_max: usize,
    hashes: Vec<BlockHash>,
}

impl Departure {
    /// Starts from the member's response to the offer; `None` if that is not a position.
    pub fn begin(response: &Frame) -> Option<Self> {
        let Frame::Compare(at) = *response else {
            return None;
        };
        Some(Self {
            at,
            window: Window::new(),
            hashes: BTreeMap::new(),
            hashes_end: at,
            compressor: Arc::default(),
        })
    }

    /// The next position to send.
    pub fn position(&self) -> Position {
        self.at
    }

    /// Processes hashes or an acknowledgement. For the latter, returns how far the member has
    /// staged.
    ///
    /// # Errors
    /// The frame is of another type, or out of order.
    pub fn take(
        &mut self,
        head: &SnapshotHead,
        frame: &Frame,
        now: Duration,
    ) -> Result<Option<Position>> {
        match frame {
            Frame::Received { bytes } => {
                let staged = self.window.acknowledged(*bytes, now);
                staged.map(Some).ok_or_else(out_of_sequence)
            }
            Frame::Hashes {
                at,
                is_last,
                hashes,
            } if (self.hashes_end..=self.hashes_end.max(self.at)).contains(at) => {
                let (database, _) = head.file(at.file).ok_or_else(out_of_sequence)?;
                let block_bytes = delta::block_bytes(database.page_size);
                let positions = (0..).map(|number| at.after(number * block_bytes));
                self.hashes.extend(positions.zip(hashes.iter().copied()));
                self.hashes = self.hashes.split_off(&self.at);
                self.hashes_end = match is_last {
                    true => at.next_file(),
                    false => at.after(hashes.len() * block_bytes),
                };
                let is_bounded = self.hashes.len() <= BLOCKS_AHEAD_MAX;
                is_bounded.then_some(None).ok_or_else(out_of_sequence)
            }
            _ => Err(out_of_sequence()),
        }
    }

    /// The next slice to read. `None` while a frame from the member is needed, or after all files.
    pub fn next_slice(&mut self, head: &SnapshotHead, now: Duration) -> Option<Slice> {
        let at = self.at;
        let block_bytes = delta::block_bytes(head.file(at.file)?.0.page_size);
        if self.hashes_end <= at {
            return None;
        }
        let literal_bytes_max = self.window.chunk_bytes(now)?;
        let positions = (0..REUSED_BLOCKS_MAX).map(|number| at.after(number * block_bytes));
        let hashes = Vec::from_iter(positions.map_while(|at| self.hashes.get(&at).copied()));
        Some(Slice {
            at,
            bytes: match hashes.len() {
                0 => CHUNK_BYTES_MAX.min(literal_bytes_max.next_multiple_of(block_bytes)),
                blocks => blocks * block_bytes,
            },
            block_bytes,
            literal_bytes_max,
            may_compress: true,
            compressor: Arc::clone(&self.compressor),
            hashes,
        })
    }

    /// Records a chunk that carries `file_bytes` in a frame of `wire_bytes`.
    pub fn chunk_sent(&mut self, file_bytes: usize, wire_bytes: usize, now: Duration) {
        self.at = self.at.after(file_bytes);
        self.window.sent(self.at, file_bytes, wire_bytes, now);
    }

    /// Records that the current file has ended, or is gone.
    pub fn file_sent(&mut self) {
        self.at = self.at.next_file();
    }
}

/// Whether the page at an offset is corrupt. A page of several blocks is verified only once.
fn corruption_check(database: Option<&Database>) -> impl Fn(u64) -> bool {
    let last = Cell::new(None);
    move |offset| {
        database.is_some_and(|database| {
            let page = offset / u64::from(database.page_size().bytes());
            let known = last.get().filter(|(number, _)| *number == page);
            let checked = known.unwrap_or_else(|| (page, database.is_corrupt_at(offset)));
            last.set(Some(checked));
            checked.1
        })
    }
}

impl Slice {
    /// Hashes and compresses the bytes that were read, and returns the frame with the number of
    /// them that it carries. If none were read, the frame ends the file.
    ///
    /// `database` is given for a file of pages. Those that are corrupt, or lost by a truncation,
    /// then do not replace the member's.
    pub fn encode(&self, mut read: Vec<u8>, database: Option<&Database>) -> (Frame, usize) {
        let Position { file, offset } = self.at;
        if let Some(database) = database {
            let rest = database.expected_file_bytes().saturating_sub(offset);
            read.resize(read.len().max(rest.min(self.bytes as u64) as usize), 0);
        }
        if read.is_empty() {
            let bytes = offset;
            return (Frame::FileEnd { file, bytes }, 0);
        }
        let (hashes, limit) = (&self.hashes, self.literal_bytes_max);
        let is_corrupt = corruption_check(database);
        let mut delta = Delta::new(self.at, &read, self.block_bytes, hashes, limit, is_corrupt);
        if self.may_compress {
            delta.compress(&mut lock(&self.compressor));
        }
        let length = delta.bytes as usize;
        (Frame::Delta(delta), length)
    }
}
