//! What the shell is given to run, the effect of a statement on a table, and its normalised form.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlite::cli::fuzz_script(bytes);
    ringlite_syntax::normalise::assert_hides_strings(&String::from_utf8_lossy(bytes));
    ringlite_syntax::nesting::Nesting::default().follow(&String::from_utf8_lossy(bytes));
    let alter = format!("ALTER TABLE t {}", String::from_utf8_lossy(bytes));
    drop(ringlite_syntax::table_change::TableChange::parse(&alter));
});
