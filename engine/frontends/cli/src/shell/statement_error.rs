//! The failures of the shell's statements.

use std::io;

use ringlite_types::{CODE_STATE_LOST, Error};
use ringlite_wire::ClientError;

/// Why a statement has not done what it should.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StatementError {
    /// The statement failed, or its result was lost.
    #[error(transparent)]
    Failed(ClientError),
    /// The transaction that it was in is gone.
    #[error("the transaction was rolled back{advice} ({0})", advice = advice_after_rollback(.0))]
    RolledBack(#[source] ClientError),
    /// The statement may have been committed, or not.
    #[error(
        "the connection was lost while the statement ran: its outcome is unknown, check the data \
         before running it again ({0})"
    )]
    OutcomeUnknown(#[source] ClientError),
    /// Rows had been printed when the connection was lost.
    #[error("the connection was lost while receiving the result: it is incomplete ({0})")]
    Incomplete(#[source] ClientError),
    /// Ctrl-c has come between two statements.
    #[error("interrupted")]
    Stopped,
    /// The result cannot be printed.
    #[error("cannot write the result: {0}")]
    Output(#[source] io::Error),
}

impl From<io::Error> for StatementError {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

impl StatementError {
    /// Whether SQLite has rejected a statement, and its transaction is still open.
    pub(crate) fn is_of_statement(&self) -> bool {
        matches!(self, Self::Failed(error) if !is_interrupt(error) && !is_loss(error))
    }
}

/// For a request whose failure does not matter, unless it reports the loss of the transaction. That
/// is reported only once, and the user's next statement would autocommit.
pub(crate) fn unless_rolled_back<T>(
    result: Result<T, StatementError>,
) -> Result<Option<T>, StatementError> {
    match result {
        Err(loss @ StatementError::RolledBack(_)) => Err(loss),
        result => Ok(result.ok()),
    }
}

/// A transaction that has violated a constraint would do so again.
fn advice_after_rollback(cause: &ClientError) -> &'static str {
    let constraint = rusqlite::ffi::SQLITE_CONSTRAINT as u64;
    match cause {
        ClientError::Failure { code, .. } if code & 0xff == constraint => "",
        _ => ", start it again",
    }
}

/// Whether the statement has not run, because state of an earlier session is lost.
fn is_loss(error: &ClientError) -> bool {
    let codes = [rusqlite::ffi::SQLITE_ABORT, CODE_STATE_LOST].map(|code| code as u64);
    matches!(error, ClientError::Failure { code, .. } if codes.contains(code))
}

fn is_interrupt(error: &ClientError) -> bool {
    let interrupted = rusqlite::ffi::SQLITE_INTERRUPT as u64;
    matches!(error, ClientError::Failure { code, .. } if *code == interrupted)
}

/// An error in the form in which a server reports it.
pub(super) fn failure(error: &Error) -> ClientError {
    let advice = match error.code() {
        CODE_STATE_LOST => " (.reset resets the session)",
        _ => "",
    };
    ClientError::Failure {
        code: error.code().unsigned_abs().into(),
        message: format!("{error}{advice}"),
    }
}
