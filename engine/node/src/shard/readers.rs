//! Readers in this process: reads at the levels `leader` and `local` run on the thread that asks,
//! over the in-memory WAL that they share with the shard. They see what is committed, and never
//! wait for the shard's core.
//!
//! The shard publishes at the end of its turns what a reader has to know: what is applied, whether
//! it leads, and how current its data is. How far each database is committed its connections
//! know by themselves (`ringlite_vfs::Database::show_committed`).

mod freshness;
mod interrupts;
mod threads;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use freshness::Freshness;
use interrupts::Interrupts;
use ringlite_replica::{
    BusyReason, DatabaseId, Error, Result,
    request::{Batch, BatchAnswer, Nanoseconds, RequestId, SessionId},
    rows::{RowBatch, Value},
    writes::WriteIds,
};
use threads::{JOBS_MAX, Threads};

use super::leadership::Leadership;
use super::watches::Watch;
use crate::boot_clock;
use crate::deadline;
use crate::machine::cores::WorkerCores;
use crate::machine::memory::Reservation;
use crate::sql::direct::Direct;
use crate::sql::reader::{ReadFailure, ReadStopper, Reader};
use crate::sql::settings::Environment;
use crate::sql::{Access, RunLimits};
use crate::wire::read_level::ReadLevel;

/// Connections of one database that are kept for later reads.
const READERS_KEPT: usize = 16;
/// A read whose connection was rolled back under it begins anew so often.
const ATTEMPTS: usize = 3;

/// One database as readers share it.
pub struct ReadDatabase {
    id: DatabaseId,
    handle: ringlite_vfs::Database,
    environment: Environment,
    watch: Arc<Watch>,
    idle: Mutex<Vec<SharedReader>>,
    /// What each connection is at.
    places: Mutex<Vec<Weak<Place>>>,
}

/// A connection that one read after the other has.
struct SharedReader {
    reader: Reader,
    place: Arc<Place>,
}

/// What a connection is at, as other threads see it.
struct Place {
    stopper: ReadStopper,
    /// The read, and since when it runs.
    read: Mutex<Option<(RequestId, Instant)>>,
}

/// A read that can be ended from another thread as long as this lives.
struct Running(Arc<Place>);

impl Drop for Running {
    fn drop(&mut self) {
        lock(&self.0.read).take();
    }
}

/// Ends a read on another thread when whoever awaits it has gone.
struct AwaitedRead {
    database: Arc<ReadDatabase>,
    read: RequestId,
}

impl Drop for AwaitedRead {
    fn drop(&mut self) {
        let stop = |stopper: &ReadStopper| stopper.interrupt();
        self.database.stop(|read, _| read == self.read, stop);
    }
}

impl ReadDatabase {
    pub fn new(
        id: DatabaseId,
        handle: ringlite_vfs::Database,
        environment: Environment,
        watch: Arc<Watch>,
    ) -> Self {
        Self {
            id,
            handle,
            environment,
            watch,
            idle: Mutex::default(),
            places: Mutex::default(),
        }
    }

    /// A restore gives a database a new id.
    pub fn id(&self) -> DatabaseId {
        self.id
    }

    /// Tells of its changes. Unlike the database, it may be kept while waiting.
    pub fn watch(&self) -> &Arc<Watch> {
        &self.watch
    }

    pub fn temporary_directory(&self) -> Arc<Path> {
        Arc::clone(&self.environment.temporary_directory)
    }

    /// Whether a corrupt page has been found in it, and is not repaired yet.
    pub fn is_corrupt(&self) -> bool {
        self.handle.damage().is_some()
    }

    /// Stops what runs, if it is meant.
    fn stop(&self, is_meant: impl Fn(RequestId, Instant) -> bool, stop: impl Fn(&ReadStopper)) {
        for place in lock(&self.places).iter().filter_map(Weak::upgrade) {
            // Held meanwhile, so that it is no later read that is stopped.
            let read = lock(&place.read);
            if read.is_some_and(|(read, since)| is_meant(read, since)) {
                stop(&place.stopper);
            }
        }
    }

    /// A connection for a read. One that a roll-back has ended would still tell of its old schema.
    fn take_reader(&self) -> Result<SharedReader> {
        while let Some(idle) = { lock(&self.idle).pop() } {
            if !idle.reader.is_ended() {
                return Ok(idle);
            }
        }
        let mut reader = Reader::connect(self.id, &self.handle)?;
        reader.follow(&self.environment)?;
        let place = Arc::new(Place {
            stopper: reader.stopper(),
            read: Mutex::default(),
        });
        let mut places = lock(&self.places);
        places.retain(|place| place.strong_count() > 0);
        places.push(Arc::downgrade(&place));
        Ok(SharedReader { reader, place })
    }

    fn put_back(&self, reader: SharedReader) {
        let is_as_new = reader.reader.is_as_new();
        let mut idle = lock(&self.idle);
        if idle.len() < READERS_KEPT && is_as_new {
            idle.push(reader);
        }
    }

    /// A roll-back has ended a connection, and those that were there then.
    fn forget_ended(&self) {
        // They go, and with them a share of a life of the WAL that is over.
        lock(&self.idle).retain(|idle| !idle.reader.is_ended());
    }
}

impl SharedReader {
    fn begin(&mut self, read: RequestId, access: Option<Access>) -> Running {
        self.reader.run_for(access);
        *lock(&self.place.read) = Some((read, Instant::now()));
        Running(Arc::clone(&self.place))
    }
}

/// A read that waits for an index to be applied. If this is dropped, the read hears that it was
/// not.
struct WaitingRead {
    session: SessionId,
    index_min: u64,
    deadline: Instant,
    applied: flume::Sender<()>,
}

/// What a shard tells its readers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Published {
    pub(crate) applied: u64,
    pub(crate) serving: bool,
}

/// What the readers of a shard share.
pub struct Readers {
    applied: AtomicU64,
    leadership: Arc<Leadership>,
    freshness: Freshness,
    /// Until when nobody else can lead, in ns of the shard's clock.
    alone_until: AtomicU64,
    /// Nobody else keeps one for longer than a read takes: it has the database's file open.
    databases: Mutex<HashMap<String, Arc<ReadDatabase>>>,
    interrupts: Interrupts,
    write_ids: WriteIds,
    waiting: Mutex<Vec<WaitingRead>>,
    /// Whether any read may wait.
    has_waiting: AtomicBool,
    threads: Threads,
    limits: RunLimits,
    read_time: Duration,
}

impl Readers {
    pub fn new(limits: RunLimits, read_time: Duration, cores: WorkerCores) -> Self {
        Self {
            applied: AtomicU64::new(0),
            leadership: Arc::default(),
            freshness: Freshness::new(),
            alone_until: AtomicU64::new(0),
            databases: Mutex::default(),
            interrupts: Interrupts::default(),
            // The keys of the hasher come from the operating system.
            write_ids: WriteIds::new(RandomState::new().hash_one(())),
            waiting: Mutex::default(),
            has_waiting: AtomicBool::new(false),
            threads: Threads::new(cores),
            limits,
            read_time,
        }
    }

    /// A message of the leader arrived at this time, or a moment later. It reported this commit
    /// index, which is 0 if the leader sends this node no log. If the leader has a backlog for this
    /// node, the report is only as recent as `as_of`.
    pub(crate) fn leader_reported(&self, at: Instant, as_of: Option<Instant>, commit: u64) {
        let applied = self.applied.load(Ordering::Relaxed);
        self.freshness.heard(at, as_of, commit, applied);
    }

    /// Whether this node does not keep up with the leader, as a spare never does.
    pub fn lags(&self) -> bool {
        !self.leadership.is_serving() && self.freshness.lags()
    }

    /// Whether this node knows a leader, and keeps up with it.
    pub fn is_replicating(&self) -> bool {
        self.leadership.leader().is_some() && !self.lags()
    }

    /// Fails with [`Error::TooStale`] if this node's data can be older than `limit`.
    pub fn check_freshness(&self, limit: Option<Duration>) -> Result<()> {
        match limit {
            Some(limit) if !self.leadership.is_serving() => self.freshness.check(limit),
            _ => Ok(()),
        }
    }

    /// Nobody else can lead until then.
    pub(crate) fn leads_alone_until(&self, time: Duration) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.alone_until.store(time, Ordering::Release);
    }

    /// Whether nobody else can lead at this moment: what is committed here is then all that any
    /// node has acknowledged before this was asked, and stays so however late it is read. That is a
    /// time and no flag, since a core that stands still takes no flag back.
    pub fn leads_alone(&self) -> bool {
        match self.alone_until.load(Ordering::Acquire) {
            0 => false,
            u64::MAX => true,
            until => boot_clock::uptime().as_nanos() < u128::from(until),
        }
    }

    /// Whether reads that could be forwarded should leave the threads to those that cannot.
    pub fn is_busy(&self) -> bool {
        self.threads.is_busy()
    }

    /// Awaits something that a session's read needs first.
    ///
    /// # Errors
    /// The session was interrupted meanwhile.
    pub async fn prepare<T>(&self, session: SessionId, step: impl Future<Output = T>) -> Result<T> {
        let read = self.interrupts.new_read(session);
        let prepared = step.await;
        self.check_interrupt(read).map(|()| prepared)
    }

    /// Whether readers see the log up to this index.
    pub fn has_applied(&self, index: u64) -> bool {
        self.applied.load(Ordering::Acquire) >= index
    }

    /// Whether this node leads and is the only voter, so that there is no failover.
    pub fn is_sole_voter(&self) -> bool {
        self.alone_until.load(Ordering::Acquire) == u64::MAX
    }

    /// The allocator of ids for writes to this shard.
    pub fn write_ids(&self) -> &WriteIds {
        &self.write_ids
    }

    /// Who leads, as far as the shard knows.
    pub fn leadership(&self) -> &Arc<Leadership> {
        &self.leadership
    }

    /// Publishes where the shard stands. The databases' read-only connections see what is applied
    /// before this is called.
    pub(crate) fn publish(&self, now: Published) {
        self.leadership.set_serving(now.serving);
        self.applied.store(now.applied, Ordering::Release);
        self.freshness.applied(now.applied);
        // A read says that it waits before it looks for the last time. So either it sees what was
        // published, or it is seen here.
        fence(Ordering::SeqCst);
        self.keep_waiting(|waiting| {
            let is_applied = waiting.index_min <= now.applied;
            if is_applied {
                // The read may have been given up.
                let _ = waiting.applied.send(());
            }
            !is_applied
        });
    }

    /// Tells those who have waited for too long. Called with each tick.
    pub(crate) fn expire_waiting(&self) {
        self.keep_waiting(|waiting| Instant::now() < waiting.deadline);
    }

    fn keep_waiting(&self, keeps: impl FnMut(&WaitingRead) -> bool) {
        if self.has_waiting.load(Ordering::SeqCst) {
            let mut waiting = lock(&self.waiting);
            waiting.retain(keeps);
            self.has_waiting
                .store(!waiting.is_empty(), Ordering::SeqCst);
        }
    }

    /// Nothing is read any more.
    pub fn stop(&self) {
        self.leadership.set_stopped();
        for (_, database) in lock(&self.databases).drain() {
            database.stop(|_, _| true, ReadStopper::interrupt);
        }
        lock(&self.waiting).clear();
    }

    pub fn find(&self, name: &str) -> Option<Arc<ReadDatabase>> {
        lock(&self.databases).get(name).cloned()
    }

    pub fn insert(&self, name: &str, database: Arc<ReadDatabase>) {
        lock(&self.databases).insert(name.to_owned(), database);
    }

    /// Ends what has been read of a database for this long.
    pub(crate) fn end_reads(&self, id: DatabaseId, time: Duration) {
        for database in lock(&self.databases).values() {
            if database.id == id {
                let is_old = |_, since: Instant| since.elapsed() >= time;
                database.stop(is_old, ReadStopper::end_snapshot);
            }
        }
    }

    /// Ends what is being read for a session.
    pub fn interrupt(&self, session: SessionId) {
        self.interrupts.record(session);
        lock(&self.waiting).retain(|waiting| waiting.session != session);
        for database in lock(&self.databases).values() {
            let is_its = |read: RequestId, _| read.session == session;
            database.stop(is_its, ReadStopper::interrupt);
        }
    }

    /// A database is gone, and its name may be given to another one.
    pub(crate) fn forget(&self, id: DatabaseId) {
        lock(&self.databases).retain(|_, database| database.id != id);
    }

    /// A snapshot has taken the place of all databases.
    pub(crate) fn replace_all(&self) {
        lock(&self.databases).clear();
    }

    /// The statement timeout, or zero if there is none.
    pub fn statement_time(&self) -> Duration {
        self.limits.statement_time
    }

    /// How long a session that does not write may hold a snapshot.
    pub fn read_time(&self) -> Duration {
        self.read_time
    }

    /// A read checks this once [`Readers::interrupt`] can find it, since that may have come first.
    fn check_interrupt(&self, read: RequestId) -> Result<()> {
        match self.interrupts.covers(read) {
            true => Err(Error::interrupted()),
            false => Ok(()),
        }
    }

    /// Runs one statement that gives rows for the program of this process, on this thread.
    pub fn query(
        &self,
        session: SessionId,
        level: ReadLevel,
        database: &ReadDatabase,
        sql: &str,
        parameters: &[Value],
        bytes_max: usize,
    ) -> Result<RowBatch> {
        let read = (self.interrupts.new_read(session), None);
        self.read(read, level, database, |reader, limits| {
            reader.query(sql, parameters, bytes_max, limits, true)
        })
    }

    fn read<T>(
        &self,
        (read, access): (RequestId, Option<Access>),
        level: ReadLevel,
        database: &ReadDatabase,
        ask: impl Fn(&mut Reader, &RunLimits) -> std::result::Result<Result<T>, ReadFailure>,
    ) -> Result<T> {
        if let Some(applied) = self.admit(read, level)? {
            applied.recv().map_err(|_| self.not_applied(read))?;
        }
        match self.read_committed((read, access), database, ask) {
            Ok(answer) => {
                self.confirm(level)?;
                answer
            }
            Err(ReadFailure::Writes) => Err(self.refuse_write()),
            Err(ReadFailure::Connection(error)) => Err(error),
        }
    }

    /// Reads what is committed now.
    fn read_committed<T>(
        &self,
        (read, access): (RequestId, Option<Access>),
        database: &ReadDatabase,
        ask: impl Fn(&mut Reader, &RunLimits) -> std::result::Result<Result<T>, ReadFailure>,
    ) -> std::result::Result<Result<T>, ReadFailure> {
        for _ in 0..ATTEMPTS {
            let mut reader = database.take_reader().map_err(ReadFailure::Connection)?;
            let running = reader.begin(read, access.clone());
            let answered = match self.check_interrupt(read) {
                Ok(()) => ask(&mut reader.reader, &self.limits),
                Err(error) => Ok(Err(error)),
            };
            drop(running);
            match answered {
                Err(ReadFailure::Connection(_)) if reader.reader.is_ended() => {
                    database.forget_ended();
                }
                Err(failure) => return Err(failure),
                answered => {
                    database.put_back(reader);
                    return answered;
                }
            }
        }
        Err(ReadFailure::Connection(self.leadership.not_leader()))
    }

    /// Runs one statement on this thread, on what is committed now, if it only reads and asks
    /// nothing that its session alone knows. Else this is `None`, and nothing was done.
    pub fn query_plain(
        &self,
        session: SessionId,
        database: &ReadDatabase,
        sql: &str,
        parameters: &[Value],
        bytes_max: usize,
    ) -> Option<Result<RowBatch>> {
        let read = (self.interrupts.new_read(session), None);
        let ask = |reader: &mut Reader, limits: &RunLimits| {
            reader.query(sql, parameters, bytes_max, limits, false)
        };
        let read = self.read_committed(read, database, ask).ok()?;
        match self.leadership.is_stopped() {
            true => Some(Err(Error::Stopped)),
            false => Some(read),
        }
    }

    /// [`Readers::query_plain`] on another thread.
    pub async fn query_plain_async(
        self: &Arc<Self>,
        session: SessionId,
        database: Arc<ReadDatabase>,
        sql: String,
        parameters: Vec<Value>,
        bytes_max: usize,
    ) -> Option<Result<RowBatch>> {
        let ask = move |reader: &mut Reader, limits: &RunLimits| {
            (reader.query(&sql, &parameters, bytes_max, limits, false)).map(Ok)
        };
        match self
            .read_async((session, None), ReadLevel::LOCAL, database, ask)
            .await
        {
            Err(error) if error.is_interrupt() => Some(Err(error)),
            rows => rows.ok(),
        }
    }

    /// Runs `work` in a transaction that reads, on this thread. It may run again.
    pub fn transact<T>(
        &self,
        session: SessionId,
        level: ReadLevel,
        database: &ReadDatabase,
        mut work: impl FnMut(&Direct) -> Result<T>,
    ) -> Result<T> {
        let read = self.interrupts.new_read(session);
        if let Some(applied) = self.admit(read, level)? {
            applied.recv().map_err(|_| self.not_applied(read))?;
        }
        for _ in 0..ATTEMPTS {
            let mut shared = database.take_reader()?;
            let running = shared.begin(read, None);
            let SharedReader { reader, place } = shared;
            let worked = match reader.begin(self.limits) {
                Ok(direct) => {
                    let worked = self.check_interrupt(read).and_then(|()| work(&direct));
                    (worked, Reader::of(&direct))
                }
                Err((error, reader)) => (Err(error), reader),
            };
            drop(running);
            match worked {
                (Err(_), Some(reader)) if reader.is_ended() => database.forget_ended(),
                (worked, reader) => {
                    let reader = reader.map(|reader| SharedReader { reader, place });
                    reader.into_iter().for_each(|at| database.put_back(at));
                    return worked;
                }
            }
        }
        Err(self.leadership.not_leader())
    }

    /// [`Readers::query`] on another thread, and for anybody.
    pub async fn query_async(
        self: &Arc<Self>,
        reader: (SessionId, Option<Access>),
        level: ReadLevel,
        database: Arc<ReadDatabase>,
        sql: String,
        parameters: Vec<Value>,
        bytes_max: usize,
    ) -> Result<RowBatch> {
        self.read_async(reader, level, database, move |reader, limits| {
            reader.query(&sql, &parameters, bytes_max, limits, true)
        })
        .await
    }

    /// Runs a network client's statement on another thread. Its rows count in the memory budget.
    pub(crate) async fn query_counted(
        self: &Arc<Self>,
        access: Option<Access>,
        level: ReadLevel,
        database: Arc<ReadDatabase>,
        sql: String,
        bytes_max: usize,
    ) -> Result<(RowBatch, Reservation)> {
        let reader = (SessionId(0), access);
        self.read_async(reader, level, database, move |reader, limits| {
            reader.query_counted(&sql, bytes_max, limits)
        })
        .await
    }

    /// Runs a batch on this node's data, on another thread. `None`: a statement would write.
    pub async fn batch_async(
        self: &Arc<Self>,
        access: Option<Access>,
        database: Arc<ReadDatabase>,
        batch: Batch,
    ) -> Result<Option<Vec<(BatchAnswer, Nanoseconds)>>> {
        let level = ReadLevel::Local {
            index_min: 0,
            staleness_max: None,
        };
        let ask = move |reader: &mut Reader, limits: &RunLimits| match reader
            .batch(batch.clone(), limits)
        {
            Err(ReadFailure::Writes) => Ok(Ok(None)),
            answers => Ok(answers?.map(Some)),
        };
        self.read_async((SessionId(0), access), level, database, ask)
            .await
    }

    /// Runs something of the program on a thread of the node's, as it may block.
    pub async fn run_beside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let (answer, answered) = flume::bounded(1);
        self.threads.run(Box::new(move || {
            // Whoever asked may have gone away.
            if !answer.is_disconnected() {
                drop(answer.send(work()));
            }
        }))?;
        answered.recv_async().await.map_err(|_| Error::Stopped)
    }

    async fn read_async<T: Send + 'static>(
        self: &Arc<Self>,
        (session, access): (SessionId, Option<Access>),
        level: ReadLevel,
        database: Arc<ReadDatabase>,
        ask: impl Fn(&mut Reader, &RunLimits) -> std::result::Result<Result<T>, ReadFailure>
        + Send
        + 'static,
    ) -> Result<T> {
        let read = self.interrupts.new_read(session);
        // The wait takes no thread: others need it that can be answered at once.
        if let Some(applied) = self.admit(read, level)? {
            let applied = applied.recv_async().await;
            applied.map_err(|_| self.not_applied(read))?;
        }
        // This is dropped after the receiver of the answer, which the thread looks at before it
        // begins.
        let _awaited = AwaitedRead {
            database: Arc::clone(&database),
            read,
        };
        let (answer, answered) = flume::bounded(1);
        let readers = Arc::clone(self);
        self.threads.run(Box::new(move || {
            // From here on `AwaitedRead` finds the read.
            let ask = |reader: &mut Reader, limits: &RunLimits| match answer.is_disconnected() {
                true => Ok(Err(Error::interrupted())),
                false => ask(reader, limits),
            };
            let rows = readers.read((read, access), level, &database, ask);
            // Whoever asked may have gone away.
            drop(answer.send(rows));
        }))?;
        answered.recv_async().await.map_err(|_| Error::Stopped)?
    }

    /// Whether a read at this level may begin: at once, or as soon as it is told that what it asks
    /// for is applied.
    fn admit(&self, read: RequestId, level: ReadLevel) -> Result<Option<flume::Receiver<()>>> {
        match level {
            ReadLevel::Linearizable | ReadLevel::Leader => self.confirm(level).map(|()| None),
            // The caller has caught up.
            ReadLevel::After(_) => Ok(None),
            ReadLevel::Local {
                index_min,
                staleness_max,
            } => {
                self.check_freshness(staleness_max)?;
                self.wait_for(read, index_min)
            }
        }
    }

    fn wait_for(&self, read: RequestId, index_min: u64) -> Result<Option<flume::Receiver<()>>> {
        let is_applied = || self.has_applied(index_min);
        if is_applied() {
            return Ok(None);
        }
        let mut waiting = lock(&self.waiting);
        if self.leadership.is_stopped() {
            return Err(Error::Stopped);
        }
        self.check_interrupt(read)?;
        if waiting.len() >= JOBS_MAX {
            // Whoever asked may have gone away.
            waiting.retain(|waiting| !waiting.applied.is_disconnected());
        }
        if waiting.len() >= JOBS_MAX {
            return Err(Error::busy(BusyReason::IndexQueueFull));
        }
        self.has_waiting.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if is_applied() {
            return Ok(None);
        }
        let (applied, told) = flume::bounded(1);
        let patience = match self.limits.statement_time {
            Duration::ZERO => self.read_time,
            time => time,
        };
        waiting.push(WaitingRead {
            session: read.session,
            index_min,
            deadline: deadline::after(patience),
            applied,
        });
        Ok(Some(told))
    }

    /// Why a read is not told that what it asks for is applied.
    fn not_applied(&self, read: RequestId) -> Error {
        match self.leadership.is_stopped() {
            false if self.interrupts.covers(read) => Error::interrupted(),
            true => Error::Stopped,
            false => Error::busy(BusyReason::IndexNotApplied),
        }
    }

    /// Whether what was read may be told at this level.
    fn confirm(&self, level: ReadLevel) -> Result<()> {
        if self.leadership.is_stopped() {
            return Err(Error::Stopped);
        }
        match level {
            ReadLevel::Local { .. } | ReadLevel::After(_) => Ok(()),
            _ if self.leadership.is_serving() => Ok(()),
            _ => Err(self.leadership.not_leader()),
        }
    }

    fn refuse_write(&self) -> Error {
        if self.leadership.is_serving() {
            Error::misuse(
                rusqlite::ffi::SQLITE_READONLY,
                "a read at this level cannot write: use execute, or a transaction",
            )
        } else {
            self.leadership.not_leader()
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A core that stands still could not take it back.
    #[test]
    fn a_lead_ends_in_time_though_nobody_says_so() {
        let cores = WorkerCores::beside(None, &[0]);
        let readers = Readers::new(RunLimits::default(), Duration::ZERO, cores);
        assert!(!readers.leads_alone());
        readers.leads_alone_until(boot_clock::uptime() + Duration::from_millis(200));
        assert!(readers.leads_alone());
        std::thread::sleep(Duration::from_millis(201));
        assert!(!readers.leads_alone());
        readers.leads_alone_until(Duration::MAX);
        assert!(readers.leads_alone());
    }
}
