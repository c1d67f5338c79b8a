//! `ringlite._native`, on which the package `ringlite` for Python builds its DB-API. Its types are
//! in `ringlite/_native.pyi`, and `docs/guides/python.md` is the manual of the package.

// `cargo test --lib` makes a program of it, which could not be linked without an interpreter.
#![cfg(not(test))]
#![forbid(unsafe_code)]

mod calls;
mod log;
mod node;
mod session;
mod values;

/// The native part of Ringlite.
#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    const VERSION: &str = ringlite_bindings::VERSION;

    #[pymodule_export]
    use crate::calls::{check_process, sqlite_version};
    #[pymodule_export]
    use crate::log::{end_log, next_log_line, start_log};
    #[pymodule_export]
    use crate::node::{Node, free_addresses};
    #[pymodule_export]
    use crate::session::{Session, Statement};
}
