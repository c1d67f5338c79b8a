//! What can go wrong with a statement, as its caller sees it.

use crate::config::NodeAddress;

/// Why a statement, or any other request to a node, did not succeed.
///
/// An error that says that nothing was done, such as [`Error::NotLeader`] or [`Error::Busy`], is
/// right for the whole request, which may be repeated. If a script has committed something before
/// its end, its client is told the error of the statement that failed, or [`Error::OutcomeUnknown`]
/// if there is none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// SQLite refused it. `code` is the extended result code.
    #[error("{message}")]
    Sqlite {
        /// Extended result code, such as 1555 for a primary key that exists already.
        code: i32,
        /// SQLite's own text, or ours where SQLite's would mislead.
        message: String,
    },
    /// This node does not lead. Nothing was committed, so that a retry at the leader is safe.
    #[error("not leader{}", named(leader.as_ref()))]
    NotLeader {
        /// Who leads, where it is known.
        leader: Option<NodeAddress>,
    },
    /// The node was removed from its cluster and serves no longer.
    #[error(
        "not leader: this node was removed from the cluster; ask one of its members, or start it \
             with an empty data directory and --join to make it a new one"
    )]
    Removed,
    /// The request was ended after something of it had been committed here: because leadership was
    /// lost, and then the next leader may still commit it or not, or because the rest of a script
    /// could not go on. Only a look at the data tells.
    #[error(
        "the outcome is unknown: leadership was lost, or the request was ended, after something of \
             it had been committed"
    )]
    OutcomeUnknown,
    /// A named bound was reached; the request did nothing and may be repeated.
    #[error("busy: {what}{}", retry_advice(what))]
    Busy {
        /// Which bound, in words.
        what: &'static str,
    },
    /// A read at level `local` with a bound on its staleness: this node has not been up to date
    /// with a leader for longer. A spare never is.
    #[error("this node has not been up to date with a leader {}, and at most {limit_ms} ms was \
             asked for: read at another node", stale(*age_ms))]
    TooStale {
        /// For how long, in ms; `u64::MAX` for never.
        age_ms: u64,
        /// How long was allowed, in ms.
        limit_ms: u64,
    },
    /// The session has no database open, because it never opened one or because this node has
    /// lost its leadership since.
    #[error("no database opened")]
    NoDatabaseOpened,
    /// The session's database has ended under it. Its open transaction is rolled back.
    #[error("the database {name:?} was {how}; open it again to go on")]
    DatabaseGone {
        /// Its name.
        name: String,
        /// What became of it.
        how: &'static str,
    },
    /// The session has a database open already.
    #[error("a database for this connection is already open")]
    AlreadyOpen,
    /// The request does not fit the session's state, for instance no database is open.
    #[error("{what}")]
    Misuse {
        /// What does not fit and what to do.
        what: String,
        /// The result code the client protocols report for it.
        code: i32,
    },
    /// The node stops or has stopped, and has done nothing of the request. (Only if it has
    /// panicked, which is a bug, may something have been committed.)
    #[error("the node has stopped")]
    Stopped,
}

/// dqlite's code for a request at a node that does not lead.
pub const CODE_NOT_LEADER: i32 = 10 | (40 << 8);
/// The code for a request whose outcome is unknown, an extended one of `SQLITE_ABORT`. After
/// dqlite's own code for it (10506) Go's `database/sql` runs the request again, up to three times
/// in all, whatever was committed.
pub const CODE_OUTCOME_UNKNOWN: i32 = 4 | (41 << 8);

/// The part of an extended result code that is SQLite's plain one.
const PRIMARY_CODE: i32 = 0xff;
const RESULT_TOO_LARGE: &str = "the result is larger than may be given at once: select fewer rows \
                                or columns in each query";

impl Error {
    /// The code that the client protocols carry for it.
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

    /// Whether nothing was done, and the same may succeed at a later try. Of a transaction nothing
    /// is left then, or what is left has to be rolled back: it is to be run again as a whole.
    ///
    /// [`Error::OutcomeUnknown`] is none of these: to repeat a write after it may do it twice.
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

    /// Whether a row has a key, or values that have to be unique, which another row has already.
    pub fn is_unique_violation(&self) -> bool {
        matches!(
            self.code(),
            rusqlite::ffi::SQLITE_CONSTRAINT_UNIQUE
                | rusqlite::ffi::SQLITE_CONSTRAINT_PRIMARYKEY
                | rusqlite::ffi::SQLITE_CONSTRAINT_ROWID
        )
    }

    /// Whether a row breaks a constraint of its table: `UNIQUE`, `NOT NULL`, `CHECK`, a foreign key
    /// or the type of a column.
    pub fn is_constraint_violation(&self) -> bool {
        self.code() & PRIMARY_CODE == rusqlite::ffi::SQLITE_CONSTRAINT
    }
}

/// What a node's own code makes errors with, and asks of them. Programs hear errors and make none.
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
