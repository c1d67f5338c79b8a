//! Stored batches of changes, cursors, the PRAGMAs of a stream, and its events.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ringlite::internals::changes(bytes);
    ringlite::cli::fuzz_events(bytes);
});
