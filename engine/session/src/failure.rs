//! The outcome of one attempt of a request.

use ringlite_replica::Error;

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
    /// The request ends with this error.
    Final(Error),
}

/// The outcome of one attempt.
pub type Attempted<T> = Result<T, Failure>;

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
