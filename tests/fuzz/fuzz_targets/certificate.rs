//! The fields that are read from a peer's certificate.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| drop(ringlite_os::tls::Subject::of(data)));
