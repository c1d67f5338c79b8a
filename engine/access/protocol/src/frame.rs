//! Message framing: an 8-byte header with the length, type and schema.

use ringlite_types::TransactionState;

use super::WORD_BYTES;
use super::error::WireError;

/// The length of a frame header.
pub const FRAME_HEADER_BYTES: usize = 8;

/// The largest request body that a server accepts, which bounds the memory of one connection.
///
/// The server responds to a larger one with FAILURE 1001, and closes the connection without reading
/// it.
pub const BODY_BYTES_MAX: u64 = 256 << 20;

/// The largest body of any frame. dqlite stores the length in bytes in 32 bits.
pub const FRAME_BYTES_MAX: u64 = u32::MAX as u64 & !7;

/// The byte of a request's header that holds flags.
const REQUEST_FLAGS_AT: usize = 7;
const TYPED_ERRORS: u8 = 1;

const _: () = assert!(FRAME_HEADER_BYTES == WORD_BYTES);
const _: () = assert!(BODY_BYTES_MAX <= FRAME_BYTES_MAX);
const _: () = assert!(BODY_BYTES_MAX.is_multiple_of(WORD_BYTES as u64));

/// The header that precedes each message body.
///
/// ```text
/// byte 0..4  u32  length of the body in words of 8 bytes
/// byte 4     u8   type
/// byte 5     u8   schema of that type
/// byte 6     u8   0; in a response, if the client requested it: the transaction state
/// byte 7     u8   0; in a response, if the client requested it: the dialect;
///                 in a request: 1 to announce typed errors
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// The length of the body, in words.
    pub words: u32,
    /// The type of the request or response.
    pub kind: u8,
    /// The schema of that type.
    pub schema: u8,
}

impl FrameHeader {
    /// Parses a header. Any 8 bytes are valid; unused bytes are ignored.
    pub fn parse(bytes: [u8; FRAME_HEADER_BYTES]) -> Self {
        let [b0, b1, b2, b3, kind, schema, _, _] = bytes;
        Self {
            words: u32::from_le_bytes([b0, b1, b2, b3]),
            kind,
            schema,
        }
    }

    /// Encodes the header.
    pub fn encode(self) -> [u8; FRAME_HEADER_BYTES] {
        let [b0, b1, b2, b3] = self.words.to_le_bytes();
        [b0, b1, b2, b3, self.kind, self.schema, 0, 0]
    }

    /// Marks an encoded request, so that the server sends typed errors from then on. dqlite
    /// ignores the mark.
    #[doc(hidden)]
    pub fn announce_typed_errors(request: &mut [u8]) {
        request[REQUEST_FLAGS_AT] |= TYPED_ERRORS;
    }

    /// Whether a request, of which at least the header has arrived, announces typed errors.
    #[doc(hidden)]
    pub fn announces_typed_errors(request: &[u8]) -> bool {
        request[REQUEST_FLAGS_AT] & TYPED_ERRORS != 0
    }

    /// The length of the body in bytes.
    ///
    /// # Errors
    /// [`WireError::TooLarge`] above `bytes_max`. Respond with its FAILURE and close the
    /// connection.
    pub fn body_bytes(self, bytes_max: u64) -> Result<usize, WireError> {
        let bytes = u64::from(self.words) * WORD_BYTES as u64;
        match usize::try_from(bytes) {
            Ok(length) if bytes <= bytes_max => Ok(length),
            _ => Err(WireError::TooLarge { bytes, bytes_max }),
        }
    }
}

/// The byte of a response's header that reports the transaction state.
const TRANSACTION_AT: usize = 6;

/// Sets the session's transaction state in the header of an encoded response.
pub fn set_transaction_state(response: &mut [u8], state: TransactionState) {
    response[TRANSACTION_AT] = match state {
        TransactionState::None => 1,
        TransactionState::Open => 2,
        TransactionState::Begun => 3,
    };
}

/// Appends one message to `out`. `body` writes the body and returns its schema.
///
/// After an error `out` is unchanged, so that a FAILURE can be sent instead.
pub(super) fn put_message(
    out: &mut Vec<u8>,
    kind: u8,
    bytes_max: u64,
    body: impl FnOnce(&mut Vec<u8>) -> Result<u8, WireError>,
) -> Result<(), WireError> {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
    let written = body(out).and_then(|schema| {
        let bytes = (out.len() - start - FRAME_HEADER_BYTES) as u64;
        assert!(
            bytes.is_multiple_of(WORD_BYTES as u64),
            "a body is written in whole words"
        );
        match u32::try_from(bytes / WORD_BYTES as u64) {
            Ok(words) if bytes <= bytes_max => Ok(FrameHeader {
                words,
                kind,
                schema,
            }),
            _ => Err(WireError::TooLarge { bytes, bytes_max }),
        }
    });
    match written {
        Ok(header) => {
            out[start..start + FRAME_HEADER_BYTES].copy_from_slice(&header.encode());
            Ok(())
        }
        Err(error) => {
            out.truncate(start);
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_little_endian() {
        let header = FrameHeader {
            words: 0x0102_0304,
            kind: 8,
            schema: 1,
        };
        assert_eq!(header.encode(), [4, 3, 2, 1, 8, 1, 0, 0]);
        assert_eq!(FrameHeader::parse([4, 3, 2, 1, 8, 1, 0xaa, 0xbb]), header);
    }

    #[test]
    fn a_length_above_the_limit_is_rejected() {
        let at_bound = FrameHeader {
            words: (BODY_BYTES_MAX / 8) as u32,
            kind: 0,
            schema: 0,
        };
        assert_eq!(
            at_bound.body_bytes(BODY_BYTES_MAX),
            Ok(BODY_BYTES_MAX as usize)
        );
        let above = FrameHeader {
            words: at_bound.words + 1,
            ..at_bound
        };
        let error = above.body_bytes(BODY_BYTES_MAX).unwrap_err();
        assert_eq!(error.failure_code(), 1001);
        assert!(error.closes_connection());
    }

    #[test]
    fn the_transaction_state_is_byte_6_of_a_header() {
        use TransactionState::{Begun, None, Open};
        for (state, byte) in [(None, 1), (Open, 2), (Begun, 3)] {
            let mut header = [1, 0, 0, 0, 6, 0, 0, 0];
            set_transaction_state(&mut header, state);
            assert_eq!(header, [1, 0, 0, 0, 6, 0, byte, 0]);
        }
    }

    #[test]
    fn a_failed_message_leaves_the_buffer_unchanged() {
        let mut out = vec![1, 2, 3];
        let body = |out: &mut Vec<u8>| {
            out.extend_from_slice(&[0; 16]);
            Ok(0)
        };
        assert!(put_message(&mut out, 1, 8, body).is_err());
        assert_eq!(out, [1, 2, 3]);
        assert!(put_message(&mut out, 1, 16, body).is_ok());
        assert_eq!(out.len(), 3 + 8 + 16);
    }
}
