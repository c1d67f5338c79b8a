//! Fragments: parts of a large frame, between which other frames can be sent.
//!
//! The data of all fragments of a connection forms a second stream of frames. A fragment has no
//! checksum, because those frames have theirs. `docs/FORMAT.md` has the layout.

use std::time::Duration;

use bytes::BytesMut;
use ringlite_raft::{DecodeError, FRAME_HEADER_BYTES, FRAME_VERSION, Message};

/// The most data in one fragment, before compression.
pub(super) const DATA_BYTES_MAX: usize = 64 << 10;

const BODY_BYTES_AT: usize = 0;
const DATA_BYTES_AT: usize = 4;
const VERSION_AT: usize = 8;
const TYPE_AT: usize = 10;
const ZERO_AT: usize = 11;
const DELAY_AT: usize = 12;

const PLAIN: u8 = 32;
const LZ4: u8 = 33;

/// Whether a leader's message carries log entries, or has to stay in order with those that do. All
/// other messages overtake these.
pub(super) fn is_bulk(message: &Message) -> bool {
    matches!(
        message,
        Message::Append { .. } | Message::Application { .. }
    )
}

/// Whether a frame is a fragment.
pub(super) fn is_fragment(header: &[u8; FRAME_HEADER_BYTES]) -> bool {
    matches!(header[TYPE_AT], PLAIN | LZ4)
}

/// Appends a fragment with `data` to `out`. `delay` is the age of the oldest frame that the sender
/// still has to send, if there is one.
pub(super) fn encode(
    data: &[u8],
    compressed: Option<&[u8]>,
    delay: Option<Duration>,
    out: &mut Vec<u8>,
) {
    assert!(data.len() <= DATA_BYTES_MAX);
    let (kind, body) = compressed.map_or((PLAIN, data), |body| (LZ4, body));
    let delay_ms = delay.map_or(0, |delay| {
        delay.as_millis().clamp(1, u32::MAX.into()) as u32
    });
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&(data.len() as u32).to_le_bytes());
    out.extend_from_slice(&FRAME_VERSION.to_le_bytes());
    out.extend_from_slice(&[kind, 0]);
    out.extend_from_slice(&delay_ms.to_le_bytes());
    out.extend_from_slice(body);
}

/// Appends the data of a fragment to `out`, and returns the delay.
pub(super) fn decode(
    header: &[u8; FRAME_HEADER_BYTES],
    body: &[u8],
    out: &mut BytesMut,
) -> Result<Duration, DecodeError> {
    let number = |at| u32::from_le_bytes(std::array::from_fn(|byte| header[at + byte]));
    let invalid = |field, found: u32| DecodeError::Field {
        message_type: header[TYPE_AT],
        field,
        found: found.into(),
    };
    let found = u16::from_le_bytes([header[VERSION_AT], header[VERSION_AT + 1]]);
    if found != FRAME_VERSION {
        return Err(DecodeError::Version { found });
    }
    if header[ZERO_AT] != 0 {
        return Err(invalid("zero byte of the header", header[ZERO_AT].into()));
    }
    let data_bytes = number(DATA_BYTES_AT) as usize;
    if data_bytes > DATA_BYTES_MAX {
        return Err(invalid("data length", number(DATA_BYTES_AT)));
    }
    let decoded = if header[TYPE_AT] == LZ4 {
        let start = out.len();
        out.resize(start + data_bytes, 0);
        lz4_flex::block::decompress_into(body, &mut out[start..]).ok()
    } else {
        out.extend_from_slice(body);
        Some(body.len())
    };
    if decoded != Some(data_bytes) {
        return Err(invalid("body length", number(BODY_BYTES_AT)));
    }
    Ok(Duration::from_millis(number(DELAY_AT).into()))
}
