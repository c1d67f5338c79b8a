//! The SQL lexer and the search for parameters, compared with SQLite.

#![no_main]

use libfuzzer_sys::fuzz_target;
use ringlite::rusqlite::Connection;

thread_local! {
    static SQLITE: Connection = Connection::open_in_memory().expect("a database in memory");
}

fuzz_target!(|sql: &str| SQLITE.with(|sqlite| {
    ringlite_syntax::tokens::assert_as_sqlite(sqlite, sql);
    ringlite::internals::parameters(sqlite, sql);
}));
