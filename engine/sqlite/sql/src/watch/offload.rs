//! The progress handler, and moving a statement off the event loop early if its next step may take
//! long and cannot pause.

use std::ffi::{CStr, c_int, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicPtr, Ordering};

use ringlite_types::{Source, Value, Work};
use rusqlite::{Connection, ffi};

use super::Watch;

/// A request or a value of this size is not processed on the event loop.
pub(super) const LARGE_BYTES: usize = 256 << 10;

/// The same for the values of a session with attached databases. It must not pause between the
/// snapshots of two databases, where SQLite may allocate its first 20 cache pages as one block.
const LARGE_BYTES_WITH_ATTACHED: usize = 2 << 20;

/// The name under which a connection keeps the watch of its progress handler alive.
const CLIENT_DATA: &CStr = c"ringlite watch";

unsafe extern "C" fn must_stop(watch: *mut c_void) -> c_int {
    // SAFETY: the argument is the watch, of which the connection owns a reference.
    let watch = unsafe { &*watch.cast::<Watch>() };
    c_int::from(watch.must_stop() && !watch.progress_handler.has_statement_ended())
}

unsafe extern "C" fn release(watch: *mut c_void) {
    // SAFETY: SQLite calls this once, with the reference that `watch_progress` gave it.
    drop(unsafe { Arc::from_raw(watch.cast::<Watch>()) });
}

fn watch_of(connection: &Connection) -> Option<&Watch> {
    // SAFETY: the connection is open, and keeps its client data until it closes.
    unsafe {
        let watch = ffi::sqlite3_get_clientdata(connection.handle(), CLIENT_DATA.as_ptr());
        watch.cast::<Watch>().as_ref()
    }
}

/// Changes the interval of the connection's progress handler.
fn set_progress_steps(connection: &Connection, steps: c_int) {
    if let Some(watch) = watch_of(connection) {
        let watch = std::ptr::from_ref(watch).cast_mut().cast();
        // SAFETY: the connection is open, and keeps the watch alive.
        unsafe {
            ffi::sqlite3_progress_handler(connection.handle(), steps, Some(must_stop), watch);
        }
    }
}

/// Calls `sqlite3_step`, and lets the progress handler see which statement is running. A ROLLBACK
/// runs without the handler, because it must also end the transaction of a stopped run.
///
/// # Safety
/// The statement must be live, and belong to the connection.
pub(in super::super) unsafe fn step(
    connection: &Connection,
    raw: *mut ffi::sqlite3_stmt,
    rolls_back: bool,
) -> c_int {
    // SAFETY: the statement is live.
    let step = || unsafe { ffi::sqlite3_step(raw) };
    match watch_of(connection).map(|watch| &watch.progress_handler) {
        Some(handler) if rolls_back => handler.with_check_steps(connection, 0, step),
        Some(handler) => {
            let outer = handler.stepping.swap(raw, Ordering::Relaxed);
            let code = step();
            handler.stepping.store(outer, Ordering::Relaxed);
            code
        }
        None => step(),
    }
}

/// The state of the connection's progress handler.
#[derive(Default)]
pub(super) struct ProgressHandler {
    /// Its usual interval, in instructions.
    check_steps: AtomicI32,
    /// The statement whose step is in progress, or null.
    stepping: AtomicPtr<ffi::sqlite3_stmt>,
}

impl ProgressHandler {
    fn set_check_steps(&self, steps: c_int) {
        self.check_steps.store(steps, Ordering::Relaxed);
    }

    fn with_check_steps<T>(
        &self,
        connection: &Connection,
        steps: c_int,
        step: impl FnOnce() -> T,
    ) -> T {
        set_progress_steps(connection, steps);
        let stepped = step();
        set_progress_steps(connection, self.check_steps.load(Ordering::Relaxed));
        stepped
    }

    /// SQLite calls the progress handler once more after a statement has ended. A stop would then
    /// report an interrupt without undoing the statement's changes. This also holds while a step
    /// recompiles its statement, which the authorizer stops instead.
    fn has_statement_ended(&self) -> bool {
        let statement = self.stepping.load(Ordering::Relaxed);
        // SAFETY: the pointer is set only within a step of that statement, which has called this.
        !statement.is_null() && unsafe { ffi::sqlite3_stmt_busy(statement) } == 0
    }
}

impl Watch {
    /// Makes a new connection consult this watch after every `steps` instructions.
    pub(in super::super) fn watch_progress(
        self: &Arc<Self>,
        connection: &Connection,
        steps: c_int,
    ) -> rusqlite::Result<()> {
        self.progress_handler.set_check_steps(steps);
        let share = Arc::into_raw(Arc::clone(self)).cast_mut().cast();
        // SAFETY: the connection is open. SQLite calls the destructor also if it fails.
        let code = unsafe {
            let name = CLIENT_DATA.as_ptr();
            ffi::sqlite3_set_clientdata(connection.handle(), name, share, Some(release))
        };
        if code != ffi::SQLITE_OK {
            return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
        }
        set_progress_steps(connection, steps);
        Ok(())
    }

    /// A run starts. It is heavy if its request is large or it continues a heavy query.
    pub(in super::super) fn before_work(&self, work: &Work) {
        if *work != Work::Continue {
            let is_large = request_bytes(work) >= LARGE_BYTES;
            self.placement.set_heavy(is_large);
        } else if self.must_leave() {
            self.pause();
        }
    }

    /// Runs the first `step` of a statement, off the event loop if the run is heavy or the
    /// statement `is_costly`. One that `takes_snapshots` of several databases has to take them on
    /// the event loop, and leaves at the first jump of its program, which follows them.
    pub(in super::super) fn first_step<T>(
        &self,
        connection: &Connection,
        is_costly: bool,
        takes_snapshots: bool,
        step: impl FnOnce() -> T,
    ) -> T {
        if is_costly {
            self.placement.set_heavy(true);
        }
        if !self.placement.is_heavy() && !self.is_stopped() {
            return step();
        }
        if self.must_leave() && !takes_snapshots {
            self.pause();
        }
        if self.must_leave() {
            self.clock.end_slice();
        } else if !self.is_stopped() {
            return step();
        }
        // It leaves or stops at the first call of the progress handler.
        self.progress_handler.with_check_steps(connection, 1, step)
    }

    /// Whether the run has to pause before it allocates or processes this many bytes.
    pub(super) fn should_pause_before(&self, bytes: usize) -> bool {
        let large_bytes = if self.has_attached() {
            LARGE_BYTES_WITH_ATTACHED
        } else {
            LARGE_BYTES
        };
        if bytes >= large_bytes {
            self.placement.set_heavy(true);
        } else if self.has_attached() && !self.placement.is_off_loop() {
            return false;
        }
        let is_late = || self.clock.is_slice_over(self.clock.now());
        self.must_leave() || self.may_pause() && is_late()
    }

    fn must_leave(&self) -> bool {
        let has_time_limit = !self.clock.is_slice_endless();
        self.placement.is_heavy()
            && !self.placement.is_off_loop()
            && has_time_limit
            && self.may_pause()
    }
}

/// The memory of a parameter.
pub(in super::super) fn value_bytes(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::Text(text) => text.len(),
            Value::Blob(blob) => blob.len(),
            _ => 0,
        }
}

/// Roughly the size of the SQL and the parameters of a request, counted up to [`LARGE_BYTES`].
fn request_bytes(work: &Work) -> usize {
    let all = |values: &[Value]| values.iter().map(value_bytes).sum::<usize>();
    match work {
        Work::Prepare { sql, .. } => sql.len(),
        Work::Execute(source) | Work::Query { source, .. } => match source {
            Source::Prepared { parameters, .. } => all(parameters),
            Source::Text {
                sql, parameters, ..
            } => sql.len() + all(parameters),
        },
        Work::Batch(batch) => {
            let mut bytes = 0;
            for statement in batch.statements.iter() {
                let named = statement.named.iter().map(|(_, value)| value_bytes(value));
                bytes += size_of_val(statement) + statement.sql.len();
                bytes += all(&statement.parameters) + named.sum::<usize>();
                if bytes >= LARGE_BYTES {
                    break;
                }
            }
            bytes
        }
        _ => 0,
    }
}
