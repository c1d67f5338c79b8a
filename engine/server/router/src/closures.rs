//! Transactions as closures, which run again if a leader change prevents them.
//!
//! Whether a closure runs again depends on what happened to its transaction, never on the error
//! that it returns. The closure of an asynchronous caller has a thread only while it runs, and not
//! while it waits for a leader, the write lock or its commit.

use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use async_lock::SemaphoreGuard;
use futures_lite::FutureExt as _;
use futures_lite::future::block_on;
use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::shard::nested_writes::Writing;
use ringlite_node::shard::readers::ReadDatabase;
use ringlite_os::lock;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_session::machine::{Attempted, Failure, LEADER_TIMEOUT, WriteId};
use ringlite_session::workers;
use ringlite_sql::borrowed_connection::BorrowedConnection;
use ringlite_sql::direct::Direct;
use ringlite_types::pragmas::Settings;
use ringlite_types::{Error, Reply, SessionOptions, Work};

use crate::caller_span::CallerSpan;
use crate::cancellation::{CancelOnDrop, Cancellation};
use crate::mode::Mode;
use crate::read_transaction::ReadTransaction;
use crate::reads::Need;
use crate::route::Route;
use crate::session::NodeSession;
use crate::shard_client::ShardClient;
use crate::transaction::Transaction;

/// Where the statements of a closure run.
#[derive(Clone, Copy)]
pub enum Connection<'a> {
    /// On the calling thread.
    Direct(&'a Direct),
    /// In a write transaction on a shard.
    Write(&'a Transaction),
    /// In a read-only transaction on a shard.
    Read(&'a ReadTransaction),
}

/// A closure that has run on a borrowed connection. What it read or wrote may not be committed yet.
struct Speculative<T, E> {
    result: std::thread::Result<Result<T, E>>,
    /// Whether SQLite has committed the transaction.
    committed: Result<bool, Error>,
    route: Route,
}

/// The data that a read-only closure sees.
enum Snapshot {
    /// This node's copy, at this level. With `true`, the leader can serve the read instead.
    Copy(ReadLevel, Arc<ReadDatabase>, bool),
    Leader(Box<ReadTransaction>),
}

/// Calls `work` until it is cancelled, if it can be. See [`Cancellation::run`].
fn unless_cancelled<T, Stop: FnOnce() + Send + 'static>(
    cancellation: Option<&Cancellation>,
    stop: impl FnOnce() -> Stop,
    work: impl FnOnce() -> T,
) -> Option<T> {
    match cancellation {
        Some(cancellation) => cancellation.run(stop(), work),
        None => Some(work()),
    }
}

impl NodeSession {
    /// Runs `work` in a write transaction, and commits if it succeeds.
    ///
    /// # Errors
    /// Those of `work` and of [`NodeSession::run`].
    pub fn write<T, E: From<Error>>(
        &self,
        mut work: impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.check_write()?;
        let (settings, mode) = (self.calls.settings_for_transaction(), Mode::Blocking);
        self.retry(|| {
            if self.runs_closures_locally() {
                let session = block_on(self.closures.get(self.shard(), &self.scope))?;
                let lent = block_on(session.borrow_connection(Work::Closure).wait());
                let (connection, reply) = lent.map_err(|it| self.closures.failure(&session, it))?;
                let speculative = write_directly(self.shard(), &connection, &settings, &mut work);
                drop(connection);
                return block_on(self.await_commit(speculative, reply.wait(), mode));
            }
            // An error here comes after the whole wait for a leader.
            let session = || self.for_closure(SessionOptions::TRANSACTION, settings);
            let begun = block_on(self.begin_write(session, mode));
            let transaction = begun.map_err(Failure::Final)?;
            let writing = Writing::enter(&self.shard().readers, self.database());
            let result = work(Connection::Write(&transaction));
            drop(writing);
            block_on(commit_if_ok(transaction, result, mode))
        })
    }

    /// [`NodeSession::write`] that runs `work` on one of the node's threads. Dropping the future
    /// rolls the transaction back, unless `work` has returned.
    ///
    /// # Errors
    /// See [`NodeSession::write`].
    pub async fn write_async<T: Send + 'static, E: From<Error> + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnMut(Connection<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        self.check_write()?;
        let (settings, work) = (
            self.calls.settings_for_transaction(),
            Arc::new(Mutex::new(work)),
        );
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            let attempted = if self.runs_closures_locally() {
                self.write_locally_async(settings, &work).await
            } else {
                self.write_on_shard_async(settings, &work).await
            };
            if let Some(result) = route.settle(attempted) {
                return result?;
            }
            self.pause(&mut route).await?;
        }
    }

    async fn write_locally_async<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        settings: Settings,
        work: &Arc<Mutex<impl FnMut(Connection<'_>) -> Result<T, E> + Send + 'static>>,
    ) -> Attempted<Result<T, E>> {
        let session = self.closures.get(self.shard(), &self.scope).await?;
        let (id, shard) = (session.new_request_id(), Arc::clone(self.shard()));
        let (awaited, (ran, speculative)) = (CancelOnDrop::default(), flume::bounded(1));
        // The event loop may drop the job, and must not run the destructors of the application.
        let (work, cancellation) = (Arc::downgrade(work), awaited.0.clone());
        let span = CallerSpan::current();
        let job = move |connection: BorrowedConnection| {
            let Some(work) = work.upgrade() else { return };
            let to_stop = Arc::clone(&shard);
            let stop = move || to_stop.notify(ShardCommand::CancelRead(id));
            let result = write_directly(&shard, &connection, &settings, |transaction| {
                let result = cancellation.run(stop, || span.run(|| lock(&work)(transaction)));
                result.unwrap_or_else(|| Err(Error::interrupted().into()))
            });
            drop((work, ran.send(result)));
        };
        // In this order, the caller is woken only once.
        let reply = session.run_closure(id, Box::new(job));
        let reply = self.until_deadline(reply.wait()).await;
        let reply = reply.ok_or(Failure::Final(Error::OutcomeUnknown))?;
        match self.until_deadline(speculative.recv_async()).await {
            // The closure is blocked, and has lost its connection.
            None => Err(Failure::Final(reply.err().unwrap_or(Error::OutcomeUnknown))),
            Some(Ok(speculative)) => {
                self.await_commit(speculative, ready(reply), Mode::Async)
                    .await
            }
            Some(Err(_)) => {
                Err((self.closures).failure(&session, reply.err().unwrap_or(Error::Stopped)))
            }
        }
    }

    async fn write_on_shard_async<T: Send + 'static, E: Send + 'static>(
        &self,
        settings: Settings,
        work: &Arc<Mutex<impl FnMut(Connection<'_>) -> Result<T, E> + Send + 'static>>,
    ) -> Attempted<Result<T, E>> {
        let (permit, options) = self.admit_forwarded_writer().await?;
        if self.runs_closures_locally() {
            return Err(Failure::NotExecuted);
        }
        let transaction = self.try_begin_write(settings, options).await?;
        let ran = self.on_worker(work, move |work, cancellation| {
            let session = transaction.session();
            let _writing = Writing::enter(&session.shard().readers, session.database());
            let run = || work(Connection::Write(&transaction));
            let result = cancellation.run(session.closer(), run);
            Some((result?, transaction))
        });
        let (result, transaction) = ran.await?.ok_or(Error::interrupted())?;
        drop(permit);
        commit_if_ok(transaction, result, Mode::Async).await
    }

    /// Waits until a closure may open a session on the leader. The wait is for the write lock, so
    /// the options of that session have what is left of the busy timeout.
    async fn admit_forwarded_writer(&self) -> Result<(SemaphoreGuard<'_>, SessionOptions), Error> {
        let mut options = SessionOptions::TRANSACTION;
        if let Some(permit) = self.forwarded_writers.try_acquire() {
            return Ok((permit, options));
        }
        let (shard, began) = (&self.shard().handle, Instant::now());
        let timeout = shard.writers.timeout.get().copied().unwrap_or_default();
        let expires = async {
            shard.link.sleep(timeout).await;
            None
        };
        let permit = async { Some(self.forwarded_writers.acquire().await) }.or(expires);
        let Some(permit) = permit.await else {
            shard.writers.timeouts.fetch_add(1, Ordering::Relaxed);
            return Err(Error::write_lock_held());
        };
        options.set_busy_timeout_ms(timeout.saturating_sub(began.elapsed()).as_millis());
        Ok((permit, options))
    }

    /// Calls `run` with the closure, on a thread. Dropping the future cancels it, and so does the
    /// deadline.
    async fn on_worker<Work: Send + 'static, R: Send + 'static>(
        &self,
        work: &Arc<Mutex<Work>>,
        run: impl FnOnce(&mut Work, &Cancellation) -> R + Send + 'static,
    ) -> Attempted<R> {
        let (work, span) = (Arc::clone(work), CallerSpan::current());
        let (awaited, cores) = (CancelOnDrop::default(), self.shard().cores.clone());
        let cancellation = awaited.0.clone();
        let ran = workers::run(move || {
            let _logs = cores.move_thread();
            span.run(|| run(&mut lock(&work), &cancellation))
        });
        let ran = self.until_deadline(ran).await.ok_or(Error::interrupted());
        ran.flatten().map_err(Failure::Final)
    }

    /// Runs `work` in a read-only transaction.
    ///
    /// # Errors
    /// Those of `work` and of [`NodeSession::query`].
    pub fn read<T, E: From<Error>>(
        &self,
        level: ReadLevel,
        mut work: impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.check_private_state()?;
        self.retry(|| {
            let snapshot = block_on(self.snapshot(level, Mode::Blocking))?;
            self.read_snapshot(&snapshot, None, &mut work)
        })
    }

    /// [`NodeSession::read`] that runs `work` on one of the node's threads. Dropping the future
    /// cancels it.
    ///
    /// # Errors
    /// See [`NodeSession::read`].
    pub async fn read_async<T: Send + 'static, E: From<Error> + Send + 'static>(
        self: &Arc<Self>,
        level: ReadLevel,
        work: impl FnMut(Connection<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        self.check_private_state()?;
        let work = Arc::new(Mutex::new(work));
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            let attempt = async {
                // Each would have a session on the leader while it waits for a thread.
                let _permit = match self.need(level)? {
                    Need::Current(_) => Some(self.current_readers.acquire().await),
                    Need::LocalCopy => None,
                };
                let (snapshot, session) =
                    (self.snapshot(level, Mode::Async).await?, Arc::clone(self));
                let thread = self.until_deadline(self.shard().read_closures.acquire_arc());
                let thread = thread.await.ok_or_else(Error::interrupted)?;
                let read = self.on_worker(&work, move |work, cancellation| {
                    let _thread = thread;
                    session.read_snapshot(&snapshot, Some(cancellation), work)
                });
                read.await?
            };
            if let Some(result) = route.settle(attempt.await) {
                return result?;
            }
            self.pause(&mut route).await?;
        }
    }

    /// Waits until a read at `level` can start.
    async fn snapshot(&self, level: ReadLevel, mode: Mode) -> Attempted<Snapshot> {
        let Need::Current(index) = self.need(level)? else {
            let database = self.local_copy(level).await?;
            self.shard().readers.reach(self.local.id, level).await?;
            return Ok(Snapshot::Copy(level, database, false));
        };
        if self.scope.attached.is_empty()
            && let Some(database) = self.current_copy(index).await?
        {
            return Ok(Snapshot::Copy(ReadLevel::LOCAL, database, true));
        }
        let transaction = self.try_begin_read(mode).await?;
        Ok(Snapshot::Leader(Box::new(ReadTransaction::new(
            transaction,
        ))))
    }

    fn read_snapshot<T, E>(
        &self,
        snapshot: &Snapshot,
        cancellation: Option<&Cancellation>,
        work: &mut impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Attempted<Result<T, E>> {
        match snapshot {
            Snapshot::Copy(level, database, can_forward) => {
                let read = self.read_copy(*level, database, cancellation, work);
                let can_forward = *can_forward && !self.is_on_leader();
                match read {
                    Err(_) | Ok(Err(_)) if can_forward && database.is_corrupt() => {
                        Err(Failure::NotExecuted)
                    }
                    read => read,
                }
            }
            Snapshot::Leader(read) => {
                let run = || work(Connection::Read(read));
                let result = unless_cancelled(cancellation, || read.session().closer(), run);
                result
                    .filter(|_| !read.is_lost())
                    .ok_or(Failure::NotExecuted)
            }
        }
    }

    /// Runs a closure on this node's copy.
    fn read_copy<T, E>(
        &self,
        level: ReadLevel,
        database: &Arc<ReadDatabase>,
        cancellation: Option<&Cancellation>,
        work: &mut impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Attempted<Result<T, E>> {
        let (readers, settings) = (&self.shard().readers, self.calls.settings());
        let id = readers.new_read(self.local.id);
        let stop = || {
            let database = Arc::clone(database);
            move || database.interrupt(id)
        };
        // The reader needs to know only that the closure has failed.
        let mut own_error = None;
        let read = readers.transact(id, level, (database, &settings), |direct| {
            own_error = None;
            let result = unless_cancelled(cancellation, stop, || work(Connection::Direct(direct)));
            result.ok_or_else(Error::interrupted)?.map_err(|error| {
                own_error = Some(error);
                Error::AlreadyOpen
            })
        });
        match (read, own_error) {
            (Err(Error::AlreadyOpen), Some(error)) => Ok(Err(error)),
            (read, _) => Ok(Ok(read?)),
        }
    }

    /// The connections that the calling thread can use have one database.
    fn runs_closures_locally(&self) -> bool {
        self.shard().leadership().is_serving() && self.scope.attached.is_empty()
    }

    fn retry<T, E: From<Error>>(
        &self,
        mut attempt: impl FnMut() -> Attempted<Result<T, E>>,
    ) -> Result<T, E> {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            if let Some(result) = route.settle(attempt()) {
                return result?;
            }
            block_on(self.pause(&mut route))?;
        }
    }

    /// Releases the result, error or panic of a closure once all that it saw is committed.
    async fn await_commit<T, E>(
        &self,
        speculative: Speculative<T, E>,
        reply: impl Future<Output = Result<Reply, Error>>,
        mode: Mode,
    ) -> Attempted<Result<T, E>> {
        let reply = self.until_deadline(reply).await;
        let attempted = match reply.unwrap_or(Err(Error::OutcomeUnknown)) {
            Ok(_) => Ok(()),
            // It was idle for too long. Unless it had committed, it has got that error itself.
            Err(error) if error.code() == rusqlite::ffi::SQLITE_ABORT_ROLLBACK => Ok(()),
            Err(Error::OutcomeUnknown) if speculative.committed != Ok(true) => {
                return Err(Failure::NotExecuted);
            }
            Err(Error::OutcomeUnknown) => Err(Failure::Unknown {
                in_transaction: true,
            }),
            Err(error) => Err(Failure::Final(error)),
        };
        (self.finish_commit(attempted, speculative.route, mode)).await?;
        speculative.committed?;
        Ok((speculative.result).unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

/// Runs `work` as a transaction on this thread.
fn write_directly<T, E: From<Error>>(
    shard: &ShardClient,
    connection: &BorrowedConnection,
    settings: &Settings,
    work: impl FnOnce(Connection<'_>) -> Result<T, E>,
) -> Speculative<T, E> {
    let mut route = Route::new(LEADER_TIMEOUT, WriteId::Automatic);
    let (result, committed) = match connection.begin_with(settings) {
        Err(error) => (Ok(Err(error.clone().into())), Err(error)),
        Ok(()) => {
            let _writing = Writing::enter(&shard.readers, connection.database());
            let run = AssertUnwindSafe(|| work(Connection::Direct(connection.direct())));
            let result = catch_unwind(run);
            let commits = matches!(result, Ok(Ok(_)));
            if commits && let Some(tag) = route.tag(shard) {
                connection.set_tag(tag);
            }
            match connection.end(commits) {
                Err(error) if commits => (result, Err(error)),
                _ => (result, Ok(commits)),
            }
        }
    };
    Speculative {
        result,
        committed,
        route,
    }
}

async fn commit_if_ok<T, E>(
    transaction: Transaction,
    result: Result<T, E>,
    mode: Mode,
) -> Attempted<Result<T, E>> {
    if transaction.is_lost() {
        return Err(Failure::NotExecuted);
    }
    if result.is_ok() {
        transaction.commit(mode).await?;
    }
    Ok(result)
}
