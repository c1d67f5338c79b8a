//! The requests that a replica takes, and what the runtime reports about the SQL that it has run.

use bytes::Bytes;
use ringlite_raft::{FormatLevel, LogIndex, MemberRole, NodeId};
use ringlite_types::{
    DatabaseId, Error, Reply, RequestId, SessionCounts, SessionReport, TransactionState, Work,
    WriteTag,
};
use ringlite_vfs::{Capture, PageSize};

use crate::positions::Positions;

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
        options: ringlite_entries::ClusterSettings,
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
