//! The files in a data directory of dqlite, which an import reads.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ringlite_dqlite_files::fuzz(bytes));
