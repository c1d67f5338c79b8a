//! Resource limits for statements. `docs/reference/sql.md` lists them.

mod memory_limit;

use rusqlite::limits::Limit;
use rusqlite::{Connection, ffi};

use super::watch::allocations;

/// A text, a blob, or a row, in bytes. Larger transactions do not fit into the log's entries
/// either.
pub(super) const LENGTH_MAX: i32 = 64 << 20;

/// The SQL of one request, in bytes.
pub(crate) const SQL_BYTES_MAX: usize = 16 << 20;

/// The text with the characters that `trim` takes away, in bytes. Each may take 512 of memory.
pub(super) const TRIMMED_BYTES_MAX: usize = 64 << 10;

/// The limits of each session that are not SQLite's own, or that must not change with SQLite's.
const LIMITS: [(Limit, i32); 13] = [
    (Limit::SQLITE_LIMIT_LENGTH, LENGTH_MAX),
    (Limit::SQLITE_LIMIT_SQL_LENGTH, SQL_BYTES_MAX as i32),
    (Limit::SQLITE_LIMIT_COLUMN, 2_000),
    // Compiling recurses on the thread's stack.
    (Limit::SQLITE_LIMIT_EXPR_DEPTH, 1_000),
    (Limit::SQLITE_LIMIT_PARSER_DEPTH, 2_500),
    (Limit::SQLITE_LIMIT_COMPOUND_SELECT, 500),
    // An instruction takes 24 bytes.
    (Limit::SQLITE_LIMIT_VDBE_OP, 5_000_000),
    (Limit::SQLITE_LIMIT_FUNCTION_ARG, 1_000),
    (Limit::SQLITE_LIMIT_ATTACHED, 10),
    // Matching takes pattern x text steps, and nothing can stop it on the way.
    (Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 1_000),
    (Limit::SQLITE_LIMIT_VARIABLE_NUMBER, 32_766),
    (Limit::SQLITE_LIMIT_TRIGGER_DEPTH, 1_000),
    // Sorting stays on the thread of the statement.
    (Limit::SQLITE_LIMIT_WORKER_THREADS, 0),
];

/// Above the heap limit divided by this, page caches give back pages instead of growing.
const HEAP_SOFT_DIVISOR: i64 = 4;
/// SQLite's memory in this process above which statements fail with `SQLITE_NOMEM`. It is less
/// if the process has a memory limit.
const HEAP_BYTES_MAX: i64 = 1 << 30;

/// Sets the limits of a session's connection.
pub(super) fn set(connection: &Connection) -> rusqlite::Result<()> {
    for (limit, value) in LIMITS {
        connection.set_limit(limit, value)?;
    }
    Ok(())
}

/// Bounds the memory of all of SQLite in this process, unless its owner has done so already.
pub(super) fn bound_heap() {
    // The calls below initialise SQLite, after which its allocator cannot be changed.
    allocations::install();
    let share = memory_limit::for_sqlite().and_then(|bytes| i64::try_from(bytes).ok());
    let heap_bytes = share.map_or(HEAP_BYTES_MAX, |share| share.min(HEAP_BYTES_MAX));
    // SAFETY: both calls may be made at any time and from any thread; a negative number asks for
    // the limit that is set, and 0 means none.
    unsafe {
        if ffi::sqlite3_hard_heap_limit64(-1) == 0 {
            ffi::sqlite3_hard_heap_limit64(heap_bytes);
        }
        // A hard limit implies a soft one at the same place.
        let soft = ffi::sqlite3_soft_heap_limit64(-1);
        if soft == 0 || soft == heap_bytes {
            ffi::sqlite3_soft_heap_limit64(heap_bytes / HEAP_SOFT_DIVISOR);
        }
    }
}
