//! What is imported: CSV, TSV, JSON Lines.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| ringlite::cli::fuzz_import(bytes));
