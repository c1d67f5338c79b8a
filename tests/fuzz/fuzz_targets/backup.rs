//! What is read from a backup's store, and the locations and times that name one.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringlite_archive::fuzz(bytes));
