//! The `Node` class: starting, inspecting and stopping an embedded node.

use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use ringlite_bindings::Settings;

use crate::calls::{detached, on_thread};

/// A node, which runs on its own threads.
#[pyclass(frozen, module = "ringlite._native")]
pub(crate) struct Node(pub(crate) ringlite_bindings::Node);

#[pymethods]
impl Node {
    #[new]
    fn new(py: Python<'_>, directory: PathBuf, settings: Vec<(String, String)>) -> PyResult<Self> {
        detached(py, move || {
            let mut all = Settings::new(&directory);
            for (name, value) in settings {
                all.set(&name, &value)?;
            }
            ringlite_bindings::Node::start(&all).map(Self)
        })
    }

    fn address(&self) -> Option<String> {
        self.0.address().map(|address| address.to_string())
    }

    fn status(&self, py: Python<'_>) -> PyResult<String> {
        detached(py, || self.0.status())
    }

    fn wait_for_leader(&self, py: Python<'_>, seconds: f64) -> PyResult<u64> {
        let timeout = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
        let node = self.0.clone();
        on_thread(py, move || node.wait_for_leader(timeout))
    }

    fn stop(&self, py: Python<'_>) -> PyResult<()> {
        detached(py, || self.0.stop())
    }
}

/// Returns unused addresses on the loopback interface.
#[pyfunction]
pub(crate) fn free_addresses(count: usize) -> PyResult<Vec<String>> {
    Ok(ringlite::local_cluster::free_addresses(count)?)
}
