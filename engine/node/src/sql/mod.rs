//! SQL on this node: the open databases, and the sessions' connections to them.
//!
//! SQLite is reached only through here and the VFS. A run begins on the shard's core
//! ([`Sql::start`]); one that is long leaves it with its whole session ([`Started::Left`]), goes on
//! on another thread (`workers`), and comes back ([`Sql::take_back`]). Everything else happens on
//! the core.

mod access;
mod authorizer;
pub mod borrowed_connection;
mod capture;
mod counts;
mod databases;
pub mod direct;
pub mod functions;
mod joint_commit;
mod large;
mod last_error;
mod leader_clock;
mod limits;
mod long_work;
mod page_buffer;
mod pragmas;
mod program;
pub mod progress;
pub mod reader;
mod restore;
mod run;
mod schemas;
mod session;
pub mod settings;
mod statement;
mod subject;
mod text_functions;
mod verb;
mod watch;
pub mod workers;
mod writers;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use access::Access;
pub(crate) use databases::Hashing;
pub(crate) use databases::PinnedPages;
use direct::Direct;
use large::Large;
use restore::RestoreFile;
use ringlite_raft::FormatLevel;
use ringlite_replica::{
    DatabaseId, Error, ShardPlace,
    payload::RestoreId,
    request::{
        MayWrite, Outcome, Ran, RecordedWork, Reply, RequestId, SessionId, SessionOptions, Source,
        Standing, StopReason, Work,
    },
};
use ringlite_vfs::{Capture, Database, Vfs, VfsError, VfsOptions};
use run::{Begun, Finished, Stacks};
pub use run::{Paused, Resumed, Returned};
use schemas::SessionDatabase;
use session::SqlSession;
pub use session::Wanted;
pub use session::ends_with_its_call;
use settings::{Environment, Settings};
pub(crate) use verb::Verb;
pub use watch::RunLimits;
use watch::Stopper;
pub use watch::cancellation::{is_cancelled, with_cancellation};
use writers::Writers;

use crate::users::Users;

/// Long runs that may be away from the core at once. Those that wait for the disk or have left as a
/// precaution do not count.
const AWAY_MAX: usize = 256;

/// What has become of a run.
pub enum Started {
    /// It has ended.
    Ran(Ran),
    /// It is long: it has to go on on another thread. `writes` says whether it has begun to write,
    /// and thus holds its database's write lock.
    Left {
        paused: Paused,
        writes: bool,
        /// What has been committed in its databases until now.
        captures: Vec<(DatabaseId, Capture)>,
    },
}

/// A session whose run goes on on another thread.
struct Away {
    databases: Arc<[SessionDatabase]>,
    run: u64,
    writes: bool,
    is_long: bool,
    /// The request that it was lent for, if it was.
    lent: Option<(RequestId, Arc<Direct>)>,
    stopper: Arc<Stopper>,
}

/// How many bytes of pages a transaction may write.
pub const TRANSACTION_BYTES_DEFAULT: u64 = VfsOptions::TRANSACTION_BYTES_MAX_DEFAULT;

/// The databases of a shard and the sessions on them.
pub struct Sql {
    /// Before the databases: a run that is dropped in the middle needs its own.
    large: Large,
    vfs: Vfs,
    directory: PathBuf,
    temporary_directory: PathBuf,
    databases: HashMap<DatabaseId, Database>,
    restores: HashMap<RestoreId, RestoreFile>,
    /// None while a session runs, here or away.
    sessions: HashMap<SessionId, Option<Box<SqlSession>>>,
    writers: Writers,
    /// What extensions do may depend on the connection that they are loaded into.
    has_extensions: bool,
    /// In an order, so that captures come in the same one in each simulated run.
    away: BTreeMap<SessionId, Away>,
    runs: u64,
    /// How long the newest capture after a run has taken.
    capture_time: Duration,
    stacks: Stacks,
    limits: RunLimits,
    writable: bool,
    vacuum_directory: Option<Arc<Path>>,
    place: ShardPlace,
    users: Arc<Users>,
    environment: Environment,
}

impl Sql {
    /// Keeps database files in `directory` and spilled temporary files in `temporary_directory`. A
    /// transaction may be [`TRANSACTION_BYTES_DEFAULT`] long.
    pub fn new(directory: PathBuf, temporary_directory: PathBuf) -> Result<Self, VfsError> {
        Self::with_options(VfsOptions::new(directory, temporary_directory))
    }

    /// As [`Sql::new`], with everything that can be chosen.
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
            databases: HashMap::new(),
            sessions: HashMap::new(),
            writers: Writers::default(),
            has_extensions,
            restores: HashMap::new(),
            away: BTreeMap::new(),
            runs: 0,
            capture_time: Duration::ZERO,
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

    /// The databases are those of this shard: none of another one can be attached to them.
    pub fn set_place(&mut self, place: ShardPlace) {
        self.place = place;
    }

    /// What sessions may do that run for others than the node itself.
    pub(crate) fn set_users(&mut self, users: Arc<Users>) {
        self.users = users;
    }

    /// Sets whether foreign keys are enforced in sessions that have not chosen. Open transactions
    /// keep the value that they began with.
    pub fn set_foreign_keys_default(&mut self, is_on: bool) {
        self.environment.foreign_keys.set(is_on);
    }

    /// Sets the cluster's format level, on which some statements depend.
    pub fn set_format_level(&self, level: FormatLevel) {
        self.environment.set_format_level(level);
    }

    /// Sets the low half of the cluster's id, from which change cursors are derived.
    pub(crate) fn set_cluster(&self, cluster: u64) {
        self.environment.tenure.set_cluster(cluster);
    }

    /// Sets the application's functions, for sessions that are opened from now on.
    pub(crate) fn set_functions(&mut self, functions: functions::Functions) {
        self.environment.functions = functions;
    }

    /// What its sessions have in common, for read-only connections.
    pub(crate) fn environment(&self) -> Environment {
        self.environment.clone()
    }

    /// The sessions whose open transactions have used rights that are revoked. Those that run are
    /// not among them: they look themselves.
    pub(crate) fn sessions_without_rights(&self) -> Vec<SessionId> {
        let lost = |session: &Option<Box<SqlSession>>| {
            session
                .as_ref()
                .is_some_and(|session| session.has_lost_rights())
        };
        let sessions = self.sessions.iter().filter(|(_, session)| lost(session));
        sessions.map(|(id, _)| *id).collect()
    }

    /// Changes how long runs may take.
    pub fn set_limits(&mut self, limits: RunLimits) {
        self.limits = limits;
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

    /// Runs SQL for a session until it ends or its time on the core is over.
    pub fn start(&mut self, request: RequestId, work: Work, may_write: MayWrite) -> Started {
        let (session, work) = match self.prepare_run(request, work, may_write) {
            Ok(ready) => ready,
            Err(ran) => return Started::Ran(*ran),
        };
        self.runs += 1;
        let databases = session.databases();
        match run::begin(&mut self.stacks, session, work, request, self.runs) {
            Begun::Finished(finished) => Started::Ran(self.finish(request, finished, &databases)),
            Begun::Paused(paused) => self.leave(paused),
        }
    }

    /// The session's connection, ready to run; or how the run has ended already.
    fn prepare_run(
        &mut self,
        request: RequestId,
        work: Work,
        may_write: MayWrite,
    ) -> Result<(Box<SqlSession>, Work), Box<Ran>> {
        let ended = |outcome| {
            Box::new(Ran {
                request,
                outcome,
                standing: Standing::default(),
                captures: Vec::new(),
                ahead: Vec::new(),
            })
        };
        if let Work::Connect { database, options } = work {
            return Err(ended(self.connect(request.session, database, options)));
        }
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return Err(ended(Outcome::Failed(Error::NoDatabaseOpened)));
        };
        let Some(session) = session.take() else {
            unreachable!("a session runs one request at a time")
        };
        let (work, recorded) = match work {
            Work::Recorded(mut at) => (std::mem::replace(&mut at.work, Work::Abort), Some(*at)),
            work => (work, None),
        };
        let is_retry = recorded.as_ref().is_some_and(|at| at.progress.is_some());
        let (mut session, mut work) =
            match may_write != MayWrite::No && !self.has_extensions && !is_retry {
                true => self.choose_connection(request.session, session, work),
                false => (session, work),
            };
        session.end_delegation();
        if let Some(recorded) = recorded {
            work = session.record(RecordedWork { work, ..recorded });
        }
        let has_write_lock = session.has_write_lock();
        let writes = has_write_lock || may_write == MayWrite::Anywhere;
        let watch = &session.stopper().watch;
        watch.begin(&self.limits, may_write != MayWrite::No, writes);
        if !has_write_lock {
            watch.begin_transaction();
        }
        Ok((session, work))
    }

    fn connect(&mut self, id: SessionId, database: DatabaseId, options: SessionOptions) -> Outcome {
        let connected = self.database(database).and_then(|handle| {
            let (look_steps, directory) = (self.limits.look_steps, self.vacuum_directory.clone());
            let mut session =
                SqlSession::connect(database, handle, options, look_steps, directory, self.place)?;
            session.follow(&self.environment).map(|()| session)
        });
        match connected {
            Ok(mut session) => {
                session.user = Some(self.writers.join(database));
                session.run_for(Access::of(&self.users, options.account));
                self.sessions.insert(id, Some(Box::new(session)));
                Outcome::Reply(Reply::Opened)
            }
            Err(error) => Outcome::Failed(error),
        }
    }

    /// The connection that writes for all sessions of a database, unless it is somewhere.
    fn writer_of(&mut self, database: DatabaseId) -> Option<Box<SqlSession>> {
        let connect = || {
            let handle = self.databases.get(&database)?;
            let options = SessionOptions::default();
            let look_steps = self.limits.look_steps;
            let place = self.place;
            let writer =
                SqlSession::connect(database, handle, options, look_steps, None, place).ok()?;
            let mut writer = Box::new(writer);
            writer.becomes_writer();
            writer.follow(&self.environment).ok()?;
            Some(writer)
        };
        self.writers.take(database, connect)
    }

    /// What is to run for a session, and where: a lone write on the connection that all share.
    fn choose_connection(
        &mut self,
        id: SessionId,
        session: Box<SqlSession>,
        work: Work,
    ) -> (Box<SqlSession>, Work) {
        let Some((sql, compiled_bytes)) = session.leaves(&work) else {
            return (session, work);
        };
        let database = session.database_id;
        let Some(mut writer) = self.writer_of(database) else {
            return (session, work);
        };
        writer.stopper().watch.begin(&self.limits, false, false);
        writer.load_schema();
        writer.run_for(session.access.clone());
        // A transaction of the application may have left its settings.
        let is_ready = writer.adopt(&Settings::NONE).is_ok();
        // It may have to be compiled. What takes long is left to its own session, whose run can
        // leave the core.
        let limits = RunLimits {
            statement_time: self.limits.core_time,
            ..self.limits
        };
        let watch = Arc::clone(&writer.stopper().watch);
        watch.begin(&limits, false, false);
        if !is_ready || !watch.trial(|| writer.takes(&sql, compiled_bytes)) {
            self.writers.put_back(database, writer);
            return (session, work);
        }
        writer.set_counts(session.session_counts());
        let work = match work {
            Work::Execute(
                Source::Prepared { parameters, .. } | Source::Text { parameters, .. },
            ) => Work::Execute(Source::text(sql, parameters)),
            batch => batch,
        };
        self.sessions.insert(id, Some(session));
        (writer, work)
    }

    /// Takes note of a run that leaves the core, unless too many are away.
    fn leave(&mut self, paused: Paused) -> Started {
        let is_long = paused.is_long();
        let long = self.away.values().filter(|away| away.is_long);
        if is_long && long.count() >= AWAY_MAX {
            paused.stop(StopReason::TooManyLong);
            return Started::Ran(self.end_here(paused));
        }
        let writes = paused.stopper.watch.leave();
        let captures = capture(paused.databases.iter());
        let away = Away {
            databases: Arc::clone(&paused.databases),
            run: paused.run,
            writes,
            is_long,
            lent: None,
            stopper: Arc::clone(&paused.stopper),
        };
        self.away.insert(paused.request.session, away);
        Started::Left {
            paused,
            writes,
            captures,
        }
    }

    /// A run that is away goes on here: for the moment that it needs to ([`Resumed::WantsCore`]),
    /// or, if it was only waiting for the disk, for its time on the core. Then it is away again,
    /// unless it has ended. None if its session has ended meanwhile, and nobody waits; or if it
    /// waits before a large commit, until [`Sql::take_judged`] gives it back.
    pub fn visit(&mut self, paused: Paused) -> Option<Started> {
        if paused.stopper.watch.has_large_commit() {
            self.large.parked.push(paused);
            return None;
        }
        let away = self.away.get(&paused.request.session);
        if away.is_none_or(|away| away.run != paused.run) {
            // Dropped, it is stopped and rolls back.
            return None;
        }
        let slice = match paused.missing() {
            Some(_) => self.limits.core_time,
            None => Duration::ZERO,
        };
        paused.stopper.watch.set_away(false);
        match paused.resume_on_core(slice) {
            Resumed::Returned(returned) => self.take_back(returned).map(Started::Ran),
            Resumed::Paused(paused) | Resumed::WantsCore(paused) => {
                self.away.remove(&paused.request.session);
                Some(self.leave(paused))
            }
        }
    }

    /// Runs a stopped run to its end where it is.
    fn end_here(&mut self, mut paused: Paused) -> Ran {
        let databases = Arc::clone(&paused.databases);
        loop {
            match paused.resume(std::time::Duration::MAX) {
                Resumed::Paused(again) | Resumed::WantsCore(again) => paused = again,
                Resumed::Returned(returned) => {
                    self.stacks.put_back(returned.stack);
                    return self.finish(returned.request, returned.finished, &databases);
                }
            }
        }
    }

    /// A run that was away has ended. None if its session has ended meanwhile, and nobody waits.
    pub fn take_back(&mut self, returned: Returned) -> Option<Ran> {
        self.stacks.put_back(returned.stack);
        let session = returned.request.session;
        // The session's id may have been given to another one since.
        if self.away.get(&session)?.run != returned.run {
            return None;
        }
        let away = self.away.remove(&session)?;
        Some(self.finish(returned.request, returned.finished, &away.databases))
    }

    /// A run has ended, of a session that had `databases` when it began.
    fn finish(
        &mut self,
        request: RequestId,
        finished: Finished,
        databases: &[SessionDatabase],
    ) -> Ran {
        let Finished {
            mut session,
            outcome,
            standing,
        } = finished;
        session.stopper().watch.set_may_block(false);
        // After the run, so that it holds everything that the run can have seen, whoever committed
        // it, but for what another thread is committing at this moment.
        let now = session.databases();
        let attached = now
            .iter()
            .filter(|at| databases.iter().all(|had| had.id != at.id));
        let begun = Instant::now();
        let captures = capture(databases.iter().chain(attached));
        self.capture_time = begun.elapsed();
        let mut ahead = Vec::new();
        if !self.away.is_empty() {
            let is_ahead = |at: &&SessionDatabase| {
                let seen = standing.snapshots.get(at.id);
                // Another thread may be committing at this moment.
                seen.is_some_and(|seen| seen > at.database.captured_position())
            };
            ahead.extend(now.iter().filter(is_ahead).map(|at| at.id));
        }
        let place = self.sessions.get_mut(&request.session);
        let is_left_behind = std::mem::take(&mut session.was_lent) && !session.is_shareable();
        if session.is_writer {
            if let Some(Some(asked)) = place {
                asked.note_delegated(session.session_counts());
            }
            // What a transaction of the program has made there would be in the way of others.
            if !is_left_behind {
                self.writers.put_back(now[0].id, session);
            }
        } else if let Some(place) = place {
            *place = Some(session);
        }
        Ran {
            request,
            outcome,
            standing,
            captures,
            ahead,
        }
    }

    /// Whether a session may have something that no other one has. One that runs is taken for that.
    pub fn has_state(&self, session: SessionId) -> bool {
        let session = self.sessions.get(&session);
        session.is_some_and(|session| session.as_ref().is_none_or(|session| !session.is_as_new()))
    }

    /// How long it took to capture what the newest run that has ended has committed.
    pub fn capture_time(&self) -> Duration {
        self.capture_time
    }

    /// What runs that are away have committed since the last look.
    pub fn take_captures(&self) -> Vec<(DatabaseId, Capture)> {
        self.captures_of(|_| true)
    }

    fn captures_of(&self, is_meant: impl Fn(&Away) -> bool) -> Vec<(DatabaseId, Capture)> {
        let writers = self
            .away
            .values()
            .filter(|away| away.writes && is_meant(away));
        capture(writers.flat_map(|away| away.databases.iter()))
    }

    /// Stops what a session runs away from the core. What runs on it has ended by now.
    pub fn stop(&self, session: SessionId, reason: StopReason) {
        if let Some(away) = self.away.get(&session) {
            match reason {
                StopReason::Interrupted => away.stopper.call_off(),
                reason => away.stopper.stop(reason),
            }
        }
    }

    /// Stops all that runs away from the core.
    pub fn stop_all(&self) {
        for away in self.away.values() {
            away.stopper.abandon();
        }
    }

    /// Drops a session's connection, which rolls its transaction back. If it is away, its run is
    /// stopped, and the connection is dropped when it comes back.
    pub fn close_session(&mut self, session: SessionId) {
        if let Some(away) = self.away.remove(&session) {
            away.stopper.abandon();
        }
        self.sessions.remove(&session);
        self.writers.forget_unused();
    }
}

/// What has been committed in each of these databases and not captured yet.
fn capture<'a>(databases: impl Iterator<Item = &'a SessionDatabase>) -> Vec<(DatabaseId, Capture)> {
    let captures = databases.filter_map(|at| Some((at.id, at.database.take_capture()?)));
    captures.collect()
}

/// Removes the files in `directory` whose name is one of those that are meant.
fn remove_files(directory: &Path, is_meant: impl Fn(&str) -> bool) -> Result<(), VfsError> {
    let failed = |source| VfsError::Io {
        operation: "list",
        path: directory.to_owned(),
        source,
    };
    for file in std::fs::read_dir(directory).map_err(failed)? {
        let file = file.map_err(failed)?;
        if file.file_name().to_str().is_some_and(&is_meant) {
            remove_file(&file.path())?;
        }
    }
    Ok(())
}

/// Removes a file, if it is there.
fn remove_file(path: &Path) -> Result<(), VfsError> {
    match std::fs::remove_file(path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(VfsError::Io {
            operation: "remove",
            path: path.to_owned(),
            source,
        }),
        _ => Ok(()),
    }
}

fn sync_directory(path: &Path) -> Result<(), VfsError> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(|source| VfsError::Io {
            operation: "sync",
            path: path.to_owned(),
            source,
        })
}

#[cfg(test)]
mod tests;
