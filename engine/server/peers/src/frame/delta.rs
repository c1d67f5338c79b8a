//! A chunk of a snapshot without the blocks that the member already has.

use bytes::Bytes;
use ringlite_vfs::PageSize;

use super::FrameError;
use crate::compression::Compressor;
use ringlite_log::Position;

/// The number of blocks that [`Delta::reused`] can name.
pub const REUSED_BLOCKS_MAX: usize = u32::BITS as usize;
/// Larger pages are compared in parts, so that a chunk can be small enough for a slow link.
const BLOCK_BYTES_MAX: usize = 4 << 10;

/// The first 128 bits of the SHA-256 of a block.
pub type BlockHash = [u8; 16];

/// The unit in which both files of a database are compared. A file's last block may be shorter.
pub fn block_bytes(page_size: PageSize) -> usize {
    page_size.as_usize().min(BLOCK_BYTES_MAX)
}

/// The hash by which two blocks are compared.
pub fn hash(mut block: &[u8]) -> BlockHash {
    if mutation!(BlocksComparedByHeader) {
        block = &block[..block.len().min(8)];
    }
    let digest = ring::digest::digest(&ring::digest::SHA256, block);
    std::array::from_fn(|at| digest.as_ref()[at])
}

/// The next bytes of a file, relative to the blocks whose hashes the member has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The position of the chunk.
    pub at: Position,
    /// The length of the expanded chunk.
    pub bytes: u32,
    /// Bit N is set if block N of the chunk is the member's own block at the same position.
    pub reused: u32,
    /// Whether `literals` is an LZ4 block.
    pub is_compressed: bool,
    /// All other blocks, in order.
    pub literals: Bytes,
}

impl Delta {
    /// Encodes the start of `chunk`, up to the block with which the literals reach
    /// `literal_bytes_max`. `hashes` are those of the member's blocks from `at` on. The member also
    /// keeps its block at each offset that `is_corrupt` here, since its own may be right.
    pub fn new(
        at: Position,
        chunk: &[u8],
        block_bytes: usize,
        hashes: &[BlockHash],
        literal_bytes_max: usize,
        is_corrupt: impl Fn(u64) -> bool,
    ) -> Self {
        assert!(hashes.len() <= REUSED_BLOCKS_MAX, "a bit for each hash");
        let (mut bytes, mut reused, mut literals) = (0, 0, Vec::new());
        for (number, block) in chunk.chunks(block_bytes).enumerate() {
            let offset = at.offset + u64::from(bytes);
            bytes += block.len() as u32;
            let own = hashes.get(number);
            // Every page that is sent is verified, so that a corrupt one is reported.
            if own.is_some_and(|own| *own == hash(block)) || is_corrupt(offset) && own.is_some() {
                reused |= 1 << number;
                continue;
            }
            literals.extend_from_slice(block);
            if literals.len() >= literal_bytes_max {
                break;
            }
        }
        Self {
            at,
            bytes,
            reused,
            is_compressed: false,
            literals: literals.into(),
        }
    }

    /// Compresses the literals of a new delta if that saves enough.
    pub fn compress(&mut self, compressor: &mut Compressor) {
        if !self.literals.is_empty()
            && let Some(compressed) = compressor.compress(&self.literals)
        {
            (self.is_compressed, self.literals) = (true, Bytes::copy_from_slice(compressed));
        }
    }

    /// Rebuilds the chunk. `own` returns the member's block at a position.
    ///
    /// # Errors
    /// A reused block is missing, or the blocks do not add up to the chunk's length.
    pub fn expand<'a>(
        &self,
        block_bytes: usize,
        own: impl Fn(Position) -> Option<&'a [u8]>,
    ) -> Result<Vec<u8>, FrameError> {
        let bytes = self.bytes as usize;
        let mut buffer;
        let mut literals = &self.literals[..];
        if self.is_compressed {
            buffer = vec![0; bytes];
            let length = lz4_flex::block::decompress_into(literals, &mut buffer);
            literals = &buffer[..length.map_err(|_| FrameError::Content)?];
        }
        let mut chunk = Vec::with_capacity(bytes);
        let mut reused = self.reused;
        while chunk.len() < bytes {
            let length = block_bytes.min(bytes - chunk.len());
            let block = match reused & 1 {
                0 => literals.split_off(..length),
                _ => own(self.at.after(chunk.len())).filter(|block| block.len() == length),
            };
            chunk.extend_from_slice(block.ok_or(FrameError::Content)?);
            reused >>= 1;
        }
        let is_consumed = literals.is_empty() && reused == 0;
        is_consumed.then_some(chunk).ok_or(FrameError::Content)
    }
}
