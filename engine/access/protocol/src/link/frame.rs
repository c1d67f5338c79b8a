//! The frames of a link.
//!
//! ```text
//! byte 0..4   u32  DATA: the length of the chunk that follows. CREDIT: the bytes granted
//! byte 4      u8   type
//! byte 5      u8   flags of DATA
//! byte 6..8        0
//! byte 8..16  u64  the call
//! ```

use bytes::{Buf as _, BufMut as _};

pub(super) const HEADER_BYTES: usize = 16;
/// The longest chunk. A small message waits behind one chunk of each large one.
pub(super) const CHUNK_BYTES_MAX: usize = 16 << 10;

const DATA: u8 = 1;
const CREDIT: u8 = 2;
const CANCEL: u8 = 3;
const DRAIN: u8 = 4;

/// The chunk begins its message.
pub(super) const FIRST: u8 = 1;
/// The chunk ends its message.
pub(super) const LAST: u8 = 2;
/// The request has no response.
pub(super) const ONE_WAY: u8 = 4;

/// A violation of the link's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid frame on the link between follower and leader: {0}")]
pub struct InvalidFrame(pub(super) &'static str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    Data {
        flags: u8,
        chunk: &'a [u8],
    },
    /// The receiver may send this many more bytes in the call.
    Credit {
        bytes: u32,
    },
    Cancel,
    /// The leader is stopping.
    Drain,
}

impl<'a> Frame<'a> {
    pub(super) fn put(self, call: u64, out: &mut Vec<u8>) {
        let (length, kind, flags, chunk) = match self {
            Self::Data { flags, chunk } => (chunk.len() as u32, DATA, flags, chunk),
            Self::Credit { bytes } => (bytes, CREDIT, 0, &[][..]),
            Self::Cancel => (0, CANCEL, 0, &[][..]),
            Self::Drain => (0, DRAIN, 0, &[][..]),
        };
        out.put_u32_le(length);
        out.put_slice(&[kind, flags, 0, 0]);
        out.put_u64_le(call);
        out.put_slice(chunk);
    }

    /// Removes the first frame from `input`, if all of it is there. Also returns its call.
    pub(super) fn take(input: &mut &'a [u8]) -> Result<Option<(u64, Self)>, InvalidFrame> {
        let Some((mut header, mut rest)) = input.split_at_checked(HEADER_BYTES) else {
            return Ok(None);
        };
        let (length, kind, flags) = (header.get_u32_le(), header.get_u8(), header.get_u8());
        header.advance(2);
        let frame = match kind {
            DATA if length as usize > CHUNK_BYTES_MAX => {
                return Err(InvalidFrame("a chunk is too long"));
            }
            DATA => match rest.split_off(..length as usize) {
                Some(chunk) => Self::Data { flags, chunk },
                None => return Ok(None),
            },
            CREDIT => Self::Credit { bytes: length },
            CANCEL => Self::Cancel,
            DRAIN => Self::Drain,
            _ => return Err(InvalidFrame("its type is unknown")),
        };
        *input = rest;
        Ok(Some((header.get_u64_le(), frame)))
    }
}
