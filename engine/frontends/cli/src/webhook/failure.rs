//! The errors of the webhook on this node.

use std::io;

use ringlite_types::{Error, ErrorKind};
use rusqlite::ErrorCode;

pub(super) type Result<T> = std::result::Result<T, Failure>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Node(#[from] Error),
    #[error("cannot write to the data directory: {0}")]
    File(#[from] io::Error),
    #[error("cannot use webhook/mirror.db in the data directory: {0}")]
    Mirror(#[from] rusqlite::Error),
    /// The leadership has ended, or the database was replaced.
    #[error("the delivery was interrupted")]
    Interrupted,
}

impl Failure {
    /// Whether starting again from the stored state deals with it.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Node(Error::Stopped) | Self::Interrupted => true,
            Self::Node(error) => error.is_retryable() || error.kind() == ErrorKind::CursorExpired,
            Self::File(_) | Self::Mirror(_) => false,
        }
    }

    pub(super) fn is_corrupt_mirror(&self) -> bool {
        let Self::Mirror(error) = self else {
            return false;
        };
        let codes = [ErrorCode::DatabaseCorrupt, ErrorCode::NotADatabase];
        // Any other kind of error means that a stored value has the wrong type.
        (error.sqlite_error_code()).is_none_or(|code| codes.contains(&code))
    }
}
