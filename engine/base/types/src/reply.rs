//! The results of requests.

use crate::{
    Column, ColumnKind, Error, LogIndex, NodeId, PackedRows, RowBatch, SessionCounts, StatementId,
    Value,
};

/// The duration of a statement.
pub type Nanoseconds = u64;

/// A successful reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The database is open in the session.
    Opened,
    /// The statement is compiled.
    Prepared {
        /// Its id in the session.
        statement: StatementId,
        /// How many parameters it takes.
        parameters: u32,
        /// Where the text after it begins, in bytes; the text's length if there is none.
        tail: usize,
    },
    /// The statements ran.
    Executed(Executed),
    /// A batch of rows.
    Rows(RowBatch),
    /// The results of the statements of a [`Batch`](crate::Batch).
    Batch {
        /// In the order of the statements, each with its duration.
        answers: Vec<(StatementResult, Nanoseconds)>,
        /// Whether the session may have private state, such as a temporary table.
        has_state: bool,
        /// The session's counts after the batch.
        counts: SessionCounts,
    },
    /// The same for an atomic batch that was sent over a link. See [`Reply::into_results`].
    Results(Vec<Result<Reply, Error>>),
    /// A digest of a database.
    Digest(Digest),
    /// The node is a member.
    Joined {
        /// Its id.
        id: NodeId,
    },
    /// For [`Attempt::ResumeOnly`](crate::Attempt::ResumeOnly): no attempt of the write has
    /// committed anything, or ever will.
    NotCommitted,
    /// The outcome of a tagged write is unknown, and a retry would not reveal or complete it.
    Expired,
    /// The request is done, and has no result.
    Done,
}

impl Reply {
    /// The reply to a query without columns.
    pub fn no_rows() -> Self {
        Self::Rows(RowBatch {
            columns: std::iter::empty().collect(),
            rows: Vec::new(),
            complete: true,
        })
    }

    /// The reply to a [`Work::Call`](crate::Work::Call): one row with its encoded result.
    pub fn output(bytes: Vec<u8>) -> Self {
        let column = Column {
            name: "output".into(),
            kind: ColumnKind::Plain,
            declared_type: None,
        };
        Self::Rows(RowBatch {
            columns: [column].into(),
            rows: vec![vec![Value::Blob(bytes)]],
            complete: true,
        })
    }

    /// The reverse of [`Reply::output`].
    pub fn into_output(self) -> Vec<u8> {
        match self.into_rows().rows.into_iter().flatten().next() {
            Some(Value::Blob(bytes)) => bytes,
            other => unreachable!("a procedure has the output {other:?}"),
        }
    }

    /// The reply to an atomic batch: rows or counts for each statement, up to the first error.
    pub fn into_results(self) -> Vec<Result<Self, Error>> {
        match self {
            Self::Results(results) => results,
            Self::Batch { answers, .. } => {
                answers.into_iter().map(|it| it.0.into_reply()).collect()
            }
            other => unreachable!("a batch has the reply {other:?}"),
        }
    }

    /// The reply to [`Work::Execute`](crate::Work::Execute).
    pub fn into_executed(self) -> Executed {
        match self {
            Self::Executed(executed) => executed,
            other => unreachable!("statements have the reply {other:?}"),
        }
    }

    /// The reply to [`Work::Query`](crate::Work::Query) or
    /// [`Work::Continue`](crate::Work::Continue).
    pub fn into_rows(self) -> RowBatch {
        match self {
            Self::Rows(batch) => batch,
            other => unreachable!("a query has the reply {other:?}"),
        }
    }
}

/// The result of a statement of a [`Batch`](crate::Batch).
#[derive(Clone, Debug, PartialEq)]
pub enum StatementResult {
    /// It returned no rows.
    Executed(Executed),
    /// It returned these rows.
    Rows(Box<PackedRows>),
    /// It failed.
    Failed(Error),
}

impl StatementResult {
    /// The reply that the statement would have had alone.
    pub fn into_reply(self) -> Result<Reply, Error> {
        match self {
            Self::Executed(executed) => Ok(Reply::Executed(executed)),
            Self::Rows(rows) => Ok(Reply::Rows(rows.unpack())),
            Self::Failed(error) => Err(error),
        }
    }
}

/// The counters that SQLite reports after a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Executed {
    /// The session's last inserted rowid.
    pub last_insert_rowid: i64,
    /// Rows changed by the session's last INSERT, UPDATE or DELETE.
    pub changes: u64,
}

/// A digest of a database at one applied index, to compare replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The applied index at which it was taken.
    pub applied: LogIndex,
    /// The database's size in pages.
    pub page_count: u32,
    /// The size of a page in bytes.
    pub page_size: u32,
    /// 128-bit hash (XXH3) of all pages in order, in hexadecimal.
    pub digest: String,
}
