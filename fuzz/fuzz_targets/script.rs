//! What the shell is given to run, and the effect of a statement on a table.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlite::cli::fuzz_script(bytes);
    let alter = format!("ALTER TABLE t {}", String::from_utf8_lossy(bytes));
    drop(ringlite_syntax::table_change::TableChange::parse(&alter));
});
