//! Converts a [`ClientError`] to the server's original [`Error`].

use ringlite_protocol::FailureCode;
use ringlite_types::Error;
use rusqlite::ffi;

use super::{Client, ClientError};

/// A typed FAILURE. The client keeps the last one, because [`ClientError::Failure`] has no field
/// for the error.
#[derive(Debug)]
pub(super) struct TypedFailure {
    pub(super) code: u64,
    pub(super) message: String,
    pub(super) error: Error,
}

impl Client {
    /// Converts the error of this client's last failed request to the server's own error. A lost
    /// connection becomes [`Error::OutcomeUnknown`], and a request that was not sent for lack of a
    /// connection [`Error::NotLeader`].
    #[doc(hidden)]
    pub fn typed_error(&self, error: ClientError) -> Error {
        let (is_not_leader, is_unknown) = (error.is_not_leader(), error.is_outcome_unknown());
        match error {
            _ if is_unknown => Error::OutcomeUnknown,
            ClientError::Failure { code, message } => match self.server_error(code, &message) {
                // The node is starting, or the server is dqlite.
                Error::Sqlite { .. } if is_not_leader => Error::NotLeader { leader: None },
                error => error,
            },
            ClientError::SessionEnded => Error::NoDatabaseOpened,
            ClientError::NotConnected { .. } | ClientError::NoLeader { .. } => {
                Error::NotLeader { leader: None }
            }
            error if error.is_connection_lost() => Error::OutcomeUnknown,
            error => Error::misuse(ffi::SQLITE_ERROR, error.to_string()),
        }
    }

    /// Whether the server reports that the session has no open database.
    pub(super) fn is_session_end(&self, error: &ClientError) -> bool {
        matches!(error, ClientError::Failure { code, message }
            if *code == FailureCode::NotFound as u64
                && self.server_error(*code, message) == Error::NoDatabaseOpened)
    }

    fn server_error(&self, code: u64, message: &str) -> Error {
        match &self.last_failure {
            Some(last) if last.code == code && last.message == message => last.error.clone(),
            _ => Error::of_untyped(i32::try_from(code).unwrap_or(1), message.into()),
        }
    }
}
