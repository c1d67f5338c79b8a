//! Errors, classified by how the caller should handle them.

use ringlite_node::startup::NodeError;
use rusqlite::ffi;

/// The category of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The statement is invalid or failed.
    Sql,
    /// A constraint was violated.
    Constraint,
    /// The call had no effect, and the transaction may succeed if it is retried.
    Retry,
    /// The write may or may not have been committed.
    OutcomeUnknown,
    /// The statement was interrupted.
    Interrupted,
    /// The node has stopped, or was removed from its cluster.
    Stopped,
    /// Invalid use of the API.
    Misuse,
    /// The node failed to start, or stopped after a fatal error.
    Node,
}

/// The error of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The category.
    pub kind: ErrorKind,
    /// SQLite's extended result code.
    pub code: i32,
    /// A human-readable description.
    pub message: String,
}

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Creates an error for invalid use of the API.
    pub fn misuse(message: impl Into<String>) -> Self {
        Self {
            kind: ErrorKind::Misuse,
            code: ffi::SQLITE_MISUSE,
            message: message.into(),
        }
    }

    /// Creates an error for a failure of the node or of a system resource.
    pub fn of_node(message: impl Into<String>) -> Self {
        Self {
            kind: ErrorKind::Node,
            code: ffi::SQLITE_ERROR,
            message: message.into(),
        }
    }
}

impl From<ringlite_types::Error> for Error {
    fn from(error: ringlite_types::Error) -> Self {
        let error = match error {
            // `SQLITE_BUSY` would make callers retry it.
            ringlite_types::Error::Busy { .. } if !error.is_retryable() => {
                ringlite_types::Error::Sqlite {
                    code: ffi::SQLITE_TOOBIG,
                    message:
                        "the result is larger than 64 MiB, or than --memory allows: read it in \
                          parts, with LIMIT"
                            .into(),
                }
            }
            error => error,
        };
        let code = error.code();
        let kind = match &error {
            // Both warn against retrying a write.
            ringlite_types::Error::OutcomeUnknown | ringlite_types::Error::ResultLost => {
                ErrorKind::OutcomeUnknown
            }
            ringlite_types::Error::Stopped | ringlite_types::Error::Removed => ErrorKind::Stopped,
            _ if error.is_retryable() => ErrorKind::Retry,
            _ if error.is_constraint_violation() => ErrorKind::Constraint,
            _ if code == ffi::SQLITE_INTERRUPT => ErrorKind::Interrupted,
            _ if code == ffi::SQLITE_MISUSE => ErrorKind::Misuse,
            _ => ErrorKind::Sql,
        };
        let message = match &error {
            // These callers do not choose a node, so "not leader" would not help them.
            ringlite_types::Error::NotLeader { .. } => {
                "the leader has changed, or there is none, and nothing was committed: run the \
                 transaction again, and check that a majority of the nodes is running"
                    .into()
            }
            _ => error.to_string(),
        };
        Self {
            kind,
            code,
            message,
        }
    }
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Self {
        let message = error.to_string();
        match error {
            NodeError::Settings { .. } => Self::misuse(message),
            NodeError::NoLeader { .. } => Self {
                kind: ErrorKind::Retry,
                code: ringlite_types::CODE_NOT_LEADER,
                message,
            },
            _ => Self::of_node(message),
        }
    }
}
