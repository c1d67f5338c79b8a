//! The errors that callers receive.

mod kind;

pub use kind::{BusyReason, ErrorKind};

use crate::NodeAddress;

/// The error of a statement or another request to a node.
///
/// ```
/// # use ringlite_types as ringlite;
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
        "not leader: this node was removed from the cluster; connect to a current member, or \
         start this node with an empty data directory and --join to add it again"
    )]
    Removed,
    /// The request may or may not have been committed. Either leadership was lost during the
    /// commit, or a script was aborted after part of it had committed. Check the data before
    /// retrying.
    #[error(
        "the outcome is unknown: leadership was lost, or the request was aborted, and it may have \
         been committed; check the data before retrying"
    )]
    OutcomeUnknown,
    /// The request was committed, but its rows were lost in a failover. Do not retry it.
    #[error(
        "the request was committed, but its result is no longer available; do not retry it, query \
         the data instead"
    )]
    ResultLost,
    /// A resource limit was reached. The request was not executed, and can be retried.
    #[error("busy: {what}{}", retry_advice(what))]
    Busy {
        /// A description of the limit.
        what: &'static str,
    },
    /// A read at the level `local` exceeded its staleness bound. On a spare, a bounded read always
    /// does.
    #[error("this node has not been up to date with a leader {}, and the staleness bound is \
             {limit_ms} ms: read from another node", stale(*age_ms))]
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
    #[error("the database {name:?} was {how}; open it again to continue")]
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
    /// The call works only on the leader, and cannot be forwarded. It had no effect.
    #[error(
        "only the leader has the SQLite connection, and only without attached databases: use the \
         methods of the transaction, or run this on the leader"
    )]
    LeaderRequired,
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
/// The result code for a lost result, also an extended code of `SQLITE_ABORT`.
const CODE_RESULT_LOST: i32 = 4 | (42 << 8);
/// The result code of a session that has lost its temporary objects or attached databases, and
/// fails until it is reset. It is an extended code of `SQLITE_ABORT` too.
pub const CODE_STATE_LOST: i32 = 4 | (43 << 8);
/// The result code of a call that the leader has not run, because it lacks the procedure. It is an
/// extended code of `SQLITE_ERROR`.
pub const CODE_NO_PROCEDURE: i32 = 1 | (44 << 8);
/// The result code of a statement in a batch that has not changed the required number of rows. It
/// is an extended code of `SQLITE_CONSTRAINT`.
pub const CODE_CHANGES_DIFFER: i32 = 19 | (45 << 8);

/// The mask for the primary result code within an extended one.
const PRIMARY_CODE: i32 = 0xff;

/// A value of `how` in [`Error::DatabaseGone`].
pub const DROPPED: &str = "dropped";
/// The other one.
pub const REPLACED: &str = "replaced by a restored file";

// `Error::Sqlite` has no field for its kind, so these prefixes of its message identify it. Other
// nodes match them, so they must not change.
const SNAPSHOT_TOO_OLD: &str = "snapshot too old: ";
const STATEMENT_TIMEOUT: &str = "the statement ran for longer than ";
const CANCELLED: &str = "an operator has stopped the ";
const CURSOR_EXPIRED: &str = "the cursor has expired: ";

impl Error {
    /// Whether a session on another node is over after this reply, together with its transaction.
    #[doc(hidden)]
    pub fn ends_session(&self) -> bool {
        use Error::{NoDatabaseOpened, NotLeader, OutcomeUnknown, Removed, Stopped};
        matches!(
            self,
            NotLeader { .. } | NoDatabaseOpened | OutcomeUnknown | Removed | Stopped
        )
    }

    /// The kind of this error, which has a stable number and name.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Sqlite { code, message } => match *code {
                rusqlite::ffi::SQLITE_ABORT_ROLLBACK if message.starts_with(SNAPSHOT_TOO_OLD) => {
                    ErrorKind::SnapshotTooOld
                }
                rusqlite::ffi::SQLITE_INTERRUPT if message.starts_with(STATEMENT_TIMEOUT) => {
                    ErrorKind::StatementTimeout
                }
                _ => ErrorKind::Sqlite,
            },
            Self::NotLeader { .. } => ErrorKind::NotLeader,
            Self::Removed => ErrorKind::Removed,
            Self::OutcomeUnknown => ErrorKind::OutcomeUnknown,
            Self::ResultLost => ErrorKind::ResultLost,
            Self::Busy { what } => BusyReason::from_text(what).kind(),
            Self::TooStale { .. } => ErrorKind::TooStale,
            Self::NoDatabaseOpened => ErrorKind::NoDatabaseOpened,
            Self::DatabaseGone { how: REPLACED, .. } => ErrorKind::DatabaseReplaced,
            Self::DatabaseGone { .. } => ErrorKind::DatabaseDropped,
            Self::AlreadyOpen => ErrorKind::AlreadyOpen,
            Self::Misuse { what, .. } if what.starts_with(CURSOR_EXPIRED) => {
                ErrorKind::CursorExpired
            }
            Self::Misuse { .. } => ErrorKind::Misuse,
            Self::LeaderRequired => ErrorKind::LeaderRequired,
            Self::Stopped => ErrorKind::Stopped,
        }
    }

    /// The result code that client protocols report for this error.
    pub fn code(&self) -> i32 {
        match self {
            Self::Sqlite { code, .. } | Self::Misuse { code, .. } => *code,
            // Clients then look for the leader elsewhere.
            Self::NotLeader { .. } | Self::Removed | Self::Stopped => CODE_NOT_LEADER,
            Self::OutcomeUnknown => CODE_OUTCOME_UNKNOWN,
            Self::ResultLost => CODE_RESULT_LOST,
            Self::LeaderRequired => rusqlite::ffi::SQLITE_MISUSE,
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
            Self::Busy { .. } => self.kind() != ErrorKind::ResultTooLarge,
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
    /// A resource limit was reached.
    pub const fn busy(reason: BusyReason) -> Self {
        Self::Busy {
            what: reason.text(),
        }
    }

    /// The error of a failure that has only a code and a message. dqlite sends no others, and a
    /// node sends those that concern the connection or the protocol.
    pub fn of_untyped(code: i32, message: String) -> Self {
        use rusqlite::ffi::{SQLITE_MISUSE, SQLITE_NOTFOUND, SQLITE_RANGE};
        match code {
            SQLITE_NOTFOUND if message == Self::NoDatabaseOpened.to_string() => {
                Self::NoDatabaseOpened
            }
            SQLITE_MISUSE | SQLITE_NOTFOUND | SQLITE_RANGE => Self::misuse(code, message),
            _ => Self::Sqlite { code, message },
        }
    }

    /// The session's database was dropped.
    pub fn database_dropped(name: &str) -> Self {
        let (name, how) = (name.to_owned(), DROPPED);
        Self::DatabaseGone { name, how }
    }

    /// The session's database was replaced by a restore.
    pub fn database_replaced(name: &str) -> Self {
        let (name, how) = (name.to_owned(), REPLACED);
        Self::DatabaseGone { name, how }
    }

    /// A statement exceeded its timeout.
    pub fn statement_timeout(timeout_ms: u128) -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: format!(
                "{STATEMENT_TIMEOUT}{timeout_ms} ms, the limit that --statement-timeout or the \
                 request sets, and was stopped"
            ),
        }
    }

    /// The client interrupted the statement.
    pub fn interrupted() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: "the statement was interrupted".into(),
        }
    }

    /// An operator cancelled the transaction.
    pub fn stopped_by_operator() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: format!(
                "{CANCELLED}transaction (ringlite cluster cancel), and it was rolled back"
            ),
        }
    }

    /// The request was issued in a transaction that another statement's failure has rolled back.
    pub fn rolled_back_earlier() -> Self {
        Self::misuse(
            rusqlite::ffi::SQLITE_ABORT_ROLLBACK,
            "the transaction was rolled back when an earlier statement failed; run it again",
        )
    }

    /// An operator cancelled a statement that only reads.
    pub fn read_stopped_by_operator() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: format!("{CANCELLED}statement (ringlite cluster cancel)"),
        }
    }

    /// Whether an operator has cancelled the statement, so that no node may send it again.
    pub fn is_cancellation(&self) -> bool {
        self.is_interrupt()
            && matches!(self, Self::Sqlite { message, .. } if message.starts_with(CANCELLED))
    }

    /// The request timed out waiting for the write lock.
    pub fn write_lock_held() -> Self {
        Self::busy(BusyReason::WriteLock)
    }

    /// The leader has no procedure of this name.
    pub fn no_procedure(name: &str) -> Self {
        let what = format!(
            "the leader has no procedure {name:?}: register it with NodeBuilder::procedure on \
             every node"
        );
        Self::misuse(CODE_NO_PROCEDURE, what)
    }

    /// A member of the cluster could not look up the outcome of a procedure call or a batch.
    pub fn needs_newer_cluster() -> Self {
        let what = "procedures and batches need format level 11: upgrade all nodes of the cluster";
        Self::misuse(CODE_NO_PROCEDURE, what)
    }

    /// A write would spread one of several differing copies of its database.
    pub fn copies_differ() -> Self {
        Self::misuse(
            rusqlite::ffi::SQLITE_READONLY,
            "the database is read-only, because the voters' copies of it differ and no majority \
             agrees on one: see the warning in the status",
        )
    }

    /// Whether a statement was interrupted. It then had no effect.
    pub fn is_interrupt(&self) -> bool {
        matches!(self, Self::Sqlite { code, .. } if *code == rusqlite::ffi::SQLITE_INTERRUPT)
    }

    /// Whether no part of the request was executed.
    pub fn denies_request(&self) -> bool {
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

    /// The `RETURNING` rows of a write exceed the size limit.
    pub fn returned_too_much() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_TOOBIG,
            message:
                "the returned rows exceed the limit for one response or the node's free memory, so \
                 the statement and its transaction were rolled back: return fewer rows or columns"
                    .into(),
        }
    }

    /// A result exceeds the size limit.
    pub fn result_too_large() -> Self {
        Self::busy(BusyReason::ResultTooLarge)
    }

    /// A read transaction exceeded the read timeout.
    pub fn snapshot_too_old() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_ABORT_ROLLBACK,
            message: format!(
                "{SNAPSHOT_TOO_OLD}this read held its snapshot for longer than --read-timeout \
                 allows, and was aborted because it blocked a checkpoint; retry it"
            ),
        }
    }

    /// A read transaction was aborted before the read timeout, because writes needed the space that
    /// it kept in use.
    #[doc(hidden)]
    pub fn snapshot_blocks_checkpoint() -> Self {
        Self::Sqlite {
            code: rusqlite::ffi::SQLITE_ABORT_ROLLBACK,
            message: format!(
                "{SNAPSHOT_TOO_OLD}this read was aborted early because it blocked a checkpoint \
                 while writes filled the disk, or the WAL to four times --wal-size; retry it when \
                 there are fewer writes, or raise --wal-size"
            ),
        }
    }

    /// A change stream cannot continue from its cursor, for this reason.
    #[doc(hidden)]
    pub fn cursor_expired(reason: &str) -> Self {
        let what = format!("{CURSOR_EXPIRED}{reason}; start again with a copy");
        Self::misuse(rusqlite::ffi::SQLITE_RANGE, what)
    }

    /// The request is invalid; `code` is what the client protocols report.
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
    match BusyReason::from_text(what) {
        BusyReason::ResultTooLarge => "",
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
    fn errors_without_effect_are_retryable_unless_permanent() {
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
            Error::ResultLost,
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
