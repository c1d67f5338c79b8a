//! Ringlite's errors, as sqlx's `Error::Database`.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;

use ringlite_types::Error;
use rusqlite::ffi;
use sqlx_core::error::{DatabaseError, ErrorKind};

/// An error of SQLite or of the cluster. Its code is SQLite's extended result code.
#[derive(Debug)]
pub struct RingliteError {
    error: Error,
    message: String,
}

impl RingliteError {
    /// The typed error, which is `ringlite::Error`.
    pub fn inner(&self) -> &Error {
        &self.error
    }

    /// Whether the failed transaction committed nothing, and running it again may succeed.
    pub fn is_retryable(&self) -> bool {
        self.error.is_retryable()
    }

    /// The Ringlite error within an error of sqlx, if there is one.
    pub fn of(error: &sqlx_core::Error) -> Option<&Self> {
        error.as_database_error()?.try_downcast_ref()
    }
}

pub(crate) fn database_error(error: Error) -> sqlx_core::Error {
    let message = error.to_string();
    RingliteError { error, message }.into()
}

impl fmt::Display for RingliteError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "(code: {}) {}", self.error.code(), self.message)
    }
}

impl StdError for RingliteError {}

impl DatabaseError for RingliteError {
    fn message(&self) -> &str {
        &self.message
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        Some(self.error.code().to_string().into())
    }

    fn as_error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn StdError + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn StdError + Send + Sync + 'static> {
        self
    }

    fn kind(&self) -> ErrorKind {
        match self.error.code() {
            _ if self.error.is_unique_violation() => ErrorKind::UniqueViolation,
            ffi::SQLITE_CONSTRAINT_FOREIGNKEY => ErrorKind::ForeignKeyViolation,
            ffi::SQLITE_CONSTRAINT_NOTNULL => ErrorKind::NotNullViolation,
            ffi::SQLITE_CONSTRAINT_CHECK => ErrorKind::CheckViolation,
            _ => ErrorKind::Other,
        }
    }
}

pub(crate) fn is_retryable(error: &sqlx_core::Error) -> bool {
    RingliteError::of(error).is_some_and(RingliteError::is_retryable)
}

pub(crate) fn is_not_leader(error: &sqlx_core::Error) -> bool {
    RingliteError::of(error).is_some_and(|it| matches!(it.error, Error::NotLeader { .. }))
}
