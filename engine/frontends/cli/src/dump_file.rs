//! Converts a SQL dump into a database file with a local SQLite.
//!
//! Unlike a node, that accepts writes to the schema table and to shadow tables.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use ringlite_os::text_file::TextFile;
use ringlite_sql::depth;
use ringlite_syntax::dump_load::{VirtualTable, resets_counters};
use ringlite_syntax::script_file::Piece;
use ringlite_syntax::tokens::tokens;
use rusqlite::limits::Limit;
use rusqlite::{Connection, ErrorCode, ffi};
use tempfile::TempPath;

use super::progress::Progress;
use super::script_file;

/// The first word of a dump stands within so many bytes.
const START_BYTES: u64 = 64 << 10;

/// Whether a file begins with a keyword or a command.
pub(super) fn is_dump(path: &Path) -> bool {
    let mut start = Vec::new();
    let text = File::open(path).and_then(|file| TextFile::new(file, None));
    // Whoever opens it as a database tells what is wrong with it.
    drop(text.and_then(|text| text.take(START_BYTES).read_to_end(&mut start)));
    // A dump with CR line ends is a dump too, and loading it explains the problem.
    let start = String::from_utf8_lossy(&start).replace('\r', "\n");
    let first = tokens(&start).next().unwrap_or_default();
    // SAFETY: the pointer and the length are those of a string of at most `START_BYTES`.
    first == "."
        || unsafe { ffi::sqlite3_keyword_check(first.as_ptr().cast(), first.len() as i32) } != 0
}

/// The database that a dump makes, in the directory for temporary files.
pub(super) fn load(path: &Path) -> io::Result<TempPath> {
    depth::guarded(|| load_guarded(path))
}

fn load_guarded(path: &Path) -> io::Result<TempPath> {
    let file = File::open(path)?;
    let bytes = Some(file.metadata()?.len()).filter(|bytes| *bytes > 0);
    let mut script = script_file::open(file)?;
    let database = tempfile::NamedTempFile::new()?.into_temp_path();
    let connection = open(&database).map_err(io::Error::other)?;
    let progress = Progress::begin(&format!("loading {}", path.display()));
    let mut has_begun = false;
    while let Some(pieces) = script.next_pieces()? {
        for piece in pieces {
            has_begun |= !connection.is_autocommit();
            let failure = match piece {
                // sqlite3's `.recover` starts with this, which is the default here.
                Piece::Command(line) if line.trim() == ".dbconfig defensive off" => continue,
                Piece::Command(line) => format!("{} is for `ringlite shell`", line.trim()),
                Piece::Statement(statement) => match execute(&connection, statement.bytes()) {
                    Ok(()) => continue,
                    // The dumped database has had a table with AUTOINCREMENT, and dropped it.
                    Err(message)
                        if message == "no such table: sqlite_sequence"
                            && statement.sql().is_some_and(|sql| resets_counters(&sql)) =>
                    {
                        continue;
                    }
                    Err(message) => {
                        format!("{message}, in line {}{}", statement.line, advice(&message))
                    }
                },
            };
            return Err(io::Error::other(failure));
        }
        progress.advance_of(script.input().read_bytes(), bytes);
    }
    match connection.is_autocommit() {
        // A database without a table has no page until something is written.
        true if database.metadata()?.len() == 0 => {
            if !has_begun {
                return Err(io::Error::other("it creates nothing, and may be truncated"));
            }
            let written = connection.pragma_update(None, "user_version", 0);
            written.map(|()| database).map_err(io::Error::other)
        }
        true => {
            // Only a new connection knows the virtual tables that the dump has added by hand.
            drop(connection);
            let rebuilt = open(&database).and_then(|it| rebuild_full_text_indexes(&it));
            rebuilt.map(|()| database).map_err(io::Error::other)
        }
        false => Err(io::Error::other(
            "it ends within a transaction, and may be truncated",
        )),
    }
}

fn rebuild_full_text_indexes(connection: &Connection) -> rusqlite::Result<()> {
    let mut query = connection
        .prepare("SELECT name, sql FROM sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL TABLE %'")?;
    let tables = query.query_map([], |row| {
        let (name, sql) = row.try_into()?;
        Ok(VirtualTable {
            name,
            sql,
            keeps_rowids: false,
        })
    })?;
    // A name that is not UTF-8 cannot be written in a statement here.
    for sql in Vec::from_iter(tables.flatten().filter_map(|table| table.rebuilding())) {
        match connection.execute_batch(&sql) {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::Unknown) => {}
            rebuilt => rebuilt?,
        }
    }
    Ok(())
}

/// Plain SQLite on this machine lacks the extensions that the nodes load.
fn advice(message: &str) -> &'static str {
    let kinds = [
        "no such function",
        "no such module",
        "no such collation",
        "no such tokenizer",
    ];
    if kinds.iter().any(|kind| message.contains(kind)) {
        "; if the nodes load an extension that has it, pipe the dump into `ringlite shell`"
    } else {
        ""
    }
}

fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open(path)?;
    ringlite_sql::functions::add(&connection)?;
    depth::add_authorizer(&connection);
    connection.pragma_update(None, "synchronous", "OFF")?;
    // As in sqlite3. The bundled SQLite has another default.
    connection.pragma_update(None, "foreign_keys", "OFF")?;
    Ok(connection)
}

/// Runs a statement that need not be UTF-8.
fn execute(connection: &Connection, sql: Vec<u8>) -> Result<(), String> {
    // A dump reaches no other file of this machine, but VACUUM attaches a temporary database.
    let attached_max = i32::from(str::from_utf8(&sql).is_ok_and(is_vacuum_in_place));
    let limited = connection.set_limit(Limit::SQLITE_LIMIT_ATTACHED, attached_max);
    limited.map_err(|error| error.to_string())?;
    depth::check_text(&String::from_utf8_lossy(&sql)).map_err(|error| error.to_string())?;
    let sql = CString::new(sql).map_err(|_| "a statement contains a NUL".to_owned())?;
    let nothing = std::ptr::null_mut();
    // SAFETY: the handle lives as long as the connection, which only this thread uses. The text
    // ends with a NUL, and SQLite's message is copied before any other call.
    unsafe {
        let handle = connection.handle();
        match ffi::sqlite3_exec(handle, sql.as_ptr(), None, nothing, nothing.cast()) {
            ffi::SQLITE_OK => Ok(()),
            _ if let Some(too_deep) = depth::take_error() => Err(too_deep.to_string()),
            _ => Err(CStr::from_ptr(ffi::sqlite3_errmsg(handle))
                .to_string_lossy()
                .into_owned()),
        }
    }
}

fn is_vacuum_in_place(sql: &str) -> bool {
    let mut words = tokens(sql);
    (words.next()).is_some_and(|first| first.eq_ignore_ascii_case("VACUUM"))
        && words.all(|word| word == ";" || word.eq_ignore_ascii_case("main"))
}
