//! Errors with the codes of libSQL's clients.

use std::borrow::Cow;

use hyper::StatusCode;
use ringlite_sql::memory::Exhausted;
use ringlite_types::{Error, ErrorKind};
use rusqlite::ffi;
use serde_json::json;

use crate::requests::{name_error, status_of};
use crate::responses::{Response, build_response};
use crate::results::message_of;

/// SQLite's primary result codes, from 1.
const PRIMARY_CODES: &str = "ERROR INTERNAL PERM ABORT BUSY LOCKED NOMEM READONLY INTERRUPT IOERR \
    CORRUPT NOTFOUND FULL CANTOPEN PROTOCOL EMPTY SCHEMA TOOBIG CONSTRAINT MISMATCH MISUSE NOLFS \
    AUTH FORMAT RANGE NOTADB";
/// The extended codes of `SQLITE_CONSTRAINT`, from 1.
const CONSTRAINT_CODES: &str = "CHECK COMMITHOOK FOREIGNKEY FUNCTION NOTNULL PRIMARYKEY TRIGGER \
    UNIQUE VTAB ROWID PINNED DATATYPE";

/// The error of a statement, or of a whole request.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    pub(super) code: Cow<'static, str>,
    pub(super) extended_code: Option<String>,
    pub(super) message: Cow<'static, str>,
    /// For a whole request.
    status: StatusCode,
    kind: ErrorKind,
}

impl Problem {
    pub(super) fn new(code: &'static str, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code: code.into(),
            extended_code: None,
            message: message.into(),
            status: StatusCode::BAD_REQUEST,
            kind: ErrorKind::Misuse,
        }
    }

    /// The request does not follow the protocol.
    pub(super) fn of_request(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new("PROTOCOL_ERROR", message)
    }

    pub(super) fn unknown_path() -> Self {
        let message = "no such path: Hrana is served as JSON at v2/pipeline, v3/pipeline and \
                       v3/cursor, below / or /hrana/NAME/";
        Self {
            status: StatusCode::NOT_FOUND,
            ..Self::of_request(message)
        }
    }

    pub(super) fn unauthorized() -> Self {
        let message = "the token is missing or wrong: it must be USER:PASSWORD";
        Self {
            status: StatusCode::UNAUTHORIZED,
            ..Error::misuse(ffi::SQLITE_AUTH, message).into()
        }
    }

    /// Go's `database/sql` retries after this code, so it is only for what had no effect.
    pub(super) fn stream_expired() -> Self {
        let message = "the stream has ended, because it was idle, the leader has changed, or the \
                       connection to the leader broke. This request had no effect: retry the \
                       transaction, unless its COMMIT was sent";
        Self::new("STREAM_EXPIRED", message)
    }

    pub(super) fn transaction_aborted() -> Self {
        let message = "an earlier error has aborted the transaction: send ROLLBACK, unless this \
                       was its COMMIT, and retry it";
        Self::new("SQLITE_ABORT", message)
    }

    pub(super) fn begin_failed() -> Self {
        let message =
            "the statement was not run, because its BEGIN has failed: retry the transaction";
        Self::new("SQLITE_ABORT", message)
    }

    pub(super) fn baton_reused() -> Self {
        Self::new(
            "BATON_REUSED",
            "the baton was already used: send that of the last response",
        )
    }

    pub(super) fn key_has_no_effect() -> Self {
        Self::of_request(
            "Idempotency-Key needs a pipeline without a baton that has one statement or one \
             transactional batch, and then `close`. The batch may contain only queries, writes of \
             rows, CREATE, ALTER and DROP: send that, or omit the header",
        )
    }

    pub(super) fn too_many_streams() -> Self {
        let message = "too many open streams: close finished transactions, and retry";
        Self {
            status: StatusCode::SERVICE_UNAVAILABLE,
            kind: ErrorKind::Busy,
            ..Self::new("SQLITE_BUSY", message)
        }
    }

    pub(super) fn is_out_of_memory(&self) -> bool {
        &*self.code == "SQLITE_NOMEM"
    }

    /// The error of a script that may have committed a part, which a retry would repeat.
    pub(super) fn after_commit(self) -> Self {
        let retryable = [
            "NOT_LEADER",
            "STREAM_EXPIRED",
            "SQLITE_BUSY",
            "SQLITE_ABORT",
            "SQLITE_NOMEM",
        ];
        if !retryable.contains(&&*self.code) {
            return self;
        }
        let message = format!(
            "part of the script may have been committed, so check the data before you run it \
             again; a later statement failed with {}",
            self.code
        );
        Self {
            message: message.into(),
            ..Error::OutcomeUnknown.into()
        }
    }

    /// The response to a request that has failed as a whole.
    pub(super) fn response(&self) -> Response {
        let body = json!({"message": self.message, "error": self.message, "code": self.code});
        // JavaScript's client rejects a content type with a charset.
        let mut response = build_response(self.status, "application/json", body.to_string());
        name_error(&mut response, self.kind);
        response
    }
}

/// The name with this number in a list that starts at 1.
fn name(names: &'static str, number: i32) -> Option<&'static str> {
    let mut numbered = (1..).zip(names.split(' '));
    numbered.find_map(|(at, name)| (at == number).then_some(name))
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        use ErrorKind::{NotLeader, OutcomeUnknown, Removed, ResultLost, Stopped};
        let (kind, primary) = (error.kind(), error.code() & 0xff);
        let code = match kind {
            NotLeader | OutcomeUnknown | Removed | ResultLost | Stopped => {
                kind.name().to_ascii_uppercase()
            }
            _ => format!("SQLITE_{}", name(PRIMARY_CODES, primary).unwrap_or("ERROR")),
        };
        let constraint = name(CONSTRAINT_CODES, error.code() >> 8);
        let constraint = constraint.filter(|_| primary == ffi::SQLITE_CONSTRAINT);
        let status = status_of(&error);
        Self {
            extended_code: constraint.map(|name| format!("{code}_{name}")),
            code: code.into(),
            message: message_of(error).into(),
            status,
            kind,
        }
    }
}

impl From<Exhausted> for Problem {
    fn from(exhausted: Exhausted) -> Self {
        Error::from(exhausted).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_the_names_of_sqlite() {
        for (code, primary, extended) in [
            (ffi::SQLITE_BUSY_SNAPSHOT, "SQLITE_BUSY", None),
            (ffi::SQLITE_NOTADB, "SQLITE_NOTADB", None),
            (
                ffi::SQLITE_CONSTRAINT_UNIQUE,
                "SQLITE_CONSTRAINT",
                Some("UNIQUE"),
            ),
            (
                ffi::SQLITE_CONSTRAINT_DATATYPE,
                "SQLITE_CONSTRAINT",
                Some("DATATYPE"),
            ),
        ] {
            let problem = Problem::from(Error::misuse(code, ""));
            let extended = extended.map(|name| format!("{primary}_{name}"));
            assert_eq!((&*problem.code, problem.extended_code), (primary, extended));
        }
        assert_eq!(Problem::from(Error::OutcomeUnknown).code, "OUTCOME_UNKNOWN");
    }
}
