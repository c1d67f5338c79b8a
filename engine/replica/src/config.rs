//! The configuration of a replica: members, timeouts and limits.

use crate::cluster_settings::ClusterSettings;
use crate::member::NodeAddress;
use crate::payload;
use crate::shard_place::ShardPlace;

/// How large the WAL of a database gets before it is begun anew.
pub const WAL_BYTES_DEFAULT: u64 = 32 << 20;

/// How much of the log is kept for members that are down: half a minute of a thousand small commits
/// a second, and the time that a restart takes at any rate.
pub const LOG_WINDOW_BYTES_DEFAULT: u64 = 256 << 20;

/// By how much the log may outgrow the window, and the copy itself, while it is held for a copy.
const LOG_HELD_BYTES_MAX: u64 = 4 * LOG_WINDOW_BYTES_DEFAULT;

/// Settings and bounds of a replica. Times are in ticks of its runtime.
#[derive(Clone, Debug)]
pub struct Config {
    /// The consensus core's settings.
    pub raft: ringlite_raft::Config,
    /// Which of the node's shards it is.
    pub shard: ShardPlace,
    /// Addresses of nodes that the configuration in the log does not tell, or not yet.
    pub members: Vec<NodeAddress>,
    /// The cluster-wide settings that this node was started with.
    pub options: ClusterSettings,
    /// How long a change of members may take, such as to let one catch up.
    pub member_wait_ticks: u64,
    /// How long a request waits for the write lock.
    pub write_wait_ticks: u64,
    /// How long a transaction that holds the write lock may idle.
    pub write_idle_ticks: u64,
    /// How long a client that restores a file may say nothing.
    pub restore_idle_ticks: u64,
    /// How long a session that does not write may hold a snapshot.
    pub snapshot_ticks: u64,
    /// How many requests may wait for one database's write lock, or for one session's long run.
    pub write_queue_max: usize,
    /// How many databases there may be for this node: each takes descriptors of the process,
    /// without which a node could open neither them nor its log.
    pub databases_max: usize,
    /// How many batches may be in the log and not durable on this node: while so many are, what
    /// commits locally gathers in the next batch.
    pub batches_in_flight_max: usize,
    /// Bytes of pages that committed locally and not yet in Raft; beyond it writes wait. A quarter
    /// of it may be of one database.
    pub uncommitted_bytes_max: usize,
    /// An entry that has become this long is followed by another one of the same run.
    pub part_bytes: usize,
    /// Once the file of a database lacks so many bytes of frames they are moved into it,
    /// unless pruning makes it worth waiting.
    pub backfill_bytes: u64,
    /// After so long without a commit, a database is checkpointed however little is pending.
    pub backfill_ticks_max: u64,
    /// A WAL that has grown to so many bytes of frames is begun anew as soon as its readers allow.
    /// While its checkpoint is postponed, only the frames that were not pruned count.
    pub wal_bytes_max: u64,
    /// An entry that brings so many bytes of frames is written into the file beside all others.
    pub large_bytes: u64,
    /// The most that is written into a file while the core waits, as its WAL is begun anew.
    pub restart_bytes_max: u64,
    /// The end of the log, in bytes, that is kept for members that lack it. One that lacks more
    /// gets a snapshot.
    pub log_window_bytes: u64,
    /// While a copy is under way, of all databases to a member or of a restored file to all, the
    /// log is held from its beginning on: until it is longer than the window, the copy and so many
    /// bytes.
    pub log_held_bytes_max: u64,
    /// If its readers do not allow it until the WAL has grown to this, they are ended.
    pub wal_bytes_hard: u64,
}

impl Config {
    /// The defaults, for ticks of 10 ms.
    pub fn new(raft: ringlite_raft::Config, members: Vec<NodeAddress>) -> Self {
        Self {
            raft,
            shard: ShardPlace::LONE,
            members,
            options: ClusterSettings::default(),
            member_wait_ticks: 3_000,
            write_wait_ticks: 500,
            write_idle_ticks: 1_000,
            restore_idle_ticks: 3_000,
            snapshot_ticks: 3_000,
            write_queue_max: 4_096,
            databases_max: usize::MAX,
            batches_in_flight_max: 1,
            uncommitted_bytes_max: 64 << 20,
            part_bytes: payload::PART_BYTES,
            backfill_bytes: WAL_BYTES_DEFAULT / 4,
            backfill_ticks_max: 500,
            wal_bytes_max: WAL_BYTES_DEFAULT,
            large_bytes: WAL_BYTES_DEFAULT * 2,
            restart_bytes_max: 0,
            wal_bytes_hard: WAL_BYTES_DEFAULT * 4,
            log_window_bytes: LOG_WINDOW_BYTES_DEFAULT,
            log_held_bytes_max: LOG_HELD_BYTES_MAX,
        }
    }

    /// Sets the bounds that follow from the size of a WAL.
    pub fn set_wal_bytes(&mut self, bytes: u64) {
        self.backfill_bytes = bytes / 4;
        self.wal_bytes_max = bytes;
        self.wal_bytes_hard = bytes.saturating_mul(4);
    }
}
