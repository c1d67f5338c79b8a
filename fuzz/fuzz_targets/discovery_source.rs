//! What `--discover` is told.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| ringlite::internals::discovery_source(text));
