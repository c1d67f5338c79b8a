//! The trailer of a response to SQL, which a client requests with a flag of OPEN.

use bytes::{Buf as _, BufMut as _};

use super::position::Position;
use super::{FRAME_HEADER_BYTES, WORD_BYTES};

/// The byte of a response's header that announces a trailer, and the bit in it.
const FLAGS_AT: usize = 7;
const HAS_TRAILER: u8 = 2;
const TRAILER_BYTES: usize = 3 * WORD_BYTES;

/// The state of a session that a server reports after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailer {
    /// A position that includes everything that the request has committed.
    pub position: Position,
    /// Whether the session may differ from a new one, for example by a temporary table.
    pub has_state: bool,
}

impl Trailer {
    /// Appends it to the body of one encoded response.
    pub fn append_to(self, response: &mut Vec<u8>) {
        response[FLAGS_AT] |= HAS_TRAILER;
        response.put_u64_le(self.position.cluster);
        response.put_u32_le(self.position.shard);
        response.put_u32_le(self.has_state.into());
        response.put_u64_le(self.position.index);
        let words = (&response[..]).get_u32_le() + (TRAILER_BYTES / WORD_BYTES) as u32;
        (&mut response[..]).put_u32_le(words);
    }

    /// Removes the trailer from the body of a response, if it has one.
    pub fn split_off(header: [u8; FRAME_HEADER_BYTES], body: &mut &[u8]) -> Option<Self> {
        if header[FLAGS_AT] & HAS_TRAILER == 0 {
            return None;
        }
        let start = body.len().checked_sub(TRAILER_BYTES)?;
        let mut fields = body.split_off(start..)?;
        let (cluster, shard) = (fields.get_u64_le(), fields.get_u32_le());
        let (has_state, index) = (fields.get_u32_le() != 0, fields.get_u64_le());
        Some(Self {
            position: Position {
                cluster,
                shard,
                index,
            },
            has_state,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this fails, the protocol has changed.
    #[test]
    fn golden_bytes() {
        let trailer = Trailer {
            position: "0102-3-4".parse().unwrap(),
            has_state: true,
        };
        let mut response = [[1, 0, 0, 0, 8, 0, 0, 1], [9; 8]].concat();
        trailer.append_to(&mut response);
        let header = [4, 0, 0, 0, 8, 0, 0, 3];
        let fields = [
            [2, 1, 0, 0, 0, 0, 0, 0],
            [3, 0, 0, 0, 1, 0, 0, 0],
            [4, 0, 0, 0, 0, 0, 0, 0],
        ];
        assert_eq!(response, [&[header, [9; 8]][..], &fields].concat().concat());
        let mut body = &response[FRAME_HEADER_BYTES..];
        assert_eq!(Trailer::split_off(header, &mut body), Some(trailer));
        assert_eq!(body, [9; 8]);
        assert_eq!(Trailer::split_off(header, &mut body), None);
    }
}
