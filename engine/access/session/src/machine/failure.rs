//! The outcome of one attempt of a request.

use ringlite_types::Error;
use rusqlite::ffi;

/// Why an attempt has no result.
#[derive(Debug)]
pub enum Failure {
    /// The attempt had no effect, and another node may serve the request.
    NotExecuted,
    /// The attempt may have committed.
    Unknown {
        /// Whether it was part of an open transaction, without which it must not run again.
        in_transaction: bool,
    },
    /// The request was not sent, because its session could not be opened.
    OpenFailed(Error),
    /// The request ends with this error.
    Final(Error),
}

/// The outcome of one attempt.
pub type Attempted<T> = Result<T, Failure>;

impl Failure {
    /// Classifies the error of opening a session. That is idempotent, so it is retried whatever its
    /// outcome was.
    pub fn of_open(error: Error) -> Self {
        match error {
            Error::NotLeader { .. } | Error::OutcomeUnknown | Error::NoDatabaseOpened => {
                Self::NotExecuted
            }
            error => Self::OpenFailed(error),
        }
    }

    /// The meaning of this failure if an earlier attempt may have committed. An error that precedes
    /// the lookup of the write id must not reach the caller, who would assume that nothing was
    /// committed.
    #[must_use]
    pub fn of_retry(self) -> Self {
        match self {
            Self::OpenFailed(error) | Self::Final(error) if is_busy(&error) => Self::NotExecuted,
            Self::Final(error) if is_result_of_statement(&error) => Self::Final(error),
            Self::OpenFailed(_) | Self::Final(_) => Self::Final(Error::OutcomeUnknown),
            Self::NotExecuted | Self::Unknown { .. } => self,
        }
    }
}

/// Classifies the error of a request outside a transaction.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::NotLeader { .. } => Self::NotExecuted,
            Error::OutcomeUnknown => Self::Unknown {
                in_transaction: false,
            },
            error => Self::Final(error),
        }
    }
}

/// Checks the code, because the refusal of a node with too many clients is not a typed error.
fn is_busy(error: &Error) -> bool {
    error.is_retryable() && error.code() & 0xff == ffi::SQLITE_BUSY
}

fn is_result_of_statement(error: &Error) -> bool {
    let is_of_sql = matches!(
        error,
        Error::Sqlite { .. } | Error::Misuse { .. } | Error::ResultLost
    );
    is_of_sql && !matches!(error.code(), ffi::SQLITE_AUTH | ffi::SQLITE_NOTFOUND)
}
