//! The SQL work that a session requests.

use std::fmt;
use std::sync::Arc;

use crate::{
    BatchProgress, DatabaseId, Error, Nanoseconds, RequestId, SessionCounts, SessionOptions,
    StatementId, StoredKey, Value, WriteId,
};

/// The limit of a result that is returned whole.
pub const RESULT_BYTES_MAX: usize = 64 << 20;

/// The limit of a procedure's encoded result, which the log records with its commit.
pub const OUTPUT_BYTES_MAX: usize = 16 << 10;

/// SQL work for the session's SQLite connection.
#[derive(Clone, Debug, PartialEq)]
pub enum Work {
    /// Connects the session to a database.
    Connect {
        /// The database.
        database: DatabaseId,
        /// The session's options.
        options: SessionOptions,
    },
    /// Ends the setup of a session, which continues from these counts. The reply has no rows.
    Resume(SessionCounts),
    /// Compiles one statement.
    Prepare {
        /// Its text.
        sql: Arc<str>,
        /// Whether text after the first statement is allowed; its offset is then in the reply.
        allow_tail: bool,
    },
    /// Runs a prepared statement, or a script, that returns no rows.
    Execute(Source),
    /// Runs a single statement, and returns its rows.
    Query {
        /// The statement.
        source: Source,
        /// How many rows each reply may hold.
        limit: RowLimit,
    },
    /// Runs statements of any kind in sequence, and returns a result for each.
    Batch(Batch),
    /// Runs statements whose commits are recorded. The replica creates this from a
    /// request with a write id.
    Recorded(Box<RecordedWork>),
    /// Lets the caller borrow a connection that may write. The run then counts as being on another
    /// thread, and ends when the connection is returned.
    Borrow,
    /// The same for a transaction of its own, which the caller begins and ends.
    Closure,
    /// Runs a procedure of the leader. The reply is [`Reply::output`](crate::Reply::output).
    Call {
        /// The name under which the application has registered it.
        name: Arc<str>,
        /// Its encoded input.
        input: Arc<[u8]>,
    },
    /// The next batch of the running query.
    Continue,
    /// Ends the running query, if there is one.
    Interrupt,
    /// Frees a prepared statement.
    Finalize(StatementId),
    /// Rolls the session's transaction back.
    Abort,
    /// Rolls it back if this request, whose reply is no longer awaited, began it.
    Abandon(RequestId),
}

impl Work {
    /// Statements that return no rows.
    pub fn execute(sql: &str, parameters: Vec<Value>) -> Self {
        Self::Execute(Source::text(sql, parameters))
    }

    /// A query whose result is bounded only by memory.
    pub fn query(sql: &str, parameters: Vec<Value>) -> Self {
        Self::Query {
            source: Source::text(sql, parameters),
            limit: RowLimit::Whole {
                bytes_max: usize::MAX,
            },
        }
    }

    /// Replaces the query of [`SessionCounts::resume_statement`] by its meaning.
    pub fn or_resume(self) -> Self {
        match &self {
            Self::Query {
                source: Source::Text { sql, .. },
                ..
            } => SessionCounts::of_resume_statement(sql).map_or(self, Self::Resume),
            _ => self,
        }
    }

    /// The work without its recording.
    pub fn unrecorded(&self) -> &Self {
        match self {
            Self::Recorded(recorded) => &recorded.work,
            work => work,
        }
    }

    /// Whether it is application code that runs as one transaction, on a borrowed connection. It
    /// always needs the write lock. A call that has already committed only has its result read.
    pub fn is_application_code(&self) -> bool {
        match self {
            Self::Recorded(it) => it.progress.is_none() && it.work.is_application_code(),
            work => matches!(work, Self::Closure | Self::Call { .. }),
        }
    }

    /// Whether it is a procedure call or an atomic batch, which format level 11 has introduced.
    pub fn is_one_trip_transaction(&self) -> bool {
        match self.unrecorded() {
            Self::Batch(batch) => batch.is_atomic,
            work => matches!(work, Self::Call { .. }),
        }
    }

    /// Whether it runs a client's statements, whose commits can be recorded.
    pub fn may_have_write_id(&self) -> bool {
        matches!(
            self,
            Self::Execute(_) | Self::Query { .. } | Self::Batch(_) | Self::Call { .. }
        )
    }

    /// Whether its client reads the reply. Cleanup requests are sent without waiting for one.
    pub fn is_awaited(&self) -> bool {
        !matches!(self, Self::Finalize(_) | Self::Interrupt | Self::Abandon(_))
    }
}

/// The work of an admitted request with a write id.
#[derive(Clone, Debug, PartialEq)]
pub struct RecordedWork {
    /// The statements.
    pub work: Work,
    /// The id that commits with them.
    pub id: WriteId,
    /// If set, the database stores the progress under this key, and the log has no record of it.
    pub key: Option<StoredKey>,
    /// The progress in the log's record of an earlier attempt.
    pub progress: Option<Vec<u8>>,
    /// Whether a statement has used state that only this session has, which prevents resumption.
    pub has_changed_session: bool,
    /// Whether an earlier run or attempt has committed a part of it.
    pub has_committed: bool,
}

/// How many rows a reply may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowLimit {
    /// Batches of about this many bytes, each requested with [`Work::Continue`].
    Batches {
        /// The bytes.
        bytes: usize,
    },
    /// All rows, or an error if they exceed this size.
    Whole {
        /// The bytes.
        bytes_max: usize,
    },
}

impl RowLimit {
    /// A read ends after its first row.
    pub const FIRST_ROW: Self = Self::Batches { bytes: 0 };
}

/// The statement to run.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// A prepared statement.
    Prepared {
        /// Its id.
        statement: StatementId,
        /// Its parameters, from the first.
        parameters: Vec<Value>,
    },
    /// Text: for [`Work::Execute`] any number of statements, each in its own transaction unless
    /// one is open, taking the parameters from left to right; for [`Work::Query`] a single one.
    Text {
        /// The text.
        sql: Arc<str>,
        /// The byte offset at which to start. The text before it has already run.
        from: usize,
        /// The parameters of all statements.
        parameters: Vec<Value>,
        /// How many of the parameters the statements before `from` have used.
        parameters_used: usize,
    },
}

impl Source {
    /// A text to run from its start.
    pub fn text(sql: impl Into<Arc<str>>, parameters: Vec<Value>) -> Self {
        Self::Text {
            sql: sql.into(),
            from: 0,
            parameters,
            parameters_used: 0,
        }
    }
}

/// What the statements of a [`Batch`] may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchUse {
    /// Anything. Only the rows of RETURNING and EXPLAIN are returned.
    Execute,
    /// Only read.
    Query,
    /// Anything, and all rows are returned.
    Both,
    /// Nothing: it is compiled, and its permissions are checked. The result has its columns.
    Check,
}

/// A statement of a [`Batch`]. If its text has several, the result is that of the last one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BatchStatement {
    /// The text.
    pub sql: Arc<str>,
    /// The positional parameters, in order.
    pub parameters: Vec<Value>,
    /// The named parameters, with names that have no prefix.
    pub named: Vec<(String, Value)>,
    /// How many rows it must change. It fails otherwise.
    pub required_changes: Option<u64>,
}

/// Statements that run in sequence, with none of another session between them.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// The statements.
    pub statements: Arc<[BatchStatement]>,
    /// What they may do.
    pub usage: BatchUse,
    /// Whether they are one transaction, which ends at the first failure. Otherwise the remaining
    /// statements still run.
    pub is_transaction: bool,
    /// Whether they also cannot end that transaction, and leave nothing in the session.
    pub is_atomic: bool,
    /// Whether column names include their table.
    pub names_tables: bool,
    /// Their timeout, if it is shorter than the general one.
    pub time_max: Option<Nanoseconds>,
    /// Whether a transaction stays open for the session's next batch, as in a long script.
    pub keeps_transaction: bool,
    /// Whether they stand for separate requests, each sent only if the one before has succeeded.
    /// The first failure ends the batch without a rollback, and each has its own timeout.
    pub is_chain: bool,
    /// Whether its reply is that of one statement: the first error, or the sum of the changes.
    pub is_series: bool,
    /// The counts to continue from, for a session's new client. The box keeps requests small.
    pub counts: Option<Box<SessionCounts>>,
    /// Whether they are a request of rqlite's API. It starts as a new session, and a statement
    /// fails if it depends on state from before the request, or creates any for later ones.
    pub is_standalone: bool,
    /// If several such requests were merged: the positions at which the later ones start.
    pub merged_at: Box<[usize]>,
    /// Whether a query whose rows are discarded still returns its columns.
    pub keeps_columns: bool,
    /// A statement that only reads stops after this many rows.
    pub rows_max: Option<u32>,
    /// Counts the memory of their rows and error messages.
    pub meter: Option<Arc<dyn MemoryMeter>>,
    /// Their progress.
    pub progress: BatchProgress,
}

impl Batch {
    /// Statements that run one by one.
    pub fn new(statements: Arc<[BatchStatement]>, usage: BatchUse) -> Self {
        Self {
            statements,
            usage,
            is_transaction: false,
            is_atomic: false,
            names_tables: false,
            time_max: None,
            keeps_transaction: false,
            is_chain: false,
            is_series: false,
            counts: None,
            is_standalone: false,
            merged_at: Box::default(),
            keeps_columns: false,
            rows_max: None,
            meter: None,
            progress: BatchProgress::default(),
        }
    }

    /// Statements that commit together or not at all.
    pub fn atomic(statements: Arc<[BatchStatement]>) -> Self {
        Self {
            is_transaction: true,
            is_atomic: true,
            is_standalone: true,
            ..Self::new(statements, BatchUse::Both)
        }
    }

    /// Writes that continue an open transaction, as if each were sent after the one before.
    pub fn series(statements: Arc<[BatchStatement]>) -> Self {
        Self {
            keeps_transaction: true,
            is_chain: true,
            is_series: true,
            ..Self::new(statements, BatchUse::Execute)
        }
    }

    /// Whether it is about to start, in a session that may have served another client.
    pub fn is_for_new_client(&self) -> bool {
        self.counts.is_some() || self.is_standalone && !self.progress.has_started()
    }
}

/// Charges the results of a [`Batch`] to a memory budget, for as long as the meter lives.
pub trait MemoryMeter: fmt::Debug + Send + Sync {
    /// The results are about to take this many bytes in total.
    ///
    /// # Errors
    /// The budget does not have them.
    fn set(&self, bytes: usize) -> Result<(), Error>;
}

impl PartialEq for dyn MemoryMeter {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self, other)
    }
}
