//! The SQL layer of a Ringlite node: the open databases, and the sessions' connections to them.
//! Applications use the `ringlite` crate instead, because this interface changes with every
//! version.
//!
//! Start reading at [`Sql`]. A *run* is the execution of one request. It starts on the shard's
//! event loop ([`Sql::start`]). A long run moves to one of the [`workers`] with its session
//! ([`Started::Left`]), and returns when it has ended ([`Sql::take_back`]). Other threads use a
//! [`reader`] or a [`borrowed_connection`]. Only this crate and the VFS open live databases.

#[macro_use]
extern crate ringlite_os;

#[macro_use(mutation)]
extern crate ringlite_raft;

mod access;
mod authorizer;
pub mod borrowed_connection;
mod capture;
mod coroutine;
mod counts;
mod databases;
pub mod depth;
pub mod direct;
mod environment;
pub mod functions;
mod idle;
mod joint_commit;
mod large;
mod last_error;
mod limits;
mod long_work;
pub mod memory;
mod pinned_pages;
mod pragmas;
pub mod procedures;
mod program;
pub mod progress;
pub mod reader;
mod restore;
mod run;
mod schemas;
mod scouts;
mod session;
mod statement;
pub mod statistics;
mod subject;
mod text_functions;
mod turns;
mod unlisted_files;
mod verb;
mod watch;
pub mod workers;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

pub use access::Access;
use authorizer::Policy;
use direct::Direct;
pub use environment::Environment;
pub use idle::LONG_IDLE_TIME;
use large::Large;
pub use limits::remove_default_heap_limit;
pub use long_work::{Cancelled, LongWrite};
pub use pinned_pages::{Hashing, PinnedPages};
use restore::RestoreFile;
use ringlite_entries::payload::RestoreId;
use ringlite_replica::request::{MayWrite, Outcome, Ran, StopReason};
use ringlite_types::{
    DatabaseId, Error, LogIndex, RecordedWork, Reply, RequestId, SessionId, SessionOptions,
    ShardPlace, Work,
};
use ringlite_users::Users;
use ringlite_vfs::{Capture, Database, Vfs, VfsError, VfsOptions};
use run::{Begun, Finished, Stacks};
pub use run::{Paused, Resumed, Returned};
use schemas::SessionDatabase;
pub use scouts::WaitingWrite;
pub use session::{CACHED_TEXT_BYTES_MAX, ExpectedParameters, managed_transaction_error};
use session::{IdleSession, Pool, Session, SqlSession};
pub use verb::Verb;
pub use watch::RunLimits;
use watch::Stopper;
pub use watch::cancellation::{is_cancelled, with_cancellation};
use workers::ExclusiveStep;

use crate::statistics::Totals;

/// Whether SQLite was built with the pre-update hook, which change capture needs.
pub const HAS_CAPTURE: bool = cfg!(capture);

/// The maximum number of long runs that are off the event loop. Runs that wait for the disk, or
/// that have moved as a precaution, do not count.
const LONG_RUNS_MAX: usize = 256;

/// The state of a run when it returns control to the event loop.
pub enum Started {
    /// It has ended.
    Ran(Ran),
    /// It has to continue on a worker.
    Left {
        /// The run, for [`workers::Workers::take_over`].
        paused: Paused,
        /// Whether it has started to write, and thus holds the write locks of its databases.
        writes: bool,
        /// The commits in its databases so far.
        captures: Vec<(DatabaseId, Capture)>,
        /// Whether it only reads from now on. Report that after `captures`, which are its own.
        releases_lock: bool,
    },
}

/// A run on a worker, or a borrowed connection.
struct OffLoopRun {
    databases: Arc<[SessionDatabase]>,
    /// The number of the run within the shard.
    serial: u64,
    writes: bool,
    is_long: bool,
    /// Whether it has missed the page cache.
    is_cold: bool,
    /// The request and the connection, if the connection is borrowed.
    borrowed: Option<(RequestId, Arc<Direct>)>,
    stopper: Arc<Stopper>,
}

/// The default limit on the bytes of pages that a transaction writes.
pub const TRANSACTION_BYTES_DEFAULT: u64 = VfsOptions::TRANSACTION_BYTES_MAX_DEFAULT;

/// The databases of a shard and their sessions.
pub struct Sql {
    /// Declared before the databases, because a paused run needs them while it is dropped.
    large: Large,
    vfs: Vfs,
    directory: PathBuf,
    temporary_directory: PathBuf,
    replayed_up_to: LogIndex,
    databases: HashMap<DatabaseId, Database>,
    restores: HashMap<RestoreId, RestoreFile>,
    /// `None` while the session runs, on any thread.
    sessions: HashMap<SessionId, Option<IdleSession>>,
    /// The connections of the databases that have sessions, or are among the recent ones.
    pools: HashMap<DatabaseId, Weak<Pool>>,
    recent_pools: idle::RecentPools,
    resting: idle::Resting,
    charges: idle::Charges,
    /// Sessions then run only on workers.
    has_extensions: bool,
    /// Ordered, so that the order of captures is deterministic in the simulator.
    off_loop: BTreeMap<SessionId, OffLoopRun>,
    runs: u64,
    /// The duration of the capture after the last run.
    capture_time: Duration,
    /// How long the next run has waited for the write lock.
    lock_wait: Duration,
    /// Whether its rows count in the memory budget.
    counts_rows: bool,
    stacks: Stacks,
    limits: RunLimits,
    writable: bool,
    vacuum_directory: Option<Arc<Path>>,
    place: ShardPlace,
    users: Arc<Users>,
    environment: Environment,
}

impl Sql {
    /// Keeps database files in `directory` and spilled temporary files in `temporary_directory`.
    /// Transactions are limited to [`TRANSACTION_BYTES_DEFAULT`].
    pub fn new(directory: PathBuf, temporary_directory: PathBuf) -> Result<Self, VfsError> {
        Self::with_options(VfsOptions::new(directory, temporary_directory))
    }

    /// Like [`Sql::new`], with all options of the VFS.
    pub fn with_options(options: VfsOptions) -> Result<Self, VfsError> {
        limits::bound_heap();
        let has_extensions = !options.extensions.is_empty();
        let directory = options.directory.clone();
        let temporary_directory = options.temporary_directory.clone();
        let environment = Environment::new(&temporary_directory);
        let vfs = Vfs::register(options)?;
        restore::remove_leftovers(&temporary_directory)?;
        Ok(Self {
            large: Large::default(),
            vfs,
            directory,
            temporary_directory,
            replayed_up_to: LogIndex::ZERO,
            databases: HashMap::new(),
            sessions: HashMap::new(),
            pools: HashMap::new(),
            recent_pools: idle::RecentPools::default(),
            resting: idle::Resting::default(),
            charges: idle::Charges::new(),
            has_extensions,
            restores: HashMap::new(),
            off_loop: BTreeMap::new(),
            runs: 0,
            capture_time: Duration::ZERO,
            lock_wait: Duration::ZERO,
            counts_rows: false,
            stacks: Stacks::default(),
            limits: RunLimits::default(),
            writable: false,
            vacuum_directory: None,
            place: ShardPlace::LONE,
            users: Arc::default(),
            environment,
        })
    }

    /// Lets `VACUUM INTO` write files into `directory`, an absolute path.
    pub fn allow_vacuum_into(&mut self, directory: PathBuf) {
        self.vacuum_directory = Some(directory.into());
    }

    /// Sets the shard that owns the databases. Those of other shards cannot be attached.
    pub fn set_place(&mut self, place: ShardPlace) {
        self.place = place;
    }

    /// Sets the users, whose permissions apply to all sessions except the node's own.
    pub fn set_users(&mut self, users: Arc<Users>) {
        self.users = users;
    }

    /// Sets whether foreign keys are enforced in sessions that have not chosen. Open transactions
    /// keep the value that they began with.
    pub fn set_foreign_keys_default(&mut self, is_on: bool) {
        self.environment.foreign_keys.set(is_on);
    }

    /// Sets whether `PRAGMA foreign_keys` has no effect within a transaction, as in SQLite.
    pub fn pin_foreign_keys(&self, pins: bool) {
        let flag = &self.environment.pins_foreign_keys;
        flag.store(pins, std::sync::atomic::Ordering::Relaxed);
    }

    /// Sets the low half of the cluster's id, from which change cursors are derived.
    pub fn set_cluster(&self, cluster: u64) {
        self.environment.tenure.set_cluster(cluster);
    }

    /// Sets the application's functions. Call it before a session is opened.
    pub fn set_functions(&mut self, functions: functions::Functions) {
        self.environment.functions = functions;
    }

    /// Sets the totals in which statements count. Call it before a session is opened.
    pub fn set_statement_totals(&mut self, totals: Arc<Totals>) {
        self.environment.statement_totals = Some(totals);
    }

    /// The environment that all sessions share, for read-only connections.
    pub fn environment(&self) -> Environment {
        self.environment.clone()
    }

    /// The idle sessions whose open transactions have used permissions that are now revoked.
    /// Running sessions check their own permissions.
    pub fn sessions_with_revoked_permissions(&self) -> Vec<SessionId> {
        let sessions = self.connected_sessions();
        let lost = sessions.filter(|(_, session)| session.has_used_revoked_permission());
        lost.map(|(id, _)| id).collect()
    }

    /// A session that is not running.
    fn idle_session(&self, id: SessionId) -> Option<&IdleSession> {
        self.sessions.get(&id)?.as_ref()
    }

    fn idle_value(&mut self, id: SessionId) -> Option<&mut Session> {
        Some(self.sessions.get_mut(&id)?.as_mut()?.value_mut())
    }

    /// The sessions that are not running, and have a connection of their own.
    fn connected_sessions(&self) -> impl Iterator<Item = (SessionId, &SqlSession)> {
        (self.sessions.iter()).filter_map(|(id, it)| Some((*id, it.as_ref()?.connected()?)))
    }

    /// Sets the time limits of runs. `check_steps` applies to sessions that are opened from now on.
    pub fn set_limits(&mut self, limits: RunLimits) {
        if limits.check_steps != self.limits.check_steps {
            self.pools.clear();
            self.recent_pools.clear();
        }
        self.limits = limits;
    }

    /// Makes the rows of the next run count in the memory budget, until [`Sql::release_rows`].
    pub fn count_next_rows(&mut self) {
        self.counts_rows = true;
    }

    /// Records that the rows of a session's last run are delivered.
    pub fn release_rows(&mut self, session: SessionId) {
        if let Some(session) = self.idle_value(session) {
            session.rows_memory = None;
        }
    }

    /// Runs SQL for a session to its end, on this thread.
    pub fn run(&mut self, request: RequestId, work: Work, may_write: MayWrite) -> Ran {
        match self.prepare_run(request, work, may_write) {
            Ok((session, work)) => {
                let databases = session.databases();
                let finished = run::run_to_end(session, work);
                self.finish(request, finished, &databases)
            }
            Err(ran) => *ran,
        }
    }

    /// Runs SQL for a session until it ends or has to leave the event loop.
    pub fn start(&mut self, request: RequestId, work: Work, may_write: MayWrite) -> Started {
        let (session, work) = match self.prepare_run(request, work, may_write) {
            Ok(ready) => ready,
            Err(ran) => return Started::Ran(*ran),
        };
        self.runs += 1;
        let databases = session.databases();
        let begun = if self.has_extensions {
            run::begin_bound(session, work, request, self.runs)
        } else {
            run::begin(&mut self.stacks, session, work, request, self.runs)
        };
        match begun {
            Begun::Finished(finished) => Started::Ran(self.finish(request, finished, &databases)),
            Begun::Paused(paused) => self.leave(paused),
        }
    }

    /// Returns the connection, ready to run, or the result if the request has already ended.
    fn prepare_run(
        &mut self,
        request: RequestId,
        work: Work,
        may_write: MayWrite,
    ) -> Result<(Box<SqlSession>, Work), Box<Ran>> {
        let lock_wait = std::mem::take(&mut self.lock_wait);
        let counts_rows = std::mem::take(&mut self.counts_rows);
        if let Some(reply) = self.run_without_connection(request.session, &work) {
            return Err(self.ended(request, reply.map_or_else(Outcome::Failed, Outcome::Reply)));
        }
        let (mut work, recorded) = match work {
            Work::Recorded(mut at) => (std::mem::replace(&mut at.work, Work::Abort), Some(*at)),
            work => (work, None),
        };
        if matches!(&work, Work::Batch(batch) if batch.is_for_new_client())
            && let Some(slot) = self.sessions.get_mut(&request.session)
        {
            *slot = slot.take().map(IdleSession::for_new_client);
        }
        let mut session = (self.take_session(request.session))
            .map_err(|error| self.ended(request, Outcome::Failed(error)))?;
        session.session.rows_memory = counts_rows.then(Default::default);
        session.stopper().tracker.set_lock_wait(lock_wait);
        if let Some(recorded) = recorded {
            work = session.record(RecordedWork { work, ..recorded });
        }
        let has_write_lock = session.has_write_lock();
        let writes = has_write_lock || may_write == MayWrite::Anywhere;
        let watch = &session.stopper().watch;
        watch.begin(&self.limits, may_write != MayWrite::No, writes);
        if has_write_lock {
            watch.write_state.note_lock_used();
        } else {
            watch.begin_transaction();
        }
        Ok((session, work))
    }

    /// The result of a request for which its session has not left its slot.
    fn ended(&self, request: RequestId, outcome: Outcome) -> Box<Ran> {
        let session = self.idle_session(request.session);
        Box::new(Ran {
            request,
            outcome,
            connection_state: (session.map(IdleSession::connection_state)).unwrap_or_default(),
            captures: Vec::new(),
            ahead: Vec::new(),
        })
    }

    /// Opens a session, or ends the statements of one that has no connection. `None` for all other
    /// work.
    fn run_without_connection(
        &mut self,
        id: SessionId,
        work: &Work,
    ) -> Option<Result<Reply, Error>> {
        let bare = match self.sessions.get_mut(&id) {
            Some(Some(IdleSession::Bare(session))) => Some(session),
            _ => None,
        };
        match work {
            Work::Connect { database, options } => Some(self.connect(id, *database, *options)),
            Work::Finalize(statement) => {
                Some(bare?.prepared.finalize(*statement).map(|()| Reply::Done))
            }
            Work::Abort | Work::Interrupt => bare.map(|_| Ok(Reply::Done)),
            _ => None,
        }
    }

    /// Takes a session out of its slot, with a connection.
    fn take_session(&mut self, id: SessionId) -> Result<Box<SqlSession>, Error> {
        self.make_room();
        let slot = self.sessions.get_mut(&id).ok_or(Error::NoDatabaseOpened)?;
        match slot.take().expect("a session runs one request at a time") {
            IdleSession::Connected(session) => Ok(session),
            IdleSession::Bare(session) => session.connect().map_err(|(session, error)| {
                *slot = Some(IdleSession::Bare(session));
                error
            }),
        }
    }

    fn connect(
        &mut self,
        id: SessionId,
        database: DatabaseId,
        options: SessionOptions,
    ) -> Result<Reply, Error> {
        self.make_room();
        let access = Access::of(&self.users, options.account);
        let pool = self.pool(database)?;
        self.recent_pools.add(&pool);
        // A database that cannot be opened fails here, and not in the first statement.
        let connected = Session::new(pool, options, access).connect();
        let connected = connected.map_err(|(_, error)| error)?;
        self.sessions.insert(id, Some(connected.release()));
        Ok(Reply::Opened)
    }

    /// The pool of a database. It lasts as long as it has sessions, or is among the recent ones.
    fn pool(&mut self, id: DatabaseId) -> Result<Arc<Pool>, Error> {
        if let Some(pool) = self.pools.get(&id).and_then(Weak::upgrade) {
            return Ok(pool);
        }
        let database = SessionDatabase::main(id, self.database(id)?);
        let policy = Policy {
            page_bytes: database.database.page_size().bytes(),
            vacuum_directory: self.vacuum_directory.clone(),
            attaches_in: Some(self.place),
        };
        let pool = Pool::new(
            database,
            policy,
            self.limits.check_steps,
            self.environment(),
        );
        self.pools.insert(id, Arc::downgrade(&pool));
        Ok(pool)
    }

    /// Closes up to `count` spare connections of a database, the least recently used first.
    fn close_spares(&self, id: DatabaseId, count: usize) {
        if let Some(pool) = self.pools.get(&id).and_then(Weak::upgrade) {
            pool.remove_spares(count);
        }
    }

    /// Registers a run that leaves the event loop, or stops it if there are too many long ones.
    fn leave(&mut self, paused: Paused) -> Started {
        let is_long = paused.is_long();
        let long = self.off_loop.values().filter(|run| run.is_long);
        if is_long && long.count() >= LONG_RUNS_MAX {
            paused.stop(StopReason::TooManyLong);
            return Started::Ran(self.finish_stopped(paused));
        }
        let has_written = paused.stopper.watch.write_state.writes();
        let writes = paused.stopper.watch.leave();
        let captures = capture(paused.databases.iter());
        let run = OffLoopRun {
            databases: Arc::clone(&paused.databases),
            serial: paused.run,
            writes,
            is_long,
            is_cold: paused.fetches > 0 || paused.missing().is_some(),
            borrowed: None,
            stopper: Arc::clone(&paused.stopper),
        };
        self.off_loop.insert(paused.request.session, run);
        Started::Left {
            paused,
            writes: has_written,
            captures,
            releases_lock: has_written && !writes,
        }
    }

    /// Resumes a run on the event loop: briefly if it has requested that
    /// ([`Resumed::NeedsEventLoop`]), or for a full time slice if it was only waiting for the disk.
    /// Unless it ends, it then leaves again.
    ///
    /// Returns `None` if its session was closed meanwhile, or if it waits before a large commit. In
    /// the latter case, [`Sql::take_judged`] returns it later.
    pub fn visit(&mut self, paused: Paused) -> Option<Started> {
        if paused.stopper.watch.large_commit.is_pending() {
            self.large.parked.push(paused);
            return None;
        }
        let run = self.off_loop.get(&paused.request.session);
        if run.is_none_or(|run| run.serial != paused.run) {
            // Dropping the run stops it and rolls it back.
            return None;
        }
        let slice = match paused.missing() {
            Some(_) => self.limits.event_loop_time,
            None => Duration::ZERO,
        };
        paused.stopper.watch.placement.set_off_loop(false);
        match paused.resume_on_event_loop(slice) {
            Resumed::Returned(returned) => self.take_back(returned).map(Started::Ran),
            Resumed::Paused(paused) | Resumed::NeedsEventLoop(paused) => {
                self.off_loop.remove(&paused.request.session);
                Some(self.leave(paused))
            }
        }
    }

    /// Blocks while a thread-bound run takes a step that excludes the event loop's other work.
    /// Returns the commits in its databases, which include the whole of a joint commit.
    pub fn wait_for_step(&mut self, step: ExclusiveStep) -> Vec<(DatabaseId, Capture)> {
        let run = self.off_loop.get(&step.session);
        let Some(run) = run.filter(|run| run.serial == step.run) else {
            // Its session has been closed. Dropping the request stops the run.
            return Vec::new();
        };
        step.request.grant();
        capture(run.databases.iter())
    }

    /// Runs a stopped run to its end on this thread.
    fn finish_stopped(&mut self, mut paused: Paused) -> Ran {
        let databases = Arc::clone(&paused.databases);
        loop {
            match paused.resume(std::time::Duration::MAX) {
                Resumed::Paused(again) | Resumed::NeedsEventLoop(again) => paused = again,
                Resumed::Returned(returned) => {
                    self.stacks.put_back(returned.stack);
                    return self.finish(returned.request, returned.finished, &databases);
                }
            }
        }
    }

    /// Completes a run that has ended on another thread. `None` if its session was closed
    /// meanwhile.
    pub fn take_back(&mut self, returned: Returned) -> Option<Ran> {
        self.stacks.put_back(returned.stack);
        let session = returned.request.session;
        // The id may belong to a new session by now.
        if self.off_loop.get(&session)?.serial != returned.run {
            return None;
        }
        let run = self.off_loop.remove(&session)?;
        Some(self.finish(returned.request, returned.finished, &run.databases))
    }

    /// Completes a run. `databases` are those that its session had at the start.
    fn finish(
        &mut self,
        request: RequestId,
        finished: Finished,
        databases: &[SessionDatabase],
    ) -> Ran {
        let Finished {
            mut session,
            outcome,
            mut connection_state,
        } = finished;
        session.stopper().watch.placement.set_may_block(false);
        if session.stopper().watch.commits.take_unannounced() {
            // Another run may have captured the commit, and the replica then does not know whose
            // it is. The reply must wait for it all the same.
            for at in databases {
                (connection_state.snapshots).raise(at.id, at.database.commit_point().position);
            }
        }
        // The reply has the results of all runs of its request, whichever connections they had.
        let earlier = &mut session.session.earlier_snapshots;
        for (database, position) in std::mem::take(earlier).iter() {
            connection_state.snapshots.raise(database, position);
        }
        if matches!(outcome, Outcome::NeedsWriteLock(_)) {
            *earlier = connection_state.snapshots.clone();
        }
        // Capturing after the run includes every commit that it can have seen, from any session,
        // except one that another thread is making right now.
        let current = session.databases();
        let attached = current
            .iter()
            .filter(|at| databases.iter().all(|had| had.id != at.id));
        let begun = Instant::now();
        let captures = capture(databases.iter().chain(attached));
        self.capture_time = begun.elapsed();
        let mut ahead = Vec::new();
        if !self.off_loop.is_empty() {
            let is_ahead = |at: &&SessionDatabase| {
                let seen = connection_state.snapshots.get(at.id);
                // Another thread may be committing at this moment.
                seen.is_some_and(|seen| seen > at.database.captured_position())
            };
            ahead.extend(current.iter().filter(is_ahead).map(|at| at.id));
        }
        if let Some(slot) = self.sessions.get_mut(&request.session) {
            *slot = Some(session.release());
        }
        Ran {
            request,
            outcome,
            connection_state,
            captures,
            ahead,
        }
    }

    /// Whether a session may differ from a new one. True for a running session.
    pub fn has_state(&self, session: SessionId) -> bool {
        let slot = self.sessions.get(&session);
        slot.is_some_and(|session| session.as_ref().is_none_or(IdleSession::has_state))
    }

    /// The time that it took to capture the commits of the last completed run.
    pub fn capture_time(&self) -> Duration {
        self.capture_time
    }

    /// The commits that runs on other threads have made since the last capture.
    pub fn take_captures(&self) -> Vec<(DatabaseId, Capture)> {
        self.captures_of(|_| true)
    }

    fn captures_of(&self, matches: impl Fn(&OffLoopRun) -> bool) -> Vec<(DatabaseId, Capture)> {
        let writers = self
            .off_loop
            .values()
            .filter(|run| run.writes && matches(run));
        capture(writers.flat_map(|run| run.databases.iter()))
    }

    /// Stops a session's run on another thread. A run on the event loop has already ended.
    pub fn stop(&self, session: SessionId, reason: StopReason) {
        if let Some(run) = self.off_loop.get(&session) {
            match reason {
                StopReason::Interrupted => run.stopper.interrupt_for_client(),
                reason => run.stopper.stop(reason),
            }
        }
    }

    /// Stops all runs on other threads.
    pub fn stop_all(&self) {
        for run in self.off_loop.values() {
            run.stopper.abandon();
        }
    }

    /// Ends a session, and closes its own connection, which rolls back its transaction. If it runs
    /// on another thread, the run is stopped, and the connection is closed when it returns.
    pub fn close_session(&mut self, session: SessionId) {
        if let Some(run) = self.off_loop.remove(&session) {
            run.stopper.abandon();
        }
        self.sessions.remove(&session);
    }
}

/// The commits in these databases that have not been captured yet.
fn capture<'a>(databases: impl Iterator<Item = &'a SessionDatabase>) -> Vec<(DatabaseId, Capture)> {
    let captures = databases.filter_map(|at| Some((at.id, at.database.take_capture()?)));
    captures.collect()
}

fn sync_directory(path: &Path) -> Result<(), VfsError> {
    let synced = File::open(path).and_then(|directory| directory.sync_all());
    synced.map_err(io_error("sync", path))
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> VfsError {
    let path = path.to_owned();
    move |source| VfsError::Io {
        operation,
        path,
        source,
    }
}

#[cfg(test)]
mod tests;
