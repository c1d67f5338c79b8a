//! What the shell is given to run, the effect of a statement on a table, and its normalised form.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlite::cli::fuzz_script(bytes);
    let sql = String::from_utf8_lossy(bytes);
    ringlite_syntax::normalise::assert_hides_strings(&sql);
    ringlite_syntax::nesting::Nesting::default().follow(&sql);
    for statement in ringlite_syntax::statement_text::statement_texts(&sql) {
        ringlite_syntax::statement_text::calls_function(statement, &["changes"]);
        ringlite_syntax::statement_text::may_create_private_state(statement);
    }
    let alter = format!("ALTER TABLE t {sql}");
    drop(ringlite_syntax::table_change::TableChange::parse(&alter));
});
