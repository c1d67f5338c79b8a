//! Runs blocking calls with the GIL released, checks for signals, and converts errors.

use std::cell::Cell;
use std::time::{Duration, Instant};

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use ringlite_bindings::{Error, Result, Waiting};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Converts an error to the exception that `ringlite._errors` selects.
pub(crate) fn to_exception(py: Python<'_>, error: impl Into<Error>) -> PyErr {
    let error = error.into();
    let arguments = (format!("{:?}", error.kind), error.code, error.message);
    let errors = py.import("ringlite._errors");
    let exception = errors.and_then(|errors| errors.call_method1("exception_for", arguments));
    exception.map_or_else(|failure| failure, PyErr::from_value)
}

/// Runs `work` with the GIL released.
pub(crate) fn detached<T: Send>(
    py: Python<'_>,
    work: impl FnOnce() -> Result<T> + Send,
) -> PyResult<T> {
    py.detach(work).map_err(|error| to_exception(py, error))
}

thread_local! {
    /// Whether this is the thread that runs signal handlers; `None` until its first statement.
    static IS_MAIN_THREAD: Cell<Option<bool>> = const { Cell::new(None) };
    /// The exception that a handler has raised during the current call.
    static SIGNALLED: Cell<Option<PyErr>> = const { Cell::new(None) };
}

fn is_main_thread(py: Python<'_>) -> PyResult<bool> {
    if let Some(known) = IS_MAIN_THREAD.get() {
        return Ok(known);
    }
    let process = py.import("ringlite._process")?;
    let is_main = process.call_method0("is_main_thread")?.is_truthy()?;
    IS_MAIN_THREAD.set(Some(is_main));
    Ok(is_main)
}

/// Runs the signal handlers that are due. Returns whether one has raised an exception.
fn is_signalled() -> bool {
    let raised = SIGNALLED.take();
    let raised = raised.or_else(|| Python::attach(|py| py.check_signals().err()));
    let has_raised = raised.is_some();
    SIGNALLED.set(raised);
    has_raised
}

/// Keeps an exception such as `KeyboardInterrupt` that a function has raised on the main thread, so
/// that it reaches the caller of the statement.
pub(crate) fn keep_if_signal(py: Python<'_>, error: PyErr) {
    if IS_MAIN_THREAD.get() == Some(true) && !error.is_instance_of::<PyException>(py) {
        SIGNALLED.set(Some(error));
    }
}

/// Runs statements with the GIL released. On the main thread, they are interrupted when a signal
/// handler raises an exception, as on Ctrl-C.
pub(crate) fn interruptible<T: Send>(
    py: Python<'_>,
    work: impl FnOnce(&mut Waiting) -> Result<T> + Send,
) -> PyResult<T> {
    let mut waiting = if is_main_thread(py)? {
        Waiting::unless(is_signalled)
    } else {
        Waiting::blindly()
    };
    let result = py.detach(|| work(&mut waiting));
    match SIGNALLED.take() {
        Some(raised) => Err(raised),
        None => result.map_err(|error| to_exception(py, error)),
    }
}

/// Waits in slices, between which signal handlers run. Returns `None` on timeout.
pub(crate) fn in_slices<T: Send>(
    py: Python<'_>,
    timeout: Duration,
    mut wait: impl FnMut(Duration) -> Result<Option<T>> + Send,
) -> PyResult<Option<T>> {
    check_process(py)?;
    let started = Instant::now();
    loop {
        let left = timeout.saturating_sub(started.elapsed());
        match detached(py, || wait(left.min(POLL_INTERVAL)))? {
            None if !left.is_zero() => py.check_signals()?,
            result => return Ok(result),
        }
    }
}

/// Runs uninterruptible work on a new thread. After a signal it continues, and its result is lost.
pub(crate) fn on_thread<T: Send + 'static>(
    py: Python<'_>,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> PyResult<T> {
    let (sender, receiver) = flume::bounded(1);
    let thread = std::thread::Builder::new().name("ringlite-python".into());
    let thread = thread.spawn(move || drop(sender.send(work())))?;
    loop {
        match py.detach(|| receiver.recv_timeout(POLL_INTERVAL)) {
            Ok(result) => return result.map_err(|error| to_exception(py, error)),
            Err(flume::RecvTimeoutError::Timeout) => py.check_signals()?,
            Err(flume::RecvTimeoutError::Disconnected) => {
                let panic = thread.join().expect_err("the call ended without a result");
                std::panic::resume_unwind(panic);
            }
        }
    }
}

/// Calls an `__exit__` method. If that raises an exception which is not the driver's, it may not
/// even have started, so it is called again with that exception.
#[pyfunction]
#[pyo3(signature = (method, *exception))]
pub(crate) fn end_block(method: &Bound<'_, PyAny>, exception: &Bound<'_, PyTuple>) -> PyResult<()> {
    let py = method.py();
    method.call1(exception).map(drop).or_else(|raised| {
        let own_error = py.import("ringlite._errors")?.getattr("Error")?;
        if !raised.is_instance(py, &own_error) {
            method.call1((raised.get_type(py), raised.value(py), py.None()))?;
        }
        Err(raised)
    })
}

/// Fails in a process that was forked from one that had started a node.
#[pyfunction]
pub(crate) fn check_process(py: Python<'_>) -> PyResult<()> {
    ringlite_bindings::check_process().map_err(|error| to_exception(py, error))
}

/// The version of the bundled SQLite.
#[pyfunction]
pub(crate) fn sqlite_version() -> &'static str {
    rusqlite::version()
}
