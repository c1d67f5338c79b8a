//! Resource limits for statements. `docs/reference/sql.md` lists them.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use ringlite_runtime::machine::memory_limit;
use rusqlite::limits::Limit;
use rusqlite::{Connection, ffi};

use super::depth::{self, EXPRESSION_DEPTH_MAX, PARSER_DEPTH_MAX};
use super::watch::allocations;

/// The maximum size of a string, BLOB or row, in bytes. Larger transactions would not fit into a
/// log entry either.
pub(super) const LENGTH_MAX: i32 = 64 << 20;

/// The maximum size of a request's SQL, in bytes.
pub const SQL_BYTES_MAX: usize = 16 << 20;

/// The maximum size of `trim`'s list of characters, in bytes. Each may take 512 bytes of memory.
pub(super) const TRIMMED_BYTES_MAX: usize = 64 << 10;

/// The limits that differ from SQLite's defaults, or must not change with them.
const LIMITS: [(Limit, i32); 13] = [
    (Limit::SQLITE_LIMIT_LENGTH, LENGTH_MAX),
    (Limit::SQLITE_LIMIT_SQL_LENGTH, SQL_BYTES_MAX as i32),
    (Limit::SQLITE_LIMIT_COLUMN, 2_000),
    (Limit::SQLITE_LIMIT_EXPR_DEPTH, EXPRESSION_DEPTH_MAX),
    (Limit::SQLITE_LIMIT_PARSER_DEPTH, PARSER_DEPTH_MAX),
    (Limit::SQLITE_LIMIT_COMPOUND_SELECT, 500),
    // An instruction takes 24 bytes.
    (Limit::SQLITE_LIMIT_VDBE_OP, 5_000_000),
    (Limit::SQLITE_LIMIT_FUNCTION_ARG, 1_000),
    (Limit::SQLITE_LIMIT_ATTACHED, 10),
    // Matching takes pattern x text steps, and cannot be interrupted.
    (Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 1_000),
    (Limit::SQLITE_LIMIT_VARIABLE_NUMBER, 32_766),
    (Limit::SQLITE_LIMIT_TRIGGER_DEPTH, 1_000),
    // Sorting stays on the thread of the statement.
    (Limit::SQLITE_LIMIT_WORKER_THREADS, 0),
];

/// Above the heap limit divided by this, page caches release pages instead of growing.
pub(super) const HEAP_SOFT_DIVISOR: usize = 4;
/// SQLite's memory in this process above which statements fail with `SQLITE_NOMEM`. It is less
/// if the process has a memory limit.
const HEAP_BYTES_MAX: i64 = 1 << 30;

static HAS_DEFAULT_HEAP_LIMIT: AtomicBool = AtomicBool::new(true);
/// The part of the `memory` setting that SQLite may take.
static SETTING_BYTES: AtomicI64 = AtomicI64::new(i64::MAX);
/// The limit that is in effect. Asking SQLite would initialise it.
static HEAP_BYTES: AtomicI64 = AtomicI64::new(HEAP_BYTES_MAX);

/// SQLite's memory in this process.
pub(super) fn heap_bytes() -> usize {
    // SAFETY: this may be called at any time and from any thread.
    unsafe { ffi::sqlite3_memory_used() as usize }
}

pub(super) fn heap_limit() -> usize {
    usize::try_from(HEAP_BYTES.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
}

/// The part of the heap that other connections hold.
pub(super) fn heap_bytes_of_others(connection: &Connection) -> usize {
    let kinds = [
        ffi::SQLITE_DBSTATUS_CACHE_USED,
        ffi::SQLITE_DBSTATUS_SCHEMA_USED,
        ffi::SQLITE_DBSTATUS_STMT_USED,
    ];
    let bytes_of = |kind| {
        let (mut bytes, mut peak) = (0, 0);
        // SAFETY: the connection is open, and both pointers are valid.
        unsafe {
            ffi::sqlite3_db_status(connection.handle(), kind, &raw mut bytes, &raw mut peak, 0)
        };
        bytes as usize
    };
    // Measuring a schema walks its expressions.
    let own_bytes = depth::guarded(|| kinds.map(bytes_of));
    heap_bytes().saturating_sub(own_bytes.iter().sum())
}

/// The largest page cache that one session may request. It is also the memory of its sorts.
pub(super) fn cache_bytes_max() -> u64 {
    (heap_limit() as u64 / 4).min(64 << 20)
}

/// Limits SQLite's memory only if the process has a memory limit. Call it before a node starts.
pub fn remove_default_heap_limit() {
    HAS_DEFAULT_HEAP_LIMIT.store(false, Ordering::Relaxed);
}

/// Lowers the limit of SQLite's memory for the rest of the process.
pub(super) fn limit_heap(bytes: usize) {
    allocate_sparingly();
    bound_heap();
    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
    // SQLite's own limit then leaves room for reading the largest committed row.
    let hard = if allocations::enforce_limit(bytes as usize) {
        bytes.saturating_add(4 * i64::from(LENGTH_MAX))
    } else {
        bytes
    };
    // SAFETY: as in `bound_heap`, after which neither limit is 0.
    unsafe {
        ffi::sqlite3_hard_heap_limit64(hard.min(ffi::sqlite3_hard_heap_limit64(-1)));
        let soft = bytes / HEAP_SOFT_DIVISOR as i64;
        ffi::sqlite3_soft_heap_limit64(soft.min(ffi::sqlite3_soft_heap_limit64(-1)));
    }
    SETTING_BYTES.fetch_min(bytes, Ordering::Relaxed);
    HEAP_BYTES.fetch_min(bytes, Ordering::Relaxed);
}

/// Makes sorts spill above the soft limit, which SQLite checks only if it allocates their rows one
/// by one (`sqlite3VdbeSorterWrite`). Also stops each connection from allocating 20 pages at once.
fn allocate_sparingly() {
    let (none, zero, on): (_, c_int, c_int) = (std::ptr::null_mut::<c_void>(), 0, 1);
    // SAFETY: the arguments have the documented types. Once SQLite is initialised, the calls fail
    // and change nothing.
    unsafe {
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_SMALL_MALLOC, on);
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_PAGECACHE, none, zero, zero);
    }
}

/// Sets the limits of a session's connection.
pub(super) fn set(connection: &Connection) -> rusqlite::Result<()> {
    for (limit, value) in LIMITS {
        connection.set_limit(limit, value)?;
    }
    Ok(())
}

/// Limits SQLite's memory in this process, unless the application has already done so.
pub(super) fn bound_heap() {
    // The calls below initialise SQLite, after which its allocator cannot be changed.
    allocations::install();
    depth::warn_if_replaced();
    let share = memory_limit::for_sqlite().and_then(|bytes| i64::try_from(bytes).ok());
    let default = HAS_DEFAULT_HEAP_LIMIT
        .load(Ordering::Relaxed)
        .then_some(HEAP_BYTES_MAX);
    let heap_bytes = share.into_iter().chain(default).min().unwrap_or(i64::MAX);
    // SAFETY: both functions may be called at any time and from any thread. A negative argument
    // only reads the limit, and 0 means no limit.
    unsafe {
        if ffi::sqlite3_hard_heap_limit64(-1) == 0 {
            ffi::sqlite3_hard_heap_limit64(heap_bytes);
        }
        let hard = ffi::sqlite3_hard_heap_limit64(-1);
        HEAP_BYTES.store(
            hard.min(SETTING_BYTES.load(Ordering::Relaxed)),
            Ordering::Relaxed,
        );
        // Setting a hard limit also sets an equal soft one.
        let soft = ffi::sqlite3_soft_heap_limit64(-1);
        if soft == 0 || soft == heap_bytes {
            ffi::sqlite3_soft_heap_limit64(
                heap_bytes.min(HEAP_BYTES_MAX) / HEAP_SOFT_DIVISOR as i64,
            );
        }
    }
}
