//! A shard: a replica with its event loop, storage, sockets and SQL.
//!
//! Everything here runs on one executor. Tasks push inputs to the replica's driver, and each
//! iteration processes those that are ready and performs their effects. At its end, messages go to
//! the peers' sockets, and then entries to the log. Nothing on that path blocks: a long-running
//! statement moves to a worker thread.

pub mod backup;
mod bases;
mod clock;
pub mod commands;
mod commit_times;
mod disk_space;
mod fetch;
mod files;
pub mod handles;
mod iteration;
pub mod leadership;
mod lending;
pub(crate) mod long_work;
mod members;
mod pages;
pub mod pending_requests;
pub mod positions;
pub mod readers;
mod reads;
mod repair;
pub mod snapshots;
mod status;
mod users;
pub mod watches;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bases::Warming;
use clock::Clock;
use commit_times::CommitTimes;
use disk_space::DiskReport;
use handles::{ShardHandle, Shards};
use pending_requests::Waiting;
use readers::Readers;
use repair::Repairs;
use ringlite_raft::{Entry, IoId, LogIndex, NodeId};
use ringlite_replica::{
    DatabaseId, Driver, Effect, GuidanceStamp, Input, Replica, ShardPlace, Status,
    request::{MayWrite, Outcome, RequestId, Work},
};
pub(crate) use snapshots::{SNAPSHOT_RATE_DEFAULT, Snapshots};
use users::UsersDatabase;
use watches::Watches;

use crate::executor::{self, Signal};
use crate::machine::awake::Awake;
use crate::machine::cores::WorkerCores;
use crate::peers::Peers;
use crate::sql::workers::{Back, Workers};
use crate::sql::{Paused, Sql, Started};
use crate::storage::{self, Log, LogStart, LogWriter, ManifestFile, WriteDone};
use crate::wire::DatabaseEntry;

/// The replica's unit of time.
const TICK: Duration = Duration::from_millis(10);
/// While nothing happens the timer fires only once in so many ticks, which are then given to the
/// replica together: a leader's heartbeats need no more, and an idle node takes no CPU time.
const QUIET_TICKS: u32 = 5;

/// How many ticks `time` is; at least one.
pub fn ticks(time: Duration) -> u64 {
    u64::try_from(time.as_millis() / TICK.as_millis()).map_or(u64::MAX, |ticks| ticks.max(1))
}

fn time_of(ticks: u64) -> Duration {
    TICK * u32::try_from(ticks).unwrap_or(u32::MAX)
}

/// How many ms `ticks` are.
pub fn ticks_to_ms(ticks: u64) -> u64 {
    ticks.saturating_mul(TICK.as_millis() as u64)
}

/// A shard on its executor.
pub struct Shard {
    driver: RefCell<Driver>,
    sql: RefCell<Sql>,
    /// The threads on which long runs go on; `None` once the shard has stopped.
    workers: RefCell<Option<Workers>>,
    /// Long runs that have come back from a worker and are not taken yet.
    came_back: RefCell<VecDeque<Back>>,
    /// The channel by which runs come back.
    back: flume::Receiver<Back>,
    give_back: flume::Sender<Back>,
    /// Raised when there is something for another turn.
    work: Signal,
    /// What the shard shares with the readers on other threads.
    readers: Arc<Readers>,
    /// What the readers were told last: what is applied, whether this node serves, and who leads.
    published: Cell<Option<(LogIndex, bool, Option<NodeId>)>>,
    watches: Watches,
    writer: LogWriter,
    log: Rc<Log>,
    /// `None` while it is being saved.
    manifest: RefCell<Option<ManifestFile>>,
    /// The databases that were opened or removed since the last manifest, whose files and directory
    /// entries are synced before the next one.
    unsynced: RefCell<Vec<DatabaseId>>,
    /// Where the log begins by the manifest that was saved last.
    log_start: Cell<LogStart>,
    peers: Rc<Peers>,
    /// The members as the log of this process has named them last.
    members_told: RefCell<String>,
    /// All shards of the node.
    shards: Shards,
    /// What the first shard has told the others, if this is the first one.
    guided: Cell<Option<GuidanceStamp>>,
    waiters: RefCell<HashMap<RequestId, Waiting>>,
    times: CommitTimes,
    awake: Awake,
    sessions_opened: Cell<u64>,
    requests_asked: Cell<u64>,
    /// Digests that were begun and are not answered.
    digests_running: Cell<usize>,
    /// Whether a task waits for the threads that write pieces into temporary files.
    watches_writers: Cell<bool>,
    clock: Clock,
    users_database: UsersDatabase,
    /// Whether reads are answered under leases. Each turn then begins with the ticks that have
    /// passed.
    has_leases: bool,
    disk_report: DiskReport,
    /// As last reported.
    members_without_capture: RefCell<Vec<NodeId>>,
    /// Whether the timer is set to fire once in several ticks.
    is_quiet: Cell<bool>,
    /// Raised when ticks are to come one by one again.
    disturbed: Signal,
    snapshots: Snapshots,
    repairs: Repairs,
    warming: Warming,
    /// Whether the disk was full for the last pages of a database's file.
    is_disk_full: Cell<bool>,
    /// Why the shard can go on no longer.
    halted: RefCell<Option<String>>,
    /// It has halted because this cluster was at its address before.
    claim: RefCell<Option<storage::Claim>>,
    halt: Signal,
}

/// What a shard does with the cores of the machine.
pub struct Cores {
    pub workers: WorkerCores,
    pub awake: Awake,
}

/// What a shard has on its disk, besides the databases.
pub struct Disk {
    pub writer: LogWriter,
    pub log: Rc<Log>,
    pub manifest: ManifestFile,
}

impl Shard {
    pub fn new(
        replica: Replica,
        sql: Sql,
        disk: Disk,
        peers: Peers,
        shards: Shards,
        cores: Cores,
        snapshots: Snapshots,
    ) -> std::io::Result<Rc<Self>> {
        // Without leases the others' messages come first after a stall. With them a stall of this
        // length ends every lease.
        let promise_ticks = replica.lease_promise_ticks();
        let clock = Clock::new(promise_ticks.unwrap_or(0).max(QUIET_TICKS));
        let users_database = UsersDatabase::new(peers.place());
        // No more wait here than there are sessions, which have one run each.
        let (ended, back) = flume::unbounded();
        Ok(Rc::new(Self {
            driver: RefCell::new(Driver::new(replica)),
            sql: RefCell::new(sql),
            workers: RefCell::new(Some(Workers::start(&cores.workers, &ended)?)),
            came_back: RefCell::default(),
            back,
            give_back: ended,
            readers: Arc::clone(&shards.at(peers.place()).readers),
            published: Cell::new(None),
            watches: Watches::default(),
            work: Signal::default(),
            times: CommitTimes::new(disk.writer.stages()),
            writer: disk.writer,
            log_start: Cell::new(disk.log.start()),
            log: disk.log,
            unsynced: RefCell::default(),
            manifest: RefCell::new(Some(disk.manifest)),
            peers: Rc::new(peers),
            members_told: RefCell::default(),
            shards,
            guided: Cell::new(None),
            waiters: RefCell::default(),
            awake: cores.awake,
            sessions_opened: Cell::new(0),
            requests_asked: Cell::new(0),
            digests_running: Cell::new(0),
            watches_writers: Cell::new(false),
            clock,
            users_database,
            has_leases: promise_ticks.is_some(),
            disk_report: DiskReport::default(),
            members_without_capture: RefCell::default(),
            is_quiet: Cell::new(false),
            disturbed: Signal::default(),
            snapshots,
            repairs: Repairs::default(),
            warming: Warming::new(),
            is_disk_full: Cell::new(false),
            halted: RefCell::default(),
            claim: RefCell::default(),
            halt: Signal::default(),
        }))
    }

    /// Opens the databases that the manifest names and dials the members, before anything else
    /// happens.
    pub(crate) fn open_databases(self: &Rc<Self>) {
        self.run_links(self.peers.links());
        self.perform_left();
    }

    /// The replay that follows ends these databases, so that their pages need not be applied.
    pub fn skip(&self, ended: BTreeSet<DatabaseId>) {
        self.driver.borrow_mut().skip(ended);
    }

    /// Applies a committed entry of the log. Called for each of them before the shard starts.
    pub(crate) fn replay(self: &Rc<Self>, entry: &Entry) {
        self.driver.borrow_mut().replay(entry);
        self.perform_left();
    }

    /// Starts the tasks that take turns, tick, and watch the log writer.
    pub fn start(self: &Rc<Self>) {
        let shard = Rc::clone(self);
        executor::spawn(async move {
            // A sole voter takes requests before the first tick.
            shard.measure_disk();
            loop {
                if shard.turn() {
                    // The log writer and the links have their turn first.
                    futures_lite::future::yield_now().await;
                }
                shard.work.wait().await;
            }
        })
        .detach();
        executor::spawn(Rc::clone(self).tick()).detach();
        executor::spawn(Rc::clone(self).follow_commits()).detach();
        snapshots::discard_earlier(self.arrivals());
        let shard = Rc::clone(self);
        executor::spawn(async move {
            while let Ok(back) = shard.back.recv_async().await {
                shard.come_back(back);
                shard.work.raise();
            }
        })
        .detach();
        // The shard has the writer, which would keep the shard for ever.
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

    /// Which of the node's shards this is.
    pub fn place(&self) -> ShardPlace {
        self.peers.place()
    }

    /// This shard as other threads reach it.
    pub(crate) fn handle(&self) -> &ShardHandle {
        self.shards.at(self.place())
    }

    /// The other nodes.
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Gives the replica its ticks until the shard has halted. (With leases turns take the ticks,
    /// and there are no turns from then on.)
    async fn tick(self: Rc<Self>) {
        // Followers wait for heartbeats, however quiet the shard is.
        let quiet_ticks = QUIET_TICKS.min(self.with_replica(Replica::heartbeat_ticks));
        let mut before = None;
        let mut is_removed = false;
        while self.halted.borrow().is_none() {
            if !is_removed && self.with_replica(Replica::is_removed) {
                is_removed = true;
                let prefix = self.place().prefix();
                warn!(
                    "{prefix}this node was removed from the cluster: it no longer serves requests \
                     and can be stopped; to bring it back, start it with an empty data directory \
                     and --join"
                );
            }
            // What a follower lacks is told to it with the next tick, so that one tick without
            // any change has to pass first.
            let status = self.status();
            let now = (status.term, status.last, status.commit, status.leader);
            let is_quiet =
                now.3.is_some() && before == Some(now.clone()) && self.waiters.borrow().is_empty();
            before = Some(now);
            let ticks = if is_quiet { quiet_ticks } else { 1 };
            self.is_quiet.set(is_quiet);
            if is_quiet {
                self.awake.release();
            }
            let sleep = executor::sleep(self.clock.until(ticks));
            futures_lite::future::or(sleep, self.disturbed.wait()).await;
            if self.clock.passed() < ticks {
                // The status may not show yet what has disturbed the quiet.
                before = None;
            }
            self.repair_damaged();
            self.measure_disk();
            self.compare_capture();
            self.readers.expire_waiting();
            self.check_replication();
            self.workers.borrow_mut().iter_mut().for_each(Workers::tick);
            if self.has_leases {
                self.turn();
                continue;
            }
            for _ in 0..self.clock.take() {
                self.writer.tick();
                self.push_quietly(Input::Tick);
            }
        }
    }

    /// With leases a turn begins with the ticks that have passed.
    fn take_ticks(self: &Rc<Self>) {
        if !self.has_leases {
            return;
        }
        let ticks = self.clock.take();
        for _ in 0..ticks {
            self.writer.tick();
        }
        self.driver.borrow_mut().push_ticks_first(ticks);
    }

    /// Takes nothing new any more, and moves everything that is committed into the database files,
    /// so that they are whole without the log. What is not done within `timeout` is for the next
    /// start to replay.
    pub async fn flush(self: &Rc<Self>, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        self.push(Input::Flush);
        while !self.with_replica(Replica::is_flushed) {
            if Instant::now() >= deadline {
                warn!("the database files lack commits that are still in the log");
                return;
            }
            executor::sleep(TICK / 10).await;
        }
    }

    fn has_halted(&self) -> bool {
        self.halted.borrow().is_some()
    }

    /// Waits until the shard cannot go on, and tells why.
    pub(crate) async fn halted(&self) -> String {
        loop {
            if let Some(reason) = self.halted.borrow().clone() {
                return reason;
            }
            self.halt.wait().await;
        }
    }

    /// Gives the replica an input in the next turn.
    pub fn push(&self, input: Input) {
        // Messages between idle nodes, which are heartbeats, need no finer ticks.
        if !matches!(input, Input::Receive { .. }) {
            self.disturb();
        }
        self.push_quietly(input);
    }

    /// There is something to do: cores are kept awake, and ticks come one by one.
    fn disturb(&self) {
        self.awake.hold();
        if self.is_quiet.replace(false) {
            self.disturbed.raise();
        }
    }

    /// Gives the replica an input that leaves the shard as quiet as it is.
    fn push_quietly(&self, input: Input) {
        self.driver.borrow_mut().push(input);
        self.work.raise();
    }

    /// Takes note of what the first shard has told the others.
    pub(crate) fn follow(&self) {
        if !self.place().is_first()
            && let Some(guidance) = self.shards.guidance()
        {
            self.push(Input::Guided(guidance));
        }
    }

    /// Ends the worker threads with what they run, and answers every request, also those that still
    /// come.
    pub async fn stop(&self) {
        self.halted
            .borrow_mut()
            .get_or_insert_with(|| "on request".into());
        self.sql.borrow().stop_all();
        self.resume_judged();
        self.readers.stop();
        self.watches.end(None);
        self.handle().watchers.applied.end();
        self.awake.end();
        self.refuse_all();
        // The answers leave before the connections end, and before a thread is waited for that may
        // be waiting for a disk.
        executor::sleep(TICK).await;
        drop(self.workers.take());
    }

    /// Where the replica stands.
    pub fn status(&self) -> Status {
        Status {
            leader: self.leader(),
            ..self.with_replica(Replica::status)
        }
    }

    /// The databases at the applied index, by name.
    pub fn databases(&self) -> Vec<DatabaseEntry> {
        let sql = self.sql.borrow();
        let databases = self.with_replica(Replica::databases);
        let entries = databases.into_iter().filter_map(|database| {
            Some(DatabaseEntry {
                page_size: u64::from(sql.page_size(database.id)?.bytes()),
                page_count: u64::from(database.commit_point.page_count()),
                id: database.id.0.0,
                name: database.name,
            })
        });
        entries.collect()
    }

    /// Asks the replica where it stands.
    pub(crate) fn with_replica<T>(&self, ask: impl FnOnce(&Replica) -> T) -> T {
        ask(self.driver.borrow().replica())
    }

    /// Runs `ask` on the databases, which must not be within a turn.
    pub(crate) fn with_sql<T>(&self, ask: impl FnOnce(&Sql) -> T) -> T {
        ask(&self.sql.borrow())
    }

    /// Runs SQL, as far as it gets within its time on this core.
    fn run(self: &Rc<Self>, request: RequestId, work: Work, may_write: MayWrite) {
        if work == Work::Lend {
            return self.lend(request, may_write);
        }
        let begun = Instant::now();
        let started = self.sql.borrow_mut().start(request, work, may_write);
        let input = match started {
            Started::Ran(ran) => {
                if !ran.captures.is_empty() {
                    self.note_run(request, begun);
                }
                if matches!(ran.outcome, Outcome::NeedsWriteLock(_)) {
                    self.tell_slow(request);
                }
                Input::Ran(ran)
            }
            Started::Left {
                paused,
                writes,
                captures,
            } => {
                self.go_on_away(paused);
                self.answer(Input::Left { request, writes });
                Input::Captured { captures }
            }
        };
        self.answer(input);
    }

    /// Gives the replica what a step of this turn has come to, or an input that does not wait for
    /// the next turn.
    fn answer(&self, input: Input) {
        self.driver.borrow_mut().answer(input);
    }

    /// Has a run go on on another thread.
    fn give_to_workers(&self, paused: Paused) {
        self.tell_slow(paused.request());
        match &*self.workers.borrow() {
            Some(workers) => workers.take_over(paused),
            // Dropped, the run ends here.
            None => drop(paused),
        }
    }

    /// Performs the effects that are left outside of a turn.
    fn perform_left(self: &Rc<Self>) {
        loop {
            let effect = self.driver.borrow_mut().next_effect();
            match effect {
                Some(effect) => self.perform(effect),
                None => return,
            }
        }
    }

    fn perform(self: &Rc<Self>, effect: Effect) {
        let changes_users = self.changes_users(&effect);
        self.perform_alone(effect);
        if changes_users {
            self.learn_users();
        }
    }

    fn perform_alone(self: &Rc<Self>, effect: Effect) {
        match effect {
            Effect::Run {
                request,
                work,
                may_write,
            } => self.run(request, work, may_write),
            Effect::StopRun { session, reason } => self.sql.borrow().stop(session, reason),
            Effect::ReadFrames { offer, frames } => self.read_frames(offer, frames),
            Effect::ReadBases(bases) => self.read_bases(bases),
            Effect::Reply {
                request,
                reply,
                transaction,
            } => self.deliver(request, reply, transaction),
            Effect::Send { to, message, .. } => self.peers.send(to, &message),
            Effect::Append {
                io,
                truncate_from,
                entries,
                commit,
            } => {
                self.awake.hold();
                self.times.appends(&entries);
                self.writer.append(io, truncate_from, entries, commit);
            }
            Effect::SaveHardState { io, hard_state } => self.writer.save(io, hard_state),
            Effect::ReadEntries {
                peer,
                from,
                up_to,
                bytes_max,
            } => self.read_entries(peer, from, up_to, bytes_max),
            Effect::SaveManifest {
                base,
                owed,
                configuration,
                databases,
                writes,
            } => self.save_manifest((base, owed), configuration, databases, writes),
            Effect::Backfill {
                database,
                ends,
                syncs,
            } => self.backfill(database, &ends, syncs),
            idle @ Effect::EndIdle { .. } => self.end_idle(idle),
            Effect::EndReads { database, ticks } => {
                self.readers.end_reads(database, time_of(ticks));
            }
            Effect::CutLog { up_to } => self.cut_log(up_to),
            Effect::SetMembers { members } => self.set_members(&members),
            Effect::SendSnapshot { to, head } => self.send_snapshot(to, head),
            Effect::InstallSnapshot { head } => self.replace_by_snapshot(head),
            Effect::SnapshotEnded { outcome } => self.snapshots.end(outcome),
            Effect::Halt { reason } => self.halt(reason),
            Effect::Database(effect) => self.perform_in_sql(effect),
            Effect::RemoveDatabase { database } => self.remove_database(database),
            Effect::RestartWal { database, ends } => self.restart_wal(database, &ends),
            Effect::Digest {
                request,
                database,
                at,
                applied,
            } => {
                let pages = self.sql.borrow().pin_pages(database, &at, applied);
                self.hash_pages(request, pages);
            }
        }
    }

    fn perform_in_sql(self: &Rc<Self>, effect: ringlite_replica::DatabaseEffect) {
        self.note_commits(&effect);
        self.watches.note(&effect);
        let done = self.sql.borrow_mut().perform(effect);
        self.tell_done(done);
    }

    /// The disk has everything up to `io`: what waited for it leaves at once, before anything is
    /// applied.
    fn persisted(&self, io: IoId) {
        for (to, message) in self.driver.borrow_mut().persisted(io) {
            self.peers.send(to, &message);
            self.peers.flush(to);
        }
        self.disturb();
        self.work.raise();
    }

    fn read_entries(
        self: &Rc<Self>,
        peer: NodeId,
        from: LogIndex,
        up_to: LogIndex,
        bytes_max: usize,
    ) {
        let log = Rc::clone(&self.log);
        let shard = Rc::clone(self);
        executor::spawn(async move {
            match log.read(from, up_to, bytes_max).await {
                Ok(entries) => shard.push_quietly(Input::EntriesRead { peer, entries }),
                // The replica is told that none were read, and asks again after a tick. The log
                // itself may be fine.
                Err(error) => {
                    error!("cannot read entries from {from} for {peer}: {error}");
                    shard.push_quietly(Input::EntriesRead {
                        peer,
                        entries: Vec::new(),
                    });
                }
            }
        })
        .detach();
    }

    pub(crate) fn halt(&self, reason: String) {
        error!("{}{reason}", self.place().prefix());
        let mut halted = self.halted.borrow_mut();
        if halted.is_none() {
            *halted = Some(reason);
        }
        drop(halted);
        self.halt.raise();
    }
}
