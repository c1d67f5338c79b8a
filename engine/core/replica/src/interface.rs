//! The inputs and effects of a replica.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use ringlite_entries::payload::{DatabaseChange, RestoreId};
use ringlite_entries::writes::SavedWrites;
use ringlite_entries::{
    ClusterSettings, DatabaseFile, Member, SnapshotHead, SnapshotId, SnapshotOutcome,
};
use ringlite_raft::{
    Configuration, Entry, EntryId, FormatLevel, HardState, IoId, LogIndex, Message, NodeId, Role,
    Term,
};
use ringlite_types::{DatabaseId, Error, NodeAddress, RequestId, SessionId, SessionOptions, Work};
use ringlite_vfs::{
    Capture, CommitPoint, ContentDigest, GrowthLimit, Page, PageNumber, PageSize, Verdict,
};

use crate::bases::Bases;
use crate::disk_space::DiskSpace;
use crate::request::{MayWrite, Ran, Replied, Request, StopReason};

/// What can keep a checkpoint from writing all its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Open transactions read an older state.
    Readers,
    /// A backup, a digest or a repair copies an older state.
    Pin,
    /// The disk is full.
    FullDisk,
    /// The file was deleted or moved.
    LostFile,
}

/// An event that a replica handles.
#[derive(Debug)]
pub enum Input {
    /// A tick of the runtime's timer.
    Tick,
    /// A message from another node.
    Receive {
        /// Its sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A peer has connected.
    PeerConnected {
        /// The node.
        peer: NodeId,
        /// The highest format level that it supports.
        format_level_max: FormatLevel,
    },
    /// From now on, the links to these peers carry patches sooner than their deltas could be made.
    FastLinks(BTreeSet<NodeId>),
    /// The connection from a peer broke.
    PeerLost {
        /// The node.
        peer: NodeId,
    },
    /// All writes up to this id are durable. [`Driver::persisted`] creates this input, and returns
    /// the messages that have waited for it.
    ///
    /// [`Driver::persisted`]: crate::Driver::persisted
    Persisted {
        /// The newest write of a contiguous prefix.
        io: IoId,
    },
    /// The result of [`Effect::ReadEntries`].
    EntriesRead {
        /// The peer that needs them.
        peer: NodeId,
        /// A prefix of the requested entries.
        entries: Vec<Entry>,
    },
    /// A client request.
    Request {
        /// Its id.
        id: RequestId,
        /// The options of its session.
        options: SessionOptions,
        /// The request.
        request: Request,
    },
    /// A session has ended. Its open transaction is rolled back.
    SessionClosed {
        /// The session.
        session: SessionId,
    },
    /// A client interrupts the statement that its session runs or has queued.
    Interrupted {
        /// The session.
        session: SessionId,
    },
    /// The open transaction of a session has used permissions that are now revoked.
    PermissionsRevoked {
        /// The session.
        session: SessionId,
    },
    /// An operator has cancelled the transaction of a session, if that still holds a write lock.
    HolderCancelled {
        /// The session.
        session: SessionId,
    },
    /// The caller no longer awaits the reply to this request. A transaction that the request began
    /// is rolled back: other callers that share the session would continue in it, and none would
    /// commit it.
    Abandoned {
        /// The request.
        request: RequestId,
    },
    /// The caller of a read has left. The read is stopped, or does not start. Other requests of its
    /// session continue.
    ReadCancelled {
        /// The read.
        request: RequestId,
    },
    /// A follower has sent a request while it followed this node. If the two are a quorum, that
    /// confirms this node's leadership for the request. It must precede the request.
    Forwarded {
        /// The request.
        request: RequestId,
        /// The follower.
        by: NodeId,
        /// The follower's term when it sent the request.
        term: Term,
    },
    /// The result of [`Effect::Run`].
    Ran(Ran),
    /// A run has moved to another thread. [`Input::Ran`] follows when it ends.
    MovedToWorker {
        /// The request.
        request: RequestId,
        /// Whether it has begun to write.
        writes: bool,
    },
    /// A run on another thread has committed something.
    Captured {
        /// The changes in each database. A transaction is always included completely.
        captures: Vec<(DatabaseId, Capture)>,
    },
    /// A run on another thread is about to commit a large transaction, and waits for
    /// [`DatabaseEffect::Judge`]. All earlier commits of its database have been captured.
    Offered(Offer),
    /// [`Effect::ReadFrames`] is done.
    FramesRead {
        /// The transaction.
        offer: Offer,
        /// The page images, or an error message for its client.
        pages: Result<Vec<(PageNumber, Page)>, String>,
    },
    /// [`Effect::ReadBases`] is done.
    BasesRead(Bases),
    /// A database was opened by [`DatabaseEffect::Open`], [`DatabaseEffect::Create`] or
    /// [`DatabaseEffect::FinishRestore`], or a repair has created or resized its wrong file.
    Opened {
        /// The database.
        database: DatabaseId,
        /// The size of its pages.
        page_size: PageSize,
        /// Its state.
        commit_point: CommitPoint,
    },
    /// [`DatabaseEffect::ComputeDigest`] is done.
    DigestComputed {
        /// The database.
        database: DatabaseId,
        /// As in the effect.
        survey: Option<LogIndex>,
        /// The digest; `None` if the checksums cannot be read.
        digest: Option<ContentDigest>,
        /// Whether the checksums were missing when the file was opened.
        has_rebuilt_checksums: bool,
    },
    /// All pages of a [wrong file](crate::WrongFile) were compared with another member's, and
    /// those that differed are durably replaced. The file is checked again.
    Repaired {
        /// The database.
        database: DatabaseId,
    },
    /// A pin begins (true) or ends to wait for entries or for disk space, so that it would not help
    /// to hold back writers.
    PinWaits(bool),
    /// One of the [`files_to_scan`](crate::Replica::files_to_scan) is intact.
    FileScanned {
        /// The database.
        database: DatabaseId,
    },
    /// All pages in all of this node's shards were read recently, and none is known to be corrupt
    /// now. See [`wants_verification`](crate::Replica::wants_verification).
    FilesVerified,
    /// This node's disk has failed a [`DatabaseEffect::WriteRestore`].
    RestoreFailed {
        /// The restore.
        restore: RestoreId,
    },
    /// [`DatabaseEffect::RollBack`] is done.
    RolledBack {
        /// The database.
        database: DatabaseId,
        /// Its state in the new epoch of the in-memory WAL.
        to: CommitPoint,
    },
    /// A database was changed by [`DatabaseEffect::Apply`].
    Applied {
        /// The database.
        database: DatabaseId,
        /// The entry that has changed it.
        index: LogIndex,
        /// Its state now.
        commit_point: CommitPoint,
    },
    /// [`DatabaseEffect::PruneWal`] is done.
    WalPruned {
        /// The database.
        database: DatabaseId,
        /// How much of its WAL is released now.
        retention: ringlite_vfs::Retention,
    },
    /// Transfers leadership to another voter, if this node is the leader and there is one. It
    /// prefers the node that the first shard designates.
    TransferLeadership,
    /// For the other shards: the decisions of this node's first shard.
    Guided(Guidance),
    /// Information about the cluster from outside this shard's log.
    Cluster(ClusterEvent),
    /// The node is about to stop: it accepts no new work, and checkpoints everything that is
    /// committed.
    Flush,
    /// The node has stopped: every pending request gets a reply. `Driver::stop` creates this input.
    Stopped,
    /// The state of this node's disk.
    DiskSpace(DiskSpace),
    /// This node's disk has space for so many new databases. Once it has created them, it waits
    /// before the next entry that creates one.
    SpaceForDatabases(u64),
    /// The manifest of [`Effect::SaveManifest`] is durable.
    ManifestSaved,
    /// [`Effect::Checkpoint`] is done.
    Checkpointed {
        /// The database.
        database: DatabaseId,
        /// The newest entry whose pages it has written; `None` if it was blocked, or had nothing to
        /// write.
        end: Option<LogIndex>,
        /// What has blocked it, if it has not written everything.
        obstacle: Obstacle,
        /// Whether the file has pages that could not be rebuilt from their patches.
        has_unverified_pages: bool,
    },
    /// Such pages have all been repaired or rewritten.
    PagesVerified {
        /// The database.
        database: DatabaseId,
    },
    /// [`Effect::RestartWal`] was tried.
    WalRestarted {
        /// The database.
        database: DatabaseId,
        /// Whether it has succeeded. Open transactions and copies of past states prevent that.
        is_restarted: bool,
        /// Whether a copy of a past state blocks it.
        is_hindered: bool,
    },
    /// [`Effect::SendSnapshot`] has ended.
    SnapshotSent {
        /// The recipient.
        to: NodeId,
        /// The snapshot.
        id: SnapshotId,
        /// Whether the member has installed it or did not need it. Otherwise it was abandoned.
        is_installed: bool,
    },
    /// [`Effect::SendSnapshot`] has ended, because the member has no space for a second copy.
    SnapshotDoesNotFit {
        /// The recipient.
        to: NodeId,
        /// The snapshot.
        id: SnapshotId,
    },
    /// All files of a snapshot have arrived, and are durable and unused. No other snapshot arrives
    /// before [`Effect::SnapshotEnded`] reports the outcome.
    SnapshotArrived {
        /// Its metadata, with the targets from the end of the copy, and without the databases that
        /// were dropped meanwhile.
        head: SnapshotHead,
    },
    /// [`Effect::InstallSnapshot`] is done, durably.
    SnapshotInstalled,
    /// A request for the digest of a database.
    DigestRequested {
        /// Its id.
        id: RequestId,
        /// The database's name.
        database: String,
        /// The request waits until this index is applied.
        index_min: LogIndex,
    },
}

/// Information about the cluster that does not come from a shard's own log.
#[derive(Debug)]
pub enum ClusterEvent {
    /// For the first shard: the leader has recorded the options that this node was started with.
    OptionsRecorded,
    /// For the first shard: the nodes that vote in any other shard.
    VotersOfOtherShards(BTreeSet<NodeId>),
    /// For the other shards: the settings that are in effect in the first one.
    Settings(ClusterSettings),
    /// The incarnations of the members on which `ringlite recover` was run.
    Recovered(BTreeSet<u64>),
    /// Whether each of these nodes, which may include this one, was built with change capture.
    Capture(Vec<(NodeId, bool)>),
    /// The format level that the leader has reported to a node that lacks its log.
    FormatLevel(FormatLevel),
}

/// An action that the runtime performs for a replica.
#[derive(Debug)]
pub enum Effect {
    /// Run SQL. Before the next effect, respond with [`Input::Ran`], or with
    /// [`Input::MovedToWorker`] if that comes later.
    Run {
        /// The request.
        request: RequestId,
        /// The work.
        work: Work,
        /// Whether it may take the write locks.
        may_write: MayWrite,
    },
    /// Stop a session's run on another thread.
    StopRun {
        /// The session.
        session: SessionId,
        /// The reason.
        reason: StopReason,
    },
    /// Read frames of a large transaction, and respond with [`Input::FramesRead`].
    ReadFrames {
        /// The transaction.
        offer: Offer,
        /// The frames, counted from 0.
        frames: Range<usize>,
    },
    /// Fill in the missing base images of a delta, and respond with [`Input::BasesRead`]. Their
    /// reader determines where to look, and when to respond.
    ReadBases(Bases),
    /// Have the SQL layer change its databases or sessions, before the next effect.
    Database(DatabaseEffect),
    /// Close a database and remove its file. No session uses it any more.
    RemoveDatabase {
        /// The database.
        database: DatabaseId,
    },
    /// Save the manifest durably, and respond with [`Input::ManifestSaved`].
    SaveManifest {
        /// The databases need only the log after this entry.
        base: LogIndex,
        /// Targets up to here came with a snapshot, and this node's log may end before them; 0 for
        /// none. If there are no databases: the applied index.
        owed: LogIndex,
        /// The members as of the base.
        configuration: Configuration,
        /// All databases. They should be dropped before the response, or the next save copies them.
        databases: std::sync::Arc<Vec<DatabaseFile>>,
        /// The table of writes, as of the base or a later entry.
        writes: SavedWrites,
    },
    /// Checkpoint the entries in `ends`, as far as readers allow and at the pace of
    /// [`Replica::checkpoint_pace`](crate::Replica::checkpoint_pace). Sync the file, and respond
    /// with [`Input::Checkpointed`].
    Checkpoint {
        /// The database.
        database: DatabaseId,
        /// The state of the database after each entry.
        ends: Vec<(LogIndex, CommitPoint)>,
    },
    /// Remove the checkpointed frames from a WAL, and respond immediately with
    /// [`Input::WalRestarted`].
    RestartWal {
        /// The database.
        database: DatabaseId,
        /// Whether to wait briefly for readers on other threads.
        waits_for_readers: bool,
    },
    /// Take back a session's borrowed connection if it has been idle, and report that with
    /// [`Input::Ran`].
    EndIdle {
        /// The session.
        session: SessionId,
        /// The minimum idle time.
        ticks: u64,
        /// The error that its transaction gets.
        why: Error,
    },
    /// Log that a session's transaction is rolled back, because it has idled while others waited.
    ReportIdle {
        /// The session.
        session: SessionId,
    },
    /// Abort old reads of a database on other threads, because they keep its WAL in memory.
    EndReads {
        /// The database.
        database: DatabaseId,
        /// The minimum age of those reads.
        ticks: u64,
        /// The reason that they report.
        reason: StopReason,
    },
    /// A database is about to be created. If its space cannot be allocated, respond with
    /// [`Input::SpaceForDatabases`] before the next iteration.
    ProbeSpace,
    /// Compact the log.
    CompactLog {
        /// The last entry that is no longer needed.
        up_to: LogIndex,
    },
    /// Stream the files of these databases to a member, which installs them. When all files are
    /// read, get their targets from
    /// [`Replica::snapshot_targets`](crate::Replica::snapshot_targets). Respond with
    /// [`Input::SnapshotSent`], unless that reports that the snapshot is no longer wanted.
    SendSnapshot {
        /// The recipient.
        to: NodeId,
        /// Its metadata.
        head: SnapshotHead,
    },
    /// Replace all databases, the log and the manifest with a snapshot, and respond with
    /// [`Input::SnapshotInstalled`]. The order is: await all writes to the log; save a manifest
    /// with the snapshot's databases and an empty log after its base; remove the open databases;
    /// rename the snapshot's files. A crash leaves the old state or, once the manifest is saved, a
    /// state from which the next start completes the installation.
    InstallSnapshot {
        /// Its metadata.
        head: SnapshotHead,
    },
    /// Report the outcome of an [`Input::SnapshotArrived`].
    SnapshotEnded {
        /// The outcome.
        outcome: SnapshotOutcome,
    },
    /// Hash a database, and reply to the request.
    Digest {
        /// The request.
        request: RequestId,
        /// The database.
        database: DatabaseId,
        /// The state to hash.
        at: CommitPoint,
        /// The applied index of that state.
        applied: LogIndex,
    },
    /// Reply to a client.
    Reply {
        /// The request.
        request: RequestId,
        /// The reply.
        replied: Replied,
    },
    /// Send a message. The driver releases it when `after` is durable.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: Message,
        /// The write that must be durable first.
        after: Option<IoId>,
    },
    /// Save the term and vote durably, and respond with [`Input::Persisted`].
    SaveHardState {
        /// Its id.
        io: IoId,
        /// The term and vote.
        hard_state: HardState,
    },
    /// Append to the log durably, and respond with [`Input::Persisted`].
    Append {
        /// Its id.
        io: IoId,
        /// Before the append, truncate the log from this entry on.
        truncate_from: Option<LogIndex>,
        /// The entries.
        entries: Vec<Entry>,
        /// The commit index that its records may carry.
        commit: LogIndex,
    },
    /// Read entries from the log for a peer, and respond with [`Input::EntriesRead`].
    ReadEntries {
        /// The peer.
        peer: NodeId,
        /// The first.
        from: LogIndex,
        /// The last.
        up_to: LogIndex,
        /// The approximate size limit of one read.
        bytes_max: usize,
    },
    /// Update the members to which messages are sent.
    SetMembers {
        /// All of them, this node included if it is one.
        members: Vec<Member>,
    },
    /// Stop the node, which cannot continue safely.
    Halt {
        /// The reason, as a sentence.
        reason: String,
    },
}

/// An action of the SQL layer. If it has a response, that is immediate.
#[derive(Debug)]
pub enum DatabaseEffect {
    /// Close a session's connection. A run on another thread is stopped, and its end is not
    /// reported.
    CloseSession {
        /// The session.
        session: SessionId,
    },
    /// Whether SQL may write at all on this node.
    SetWritable(bool),
    /// Whether captures include the bases of their pages, and how far to search for those.
    CaptureBases(Option<ringlite_vfs::Reach>),
    /// Limit writes because disks are nearly full, or lift that limit.
    LimitGrowth(Option<GrowthLimit>),
    /// Open a database that already has a file, and respond with [`Input::Opened`]. There is no
    /// response if the file is missing, which happens when a later entry drops the database.
    Open {
        /// Its id.
        id: DatabaseId,
        /// Its name.
        name: String,
        /// The size of its pages.
        page_size: PageSize,
        /// Whether a digest will identify the file. Its id attribute is then ignored.
        has_digest: bool,
    },
    /// Create the file of a database and open it. Respond with [`Input::Opened`].
    Create {
        /// Its id.
        id: DatabaseId,
        /// Its name.
        name: String,
        /// The size of its pages.
        page_size: PageSize,
        /// Whether the log that is being replayed drops or replaces it later. That may have freed
        /// its space or its name. If either is taken, the file is not made, and nothing responds.
        is_optional: bool,
    },
    /// Compute the content digest of a database, and respond with [`Input::DigestComputed`].
    ComputeDigest {
        /// The database.
        database: DatabaseId,
        /// Its state; `None` for the newest.
        at: Option<CommitPoint>,
        /// The entry that requests the digest; `None` for a check of the file.
        survey: Option<LogIndex>,
    },
    /// A database's file was checked against the log. If it is wrong, end all connections to it,
    /// and respond with [`Input::RolledBack`].
    FileChecked {
        /// The database.
        database: DatabaseId,
        /// Whether it may be read.
        is_right: bool,
    },
    /// Create the temporary file of a restore.
    BeginRestore {
        /// The restore.
        restore: RestoreId,
    },
    /// Append to the file of a restore.
    WriteRestore {
        /// The restore.
        restore: RestoreId,
        /// The bytes.
        bytes: Bytes,
    },
    /// Durably turn the file of a restore into a database, and open it. Respond with
    /// [`Input::Opened`].
    FinishRestore {
        /// The restore.
        restore: RestoreId,
        /// The database's id.
        id: DatabaseId,
        /// The database's name.
        name: String,
        /// As for [`DatabaseEffect::Create`].
        is_optional: bool,
    },
    /// Delete the file of a restore.
    DiscardRestore {
        /// The restore.
        restore: RestoreId,
    },
    /// Resume the transaction that was last [offered](Input::Offered) in a database. If it was
    /// sent, its pages become the database's staged pages.
    Judge {
        /// The database.
        database: DatabaseId,
        /// How it continues.
        verdict: Verdict,
    },
    /// Store pages that precede their commit, invisible to readers.
    Stage {
        /// The pages.
        change: DatabaseChange,
    },
    /// Discard the staged pages of a database.
    DiscardStaged {
        /// The database.
        database: DatabaseId,
    },
    /// Append a database's staged pages and then these committed pages to its WAL. Respond with
    /// [`Input::Applied`].
    Apply {
        /// The entry that they belong to.
        index: LogIndex,
        /// The pages.
        change: DatabaseChange,
    },
    /// Extend the committed view of a database, which readers on other threads see. This precedes
    /// the replies that acknowledge the commits.
    ShowCommitted {
        /// The database.
        database: DatabaseId,
        /// Its state at the commit index.
        to: CommitPoint,
    },
    /// Drop superseded frames from a WAL, and respond with [`Input::WalPruned`].
    PruneWal {
        /// The database.
        database: DatabaseId,
        /// Committed states, ascending. The newest that no reader blocks becomes the horizon.
        ends: Vec<CommitPoint>,
        /// The WAL may cache the images of patched pages while it takes at most this much memory.
        cache_limit_bytes: u64,
    },
    /// A recovery has accepted a file that holds parts of lost entries. Use its pages where the
    /// log's patches do not match them. If there are any, respond with [`Input::Applied`].
    PreferFile {
        /// The database.
        database: DatabaseId,
        /// The entry that accepts the file.
        index: LogIndex,
    },
    /// Report the pages that a checkpoint could not rebuild as corrupt, which starts their repair.
    /// Respond with [`Input::PagesVerified`] if none are left.
    ReportUnverifiedPages {
        /// The database.
        database: DatabaseId,
    },
    /// Roll back uncommitted changes, and respond with [`Input::RolledBack`].
    RollBack {
        /// The database.
        database: DatabaseId,
        /// Its state at the commit index.
        to: CommitPoint,
    },
}

impl From<DatabaseEffect> for Effect {
    fn from(effect: DatabaseEffect) -> Self {
        Self::Database(effect)
    }
}

/// The status of one shard on a node.
#[derive(Clone, Debug)]
pub struct Status {
    /// This node's id.
    pub id: NodeId,
    /// Its Raft role.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The leader that serves requests, if this node knows one.
    pub leader: Option<NodeAddress>,
    /// The commit index.
    pub commit: LogIndex,
    /// The applied index.
    pub applied: LogIndex,
    /// The last index of its log.
    pub last: LogIndex,
    /// The last index of its log that is on stable storage.
    pub durable: LogIndex,
    /// The last entry that it may have acknowledged and then lost to log corruption. Until the
    /// leader has repaired it, the node neither campaigns nor votes for a shorter log.
    pub debt: Option<EntryId>,
    /// Whether this node is the leader and currently holds a lease for linearizable reads.
    pub lease: bool,
    /// Whether the node was removed from the cluster, and no longer serves requests.
    pub removed: bool,
    /// The members in the newest configuration in the node's log.
    pub members: Vec<MemberStatus>,
    /// Whether that configuration is known to be committed.
    pub members_committed: bool,
    /// The names of the databases.
    pub databases: Vec<String>,
    /// The number of sessions with an open database.
    pub sessions: usize,
}

/// A large transaction that waits before its commit.
#[derive(Clone, Copy, Debug)]
pub struct Offer {
    /// Its session.
    pub session: SessionId,
    /// The database that it changes.
    pub database: DatabaseId,
    /// Distinguishes it from all other offers on this node.
    pub serial: u64,
    /// How many frames it has.
    pub frames: usize,
    /// The size of the database after it, in pages.
    pub page_count: u32,
}

/// A member and its replication progress.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The member.
    pub member: Member,
    /// The last log index known to be durable on the member; `None` unless this node is the leader.
    pub matched: Option<LogIndex>,
    /// Ticks of 10 ms since the member last responded; `None` unless this node is the leader.
    pub silent_ticks: Option<u64>,
}

/// The decisions of the first shard's group, as this node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guidance {
    /// The members, as committed; without this node if it was removed.
    pub members: Vec<Member>,
    /// Its leader. While none is known, `members` may be far out of date.
    pub leader: Option<NodeId>,
    /// Whether that leader has a leader priority, for which it has presumably got the role.
    pub leader_has_priority: bool,
    /// Whether this node was removed, and so must lead no shard.
    pub is_removed: bool,
    /// Its format level, which the other shards must not exceed.
    pub format_level: FormatLevel,
}
