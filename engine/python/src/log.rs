//! The lines of the log on their way to a thread of Python. No thread of a node ever waits for the
//! interpreter, which would hold up commits and elections.

use std::sync::LazyLock;

use flume::{Receiver, Sender};
use pyo3::prelude::*;
use ringlite_bindings::log::{self, Level, Sink};

use crate::calls::detached;

/// So many lines wait at the most. Further ones are dropped.
const WAITING_MAX: usize = 4096;

/// A level of `logging` and a text; `None` behind the last one.
type Line = Option<(u8, String)>;

static LINES: LazyLock<(Sender<Line>, Receiver<Line>)> =
    LazyLock::new(|| flume::bounded(WAITING_MAX));

/// Keeps lines for `next_log_line` from now on.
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

/// Keeps no more lines, and has `next_log_line` give `None` behind those that wait.
#[pyfunction]
pub(crate) fn end_log(py: Python<'_>) -> PyResult<()> {
    detached(py, || {
        log::set(Level::ERROR, None)?;
        // Lines that nobody takes make room for the end.
        while LINES.0.try_send(None).is_err() {
            drop(LINES.1.try_recv());
        }
        Ok(())
    })
}
