//! The `Node` class: starting, inspecting and stopping an embedded node.

use std::path::PathBuf;

use pyo3::prelude::*;
use ringlite_bindings::{Result, Settings};

use crate::calls::{check_process, detached, in_slices, on_thread};
use crate::functions::{Aggregation, Collation, Scalar, aggregate, collation, scalar};
use crate::values::to_duration;

/// A node, which runs on its own threads.
#[pyclass(frozen, module = "ringlite._native")]
pub(crate) struct Node(ringlite_bindings::Node);

impl Node {
    /// Makes a call that may block for long, and cannot be interrupted.
    pub(crate) fn on_thread<T: Send + 'static>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(&ringlite_bindings::Node) -> Result<T> + Send + 'static,
    ) -> PyResult<T> {
        check_process(py)?;
        let node = self.0.clone();
        on_thread(py, move || call(&node))
    }
}

#[pymethods]
impl Node {
    #[new]
    #[pyo3(signature = (
        directory, settings, functions = vec![], aggregates = vec![], collations = vec![]
    ))]
    fn new(
        py: Python<'_>,
        directory: PathBuf,
        settings: Vec<(String, String)>,
        functions: Vec<Scalar>,
        aggregates: Vec<Aggregation>,
        collations: Vec<Collation>,
    ) -> PyResult<Self> {
        let functions = (functions.into_iter().map(scalar))
            .chain(aggregates.into_iter().map(aggregate))
            .chain(collations.into_iter().map(collation));
        detached(py, move || {
            let mut all = Settings::new(&directory);
            for (name, value) in settings {
                all.set(&name, &value)?;
            }
            functions.for_each(|function| all.add_function(function));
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
        self.on_thread(py, move |node| node.wait_for_leader(to_duration(seconds)))
    }

    fn wait_for_leadership(&self, py: Python<'_>, leading: bool, seconds: f64) -> PyResult<bool> {
        let reached = |timeout| Ok(self.0.wait_for_leadership(leading, timeout)?.then_some(()));
        Ok(in_slices(py, to_duration(seconds), reached)?.is_some())
    }

    fn add_member(&self, py: Python<'_>, id: u64, address: String) -> PyResult<()> {
        self.on_thread(py, move |node| node.add_member(id, &address))
    }

    fn assign_role(&self, py: Python<'_>, id: u64, role: Option<String>) -> PyResult<()> {
        self.on_thread(py, move |node| node.assign_role(id, role.as_deref()))
    }

    fn remove_member(&self, py: Python<'_>, id: u64) -> PyResult<()> {
        self.on_thread(py, move |node| node.remove_member(id))
    }

    fn transfer_leadership(&self, py: Python<'_>, id: u64) -> PyResult<()> {
        self.on_thread(py, move |node| node.transfer_leadership(id))
    }

    fn restore(
        &self,
        py: Python<'_>,
        database: String,
        path: PathBuf,
        replace: bool,
    ) -> PyResult<()> {
        self.on_thread(py, move |node| node.restore(&database, &path, replace))
    }

    fn stop(&self, py: Python<'_>) -> PyResult<()> {
        detached(py, || self.0.stop())
    }
}

/// Returns unused addresses on the loopback interface.
#[pyfunction]
pub(crate) fn free_addresses(count: usize) -> PyResult<Vec<String>> {
    Ok(ringlite_node::local_cluster::free_addresses(count)?)
}

/// Allows the next node in an empty directory to start a new cluster.
#[pyfunction]
#[expect(
    clippy::needless_pass_by_value,
    reason = "PyO3 converts to owned values"
)]
pub(crate) fn init(py: Python<'_>, directory: PathBuf) -> PyResult<()> {
    detached(py, || ringlite_bindings::Node::init(&directory))
}
