//! The decoders of a manifest and of write records: any bytes, as they are and with a right
//! checksum.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| ringlite::internals::manifest(data));
