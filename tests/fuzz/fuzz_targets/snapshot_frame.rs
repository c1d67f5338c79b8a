//! The decoder of snapshot frames and the expansion of deltas: any body, with a valid header.

#![no_main]

use libfuzzer_sys::fuzz_target;
use ringlite::internals::snapshot_stream::Frame;

const BLOCK: [u8; 512] = [7; 512];

fuzz_target!(|data: &[u8]| {
    let _ = Frame::from_bytes(data);
    let Some((type_byte, body)) = data.split_first() else {
        return;
    };
    let checked = [&[1, 0, *type_byte, 0, 0, 0, 0, 0], body].concat();
    let length = (body.len() as u32).to_le_bytes();
    let crc = crc32fast::hash(&checked).to_le_bytes();
    let bytes = [&length[..], &crc, &checked].concat();
    match Frame::from_bytes(&bytes) {
        // A reason is shortened, and converted to UTF-8.
        Ok(Frame::Refused { .. }) | Err(_) => {}
        Ok(Frame::Delta(delta)) => {
            if let Ok(chunk) = delta.expand(BLOCK.len(), |_| Some(&BLOCK[..])) {
                assert_eq!(chunk.len(), delta.bytes as usize);
            }
            assert_eq!(Frame::Delta(delta).encode(), bytes);
        }
        // The decoder of a configuration accepts older versions.
        Ok(frame @ Frame::Offer(_)) => assert_eq!(Frame::from_bytes(&frame.encode()), Ok(frame)),
        Ok(frame) => assert_eq!(frame.encode(), bytes),
    }
});
