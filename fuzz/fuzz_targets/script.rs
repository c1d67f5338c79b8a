//! What the shell is given to run.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| ringlite::cli::fuzz_script(bytes));
