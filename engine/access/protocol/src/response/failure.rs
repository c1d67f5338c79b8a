//! Typed failures: a FAILURE that also carries the server's [`Error`].
//!
//! A client announces them in a request header ([`FrameHeader::announce_typed_errors`]). The
//! response then has the schema [`SCHEMA`], and these fields after the code and the message:
//!
//! ```text
//! u32   the number of the ErrorKind
//! u32   the number of the BusyReason, or 0
//! u64   the result code (Sqlite, Misuse), the leader's id, or the age in ms (TooStale)
//! u64   the staleness bound in ms
//! text  the leader's address, or the name of the database
//! ```
//!
//! [`FrameHeader::announce_typed_errors`]: super::FrameHeader::announce_typed_errors

use ringlite_types::{BusyReason, Error, ErrorKind, NodeAddress, NodeId};

use super::{BodyReader, Response, WireError, put_text, put_u32, put_u64};

/// The schema of a typed FAILURE. As with types, values from 0x80 are Ringlite's.
const SCHEMA: u8 = 0x80;

impl From<Error> for Response {
    fn from(error: Error) -> Self {
        Self::TypedFailure {
            code: u64::try_from(error.code()).unwrap_or(1),
            message: error.to_string(),
            error: Box::new(error),
        }
    }
}

impl Response {
    /// The form of this response for a client that has not announced typed errors.
    #[doc(hidden)]
    pub fn untyped(self) -> Self {
        match self {
            Self::TypedFailure { code, message, .. } => Self::Failure { code, message },
            other => other,
        }
    }
}

/// Writes the body of a typed FAILURE and returns its schema.
pub(super) fn put(out: &mut Vec<u8>, code: u64, message: &str, error: &Error) -> u8 {
    let (reason, first, second, text) = match error {
        Error::Sqlite { code, .. } | Error::Misuse { code, .. } => {
            (0, u64::from(code.cast_unsigned()), 0, "")
        }
        Error::NotLeader { leader: Some(at) } => (0, at.id.0, 0, &*at.address),
        Error::Busy { what } => (BusyReason::from_text(what).number(), 0, 0, ""),
        Error::TooStale { age_ms, limit_ms } => (0, *age_ms, *limit_ms, ""),
        Error::DatabaseGone { name, .. } => (0, 0, 0, &**name),
        _ => (0, 0, 0, ""),
    };
    put_u64(out, code);
    put_text(out, message);
    put_u32(out, error.kind().number());
    put_u32(out, reason);
    put_u64(out, first);
    put_u64(out, second);
    put_text(out, text);
    SCHEMA
}

/// Reads the body of a FAILURE, typed or not.
pub(super) fn read(reader: &mut BodyReader<'_>, schema: u8) -> Result<Response, WireError> {
    let code = reader.u64("the failure code")?;
    // A message that is not UTF-8 must not hide the failure.
    let message = String::from_utf8_lossy(reader.text_bytes("the failure message")?).into_owned();
    if schema != SCHEMA {
        return Ok(Response::Failure { code, message });
    }
    let error = Box::new(read_error(reader, code, &message)?);
    Ok(Response::TypedFailure {
        code,
        message,
        error,
    })
}

/// Reads the error that follows a FAILURE's code and message. A kind from a later version becomes
/// an [`Error::Sqlite`] with that code and message.
fn read_error(reader: &mut BodyReader<'_>, code: u64, message: &str) -> Result<Error, WireError> {
    let kind = ErrorKind::from_number(reader.u32("the error kind")?);
    let reason = BusyReason::from_number(reader.u32("the error reason")?);
    let first = reader.u64("the error details")?;
    let second = reader.u64("the error details")?;
    let text = reader.text("the error details")?;
    let result_code = |code| u32::try_from(code).map_or(1, u32::cast_signed);
    let sqlite = |code| Error::Sqlite {
        code: result_code(code),
        message: message.into(),
    };
    Ok(match kind {
        Some(ErrorKind::Sqlite | ErrorKind::SnapshotTooOld | ErrorKind::StatementTimeout) => {
            sqlite(first)
        }
        Some(ErrorKind::Misuse | ErrorKind::CursorExpired) => {
            Error::misuse(result_code(first), message)
        }
        Some(ErrorKind::NotLeader) => Error::NotLeader {
            leader: (!text.is_empty()).then(|| NodeAddress {
                id: NodeId(first),
                address: text.into(),
            }),
        },
        Some(ErrorKind::Removed) => Error::Removed,
        Some(ErrorKind::Stopped) => Error::Stopped,
        Some(ErrorKind::OutcomeUnknown) => Error::OutcomeUnknown,
        Some(ErrorKind::ResultLost) => Error::ResultLost,
        Some(ErrorKind::LeaderRequired) => Error::LeaderRequired,
        Some(ErrorKind::Busy) => Error::busy(reason.unwrap_or(BusyReason::Other)),
        Some(ErrorKind::WriteLockTimeout) => Error::busy(reason.unwrap_or(BusyReason::WriteLock)),
        Some(ErrorKind::ResultTooLarge) => Error::result_too_large(),
        Some(ErrorKind::TooStale) => Error::TooStale {
            age_ms: first,
            limit_ms: second,
        },
        Some(ErrorKind::NoDatabaseOpened) => Error::NoDatabaseOpened,
        Some(ErrorKind::AlreadyOpen) => Error::AlreadyOpen,
        Some(ErrorKind::DatabaseDropped) => Error::database_dropped(text),
        Some(ErrorKind::DatabaseReplaced) => Error::database_replaced(text),
        _ => sqlite(code),
    })
}
