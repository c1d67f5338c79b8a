//! The inputs and effects of a replica.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use ringlite_raft::{
    Configuration, Entry, EntryId, FormatLevel, HardState, IoId, LogIndex, Message, NodeId, Role,
};
use ringlite_vfs::{Capture, CommitPoint, GrowthLimit, Page, PageNumber, PageSize, Verdict};

use crate::DatabaseId;
use crate::Error;
use crate::bases::Bases;
use crate::cluster_settings::ClusterSettings;
use crate::disk_space::DiskSpace;
use crate::files::{DatabaseFile, SnapshotHead, SnapshotId, SnapshotOutcome};
use crate::member::Member;
use crate::member::NodeAddress;
use crate::payload::{DatabaseChange, RestoreId};
use crate::request::{
    MayWrite, Ran, Reply, Request, RequestId, SessionId, SessionOptions, StopReason,
    TransactionState, Work,
};

use crate::writes::SavedWrites;

/// What happens to a replica.
#[derive(Debug)]
pub enum Input {
    /// A tick of the runtime's one timer.
    Tick,
    /// A message of another node.
    Receive {
        /// Its sender.
        from: NodeId,
        /// What it says.
        message: Message,
    },
    /// This node has connected.
    PeerConnected {
        /// The node.
        peer: NodeId,
        /// The highest format level that it understands.
        format_level_max: FormatLevel,
    },
    /// The connection from this node broke.
    PeerLost {
        /// The node.
        peer: NodeId,
    },
    /// Everything with this id or a smaller one is on stable storage. [`Driver::persisted`] gives
    /// it, with the messages that have waited for that.
    ///
    /// [`Driver::persisted`]: crate::Driver::persisted
    Persisted {
        /// The newest of a contiguous prefix.
        io: IoId,
    },
    /// Entries that [`Effect::ReadEntries`] asked for.
    EntriesRead {
        /// For whom.
        peer: NodeId,
        /// A prefix of what was asked.
        entries: Vec<Entry>,
    },
    /// A client asks.
    Asked {
        /// Who asks, and which of its requests it is.
        id: RequestId,
        /// How the session's statements are to be understood.
        options: SessionOptions,
        /// What it asks.
        request: Request,
    },
    /// A session has ended; what it left open is rolled back.
    SessionClosed {
        /// Which.
        session: SessionId,
    },
    /// A client wants what its session runs, or waits to run, to be stopped.
    Interrupted {
        /// Which session.
        session: SessionId,
    },
    /// The open transaction of a session has used rights that are revoked.
    RightsRevoked {
        /// Which session.
        session: SessionId,
    },
    /// Nobody awaits the answer to this request any more. A transaction that it has begun is rolled
    /// back: others who share the session would go on in it, and nobody would commit it.
    Unheard {
        /// Which.
        request: RequestId,
    },
    /// SQL ran.
    Ran(Ran),
    /// SQL goes on on another thread; [`Input::Ran`] comes at its end.
    Left {
        /// For which request.
        request: RequestId,
        /// Whether it has begun to write.
        writes: bool,
    },
    /// SQL that goes on on another thread has committed something.
    Captured {
        /// What, in each database. What one transaction committed is here as a whole.
        captures: Vec<(DatabaseId, Capture)>,
    },
    /// SQL that goes on on another thread waits before the commit of a large transaction, until
    /// [`DatabaseEffect::Judge`]. All that its database has committed before was captured.
    Offered(Offer),
    /// [`Effect::ReadFrames`] is done.
    FramesRead {
        /// Of which transaction.
        offer: Offer,
        /// Their images, or why there are none, in words for its client.
        pages: Result<Vec<(PageNumber, Page)>, String>,
    },
    /// [`Effect::ReadBases`] is done.
    BasesRead(Bases),
    /// A database was opened by [`DatabaseEffect::Open`], [`DatabaseEffect::Create`] or
    /// [`DatabaseEffect::FinishRestore`].
    Opened {
        /// Which.
        database: DatabaseId,
        /// The size of its pages.
        page_size: PageSize,
        /// Its state.
        commit_point: CommitPoint,
    },
    /// This node's disk has refused what [`DatabaseEffect::WriteRestore`] gave it.
    RestoreFailed {
        /// Which restore.
        restore: RestoreId,
    },
    /// What did not commit was undone by [`DatabaseEffect::RollBack`].
    RolledBack {
        /// In which database.
        database: DatabaseId,
        /// Its state, as the new life of the in-memory WAL knows it.
        to: CommitPoint,
    },
    /// A database was changed by [`DatabaseEffect::Apply`].
    Applied {
        /// Which.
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
        /// How far its WAL is pruned now.
        pruned: ringlite_vfs::Pruned,
    },
    /// Leadership goes to another voter, if this node leads and there is one: to the one that is to
    /// have it anyway, if it can.
    HandOver,
    /// What the first shard of this node has come to know; for the other ones.
    Guided(Guidance),
    /// What the node has learned about its cluster outside this shard's log.
    Cluster(ClusterNews),
    /// The node is about to stop: nothing new is taken, and everything that is committed goes
    /// into the database files.
    Flush,
    /// The node ends, and takes no more turns: each request gets its answer. `Driver::stop` gives
    /// it.
    Stopped,
    /// The state of this node's disk.
    DiskSpace(DiskSpace),
    /// The manifest that [`Effect::SaveManifest`] gave is on stable storage.
    ManifestSaved,
    /// [`Effect::Backfill`] is done.
    Backfilled {
        /// Which database.
        database: DatabaseId,
        /// The newest entry whose pages it has written; `None` if something stood in the way, or
        /// there was nothing to write.
        end: Option<LogIndex>,
        /// Whether something else than readers stands in the way: a copy that is being made of a
        /// past state, or a full disk.
        is_hindered: bool,
    },
    /// [`Effect::RestartWal`] was tried.
    WalRestarted {
        /// In which database.
        database: DatabaseId,
        /// The newest entry whose pages it has written, not yet durably.
        end: Option<LogIndex>,
        /// The state of the empty WAL; `None` if readers stood in the way.
        commit_point: Option<CommitPoint>,
        /// As of [`Input::Backfilled`].
        is_hindered: bool,
    },
    /// The end of [`Effect::SendSnapshot`].
    SnapshotSent {
        /// To whom.
        to: NodeId,
        /// Which one.
        id: SnapshotId,
        /// Whether the member has installed it, or did not need it; else it was given up.
        is_installed: bool,
    },
    /// All files of a snapshot are here, durable, and nothing uses them. Answered by
    /// [`Effect::SnapshotEnded`]; until then there is no other.
    SnapshotArrived {
        /// What it consists of, with the targets of the end of the copy, and without databases that
        /// were dropped meanwhile.
        head: SnapshotHead,
    },
    /// [`Effect::InstallSnapshot`] is done, durably.
    SnapshotInstalled,
    /// A digest of a database is wanted.
    DigestAsked {
        /// Who asks.
        id: RequestId,
        /// The database's name.
        database: String,
        /// Not before this index is applied.
        index_min: LogIndex,
    },
}

/// Information about the cluster that does not come from a shard's own log.
#[derive(Debug)]
pub enum ClusterNews {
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
}

/// What a replica wants done.
#[derive(Debug)]
pub enum Effect {
    /// Run SQL, and answer with [`Input::Ran`], before the next effect or after [`Input::Left`].
    Run {
        /// For which request.
        request: RequestId,
        /// What.
        work: Work,
        /// Whether it may take the write locks.
        may_write: MayWrite,
    },
    /// Stop what a session runs on another thread.
    StopRun {
        /// Which session.
        session: SessionId,
        /// Why.
        reason: StopReason,
    },
    /// Read frames of a large transaction; answered by [`Input::FramesRead`].
    ReadFrames {
        /// Of which.
        offer: Offer,
        /// Which, counted from 0.
        frames: Range<usize>,
    },
    /// Fill in the missing base images of a delta, as far as their reader's reach goes; answered by
    /// [`Input::BasesRead`], at the time that the reader needs.
    ReadBases(Bases),
    /// Have SQL do something with its databases, before the next effect.
    Database(DatabaseEffect),
    /// Close a database and remove its file. No session is on it any more.
    RemoveDatabase {
        /// Which.
        database: DatabaseId,
    },
    /// Save the manifest durably; answered by [`Input::ManifestSaved`].
    SaveManifest {
        /// The log begins behind this entry, as far as the databases need it.
        base: LogIndex,
        /// Targets up to here came with a snapshot, and this node's log may end before them; 0 for
        /// none. Without databases: the index up to which the log is applied.
        owed: LogIndex,
        /// The members as of the base.
        configuration: Configuration,
        /// All databases.
        databases: Vec<DatabaseFile>,
        /// The table of writes, as of the base or a later entry.
        writes: SavedWrites,
    },
    /// Write what the file of a database lacks of the entries that end at `ends`, as far as
    /// readers let it; answered by [`Input::Backfilled`].
    Backfill {
        /// Which database.
        database: DatabaseId,
        /// Where each entry leaves the database; none: there is nothing but to sync.
        ends: Vec<(LogIndex, CommitPoint)>,
        /// Whether the file is to be synced; not if writers wait, and it will be later.
        syncs: bool,
    },
    /// Write what the file still lacks and begin the WAL anew, at once; answered by
    /// [`Input::WalRestarted`].
    RestartWal {
        /// Of which database.
        database: DatabaseId,
        /// Where each entry that the file lacks leaves the database.
        ends: Vec<(LogIndex, CommitPoint)>,
    },
    /// Take back the connection that a session has lent, if nobody has used it for so long, and
    /// tell by [`Input::Ran`].
    EndIdle {
        /// Whose.
        session: SessionId,
        /// For how long.
        ticks: u64,
        /// What its transaction hears.
        why: Error,
    },
    /// End what other threads have been reading of a database for too long: its WAL has to begin
    /// anew.
    EndReads {
        /// Which database.
        database: DatabaseId,
        /// What began before this many ticks.
        ticks: u64,
    },
    /// Nobody needs the log's entries up to here any more.
    CutLog {
        /// The last of them.
        up_to: LogIndex,
    },
    /// Stream the files of these databases to a member, which installs them; answered by
    /// [`Input::SnapshotSent`] unless
    /// [`Replica::snapshot_targets`](crate::Replica::snapshot_targets) says that it is not wanted
    /// any more. When all files have been read, that tells the targets.
    SendSnapshot {
        /// To whom.
        to: NodeId,
        /// What it consists of.
        head: SnapshotHead,
    },
    /// Put a snapshot in the place of all databases, of the log and of the manifest, in this order:
    /// await all writes to the log; save a manifest with an empty log behind the snapshot's base
    /// and with its databases; remove the databases that are open; bring its files to their names.
    /// Answered by [`Input::SnapshotInstalled`]. A crash leaves either the old state or, once the
    /// manifest is saved, one from which a start finishes the rest.
    InstallSnapshot {
        /// What it consists of.
        head: SnapshotHead,
    },
    /// What has become of the snapshot that [`Input::SnapshotArrived`] told of.
    SnapshotEnded {
        /// What.
        outcome: SnapshotOutcome,
    },
    /// Hash a database and answer the request.
    Digest {
        /// Who asked.
        request: RequestId,
        /// Which database.
        database: DatabaseId,
        /// Which state of it.
        at: CommitPoint,
        /// The applied index of that state.
        applied: LogIndex,
    },
    /// Answer a client.
    Reply {
        /// Which request.
        request: RequestId,
        /// The answer.
        reply: Result<Reply, Error>,
        /// Whether its session has a transaction open.
        transaction: TransactionState,
    },
    /// Send a message. The driver gives it out when `after` is persisted.
    Send {
        /// To whom.
        to: NodeId,
        /// What.
        message: Message,
        /// What must be on stable storage first.
        after: Option<IoId>,
    },
    /// Save term and vote durably; answered by [`Input::Persisted`].
    SaveHardState {
        /// Its id.
        io: IoId,
        /// What to save.
        hard_state: HardState,
    },
    /// Append to the log durably; answered by [`Input::Persisted`].
    Append {
        /// Its id.
        io: IoId,
        /// The log is void from here on, before the append.
        truncate_from: Option<LogIndex>,
        /// The entries.
        entries: Vec<Entry>,
        /// What its records may say of the commit index.
        commit: LogIndex,
    },
    /// Read entries from the log for a peer; answered by [`Input::EntriesRead`].
    ReadEntries {
        /// For whom.
        peer: NodeId,
        /// The first.
        from: LogIndex,
        /// The last.
        up_to: LogIndex,
        /// About how many bytes at once.
        bytes_max: usize,
    },
    /// The members are these: messages go to them.
    SetMembers {
        /// All of them, this node included if it is one.
        members: Vec<Member>,
    },
    /// The node must stop: it cannot go on without lying.
    Halt {
        /// Why, as a sentence.
        reason: String,
    },
}

/// What SQL does by itself, and answers at once if it is answered.
#[derive(Debug)]
pub enum DatabaseEffect {
    /// Drop a session's connection; what it runs on another thread is stopped, and its end is not
    /// told.
    CloseSession {
        /// Which.
        session: SessionId,
    },
    /// Whether SQL may write at all on this node.
    SetWritable(bool),
    /// Limit writes because disks are nearly full, or lift that limit.
    LimitGrowth(Option<GrowthLimit>),
    /// Open a database that was created in an earlier life; answered by [`Input::Opened`], unless
    /// its file is gone, because what the log has still to say of it is its end.
    Open {
        /// Its id.
        id: DatabaseId,
        /// Its name.
        name: String,
        /// The size of its pages.
        page_size: PageSize,
    },
    /// Create the file of a database and open it; answered by [`Input::Opened`].
    Create {
        /// Its id.
        id: DatabaseId,
        /// Its name.
        name: String,
        /// The size of its pages.
        page_size: PageSize,
    },
    /// Make room for a file that will become a database.
    BeginRestore {
        /// Its restore.
        restore: RestoreId,
    },
    /// Append to the file of a restore.
    WriteRestore {
        /// Which restore.
        restore: RestoreId,
        /// The bytes.
        bytes: Bytes,
    },
    /// Make the file of a restore the file of a database, durably, and open it; answered by
    /// [`Input::Opened`].
    FinishRestore {
        /// The restore.
        restore: RestoreId,
        /// The database's id.
        id: DatabaseId,
        /// The database's name.
        name: String,
    },
    /// Forget the file of a restore.
    DiscardRestore {
        /// Which restore.
        restore: RestoreId,
    },
    /// Let the transaction go on that was [offered](Input::Offered) last in a database. If it was
    /// sent, its pages are what is staged for the database from now on.
    Judge {
        /// Which database.
        database: DatabaseId,
        /// What becomes of it.
        verdict: Verdict,
    },
    /// Keep pages that have come ahead of their commit where nobody sees them.
    Stage {
        /// The pages.
        change: DatabaseChange,
    },
    /// Forget what is staged for a database.
    DiscardStaged {
        /// Which.
        database: DatabaseId,
    },
    /// Append committed pages to a database's WAL, behind what is staged for it; answered by
    /// [`Input::Applied`].
    Apply {
        /// The entry that they are of.
        index: LogIndex,
        /// The pages.
        change: DatabaseChange,
    },
    /// What a database's WAL holds up to here is committed: readers on other threads may see it.
    /// Performed before the answers that tell of it.
    ShowCommitted {
        /// Which database.
        database: DatabaseId,
        /// Its state at the commit index.
        to: CommitPoint,
    },
    /// Drop superseded frames from a WAL; answered by [`Input::WalPruned`].
    PruneWal {
        /// The database.
        database: DatabaseId,
        /// Committed states, ascending. The newest that no reader blocks becomes the horizon.
        ends: Vec<CommitPoint>,
    },
    /// Undo what did not commit; answered by [`Input::RolledBack`].
    RollBack {
        /// In which database.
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
    /// Whose it is.
    pub session: SessionId,
    /// The database that it changes.
    pub database: DatabaseId,
    /// Tells it from all other offers on this node.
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

/// What the first shard's group has decided, as this node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guidance {
    /// The members, as committed; without this node if it was removed.
    pub members: Vec<Member>,
    /// Who leads it. While nobody is known to, the members may be those of long ago.
    pub leader: Option<NodeId>,
    /// Whether this node is a member no more, and is to lead nothing.
    pub is_removed: bool,
    /// What its log may hold. Those of the other shards may hold no more.
    pub format_level: FormatLevel,
}
