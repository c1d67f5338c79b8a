//! Queues log lines for a Python thread. Node threads never wait for the GIL, because that would
//! stall commits and elections.

use std::sync::LazyLock;

use flume::{Receiver, Sender};
use pyo3::prelude::*;
use ringlite_bindings::log::{self, Level, Sink};

use crate::calls::detached;

/// The capacity of the queue. Further lines are dropped.
const QUEUED_MAX: usize = 4096;

/// A `logging` level and a message; `None` after the last line.
type Line = Option<(u8, String)>;

static LINES: LazyLock<(Sender<Line>, Receiver<Line>)> =
    LazyLock::new(|| flume::bounded(QUEUED_MAX));

/// Starts queueing lines for `next_log_line`.
#[pyfunction]
pub(crate) fn start_log(py: Python<'_>, debug: bool) -> PyResult<()> {
    let sink: Sink = Box::new(|level, line| {
        let level = match level {
            Level::ERROR => 40,
            Level::WARN => 30,
            Level::INFO => 20,
            _ => 10,
        };
        drop(LINES.0.try_send(Some((level, line.to_owned()))));
    });
    let level = if debug { Level::DEBUG } else { Level::INFO };
    detached(py, || log::set(level, Some(sink)))
}

/// Waits for a line.
#[pyfunction]
pub(crate) fn next_log_line(py: Python<'_>) -> Line {
    py.detach(|| LINES.1.recv().ok().flatten())
}

/// Stops queueing lines. `next_log_line` returns `None` after the queued ones.
#[pyfunction]
pub(crate) fn end_log(py: Python<'_>) -> PyResult<()> {
    detached(py, || {
        log::set(Level::ERROR, None)?;
        // Drop unread lines to make space for the end marker.
        while LINES.0.try_send(None).is_err() {
            drop(LINES.1.try_recv());
        }
        Ok(())
    })
}
