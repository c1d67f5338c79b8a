//! Errors, sorted by what their caller does next.

use ringlite::NodeError;
use ringlite::rusqlite::ffi;

/// What a caller does about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The statement is wrong, or cannot be done.
    Sql,
    /// A row breaks a constraint.
    Constraint,
    /// Nothing was done, and the same transaction may succeed later.
    Retry,
    /// It may be committed or not.
    OutcomeUnknown,
    /// Somebody has stopped the statement.
    Interrupted,
    /// The node serves no longer.
    Stopped,
    /// The call itself is wrong.
    Misuse,
    /// The node cannot start, or could not go on.
    Node,
}

/// Why a call has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// What to do about it.
    pub kind: ErrorKind,
    /// SQLite's extended result code.
    pub code: i32,
    /// What has happened, in words.
    pub message: String,
}

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// The call itself is wrong.
    pub fn misuse(message: impl Into<String>) -> Self {
        Self {
            kind: ErrorKind::Misuse,
            code: ffi::SQLITE_MISUSE,
            message: message.into(),
        }
    }

    /// The node, or what it needs of the machine, has failed.
    pub fn of_node(message: impl Into<String>) -> Self {
        Self {
            kind: ErrorKind::Node,
            code: ffi::SQLITE_ERROR,
            message: message.into(),
        }
    }
}

impl From<ringlite::Error> for Error {
    fn from(error: ringlite::Error) -> Self {
        let error = match error {
            // `SQLITE_BUSY` would make callers retry it.
            ringlite::Error::Busy { .. } if !error.is_retryable() => ringlite::Error::Sqlite {
                code: ffi::SQLITE_TOOBIG,
                message: "the result is larger than 64 MiB: read it in parts, with LIMIT".into(),
            },
            error => error,
        };
        let code = error.code();
        let kind = match &error {
            // Released programs know no other kind that warns against repeating a write.
            ringlite::Error::OutcomeUnknown | ringlite::Error::ResultLost => {
                ErrorKind::OutcomeUnknown
            }
            ringlite::Error::Stopped | ringlite::Error::Removed => ErrorKind::Stopped,
            _ if error.is_retryable() => ErrorKind::Retry,
            _ if error.is_constraint_violation() => ErrorKind::Constraint,
            _ if code == ffi::SQLITE_INTERRUPT => ErrorKind::Interrupted,
            _ if code == ffi::SQLITE_MISUSE => ErrorKind::Misuse,
            _ => ErrorKind::Sql,
        };
        let message = match &error {
            // These callers do not choose a node, so that "not leader" would tell them nothing.
            ringlite::Error::NotLeader { .. } => {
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
                code: ringlite::CODE_NOT_LEADER,
                message,
            },
            _ => Self::of_node(message),
        }
    }
}
