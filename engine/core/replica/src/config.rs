//! The configuration of a replica: members, timeouts and limits.

use ringlite_entries::{ClusterSettings, payload};
use ringlite_types::{AddressSyntax, NodeAddress, ShardPlace};

/// The default memory for a database's WAL.
pub const WAL_BYTES_DEFAULT: u64 = 32 << 20;

/// The default size of the log that is retained for offline members. It covers half a minute at a
/// thousand small commits per second, and at least the time of a restart.
pub const LOG_WINDOW_BYTES_DEFAULT: u64 = 256 << 20;

/// How far the log may exceed the window plus the size of a copy for which it is retained.
const LOG_HELD_BYTES_MAX: u64 = 4 * LOG_WINDOW_BYTES_DEFAULT;

/// Settings and limits of a replica. Times are in ticks.
#[derive(Clone, Debug)]
pub struct Config {
    /// Raft's settings.
    pub raft: ringlite_raft::Config,
    /// The shard that the replica belongs to.
    pub shard: ShardPlace,
    /// Addresses of nodes that the configuration in the log lacks, or does not have yet.
    pub members: Vec<NodeAddress>,
    /// The form that the addresses of new members must have.
    pub address_syntax: AddressSyntax,
    /// The cluster-wide settings that this node was started with.
    pub options: ClusterSettings,
    /// The timeout of a membership change, including the time for a member to catch up.
    pub member_wait_ticks: u64,
    /// How long a request waits for the write lock.
    pub write_wait_ticks: u64,
    /// How long a transaction that holds the write lock may idle while others wait.
    pub write_idle_ticks: u64,
    /// How long a client that uploads a file for a restore may be idle.
    pub restore_idle_ticks: u64,
    /// How long a session that does not write may hold a read snapshot.
    pub snapshot_ticks: u64,
    /// How many requests may wait for one database's write lock, or for one session's long run.
    pub write_queue_max: usize,
    /// The maximum number of databases in this shard.
    pub databases_max: usize,
    /// The maximum number of batches in the log that are not durable on this node. At the limit,
    /// new commits accumulate in the next batch.
    pub batches_in_flight_max: usize,
    /// Writes wait while this many bytes of pages are committed locally but not by Raft. One
    /// database may use a quarter of it.
    pub uncommitted_bytes_max: usize,
    /// A follower with this many bytes of unapplied entries, which stay in memory, blocks the event
    /// loop on its background writers. It also delays its leader's appends, unless it cannot apply
    /// the entries for lack of disk space.
    pub unapplied_bytes_max: usize,
    /// The memory for the deltas of entries that some member lacks. The default is enough for the
    /// default log window if deltas are a sixteenth of their entries.
    pub delta_bytes_max: usize,
    /// The size at which an entry is closed, and its run continues in another one.
    pub part_bytes: usize,
    /// A checkpoint starts when this many bytes of frames are pending, unless pruning makes it
    /// worth waiting.
    pub checkpoint_bytes: u64,
    /// A WAL is pruned at least after this many bytes of frames, so that new frames reuse memory
    /// that the processor still caches.
    pub prune_bytes_max: u64,
    /// After this long without a commit, a database is checkpointed however little is pending.
    pub checkpoint_ticks_max: u64,
    /// The memory for the frames of a WAL that are neither checkpointed nor pruned. Checkpoints are
    /// timed to stay near it, or near one and a half times that with patches. A WAL is also
    /// restarted once it has this many bytes of checkpointed frames.
    pub wal_bytes_max: u64,
    /// If set, the size of a WAL, which shrinks while all WALs together take more than twice that.
    pub shared_wal_bytes: Option<u64>,
    /// An entry with this many bytes of frames is checkpointed in the background, concurrently with
    /// other checkpoints.
    pub large_bytes: u64,
    /// The size of the log's tail that is retained for lagging members. A member that lags further
    /// gets a snapshot.
    pub log_window_bytes: u64,
    /// While a snapshot is sent to a member, or a restored file to all, the log is retained from
    /// the start of that copy. The limit is the window, plus the size of the copy, plus this many
    /// bytes.
    pub log_held_bytes_max: u64,
    /// Writers slow down from half of this size, and stop at it. If readers block the checkpoint,
    /// they are aborted instead.
    pub wal_bytes_hard: u64,
}

impl Config {
    /// The defaults, for ticks of 10 ms.
    pub fn new(raft: ringlite_raft::Config, members: Vec<NodeAddress>) -> Self {
        Self {
            raft,
            shard: ShardPlace::LONE,
            members,
            address_syntax: AddressSyntax::HostPort,
            options: ClusterSettings::default(),
            member_wait_ticks: 3_000,
            write_wait_ticks: 500,
            write_idle_ticks: 400,
            restore_idle_ticks: 3_000,
            snapshot_ticks: 3_000,
            write_queue_max: 4_096,
            databases_max: usize::MAX,
            batches_in_flight_max: 1,
            uncommitted_bytes_max: 64 << 20,
            unapplied_bytes_max: 64 << 20,
            delta_bytes_max: 16 << 20,
            part_bytes: payload::PART_BYTES,
            checkpoint_bytes: WAL_BYTES_DEFAULT / 4,
            prune_bytes_max: 256 << 10,
            checkpoint_ticks_max: 500,
            wal_bytes_max: WAL_BYTES_DEFAULT,
            shared_wal_bytes: None,
            large_bytes: WAL_BYTES_DEFAULT * 2,
            wal_bytes_hard: WAL_BYTES_DEFAULT * 4,
            log_window_bytes: LOG_WINDOW_BYTES_DEFAULT,
            log_held_bytes_max: LOG_HELD_BYTES_MAX,
        }
    }

    /// Sets the limits that derive from the size of a WAL.
    pub fn set_wal_bytes(&mut self, bytes: u64) {
        self.checkpoint_bytes = bytes / 4;
        self.wal_bytes_max = bytes;
        self.wal_bytes_hard = bytes.saturating_mul(4);
    }
}
