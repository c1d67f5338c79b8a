//! Reads of this node's copy, outside the replica. They run on the calling thread or a reader
//! thread, over the in-memory WAL that they share with the shard, and see only committed data.
//!
//! At the end of each iteration, the shard publishes the applied index, whether it leads, and how
//! current its data is. The connections know each database's committed position themselves
//! (`ringlite_vfs::Database::show_committed`).

mod batches;
mod database;
mod freshness;
mod interrupts;
mod threads;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use database::AwaitedRead;
pub use database::ReadDatabase;
use freshness::Freshness;
use interrupts::Interrupts;
use ringlite_os::{deadline, lock};
use ringlite_protocol::read_level::ReadLevel;
use ringlite_replica::request::StopReason;
use ringlite_runtime::boot_clock;
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_sql::direct::Direct;
use ringlite_sql::memory::{Pressure, Reservation};
use ringlite_sql::reader::{ReadFailure, ReadStopper, Reader};
use ringlite_sql::{Access, LONG_IDLE_TIME, RunLimits};
use ringlite_types::pragmas::Settings;
use ringlite_types::{
    BusyReason, DatabaseId, Error, RequestId, Result, RowBatch, SessionId, Value, WriteIds,
};
use threads::{JOBS_MAX, Threads};

use super::leadership::Leadership;

/// How often a read starts, if rollbacks invalidate its connection.
const ATTEMPTS: usize = 3;

/// A read that waits for an index to be applied. Dropping this makes the read fail.
struct WaitingRead {
    session: SessionId,
    index_min: u64,
    deadline: Instant,
    applied: flume::Sender<()>,
}

/// The state that a shard publishes for its readers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Published {
    pub(crate) applied: u64,
    pub(crate) serving: bool,
}

/// The state that the readers of a shard share.
pub struct Readers {
    applied: AtomicU64,
    leadership: Arc<Leadership>,
    freshness: Freshness,
    /// Until when no other node can lead, in nanoseconds of the boot clock.
    alone_until: AtomicU64,
    /// Others hold one only during a read, because it keeps the database's file open.
    databases: Mutex<HashMap<String, Arc<ReadDatabase>>>,
    /// When they were last searched for idle ones.
    searched_at: Mutex<Instant>,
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
    /// `read_time` limits how long a read may hold its snapshot.
    pub fn new(limits: RunLimits, read_time: Duration, cores: WorkerCores) -> Self {
        Self {
            applied: AtomicU64::new(0),
            leadership: Arc::default(),
            freshness: Freshness::new(),
            alone_until: AtomicU64::new(0),
            databases: Mutex::default(),
            searched_at: Mutex::new(Instant::now()),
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

    /// Fails if this node's databases must not be taken for those of the cluster. Without a leader
    /// they may be all that is left, so then it fails only if the node has nothing.
    pub(crate) fn check_caught_up(&self) -> Result<()> {
        let is_outdated = self.leadership.leader().is_some() && self.freshness.is_outdated();
        if !self.leadership.is_serving() && (is_outdated || !self.has_applied(1)) {
            return Err(Error::busy(BusyReason::NotCaughtUp));
        }
        Ok(())
    }

    /// Fails with [`Error::TooStale`] if this node's data can be older than `limit`.
    pub fn check_freshness(&self, limit: Option<Duration>) -> Result<()> {
        match limit {
            Some(limit) if !self.leadership.is_serving() => self.freshness.check(limit),
            _ => Ok(()),
        }
    }

    /// Publishes the time until which no other node can lead.
    pub(crate) fn leads_alone_until(&self, time: Duration) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.alone_until.store(time, Ordering::Release);
    }

    /// Whether no other node can lead at this moment. This node's committed data then includes
    /// every write that was acknowledged before the call, however late it is read. It compares with
    /// a deadline, because a stalled event loop could not clear a flag.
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

    /// The leader, as far as the shard knows.
    pub fn leadership(&self) -> &Arc<Leadership> {
        &self.leadership
    }

    /// Publishes the shard's state. The read-only connections must already see the applied entries.
    pub(crate) fn publish(&self, now: Published) {
        self.leadership.set_serving(now.serving);
        self.applied.store(now.applied, Ordering::Release);
        self.freshness.applied(now.applied);
        // A read registers as waiting before its last check. So either it sees the new index, or
        // this function sees the read.
        fence(Ordering::SeqCst);
        self.keep_waiting(|waiting| {
            let is_applied = waiting.index_min <= now.applied;
            if is_applied {
                // The read may have been cancelled.
                let _ = waiting.applied.send(());
            }
            !is_applied
        });
    }

    /// Fails the reads that have waited too long for an index, and finds threads for the others.
    pub(crate) fn tick(&self) {
        self.threads.tick();
        self.keep_waiting(|waiting| Instant::now() < waiting.deadline);
    }

    /// Closes the idle connections if memory is short. Called at each tick.
    pub(crate) fn trim_idle_connections(&self) {
        if Pressure::now() == Pressure::High {
            let databases = lock(&self.databases);
            let idle = Vec::from_iter(databases.values().flat_map(|it| it.take_idle_readers()));
            drop((databases, idle));
        }
    }

    /// Closes the databases that have not been read for a long time.
    pub(crate) fn close_idle_databases(&self) {
        let mut searched_at = lock(&self.searched_at);
        if searched_at.elapsed() >= LONG_IDLE_TIME {
            *searched_at = Instant::now();
            let mut databases = lock(&self.databases);
            let idle =
                databases.extract_if(|_, it| it.has_stayed_idle() && Arc::strong_count(it) == 1);
            let idle = Vec::from_iter(idle);
            drop((databases, idle));
        }
    }

    fn keep_waiting(&self, keeps: impl FnMut(&WaitingRead) -> bool) {
        if self.has_waiting.load(Ordering::SeqCst) {
            let mut waiting = lock(&self.waiting);
            waiting.retain(keeps);
            self.has_waiting
                .store(!waiting.is_empty(), Ordering::SeqCst);
        }
    }

    /// Stops all reads.
    pub fn stop(&self) {
        self.leadership.set_stopped();
        for (_, database) in lock(&self.databases).drain() {
            database.stop(|_, _| true, ReadStopper::interrupt);
        }
        lock(&self.waiting).clear();
    }

    /// The database of this name, if it has been opened for readers.
    pub fn find(&self, name: &str) -> Option<Arc<ReadDatabase>> {
        lock(&self.databases).get(name).cloned()
    }

    /// Makes a database available to [`Readers::find`].
    pub fn insert(&self, name: &str, database: Arc<ReadDatabase>) {
        lock(&self.databases).insert(name.to_owned(), database);
    }

    /// Ends the reads of a database that have run for at least `time`.
    pub(crate) fn end_reads(&self, id: DatabaseId, time: Duration, reason: StopReason) {
        for database in lock(&self.databases).values() {
            if database.id() == id {
                let is_old = |_, since: Instant| since.elapsed() >= time;
                database.stop(is_old, |read| read.end_snapshot(reason));
            }
        }
    }

    /// Interrupts the reads of a session.
    pub fn interrupt(&self, session: SessionId) {
        self.interrupts.record(session);
        lock(&self.waiting).retain(|waiting| waiting.session != session);
        for database in lock(&self.databases).values() {
            let is_its = |read: RequestId, _| read.session == session;
            database.stop(is_its, ReadStopper::interrupt);
        }
    }

    /// Calls `visit` for each running read.
    pub(super) fn for_each_stopper(&self, mut visit: impl FnMut(&ReadStopper)) {
        for database in lock(&self.databases).values() {
            database.for_each_stopper(&mut visit);
        }
    }

    /// Removes a dropped database, whose name may be reused.
    pub(crate) fn forget(&self, id: DatabaseId) {
        lock(&self.databases).retain(|_, database| database.id() != id);
    }

    /// Removes all databases, because a snapshot has replaced them.
    pub(crate) fn replace_all(&self) {
        for (_, database) in lock(&self.databases).drain() {
            database.mark_replaced();
        }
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
        if self.interrupts.covers(read) {
            Err(Error::interrupted())
        } else {
            Ok(())
        }
    }

    /// Runs one query of the embedding application, on this thread.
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
            reader.query(sql, parameters, bytes_max, limits)
        })
    }

    fn read<T>(
        &self,
        (read, access): (RequestId, Option<Access>),
        level: ReadLevel,
        database: &ReadDatabase,
        run: impl Fn(&mut Reader, &RunLimits) -> std::result::Result<Result<T>, ReadFailure>,
    ) -> Result<T> {
        if let Some(applied) = self.admit(read, level)? {
            applied.recv().map_err(|_| self.not_applied(read))?;
        }
        match self.read_committed((read, access), database, run) {
            Ok(result) => {
                self.confirm(level)?;
                result
            }
            Err(ReadFailure::Writes) => Err(self.reject_write()),
            Err(ReadFailure::Connection(error)) => Err(error),
        }
    }

    /// Reads the data that is committed now.
    fn read_committed<T>(
        &self,
        (read, access): (RequestId, Option<Access>),
        database: &ReadDatabase,
        run: impl Fn(&mut Reader, &RunLimits) -> std::result::Result<Result<T>, ReadFailure>,
    ) -> std::result::Result<Result<T>, ReadFailure> {
        for _ in 0..ATTEMPTS {
            let begun = database.begin(read, access.clone(), &Settings::NONE);
            let (mut reader, running) = begun.map_err(ReadFailure::Connection)?;
            let received = match self.check_interrupt(read) {
                Ok(()) => run(&mut reader, &self.limits),
                Err(error) => Ok(Err(error)),
            };
            drop(running);
            // After a rollback its reads fail, which a batch or an integrity check returns as rows.
            if !reader.is_ended() {
                reader.release();
                return received;
            }
        }
        Err(ReadFailure::Connection(self.leadership.not_leader()))
    }

    /// Runs one statement on this thread, on committed data. Returns `None`, and does nothing, if
    /// the statement writes.
    pub fn query_plain(
        &self,
        session: SessionId,
        database: &ReadDatabase,
        sql: &str,
        parameters: &[Value],
        bytes_max: usize,
    ) -> Option<Result<RowBatch>> {
        let read = (self.interrupts.new_read(session), None);
        let run = |reader: &mut Reader, limits: &RunLimits| {
            reader.query(sql, parameters, bytes_max, limits)
        };
        let read = self.read_committed(read, database, run).ok()?;
        if self.leadership.is_stopped() {
            Some(Err(Error::Stopped))
        } else {
            Some(read)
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
        let run = move |reader: &mut Reader, limits: &RunLimits| {
            (reader.query(&sql, &parameters, bytes_max, limits)).map(Ok)
        };
        match self
            .read_async((session, None), ReadLevel::LOCAL, database, run)
            .await
        {
            Err(error) if error.is_interrupt() => Some(Err(error)),
            rows => rows.ok(),
        }
    }

    /// The id of a session's next read.
    pub fn new_read(&self, session: SessionId) -> RequestId {
        self.interrupts.new_read(session)
    }

    /// Waits, without a thread, until this node's copy meets `level`.
    pub async fn reach(&self, session: SessionId, level: ReadLevel) -> Result<()> {
        self.admit_async(self.new_read(session), level).await
    }

    async fn admit_async(&self, read: RequestId, level: ReadLevel) -> Result<()> {
        match self.admit(read, level)? {
            Some(applied) => (applied.recv_async().await).map_err(|_| self.not_applied(read)),
            None => Ok(()),
        }
    }

    /// Runs `work` in a read transaction with these settings, on this thread. It may be retried.
    pub fn transact<T>(
        &self,
        read: RequestId,
        level: ReadLevel,
        (database, settings): (&ReadDatabase, &Settings),
        mut work: impl FnMut(&Direct) -> Result<T>,
    ) -> Result<T> {
        if let Some(applied) = self.admit(read, level)? {
            applied.recv().map_err(|_| self.not_applied(read))?;
        }
        for _ in 0..ATTEMPTS {
            let (reader, running) = database.begin(read, None, settings)?;
            let worked = match reader.begin(self.limits) {
                Ok(direct) => {
                    let worked = self.check_interrupt(read).and_then(|()| work(&direct));
                    (worked, Reader::of(&direct))
                }
                Err((error, reader)) => (Err(error), reader),
            };
            drop(running);
            match worked {
                (Err(_), Some(reader)) if reader.is_ended() => {}
                (worked, reader) => {
                    reader.into_iter().for_each(Reader::release);
                    return worked;
                }
            }
        }
        Err(self.leadership.not_leader())
    }

    /// [`Readers::query`] on another thread, for any account.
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
            reader.query(&sql, &parameters, bytes_max, limits)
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

    async fn read_async<T: Send + 'static>(
        self: &Arc<Self>,
        (session, access): (SessionId, Option<Access>),
        level: ReadLevel,
        database: Arc<ReadDatabase>,
        run: impl Fn(&mut Reader, &RunLimits) -> std::result::Result<Result<T>, ReadFailure>
        + Send
        + 'static,
    ) -> Result<T> {
        let read = self.interrupts.new_read(session);
        self.admit_async(read, level).await?;
        // This is dropped after the result's receiver, which the thread checks before it starts.
        let _awaited = AwaitedRead {
            database: Arc::clone(&database),
            read,
        };
        let (result, received) = flume::bounded(1);
        let readers = Arc::clone(self);
        self.threads.run(Box::new(move || {
            // From here on `AwaitedRead` finds the read.
            let run = |reader: &mut Reader, limits: &RunLimits| {
                if result.is_disconnected() {
                    Ok(Err(Error::interrupted()))
                } else {
                    run(reader, limits)
                }
            };
            let rows = readers.read((read, access), level, &database, run);
            // The caller may have left.
            drop(result.send(rows));
        }))?;
        received.recv_async().await.map_err(|_| Error::Stopped)?
    }

    /// Checks that a read at this level may start. If it has to wait for an index, returns the
    /// channel that reports its arrival.
    fn admit(&self, read: RequestId, level: ReadLevel) -> Result<Option<flume::Receiver<()>>> {
        match level {
            // The caller has caught up.
            ReadLevel::After(_) => Ok(None),
            ReadLevel::Local {
                index_min,
                staleness_max,
            } => {
                self.check_freshness(staleness_max)?;
                self.wait_for(read, index_min)
            }
            _ => self.confirm(level).map(|()| None),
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
            // The caller may have left.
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
        let (applied, arrival) = flume::bounded(1);
        let timeout = match self.limits.statement_time {
            Duration::ZERO => self.read_time,
            time => time,
        };
        waiting.push(WaitingRead {
            session: read.session,
            index_min,
            deadline: deadline::after(timeout),
            applied,
        });
        Ok(Some(arrival))
    }

    /// The error of a read whose index was not applied.
    fn not_applied(&self, read: RequestId) -> Error {
        match self.leadership.is_stopped() {
            false if self.interrupts.covers(read) => Error::interrupted(),
            true => Error::Stopped,
            false => Error::busy(BusyReason::IndexNotApplied),
        }
    }

    /// Checks that the result of a read may be returned at this level.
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

    fn reject_write(&self) -> Error {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A stalled event loop could not withdraw it.
    #[test]
    fn exclusive_leadership_expires_without_being_withdrawn() {
        let cores = WorkerCores::excluding(None, &[0]);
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
