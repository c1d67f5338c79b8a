//! `ringlite._native`, the extension module below the DB-API of the Python package `ringlite`. Its
//! type stubs are in `ringlite/_native.pyi`. See `docs/guides/python.md` for the package.

// `cargo test --lib` builds an executable, which cannot be linked without an interpreter.
#![cfg(not(test))]
#![deny(unsafe_code)]

#[allow(unsafe_code)]
mod calls;
mod changes;
mod functions;
mod log;
mod node;
mod session;
#[allow(unsafe_code)]
mod sql_text;
mod values;

/// The native part of Ringlite.
#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    const VERSION: &str = ringlite_bindings::VERSION;

    #[pymodule_export]
    use crate::calls::{check_process, end_block, sqlite_version};
    #[pymodule_export]
    use crate::changes::{Changes, wait_for_change};
    #[pymodule_export]
    use crate::log::{end_log, next_log_line, start_log};
    #[pymodule_export]
    use crate::node::{Node, free_addresses, init};
    #[pymodule_export]
    use crate::session::{Session, Statement};
    #[pymodule_export]
    use crate::sql_text::{complete_statement, tokens};
}
