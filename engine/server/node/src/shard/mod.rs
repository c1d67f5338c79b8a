//! A shard: a replica with its event loop, storage, sockets and SQL.
//!
//! Everything here runs on one executor. Tasks push inputs to the replica's driver, and each
//! iteration processes those that are ready and performs their effects. At its end, messages go to
//! the peers' sockets, and then entries to the log. Nothing on that path blocks: a long-running
//! statement moves to a worker thread.
//!
//! Each part of a shard has a type with private state, and holds or is passed only the handles that
//! it needs, such as `ReplicaHandle` and `Halt`. No part holds the `Shard`, so there is no
//! reference cycle. `Shard` itself coordinates the parts: start with `iteration.rs` and
//! `effects.rs`.

mod activity;
pub mod backup;
mod bases;
mod checkpoints;
mod clock;
pub mod commands;
mod commit_times;
mod digests;
mod disk_space;
mod effects;
mod fetch;
mod full_shards;
mod halt;
pub mod handles;
mod iteration;
pub mod leadership;
pub mod lending;
pub mod link;
mod long_pins;
pub(crate) mod long_work;
mod manifest;
mod members;
mod memory_warning;
pub mod nested_writes;
mod pages;
mod paused_runs;
mod peer_connections;
pub mod pending_requests;
pub mod positions;
mod publisher;
pub mod readers;
mod reads;
mod repair;
mod replica_handle;
mod runner;
mod runs;
mod scouts;
pub mod snapshots;
mod spare;
mod statements;
mod status;
mod timer;
mod users;
pub mod watches;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use activity::Activity;
use bases::BaseReader;
use checkpoints::Checkpoints;
use clock::Clock;
use commit_times::CommitTimes;
use digests::Digests;
use disk_space::DiskMonitor;
use halt::Halt;
use handles::{ShardHandle, Shards};
use long_work::ChunkWriters;
use manifest::ManifestStore;
use members::{CaptureSupport, DuplicateDetector, Health, Members};
use memory_warning::MemoryWarning;
use paused_runs::PausedRuns;
use pending_requests::Waiting;
use publisher::Publisher;
use readers::Readers;
use repair::Repairs;
use replica_handle::ReplicaHandle;
use ringlite_log::shard_directory::Recovered;
use ringlite_log::{Claim, Log, LogWriter, ManifestFile, StagingArea, StorageError, WriteDone};
use ringlite_peers::Peers;
use ringlite_peers::other_cluster::Moves;
use ringlite_replica::{Driver, Input, Replica, Status};
use ringlite_runtime::executor;
use ringlite_runtime::machine::awake::Awake;
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_sql::Sql;
use ringlite_types::{NodeAddress, RequestId, ShardPlace};
use runner::Runner;
use scouts::Scouts;
pub(crate) use snapshots::SNAPSHOT_RATE_DEFAULT;
use snapshots::{Retention, SnapshotReceiver, SnapshotSender};
use users::UsersDatabase;
use watches::Watches;

/// The replica's unit of time.
const TICK: Duration = Duration::from_millis(ringlite_types::TICK_MS);

/// Converts a duration to ticks, with a minimum of one.
pub fn ticks(time: Duration) -> u64 {
    u64::try_from(time.as_millis() / TICK.as_millis()).map_or(u64::MAX, |ticks| ticks.max(1))
}

fn time_of(ticks: u64) -> Duration {
    TICK * u32::try_from(ticks).unwrap_or(u32::MAX)
}

/// A shard on its executor.
pub struct Shard {
    // State that is shared with the parts.
    driver: Rc<RefCell<Driver>>,
    replica: ReplicaHandle,
    activity: Rc<Activity>,
    halted: Halt,
    sql: Rc<RefCell<Sql>>,
    log: Rc<Log>,
    peers: Rc<Peers>,
    /// All shards of the node.
    shards: Shards,
    readers: Arc<Readers>,

    // Requests.
    waiters: RefCell<HashMap<RequestId, Waiting>>,
    sessions_opened: Cell<u64>,
    requests_submitted: Cell<u64>,
    paused_runs: PausedRuns,
    runner: Runner,
    scouts: Rc<Scouts>,
    digests: Digests,
    times: CommitTimes,
    memory_warning: MemoryWarning,

    // Time, and the state that other threads see.
    clock: Clock,
    /// Whether reads are served under leases. If so, each iteration begins with the elapsed ticks.
    has_leases: bool,
    publisher: Publisher,
    watches: Watches,
    users: Rc<UsersDatabase>,

    // Storage.
    writer: LogWriter,
    manifest: Rc<ManifestStore>,
    checkpoints: Rc<Checkpoints>,
    chunk_writers: Rc<ChunkWriters>,
    bases: BaseReader,
    disk: DiskMonitor,
    repairs: Rc<Repairs>,

    // The other members.
    members: Rc<Members>,
    capture_support: CaptureSupport,
    health: Health,
    duplicates: Rc<DuplicateDetector>,
    moves: Moves,
    snapshot_sender: Rc<SnapshotSender>,
    snapshot_receiver: SnapshotReceiver,
}

/// A shard's use of the machine's cores.
pub(crate) struct Cores {
    pub(crate) workers: WorkerCores,
    pub(crate) awake: Awake,
}

/// A shard's storage, apart from the databases.
pub(crate) struct Disk {
    pub(crate) writer: LogWriter,
    pub(crate) log: Rc<Log>,
    pub(crate) manifest: ManifestFile,
    pub(crate) staging: StagingArea,
}

impl Shard {
    pub(crate) fn new(
        replica: Replica,
        sql: Sql,
        disk: Disk,
        peers: Peers,
        shards: Shards,
        cores: Cores,
        snapshot_bytes_per_second: u64,
    ) -> std::io::Result<Rc<Self>> {
        // Without leases, a stall yields few ticks, so that the peers' messages are processed
        // before a timeout. With leases, it yields enough ticks to end every lease.
        let promise_ticks = replica.lease_promise_ticks();
        let clock = Clock::new(promise_ticks.unwrap_or(0).max(timer::IDLE_TICKS));
        let (place, rate) = (peers.place(), snapshot_bytes_per_second);
        let driver = Rc::new(RefCell::new(Driver::new(replica)));
        let activity = Rc::new(Activity::new(cores.awake));
        let replica = ReplicaHandle::new(&driver, &activity);
        let halt = Halt::new(place);
        let (sql, peers, log) = (Rc::new(RefCell::new(sql)), Rc::new(peers), disk.log);
        let readers = Arc::clone(&shards.at(place).readers);
        let times = CommitTimes::new(disk.writer.stages());
        let manifest = ManifestStore::new(disk.manifest, &log, &replica, &halt);
        let retention = Retention::new(disk.staging, &manifest, &replica);
        Ok(Rc::new(Self {
            waiters: RefCell::default(),
            sessions_opened: Cell::new(0),
            requests_submitted: Cell::new(0),
            paused_runs: PausedRuns::new(&cores.workers)?,
            runner: Runner::new(&cores.workers),
            scouts: Scouts::new(&sql),
            digests: Digests::default(),
            clock,
            has_leases: promise_ticks.is_some(),
            publisher: Publisher::new(&replica, &peers, &shards),
            watches: Watches::default(),
            users: UsersDatabase::new(&replica, &sql, &peers, &shards, &halt),
            writer: disk.writer,
            manifest,
            checkpoints: Checkpoints::new(place, &log, &times.checkpoint_writes, &replica, &halt),
            times,
            memory_warning: MemoryWarning::default(),
            chunk_writers: ChunkWriters::new(&replica, &sql),
            bases: BaseReader::new(&replica, &peers),
            disk: DiskMonitor::new(place, peers.identity().node, &log, &replica, &shards),
            repairs: Repairs::new(rate, &replica, &sql, &peers, &shards, &halt),
            members: Members::new(&replica, &peers, &shards, &halt),
            capture_support: CaptureSupport::default(),
            health: Health::default(),
            duplicates: DuplicateDetector::new(&peers, &shards, &halt),
            moves: Moves::default(),
            snapshot_sender: SnapshotSender::new(rate, &replica, &sql, &peers),
            snapshot_receiver: SnapshotReceiver::new(retention, &replica, &peers, &shards),
            driver,
            replica,
            activity,
            halted: halt,
            sql,
            log,
            peers,
            shards,
            readers,
        }))
    }

    /// Opens the databases in the manifest and connects to the members. This is the first step of a
    /// shard's startup.
    pub(crate) fn open_databases(self: &Rc<Self>) {
        self.members.run_links(self.peers.links());
        self.perform_pending();
    }

    /// Applies the committed entries of the log, before the shard starts. It skips the pages of
    /// databases that are dropped later.
    pub(crate) fn replay(self: &Rc<Self>, recovered: &Recovered) -> Result<(), StorageError> {
        self.driver.borrow_mut().skip(recovered.ended_databases()?);
        self.health.excuse(recovered.possibly_ended_databases()?);
        recovered.for_each_committed(|entry| {
            self.driver.borrow_mut().replay(&entry);
            self.perform_pending();
        })
    }

    /// Publishes the users, after the replay.
    pub(crate) fn load_users(&self) {
        self.users.load();
    }

    /// Starts the event loop and the shard's other tasks.
    pub(crate) fn start(self: &Rc<Self>) {
        executor::spawn(Rc::clone(self).run_event_loop()).detach();
        executor::spawn(Rc::clone(self).run_timer()).detach();
        executor::spawn(Rc::clone(self).follow_commits()).detach();
        executor::spawn(Rc::clone(&self.repairs).scan_files()).detach();
        executor::spawn(Rc::clone(&self.repairs).watch_for_lost_files()).detach();
        self.snapshot_receiver.discard_leftovers();
        executor::spawn(Rc::clone(self).receive_returned()).detach();
        // The shard owns the writer, so a strong reference would form a cycle.
        let shard = Rc::downgrade(self);
        self.writer
            .on_done(move |done| match (done, shard.upgrade()) {
                (_, None) => {}
                (WriteDone::Persisted(io), Some(shard)) => shard.persisted(io),
                (WriteDone::Failed(error), Some(shard)) => shard.halt(format!(
                    "cannot write the log, and in-flight writes may or may not be on disk: {error}"
                )),
            });
    }

    /// This shard's position among those of the node.
    pub fn place(&self) -> ShardPlace {
        self.peers.place()
    }

    /// The handle by which other threads reach this shard.
    pub(crate) fn handle(&self) -> &ShardHandle {
        self.shards.at(self.place())
    }

    /// The links to the other nodes.
    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Transfers leadership, if this node is the leader and another can take over, and waits until
    /// the transfer has ended.
    pub(crate) async fn transfer_leadership(&self) {
        self.replica.step(Input::TransferLeadership);
        self.activity.request_iteration();
        while self.with_replica(Replica::is_transferring_leadership) && !self.halted.is_raised() {
            executor::sleep(TICK / 10).await;
        }
    }

    /// Stops accepting requests, and checkpoints everything that is committed, so that the database
    /// files are complete without the log. The next start replays any commits that are left after
    /// `timeout`.
    pub(crate) async fn flush(self: &Rc<Self>, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        self.push(Input::Flush);
        while !self.with_replica(Replica::is_flushed) {
            if Instant::now() >= deadline {
                warn!("the database files may lack commits that are still in the log");
                return;
            }
            executor::sleep(TICK / 10).await;
        }
    }

    /// Waits until the shard cannot continue, and returns the reason.
    pub(crate) async fn halted(&self) -> String {
        self.halted.wait().await
    }

    /// The claim of the other cluster because of which this shard has halted, if any.
    pub(crate) fn claim(&self) -> Option<Claim> {
        self.halted.claim()
    }

    /// Queues an input for the replica's next iteration.
    pub fn push(&self, input: Input) {
        if let Input::Request { request, .. } = &input {
            self.disk.before_request(request);
        }
        self.replica.push(input);
    }

    /// Stops the worker threads and their runs, and replies to all requests, including later ones.
    pub(crate) async fn stop(&self) {
        self.halted.stop();
        self.sql.borrow().stop_all();
        self.resume_large_commits();
        self.readers.stop();
        self.watches.end(None);
        self.handle().watchers.applied.end();
        self.activity.stop();
        self.reject_all();
        // Let the replies be sent before the connections close, and before waiting for a thread
        // that may be blocked on the disk.
        executor::sleep(TICK).await;
        self.paused_runs.stop();
    }

    /// The replica's status.
    pub fn status(&self) -> Status {
        Status {
            leader: self.leader(),
            ..self.with_replica(Replica::status)
        }
    }

    /// The same without the names of the databases.
    pub(crate) fn summary(&self) -> Status {
        Status {
            leader: self.leader(),
            ..self.with_replica(Replica::summary)
        }
    }

    /// The leader, if one is known to be serving.
    pub fn leader(&self) -> Option<NodeAddress> {
        self.replica.leader(&self.peers)
    }

    /// Reads the replica's state.
    pub(crate) fn with_replica<T>(&self, read: impl FnOnce(&Replica) -> T) -> T {
        self.replica.with(read)
    }

    /// Reads the state of the databases. Must not be called during an iteration.
    pub(crate) fn with_sql<T>(&self, read: impl FnOnce(&Sql) -> T) -> T {
        read(&self.sql.borrow())
    }

    /// Gives the replica an input immediately; see [`ReplicaHandle::step`].
    fn step(&self, input: Input) {
        self.replica.step(input);
    }

    /// Logs an error and halts the shard.
    pub(crate) fn halt(&self, reason: String) {
        self.halted.raise(reason);
    }
}
