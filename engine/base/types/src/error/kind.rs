//! Stable numbers and names of errors. They are sent on the wire, so never change or reuse one.

/// Defines an enum with a stable number and a string for each variant.
macro_rules! table {
    (
        $(#[$meta:meta])* enum $name:ident;
        $(#[$text_meta:meta])* fn $text:ident;
        $($(#[$doc:meta])* $number:literal $variant:ident $string:expr,)*
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        #[repr(u32)]
        pub enum $name {
            $($(#[$doc])* $variant = $number,)*
        }

        impl $name {
            #[doc(hidden)]
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The stable number.
            pub const fn number(self) -> u32 {
                self as u32
            }

            /// The variant with this number, if this version knows it.
            pub fn from_number(number: u32) -> Option<Self> {
                Self::ALL.iter().copied().find(|known| known.number() == number)
            }

            $(#[$text_meta])*
            pub const fn $text(self) -> &'static str {
                match self {
                    $(Self::$variant => $string,)*
                }
            }
        }
    };
}

table! {
    /// The kind of an [`Error`](crate::Error). Unlike messages, kinds are stable across versions.
    enum ErrorKind;
    /// The stable name, such as `not_leader`.
    fn name;
    /// SQLite returned an error; [`Error::code`](crate::Error::code) identifies it.
    1 Sqlite "sqlite",
    /// The request is invalid in the current state.
    2 Misuse "misuse",
    /// The node is not the leader.
    3 NotLeader "not_leader",
    /// The node was removed from its cluster.
    4 Removed "removed",
    /// The node has stopped.
    5 Stopped "stopped",
    /// The request may or may not have been committed.
    6 OutcomeUnknown "outcome_unknown",
    /// The request was committed, but its result is no longer available.
    7 ResultLost "result_lost",
    /// A resource limit was reached.
    8 Busy "busy",
    /// The request timed out waiting for the write lock.
    9 WriteLockTimeout "write_lock_timeout",
    /// The result exceeds the size limit.
    10 ResultTooLarge "result_too_large",
    /// A local read exceeded its staleness bound.
    11 TooStale "too_stale",
    /// A read transaction exceeded the read timeout.
    12 SnapshotTooOld "snapshot_too_old",
    /// A statement exceeded its timeout.
    13 StatementTimeout "statement_timeout",
    /// The session has no open database.
    14 NoDatabaseOpened "no_database_opened",
    /// The session already has an open database.
    15 AlreadyOpen "already_open",
    /// The session's database was dropped.
    16 DatabaseDropped "database_dropped",
    /// The session's database was replaced by a restore.
    17 DatabaseReplaced "database_replaced",
    /// The call works only on the leader.
    18 LeaderRequired "leader_required",
    /// A change stream cannot continue from its cursor.
    19 CursorExpired "cursor_expired",
}

macro_rules! held_by {
    ($statement:literal) => {
        concat!(
            "a long ",
            $statement,
            " has held the database's write lock for too long (`ringlite cluster status` shows \
             its progress, `ringlite cluster cancel` aborts it)"
        )
    };
}

table! {
    /// The reason for an [`Error::Busy`](crate::Error::Busy). Only a reason in this table keeps its
    /// description when the error is sent to another node.
    #[allow(missing_docs, reason = "the description documents each reason")]
    enum BusyReason;
    /// The description in [`Error::Busy`](crate::Error::Busy).
    fn text;
    // 48 and 88 are retired.
    0 Other "the node has reached a resource limit",
    1 ResultTooLarge "the result is larger than the limit for one response: select fewer rows or \
        columns in each query",
    // The numbers in `WRITE_LOCK`.
    10 WriteLock "another transaction has held the database's write lock for too long",
    11 LongTransaction held_by!("transaction"),
    12 LongInsert held_by!("INSERT"),
    13 LongUpdate held_by!("UPDATE"),
    14 LongDelete held_by!("DELETE"),
    15 LongCreateTable held_by!("CREATE TABLE"),
    16 LongCreateIndex held_by!("CREATE INDEX"),
    17 LongReindex held_by!("REINDEX"),
    18 LongAlter held_by!("ALTER TABLE"),
    19 LongDrop held_by!("DROP"),
    20 LongVacuum held_by!("VACUUM"),
    // Sessions and reads.
    40 WriterQueueFull "too many writers wait for this database",
    41 SessionQueueFull "too many requests are queued in this session",
    42 PreparedStatements "the session holds too many prepared statements: finalize some",
    43 Memory "other requests are using the node's memory for requests and results",
    44 ReaderQueueFull "too many reads are waiting for a thread",
    45 IndexQueueFull "too many reads are waiting for this node to catch up",
    46 IndexNotApplied "this node has not applied the requested log index",
    47 EarlierAttempt "an earlier attempt of this write is still running",
    49 ChangeConsumers "too many consumers of changes are catching up",
    // Databases.
    60 DatabaseIncomplete "this node's copy of the database is not complete yet",
    61 DigestsPending "too many pending digest requests",
    62 DigestsRunning "too many digests are being computed",
    63 Restores "too many restores are running",
    64 Transfers "too many loads and backups are running",
    65 NotCaughtUp "this node is a spare, or has yet to catch up: ask another node",
    // Membership.
    80 MemberChangesPending "too many pending membership changes",
    81 LeadershipTransfer "a leadership transfer is already in progress",
    82 QuorumAtRisk "the remaining reachable voters would not form a quorum: restart the \
        unreachable voters, or remove one of them first",
    83 VoteNeeded "other shards still need the member's vote: leave the node running",
    84 MemberUnreachable "the member is unreachable: it will vote once its node is running and has \
        caught up",
    85 MemberLagging "the member has not caught up yet",
    86 AddressInUse "the member with this address is still responding",
    87 ShardsLagging "the first shard has applied the change, but others have not yet: leave the \
        node running until `ringlite cluster status ADDR` reports that all shards follow",
    88 PagesUnverified "the remaining voter has not verified or repaired its pages yet: leave both \
        nodes running, and try again. If its status reports corrupt pages, restore or drop that \
        database first",
    // The node.
    100 Starting "the node is starting, or waiting for the other members to form its cluster",
    101 WrongPasswords "too many different wrong passwords came from this address",
    102 PasswordThread "the thread that checks passwords is not running",
    103 Threads "the node cannot start another thread",
    104 StatusRequests "too many status requests to other nodes are running",
}

/// The numbers of the reasons that are timeouts of the write lock.
const WRITE_LOCK: std::ops::Range<u32> = 10..40;

impl BusyReason {
    /// The reason with this description, or [`BusyReason::Other`].
    pub fn from_text(text: &str) -> Self {
        let mut all = Self::ALL.iter().copied();
        all.find(|at| at.text() == text).unwrap_or(Self::Other)
    }

    pub(super) fn kind(self) -> ErrorKind {
        match self {
            Self::ResultTooLarge => ErrorKind::ResultTooLarge,
            _ if WRITE_LOCK.contains(&self.number()) => ErrorKind::WriteLockTimeout,
            _ => ErrorKind::Busy,
        }
    }
}
