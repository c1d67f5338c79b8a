//! Client requests, the SQL work that the replica gives to the runtime, and their results.

use std::fmt;
use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::Bytes;
use ringlite_raft::{FormatLevel, LogIndex, MemberRole, NodeId};
use ringlite_vfs::{Capture, PageSize};

use crate::DatabaseId;
use crate::Error;
use crate::positions::Positions;
use crate::rows::{PackedRows, RowBatch, Value};
use crate::writes::WriteId;
pub use crate::writes::{Attempt, WriteTag};

/// One client's connection state on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.0)
    }
}

/// One request of a session; the serial is chosen by the asker and comes back with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// Whose request.
    pub session: SessionId,
    /// Which of its requests.
    pub serial: u64,
}

/// For whom a session runs SQL. What that one may do is known where it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Account(pub u32);

impl Account {
    /// The node itself, and the program that it is a part of.
    pub const NODE: Self = Self(0);
}

/// For whom a session runs, and how it wants some statements to be understood.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionOptions {
    /// Whose session it is.
    pub account: Account,
    /// Its client sends `BEGIN` alone, and does not expect to hear that others have written since:
    /// a transaction that has read and then writes goes on, on the newest state, if what it has
    /// read is still the same there.
    pub repeats_reads: bool,
    /// A request that fails takes the transaction with it that it has begun: callers share the
    /// session, and none of them would know of it.
    pub ends_failed_scripts: bool,
    /// The session is for one transaction. Once that has ended nothing runs in it any more, as it
    /// would be committed by itself.
    pub is_transaction: bool,
    /// How long its requests wait for the write lock, if not as long as the node's setting says.
    pub write_wait_ticks: Option<NonZeroU16>,
}

impl SessionOptions {
    /// Those of a handle of the Rust API.
    pub const HANDLE: Self = Self {
        account: Account::NODE,
        repeats_reads: false,
        ends_failed_scripts: true,
        is_transaction: false,
        write_wait_ticks: None,
    };
    /// Those of a transaction of the Rust API.
    pub const TRANSACTION: Self = Self {
        is_transaction: true,
        ..Self::HANDLE
    };
}

/// A prepared statement of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StatementId(pub u32);

/// What a client asks.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Use the database of this name in the session.
    Open {
        /// The database's name.
        database: String,
        /// Whether to create it if there is none.
        create: bool,
    },
    /// Run SQL in the session.
    Sql(Work),
    /// Run [`Work::Execute`], [`Work::Query`] or [`Work::Batch`] at most once over all attempts. A
    /// retry gets the recorded reply, or resumes after the last committed statement.
    Write {
        /// The same in each attempt.
        work: Work,
        /// The write's id, and which attempt this is.
        tag: WriteTag,
    },
    /// Waits until this node's committed view has every write that was acknowledged before the
    /// request. Any member takes it, without a session. "Not leader" means that the read should be
    /// forwarded.
    CatchUp {
        /// An applied index that is sufficient too.
        index: Option<LogIndex>,
    },
    /// Something that is not about the session's database.
    Admin(Admin),
    /// Something about the members of the cluster.
    Members(MemberRequest),
}

/// What is asked about the members of the cluster, of the leader. Where several changes are needed,
/// they are made one after the other, and the answer comes when the last one is committed. All of
/// them may be asked again without harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// A node asks to become a member, or tells what has changed about it; answered by
    /// [`Reply::Joined`]. A member that is gone and had its address leaves.
    Join {
        /// The id that it wants or has; `None` if the leader shall choose one.
        id: Option<NodeId>,
        /// The incarnation of its data directory.
        incarnation: u64,
        /// Where it is reached; empty for what is known.
        address: String,
        /// `None` for what is known, or 0.
        failure_domain: Option<u64>,
        /// `None` for what is known, or 0.
        weight: Option<u64>,
        /// For how many databases it has file descriptors; `None` for what is known.
        databases_max: Option<u16>,
        /// Whether it has been a member: one that was removed meanwhile is refused.
        was_member: bool,
        /// The highest format level that it understands: one that could not read the log is
        /// refused.
        format_level_max: FormatLevel,
        /// Whether it is a read replica; `None` for what is known, or false.
        is_read_replica: Option<bool>,
    },
    /// Make a place for a node that will join.
    Add {
        /// The id that it will have; `None` if the leader shall choose one.
        id: Option<NodeId>,
        /// Where it will be reached.
        address: String,
    },
    /// Give a member a role, to keep under every leader. One that is to vote catches up first.
    Assign {
        /// The member.
        id: NodeId,
        /// Its role; `None`: what the leader chooses, from now on.
        role: Option<MemberRole>,
    },
    /// Remove a member for ever.
    Remove {
        /// The member.
        id: NodeId,
    },
    /// Record the cluster-wide settings that a node was started with.
    Configure {
        /// Those that it does not specify stay as they are.
        options: crate::ClusterSettings,
    },
    /// Hand leadership over; answered when this node leads no longer.
    Transfer {
        /// To this voter; `None` for the best one.
        to: Option<NodeId>,
    },
}

/// What a client asks about databases as a whole. It needs no open database, and is answered by
/// [`Reply::Done`].
#[derive(Clone, Debug, PartialEq)]
pub enum Admin {
    /// Nothing but the answer: when it comes, this node was the leader at or after the time of the
    /// request, so that its committed state has everything acknowledged before.
    Confirm,
    /// Create a database.
    Create {
        /// Its name, which must be free.
        name: String,
        /// The size of its pages.
        page_size: PageSize,
    },
    /// Drop a database: its sessions end, its file is removed on every node, its name is free.
    Drop {
        /// Its name.
        name: String,
    },
    /// Stop what writes in a database now, and roll its transaction back.
    Stop {
        /// Its name.
        name: String,
    },
    /// The session will send a SQLite database file, from its start to its end.
    BeginRestore {
        /// The name of the database that it will be.
        name: String,
        /// The length of the file, in bytes.
        file_bytes: u64,
        /// Whether it may take the place of a database of this name.
        replace: bool,
    },
    /// The next bytes of the file, at most [`crate::RESTORE_CHUNK_BYTES_MAX`].
    RestoreChunk(Bytes),
    /// The file is sent: make it the database.
    FinishRestore,
}

/// SQL work for the session's SQLite connection.
#[derive(Clone, Debug, PartialEq)]
pub enum Work {
    /// Connects the session to a database.
    Connect {
        /// The database.
        database: DatabaseId,
        /// How statements are to be understood.
        options: SessionOptions,
    },
    /// Compiles one statement.
    Prepare {
        /// Its text.
        sql: Arc<str>,
        /// Whether text after the first statement is allowed; its offset is then in the reply.
        allow_tail: bool,
    },
    /// Runs a prepared statement, or a script, that gives no rows.
    Execute(Source),
    /// Runs a single statement and gives its rows.
    Query {
        /// The statement.
        source: Source,
        /// How much at once.
        limit: RowLimit,
    },
    /// Runs statements one after the other, whatever they give, and tells of each.
    Batch(Batch),
    /// Runs statements whose commits are recorded. The replica makes this of a [`Request::Write`].
    Recorded(Box<RecordedWork>),
    /// Lends a connection that may write to whoever asks. The run has left the core then, and ends
    /// when the connection comes back.
    Lend,
    /// The next batch of the running query.
    Continue,
    /// Ends the running query, if there is one.
    Interrupt,
    /// Frees a prepared statement.
    Finalize(StatementId),
    /// Rolls the session's transaction back.
    Abort,
    /// Rolls it back if this request has begun it, whose answer nobody awaits any more.
    Abandon(RequestId),
}

/// The work of an admitted [`Request::Write`].
#[derive(Clone, Debug, PartialEq)]
pub struct RecordedWork {
    /// The statements.
    pub work: Work,
    /// The id that commits with them.
    pub id: WriteId,
    /// The progress that an earlier attempt has committed.
    pub progress: Option<Vec<u8>>,
    /// Whether a statement has used state that only this session has, which prevents resumption.
    pub has_changed_session: bool,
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

    /// The work without its recording.
    pub(crate) fn unrecorded(&self) -> &Self {
        match self {
            Self::Recorded(recorded) => &recorded.work,
            work => work,
        }
    }

    /// Whether its client looks at the answer. Some things are asked in passing.
    pub(crate) fn is_heard(&self) -> bool {
        !matches!(self, Self::Finalize(_) | Self::Interrupt | Self::Abandon(_))
    }
}

/// Whether a run may take the write locks of its session's databases. One that may not comes back
/// when it needs them, with [`Outcome::NeedsWriteLock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MayWrite {
    /// Others have them, or come first.
    No,
    /// If it begins to write before it leaves the core.
    OnCore,
    /// They are kept for it until its end, wherever it is compiled.
    Anywhere,
}

/// How many rows come at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowLimit {
    /// Batches of about this many bytes, each asked for by [`Work::Continue`].
    Batches {
        /// The bytes.
        bytes: usize,
    },
    /// All of them, and an error if they are more than this.
    Whole {
        /// The bytes.
        bytes_max: usize,
    },
}

/// The statement to run.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// One that was prepared.
    Prepared {
        /// Which.
        statement: StatementId,
        /// Its parameters, from the first.
        parameters: Vec<Value>,
    },
    /// Text: for [`Work::Execute`] any number of statements, each in its own transaction unless
    /// one is open, taking the parameters from left to right; for [`Work::Query`] a single one.
    Text {
        /// The text.
        sql: Arc<str>,
        /// Where in the text to begin, in bytes: what was before has run.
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

/// What a statement of a [`Batch`] may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchUse {
    /// Anything; only what RETURNING and EXPLAIN give is told.
    Execute,
    /// Nothing but read.
    Query,
    /// Anything, and all rows are told.
    Both,
    /// Nothing: it is compiled, and its permissions are checked. The result has its columns.
    Check,
}

/// One of the statements of a [`Batch`], or several in one text, of which the last one is told.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BatchStatement {
    /// The text.
    pub sql: Arc<str>,
    /// The parameters without a name, in order.
    pub parameters: Vec<Value>,
    /// Those with one, which has no prefix.
    pub named: Vec<(String, Value)>,
}

/// What became of a statement of a [`Batch`].
#[derive(Clone, Debug, PartialEq)]
pub enum BatchAnswer {
    /// It gave no rows.
    Executed(Executed),
    /// It gave these.
    Rows(Box<PackedRows>),
    /// It failed.
    Failed(Error),
}

/// Statements that run one after the other, none of another session between them.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// The statements.
    pub statements: Arc<[BatchStatement]>,
    /// What they may do.
    pub usage: BatchUse,
    /// Whether they are one transaction, which ends with the first that fails. Else the others go
    /// on.
    pub is_transaction: bool,
    /// Whether columns are named with their tables.
    pub names_tables: bool,
    /// How long they may take, if that is less than any others may.
    pub time_max: Option<Nanoseconds>,
    /// Whether a transaction may stay open for the session's next batch, as in a long script.
    pub keeps_transaction: bool,
    /// Whether `last_insert_rowid()` and `changes()` start at 0, for a session's new client.
    pub resets_counts: bool,
    /// Whether a query whose rows are discarded still returns its columns.
    pub keeps_columns: bool,
    /// Whether the client may continue in another session, so that a final `PRAGMA foreign_keys`
    /// or `legacy_alter_table` is stored for its table rebuild.
    pub leaves_marks: bool,
    /// Counts the memory of their rows and error messages.
    pub meter: Option<Arc<dyn MemoryMeter>>,
    /// How far they have come.
    pub progress: BatchProgress,
}

impl Batch {
    /// Statements that run one by one.
    pub fn new(statements: Arc<[BatchStatement]>, usage: BatchUse) -> Self {
        Self {
            statements,
            usage,
            is_transaction: false,
            names_tables: false,
            time_max: None,
            keeps_transaction: false,
            resets_counts: false,
            keeps_columns: false,
            leaves_marks: false,
            meter: None,
            progress: BatchProgress::default(),
        }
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

/// How long a statement has taken.
pub type Nanoseconds = u64;

/// How far a [`Batch`] has come that waits for the write lock.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BatchProgress {
    /// What became of the statements that have run, and how long each has taken.
    pub answers: Vec<(BatchAnswer, Nanoseconds)>,
    /// Whether the transaction has begun.
    pub has_begun: bool,
    /// Where in the text of the next statement to begin, in bytes: what was before has run.
    pub from: usize,
    /// How many of its parameters that has used.
    pub parameters_used: usize,
    /// The counts of the last write in that part of the text.
    pub executed: Executed,
    /// The memory of the rows and error messages in `answers`.
    pub answer_bytes: usize,
}

/// The transaction of a session, as an answer leaves it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransactionState {
    /// None is open, or the session itself is over.
    #[default]
    None,
    /// One is open that an earlier request has begun.
    Open,
    /// The request that is answered has begun the one that is open.
    Begun,
}

/// A successful answer.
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
    /// What became of the statements of a [`Batch`], in order.
    Batch {
        /// In the order of the statements, with the time that each has taken.
        answers: Vec<(BatchAnswer, Nanoseconds)>,
        /// Whether the session may have something that others do not, such as a temporary table.
        has_state: bool,
    },
    /// A digest of a database.
    Digest(Digest),
    /// The node is a member.
    Joined {
        /// Its id.
        id: NodeId,
    },
    /// For [`Attempt::ResumeOnly`]: no attempt of the write has committed anything, or ever will.
    NotCommitted,
    /// The outcome of a tagged write is unknown, and a retry would not reveal or complete it.
    Expired,
    /// Done, and nothing to tell.
    Done,
}

impl Reply {
    /// The reply to [`Work::Execute`].
    pub fn into_executed(self) -> Executed {
        match self {
            Self::Executed(executed) => executed,
            other => unreachable!("statements have the reply {other:?}"),
        }
    }

    /// The reply to [`Work::Query`] or [`Work::Continue`].
    pub fn into_rows(self) -> RowBatch {
        match self {
            Self::Rows(batch) => batch,
            other => unreachable!("a query has the reply {other:?}"),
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

/// Where a session's connection stands after a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Whether BEGIN was given and neither COMMIT nor ROLLBACK.
    pub in_transaction: bool,
    /// Whether it was in none after one of the run's statements: what is open now has begun in this
    /// run.
    pub was_outside: bool,
    /// Whether a read snapshot of any of its databases is held.
    pub has_snapshot: bool,
    /// Whether the write lock of any of its databases is held.
    pub has_write_lock: bool,
    /// Whether its transaction has moved on to the newest state in this run.
    pub is_renewed: bool,
    /// Whether the run has committed the end of the session's own database.
    pub ends_database: bool,
    /// The snapshot that was granted last, in each of its databases that it has read.
    pub snapshots: Positions,
    /// The databases that are attached to it, besides its own one.
    pub attached: Vec<DatabaseId>,
}

/// Why a run is stopped before its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// Its client asked for it, or has left.
    Interrupted,
    /// It ran for longer than statements may.
    StatementTime,
    /// It would be one long statement too many.
    TooManyLong,
    /// Its snapshot is older than readers may hold one.
    SnapshotTooOld,
    /// An operator asked for it.
    Operator,
}

/// How a run ended.
#[derive(Debug)]
pub enum Outcome {
    /// It needs the write lock, which it may not take now; what is left to be run.
    NeedsWriteLock(Work),
    /// It gave this.
    Reply(Reply),
    /// It failed.
    Failed(Error),
}

/// A completed [`crate::Effect::Run`].
#[derive(Debug)]
pub struct Ran {
    /// For whom it ran.
    pub request: RequestId,
    /// How it ended.
    pub outcome: Outcome,
    /// Where the connection stands now.
    pub standing: Standing,
    /// What was committed into the in-memory WALs of the session's databases and not captured
    /// before. What one transaction committed is here as a whole.
    pub captures: Vec<(DatabaseId, Capture)>,
    /// The databases whose snapshot in `standing` holds a commit that is in no capture yet: another
    /// thread is about to complete it.
    pub ahead: Vec<DatabaseId>,
}

/// What a reply waits for that no run has given.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    /// Nothing: it does not tell what the log holds.
    Now,
    /// Leadership is confirmed.
    Confirmed,
    /// All that the log holds now is committed, and leadership is confirmed.
    AllOfTheLog,
    /// This entry is committed, which was made for the request.
    Committed(LogIndex),
}
