//! The errors that callers receive.

use crate::config::NodeAddress;

/// The error of a statement or another request to a node.
///
/// ```
/// # use ringlite_replica as ringlite;
/// fn advice(error: &ringlite::Error) -> &'static str {
///     match error {
///         ringlite::Error::OutcomeUnknown => "check whether the write was committed",
///         _ if error.is_retryable() => "run the transaction again",
///         _ if error.is_unique_violation() => "choose another key",
///         _ => "report the error",
///     }
/// }
/// ```
///
/// An error which means that nothing was executed, such as [`Error::NotLeader`] or [`Error::Busy`],
/// applies to the whole request, so the request can be retried: see [`Error::is_retryable`]. A
/// script that has already committed something returns the error of the failed statement instead,
/// or [`Error::OutcomeUnknown`] if there is none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// SQLite returned an error.
    #[error("{message}")]
    Sqlite {
        /// The extended result code, such as 1555 for a duplicate primary key.
        code: i32,
        /// SQLite's message, or Ringlite's where SQLite's would mislead.
        message: String,
    },
    /// This node is not the leader. Nothing was committed, so it is safe to retry at the leader.
    #[error("not leader{}", named(leader.as_ref()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeAddress>,
    },
    /// The node was removed from its cluster, and no longer serves requests.
    #[error(
        "not leader: this node was removed from the cluster; ask one of its members, or start it \
             with an empty data directory and --join to make it a new one"
    )]
    Removed,
    /// The request may or may not have been committed. Either leadership was lost during the
    /// commit, or a script was aborted after part of it had committed. Check the data before
    /// retrying.
    #[error(
        "the outcome is unknown: leadership was lost, or the request was ended, after something of \
             it had been committed"
    )]
    OutcomeUnknown,
    /// A resource limit was reached. The request was not executed, and can be retried.
    #[error("busy: {what}{}", retry_advice(what))]
    Busy {
        /// A description of the limit.
        what: &'static str,
    },
    /// A read at the level `local` exceeded its staleness bound. On a spare, a bounded read always
    /// does.
    #[error("this node has not been up to date with a leader {}, and at most {limit_ms} ms was \
             asked for: read at another node", stale(*age_ms))]
    TooStale {
        /// The time since the node was up to date with a leader, in ms; `u64::MAX` if it never was.
        age_ms: u64,
        /// The requested bound, in ms.
        limit_ms: u64,
    },
    /// The session has no open database: it never opened one, or the node has lost leadership
    /// since.
    #[error("no database opened")]
    NoDatabaseOpened,
    /// The session's database was dropped or replaced. Its open transaction is rolled back.
    #[error("the database {name:?} was {how}; open it again to go on")]
    DatabaseGone {
        /// The database name.
        name: String,
        /// What happened to the database.
        how: &'static str,
    },
    /// The session already has an open database.
    #[error("a database for this connection is already open")]
    AlreadyOpen,
    /// The request is invalid in the session's current state.
    #[error("{what}")]
    Misuse {
        /// The problem and its remedy.
        what: String,
        /// The result code that client protocols report.
        code: i32,
    },
    /// The node is stopping or has stopped, and did not execute the request. The exception is a
    /// panic in the node, after which the request may have been committed.
    #[error("the node has stopped")]
    Stopped,
}

/// dqlite's result code for a request to a node that is not the leader.
pub const CODE_NOT_LEADER: i32 = 10 | (40 << 8);
/// The result code for an unknown outcome, an extended code of `SQLITE_ABORT`. dqlite's own code
/// (10506) is not used, because it makes Go's `database/sql` run the request up to three times,
/// even if it was committed.
pub const CODE_OUTCOME_UNKNOWN: i32 = 4 | (41 << 8);

/// The part of an extended result code that is SQLite's plain one.
const PRIMARY_CODE: i32 = 0xff;
const RESULT_TOO_LARGE: &str = "the result is larger than may be given at once: select fewer rows \
                                or columns in each query";

impl Error {
    /// The result code that client protocols report for this error.
    pub fn code(&self) -> i32 {
        match self {
            Self::Sqlite { code, .. } | Self::Misuse { code, .. } => *code,
            // Clients then look for the leader elsewhere.
            Self::NotLeader { .. } | Self::Removed | Self::Stopped => CODE_NOT_LEADER,
            Self::OutcomeUnknown => CODE_OUTCOME_UNKNOWN,
            Self::NoDatabaseOpened => rusqlite::ffi::SQLITE_NOTFOUND,
            Self::DatabaseGone { .. } => rusqlite::ffi::SQLITE_CANTOPEN,
            Self::Busy { .. } | Self::TooStale { .. } | Self::AlreadyOpen => {
                rusqlite::ffi::SQLITE_BUSY
            }
        }
    }

    /// Whether the request had no effect, and may succeed if retried. Within a transaction, roll
    /// back and retry the whole transaction.
    ///
    /// [`Error::OutcomeUnknown`] is not retryable, because a retry could apply a write twice.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader { .. } | Self::TooStale { .. } => true,
            Self::Busy { what } => *what != RESULT_TOO_LARGE,
            Self::Sqlite { code, .. } | Self::Misuse { code, .. } => {
                *code == rusqlite::ffi::SQLITE_ABORT_ROLLBACK
                    || *code & PRIMARY_CODE == rusqlite::ffi::SQLITE_BUSY
            }
            _ => false,
        }
    }

    /// Whether a `PRIMARY KEY` or `UNIQUE` constraint was violated.
    pub fn is_unique_violation(&self) -> bool {
        matches!(
            self.code(),
            rusqlite::ffi::SQLITE_CONSTRAINT_UNIQUE
                | rusqlite::ffi::SQLITE_CONSTRAINT_PRIMARYKEY
                | rusqlite::ffi::SQLITE_CONSTRAINT_ROWID
        )
    }

    /// Whether any constraint was violated: `UNIQUE`, `NOT NULL`, `CHECK`, a foreign key or a
    /// column type.
    pub fn is_constraint_violation(&self) -> bool {
        self.code() & PRIMARY_CODE == rusqlite::ffi::SQLITE_CONSTRAINT
    }
}

/// Constructors and predicates for the node's own use. Applications do not need them.
#[doc(hidden)]
impl Error {
    /// A client has asked for it.
    pub fn interrupted() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: "the statement was interrupted".into(),
        }
    }

    /// An operator has.
    pub fn stopped_by_operator() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: "an operator has stopped the transaction (ringlite cluster cancel), and it \
                      was rolled back"
                .into(),
        }
    }

    /// A request has waited for the write lock as long as it may.
    pub fn write_lock_held() -> Self {
        Self::Busy {
            what: "another transaction has held the database's write lock all the time",
        }
    }

    /// Whether it says that a statement was interrupted, of which nothing is left then.
    pub fn is_interrupt(&self) -> bool {
        matches!(self, Self::Sqlite { code, .. } if *code == rusqlite::ffi::SQLITE_INTERRUPT)
    }

    /// Whether it says that nothing of the request was done.
    pub(crate) fn denies_request(&self) -> bool {
        matches!(
            self,
            Self::NotLeader { .. }
                | Self::Removed
                | Self::Stopped
                | Self::Busy { .. }
                | Self::TooStale { .. }
                | Self::NoDatabaseOpened
                | Self::AlreadyOpen
        )
    }

    /// The rows that a statement returns which has written have more bytes than may be given at
    /// once.
    pub fn returned_too_much() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_TOOBIG,
            message:
                "the rows that the statement returns are larger than may be given at once; what it \
                      has written stays"
                    .into(),
        }
    }

    /// A result has more bytes than may be given at once.
    pub fn result_too_large() -> Self {
        Self::Busy {
            what: RESULT_TOO_LARGE,
        }
    }

    /// A reader has held its snapshot for longer than the node keeps old pages for it.
    pub fn snapshot_too_old() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_ABORT_ROLLBACK,
            message: "snapshot too old: this read has held its snapshot for longer than the limit \
                 that --read-timeout sets, and was ended so that old pages can be let go; run it \
                 again"
                .into(),
        }
    }

    /// The request does not fit; `code` is what the client protocols report.
    pub fn misuse(code: i32, what: impl Into<String>) -> Self {
        Self::Misuse {
            what: what.into(),
            code,
        }
    }
}

fn named(leader: Option<&NodeAddress>) -> String {
    leader.map_or_else(String::new, |at| format!(" (the leader is {at})"))
}

/// A result that is too large stays too large.
fn retry_advice(what: &str) -> &'static str {
    match what {
        RESULT_TOO_LARGE => "",
        _ => "; retry later",
    }
}

fn stale(age_ms: u64) -> String {
    match age_ms {
        u64::MAX => "yet".into(),
        age_ms => format!("for {age_ms} ms"),
    }
}

/// The result of a request to a node.
pub type Result<T> = std::result::Result<T, Error>;

#[cfg(test)]
mod tests {
    use rusqlite::ffi;

    use super::*;

    #[test]
    fn what_did_nothing_may_be_repeated_unless_it_would_fail_again() {
        let sqlite = |code| Error::Sqlite {
            code,
            message: String::new(),
        };
        for error in [
            Error::NotLeader { leader: None },
            Error::Busy { what: "too many" },
            sqlite(ffi::SQLITE_BUSY),
            sqlite(ffi::SQLITE_BUSY_SNAPSHOT),
            Error::snapshot_too_old(),
            Error::misuse(ffi::SQLITE_ABORT_ROLLBACK, "it was rolled back"),
        ] {
            assert!(error.is_retryable(), "{error:?}");
        }
        for error in [
            Error::OutcomeUnknown,
            Error::Stopped,
            Error::Removed,
            Error::result_too_large(),
            Error::interrupted(),
            sqlite(ffi::SQLITE_ERROR),
            sqlite(ffi::SQLITE_FULL),
        ] {
            assert!(!error.is_retryable(), "{error:?}");
        }
    }

    #[test]
    fn constraints_are_known_by_their_codes() {
        let violations = |code| {
            let message = String::new();
            let error = Error::Sqlite { code, message };
            (error.is_constraint_violation(), error.is_unique_violation())
        };
        assert_eq!(violations(ffi::SQLITE_CONSTRAINT_UNIQUE), (true, true));
        assert_eq!(violations(ffi::SQLITE_CONSTRAINT_PRIMARYKEY), (true, true));
        assert_eq!(violations(ffi::SQLITE_CONSTRAINT_ROWID), (true, true));
        assert_eq!(violations(ffi::SQLITE_CONSTRAINT_NOTNULL), (true, false));
        assert_eq!(violations(ffi::SQLITE_BUSY), (false, false));
    }
}
