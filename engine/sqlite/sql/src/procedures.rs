//! Runs an application's procedure as one transaction on a borrowed connection.

use std::fmt;

use ringlite_types::{CODE_NO_PROCEDURE, Error, Reply, Result, WriteId};
use rusqlite::ffi;

use crate::borrowed_connection::BorrowedConnection;
use crate::direct::Direct;

/// The procedures of a node.
pub trait Procedures: fmt::Debug + Send + Sync {
    /// Whether there is one of this name.
    fn has(&self, name: &str) -> bool;

    /// Runs one in an open transaction. It must not panic.
    ///
    /// # Errors
    /// The transaction is rolled back, and the caller gets the error.
    fn run(&self, name: &str, transaction: &Direct, input: &[u8]) -> Result<Output>;
}

/// What a procedure has returned.
#[derive(Debug)]
pub struct Output {
    /// The encoded result, of at most [`ringlite_types::OUTPUT_BYTES_MAX`].
    pub bytes: Vec<u8>,
    /// False for the application's own error, which rolls the transaction back.
    pub commits: bool,
}

impl BorrowedConnection {
    /// Runs `procedure`, and returns the connection with the reply to its call. The commit records
    /// that reply for the write `id`.
    pub fn call(self, id: Option<WriteId>, procedure: impl FnOnce(&Direct) -> Result<Output>) {
        let output = (self.direct().begin(None)).and_then(|()| procedure(self.direct()));
        let commits = output.as_ref().is_ok_and(|output| output.commits);
        let reply = output.map(|output| Reply::output(output.bytes));
        self.finish(reply.map_err(of_procedure), commits, id);
    }
}

/// Other kinds of errors describe the fate of the request itself, and would make its sender retry
/// it, or believe that it has committed. A procedure can get them only from another call.
fn of_procedure(error: Error) -> Error {
    match error {
        Error::Sqlite { .. } | Error::Misuse { .. } | Error::Busy { .. }
            if error.code() != CODE_NO_PROCEDURE =>
        {
            error
        }
        other => Error::misuse(
            ffi::SQLITE_ERROR,
            format!("the procedure was rolled back, because a call in it has failed: {other}"),
        ),
    }
}
