//! Client requests, the SQL work that the replica gives to the runtime, and their results.

use std::fmt;
use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::Bytes;
use ringlite_raft::{FormatLevel, LogIndex, MemberRole, NodeId};
use ringlite_vfs::{Capture, PageSize};

use crate::DatabaseId;
use crate::Error;
pub use crate::batch_progress::{BatchPosition, BatchProgress};
use crate::config::TICK_MS;
use crate::positions::Positions;
use crate::rows::{PackedRows, RowBatch, Value};
pub use crate::session_report::{SessionCounts, SessionReport};
pub use crate::writes::{Attempt, WriteTag};
use crate::writes::{StoredKey, WriteId};

/// One client's connection state on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.0)
    }
}

/// Identifies a request of a session. The caller chooses the serial, which returns with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The session.
    pub session: SessionId,
    /// The request's number in the session.
    pub serial: u64,
}

/// The identity on whose behalf a node forwards requests. The numbers are the wire encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Principal {
    /// 0: the node itself.
    Node,
    /// 1: an unauthenticated client.
    Stranger,
    /// 2: a client that presented a certificate.
    Certificate {
        /// The name in the certificate.
        name: String,
    },
    /// 3: a user who authenticated with a password.
    User {
        /// The user name.
        name: String,
        /// The user's id in the cluster.
        id: i64,
    },
}

/// The account on whose behalf a session runs SQL. The SQL layer knows its permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Account(pub u32);

impl Account {
    /// The node itself, and the application that embeds it.
    pub const NODE: Self = Self(0);
}

/// A session's account, and how it interprets some statements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionOptions {
    /// The account that owns the session.
    pub account: Account,
    /// Whether its client sends a plain `BEGIN`, and does not expect a conflict with later writers.
    /// A transaction that has read and then writes continues on the newest state, if its reads give
    /// the same results there.
    pub repeats_reads: bool,
    /// Whether a failed request rolls back the transaction that it began. Callers that share the
    /// session would not know that one is open.
    pub ends_failed_scripts: bool,
    /// Whether the session is for one transaction. Nothing runs in it after that has ended, since
    /// it would be committed automatically.
    pub is_transaction: bool,
    /// Whether the columns of its queries have their declared types.
    pub declares_types: bool,
    /// How long its requests wait for the write lock, if that differs from the node's setting.
    pub write_wait_ticks: Option<NonZeroU16>,
}

impl SessionOptions {
    /// The options of a handle of the Rust API.
    pub const HANDLE: Self = Self {
        account: Account::NODE,
        repeats_reads: false,
        ends_failed_scripts: true,
        is_transaction: false,
        declares_types: false,
        write_wait_ticks: None,
    };
    /// The options of a transaction of the Rust API.
    pub const TRANSACTION: Self = Self {
        is_transaction: true,
        ..Self::HANDLE
    };

    /// Sets how long its requests wait for the write lock: from one tick to about 11 minutes.
    pub fn set_busy_timeout_ms(&mut self, timeout_ms: u128) {
        let ticks = u16::try_from(timeout_ms / u128::from(TICK_MS));
        self.write_wait_ticks = NonZeroU16::new(ticks.unwrap_or(u16::MAX).max(1));
    }
}

/// A prepared statement of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StatementId(pub u32);

/// A client's request.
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
    /// [`Request::Sql`] or [`Request::Write`], which the caller has issued in a transaction. It is
    /// rejected if that has ended without the caller's COMMIT or ROLLBACK.
    InTransaction {
        /// The statements.
        work: Work,
        /// The write's id, in case they commit.
        tag: Option<WriteTag>,
    },
    /// Waits until this node's committed view has every write that was acknowledged before the
    /// request. Any member accepts it, without a session. "Not leader" means that the read should
    /// be forwarded.
    CatchUp {
        /// An applied index that is sufficient too.
        index: Option<LogIndex>,
    },
    /// A request that does not concern the session's database.
    Admin(Admin),
    /// A request about the members of the cluster.
    Members(MemberRequest),
}

impl Request {
    /// The request that runs `work`: at most once if it has a tag, and only in the session's
    /// transaction if `in_transaction`.
    pub fn run(work: Work, tag: Option<WriteTag>, in_transaction: bool) -> Self {
        match tag {
            _ if in_transaction && work.is_awaited() => Self::InTransaction { work, tag },
            Some(tag) => Self::Write { work, tag },
            None => Self::Sql(work),
        }
    }
}

/// A membership request to the leader. If it needs several changes, they are made in sequence, and
/// the reply comes when the last is committed. All of these requests are idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// A node requests membership, or reports its changed details. The reply is [`Reply::Joined`].
    /// An unreachable member with the same address is removed.
    Join {
        /// The id that it wants or has; `None` to let the leader choose.
        id: Option<NodeId>,
        /// The incarnation of its data directory.
        incarnation: u64,
        /// Its address; empty to keep the recorded one.
        address: String,
        /// `None` to keep the recorded value, which defaults to 0.
        failure_domain: Option<u64>,
        /// `None` to keep the recorded value, which defaults to 0.
        weight: Option<u64>,
        /// The number of databases for which it has file descriptors; `None` to keep the recorded
        /// one.
        databases_max: Option<u16>,
        /// Whether it has been a member. A node that was removed since is rejected.
        was_member: bool,
        /// The highest format level that it supports. A node that could not read the log is
        /// rejected.
        format_level_max: FormatLevel,
        /// Whether it is a read replica; `None` to keep the recorded value, which defaults to
        /// false.
        is_read_replica: Option<bool>,
    },
    /// Reserve a place for a node that will join.
    Add {
        /// The id that it will have; `None` to let the leader choose.
        id: Option<NodeId>,
        /// Its address.
        address: String,
    },
    /// Assign a role to a member, which it keeps under every leader. A future voter catches up
    /// first.
    Assign {
        /// The member.
        id: NodeId,
        /// Its role; `None` to let the leader choose from now on.
        role: Option<MemberRole>,
    },
    /// Remove a member permanently.
    Remove {
        /// The member.
        id: NodeId,
    },
    /// Record the leader priority that a node was started with.
    Prioritize {
        /// The member.
        id: NodeId,
        /// Its priority.
        priority: u64,
    },
    /// Record the cluster-wide settings that a node was started with.
    Configure {
        /// Those that it does not specify stay as they are.
        options: crate::ClusterSettings,
    },
    /// Transfer leadership. The reply comes when this node has stepped down.
    Transfer {
        /// To this voter; `None` for the best one.
        to: Option<NodeId>,
    },
}

/// A request about whole databases. It needs no open database, and its reply is [`Reply::Done`].
#[derive(Clone, Debug, PartialEq)]
pub enum Admin {
    /// Only confirms leadership. The reply proves that this node was the leader at or after the
    /// time of the request, so its committed state has every write that was acknowledged before.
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
    /// Stop the current writer of a database, and roll back its transaction.
    Stop {
        /// Its name.
        name: String,
    },
    /// Start a restore: the session will upload a SQLite database file, in order.
    BeginRestore {
        /// The name of the restored database.
        name: String,
        /// The length of the file, in bytes.
        file_bytes: u64,
        /// Whether it may replace a database of this name.
        replace: bool,
    },
    /// The next bytes of the file, at most [`crate::RESTORE_CHUNK_BYTES_MAX`].
    RestoreChunk(Bytes),
    /// The upload is complete: turn the file into the database.
    FinishRestore,
}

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
    /// [`Request::Write`].
    Recorded(Box<RecordedWork>),
    /// Lets the caller borrow a connection that may write. The run then counts as being on another
    /// thread, and ends when the connection is returned.
    Borrow,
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

/// The work of an admitted [`Request::Write`].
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
    pub(crate) fn or_resume(self) -> Self {
        match &self {
            Self::Query {
                source: Source::Text { sql, .. },
                ..
            } => SessionCounts::of_resume_statement(sql).map_or(self, Self::Resume),
            _ => self,
        }
    }

    /// The work without its recording.
    pub(crate) fn unrecorded(&self) -> &Self {
        match self {
            Self::Recorded(recorded) => &recorded.work,
            work => work,
        }
    }

    /// Whether its client reads the reply. Cleanup requests are sent without waiting for one.
    pub(crate) fn is_awaited(&self) -> bool {
        !matches!(self, Self::Finalize(_) | Self::Interrupt | Self::Abandon(_))
    }
}

/// Whether a run may take the write locks of its session's databases. A run that may not returns
/// [`Outcome::NeedsWriteLock`] when it needs them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MayWrite {
    /// Other sessions hold them, or are ahead in the queue.
    No,
    /// Only if it begins to write before it moves to a worker.
    OnEventLoop,
    /// They are reserved for it until it ends, on whichever thread it is compiled.
    Anywhere,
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
}

/// The result of a statement of a [`Batch`].
#[derive(Clone, Debug, PartialEq)]
pub enum StatementResult {
    /// It returned no rows.
    Executed(Executed),
    /// It returned these rows.
    Rows(Box<PackedRows>),
    /// It failed.
    Failed(Error),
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
    /// Whether column names include their table.
    pub names_tables: bool,
    /// Their timeout, if it is shorter than the general one.
    pub time_max: Option<Nanoseconds>,
    /// Whether a transaction stays open for the session's next batch, as in a long script.
    pub keeps_transaction: bool,
    /// Whether they stand for separate requests, each sent only if the one before has succeeded.
    /// The first failure ends the batch without a rollback, and each has its own timeout.
    pub is_chain: bool,
    /// The counts to continue from, for a session's new client.
    pub counts: Option<SessionCounts>,
    /// Whether they are a request of rqlite's API. It starts as a new session, and a statement
    /// fails if it depends on state from before the request, or creates any for later ones.
    pub is_standalone: bool,
    /// If several such requests were merged: the positions at which the later ones start.
    pub merged_at: Box<[usize]>,
    /// Whether a query whose rows are discarded still returns its columns.
    pub keeps_columns: bool,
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
            names_tables: false,
            time_max: None,
            keeps_transaction: false,
            is_chain: false,
            counts: None,
            is_standalone: false,
            merged_at: Box::default(),
            keeps_columns: false,
            meter: None,
            progress: BatchProgress::default(),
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

/// The duration of a statement.
pub type Nanoseconds = u64;

/// The state of a session's transaction after a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransactionState {
    /// None is open, or the session itself is over.
    #[default]
    None,
    /// One is open that an earlier request began.
    Open,
    /// One is open that this request began.
    Begun,
}

/// A reply, with the state of its session.
#[derive(Clone, Debug, PartialEq)]
pub struct Replied {
    /// The request's result.
    pub reply: Result<Reply, Error>,
    /// The session's transaction after it.
    pub transaction: TransactionState,
    /// The rest of the session's state.
    pub report: Option<SessionReport>,
}

impl Replied {
    /// The reply to a request that has no session.
    pub fn without_session(reply: Result<Reply, Error>) -> Self {
        Self {
            reply,
            transaction: TransactionState::None,
            report: None,
        }
    }
}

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
    /// The results of the statements of a [`Batch`].
    Batch {
        /// In the order of the statements, each with its duration.
        answers: Vec<(StatementResult, Nanoseconds)>,
        /// Whether the session may have private state, such as a temporary table.
        has_state: bool,
        /// The session's counts after the batch.
        counts: SessionCounts,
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

/// The state of a session's connection after a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionState {
    /// Whether an explicit transaction is open.
    pub in_transaction: bool,
    /// Whether none was open after one of the run's statements. An open transaction then began in
    /// this run.
    pub was_outside: bool,
    /// Whether a read snapshot of any of its databases is held.
    pub has_snapshot: bool,
    /// Whether the write lock of any of its databases is held.
    pub has_write_lock: bool,
    /// Whether its transaction has moved to the newest state in this run.
    pub is_renewed: bool,
    /// Whether the run has committed a request to drop the session's own database.
    pub ends_database: bool,
    /// The last snapshot that it got of each database that it has read.
    pub snapshots: Positions,
    /// The databases that are attached besides its own.
    pub attached: Vec<DatabaseId>,
    /// Whether it has a temporary table, view or trigger.
    pub has_temporary_objects: bool,
    /// The session's counts. `None` if the run has not reached its connection.
    pub counts: Option<SessionCounts>,
}

/// Why a run is stopped early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// Its client has interrupted it, or has left.
    Interrupted,
    /// It exceeded the statement timeout.
    StatementTime,
    /// The limit on long-running statements is reached.
    TooManyLong,
    /// Its snapshot has exceeded the read timeout.
    SnapshotTooOld,
    /// Its snapshot keeps a full WAL or log from being checkpointed.
    BlocksCheckpoint,
    /// An operator has cancelled its transaction.
    Operator,
    /// An operator has cancelled its statement, which only reads.
    OperatorOfRead,
}

/// How a run ended.
#[derive(Debug)]
pub enum Outcome {
    /// It needs the write lock, which it may not take now. This work remains.
    NeedsWriteLock(Work),
    /// It succeeded.
    Reply(Reply),
    /// It failed.
    Failed(Error),
}

/// A completed [`crate::Effect::Run`].
#[derive(Debug)]
pub struct Ran {
    /// Its request.
    pub request: RequestId,
    /// How it ended.
    pub outcome: Outcome,
    /// The connection's state now.
    pub connection_state: ConnectionState,
    /// The commits in the in-memory WALs of the session's databases that were not captured before.
    /// A transaction is always included completely.
    pub captures: Vec<(DatabaseId, Capture)>,
    /// The databases whose snapshot in `connection_state` holds a commit that is not captured yet,
    /// because another thread is about to complete it.
    pub ahead: Vec<DatabaseId>,
}

/// The condition for releasing a reply that does not come from a run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    /// None: it reveals nothing about the log.
    Now,
    /// Leadership is confirmed.
    Confirmed,
    /// The whole current log is committed, and leadership is confirmed.
    AllOfTheLog,
    /// This entry, which was proposed for the request, is committed.
    Committed(LogIndex),
}
