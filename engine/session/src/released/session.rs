//! A session on a leader without links.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ringlite_client::Client;
use ringlite_client::interrupter::Interrupter;
use ringlite_protocol::Trailer;
use ringlite_replica::Error;
use ringlite_replica::request::{Reply, RequestId, Work, WriteTag};

use super::pool::Pool;
use crate::client_session::{ClientSession, PooledConnection, RequestFailure};
use crate::failure::{Attempted, Failure};
use crate::lock;
use crate::remote_call::RemoteCall;
use crate::scope::{Scope, is_read};
use crate::shard_client::ShardClient;
use crate::workers::{JobQueue, Mode};

/// A [`RemoteCall`] for another thread.
struct OwnedCall {
    id: RequestId,
    work: Work,
    tag: Option<WriteTag>,
    needs_tag: bool,
}

/// Requests run one at a time, in the order of their submission.
pub(crate) struct PooledSession {
    shard: Arc<ShardClient>,
    scope: Arc<Scope>,
    jobs: JobQueue,
    /// Locked by the running job.
    open: Mutex<Option<OpenSession>>,
    /// Whether the last response left a transaction open.
    in_transaction: AtomicBool,
    /// Counts the transactions that have ended with their connection.
    losses: AtomicU64,
    /// How many of those a caller has learned of. A request that was submitted before that may be
    /// meant for the lost transaction, and must not run in a new session.
    reported_losses: AtomicU64,
    /// Whether the session may differ from a new one, as of the last response.
    has_state: AtomicBool,
    running: Mutex<Running>,
}

/// How other threads reach the request in flight.
#[derive(Default)]
struct Running {
    interrupter: Option<Arc<Interrupter>>,
    request: Option<RequestId>,
    is_cancelled: bool,
}

/// A session that exists on one leader. Dropping it closes it.
struct OpenSession {
    pool: Arc<Pool>,
    number: u64,
    /// Kept between requests only during a transaction, or if the leader knows no pools.
    connection: Option<PooledConnection>,
    state: ClientSession,
    /// The request that began the open transaction.
    begun_by: Option<RequestId>,
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        self.pool.close_session(self.number);
        if let Some(connection) = self.connection.take() {
            self.pool.put_back(connection);
        }
    }
}

impl PooledSession {
    pub(crate) fn new(shard: &Arc<ShardClient>, scope: &Arc<Scope>) -> Arc<Self> {
        Arc::new(Self {
            shard: Arc::clone(shard),
            scope: Arc::clone(scope),
            jobs: JobQueue::default(),
            open: Mutex::default(),
            in_transaction: AtomicBool::new(false),
            losses: AtomicU64::new(0),
            reported_losses: AtomicU64::new(0),
            has_state: AtomicBool::new(false),
            running: Mutex::default(),
        })
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.in_transaction.load(Ordering::Relaxed)
            || self.losses.load(Ordering::Relaxed) != self.reported_losses.load(Ordering::Relaxed)
    }

    pub(crate) fn has_state(&self) -> bool {
        self.has_state.load(Ordering::Relaxed)
    }

    /// Opens the database on the leader.
    pub(crate) async fn open(self: &Arc<Self>, create: bool, mode: Mode) -> Attempted<()> {
        self.with_session(mode, move |this, open| this.prepare(open, create).map(drop))
            .await
    }

    pub(crate) async fn run(
        self: &Arc<Self>,
        call: RemoteCall<'_>,
        mode: Mode,
    ) -> Attempted<Reply> {
        let mut awaited = Awaited {
            session: Some(self),
            request: call.id,
            is_read: is_read(call.work),
        };
        let call = OwnedCall {
            id: call.id,
            work: call.work.clone(),
            tag: call.tag,
            needs_tag: call.needs_tag,
        };
        let known_losses = self.reported_losses.load(Ordering::Relaxed);
        let job = move |this: &Self, open: &mut Option<OpenSession>| {
            let attempted = match this.losses.load(Ordering::Relaxed) == known_losses {
                true => this.attempt(open, &call),
                false => Err(this.rolled_back()),
            };
            Ok((attempted, this.losses.load(Ordering::Relaxed)))
        };
        let ended = self.with_session(mode, job).await;
        awaited.session = None;
        let (attempted, losses) = ended?;
        self.reported_losses.fetch_max(losses, Ordering::Relaxed);
        attempted
    }

    fn rolled_back(&self) -> Failure {
        Failure::Final(self.shard.leadership().not_leader())
    }

    /// Rolls back the transaction that `request` began, because its caller has left.
    fn abandon(self: &Arc<Self>, request: RequestId) {
        let this = Arc::clone(self);
        self.jobs.submit(Mode::Async, move || {
            let mut open = lock(&this.open);
            let is_abandoned = |open: &mut OpenSession| open.begun_by == Some(request);
            if open.take_if(is_abandoned).is_some() {
                this.in_transaction.store(false, Ordering::Relaxed);
            }
        });
    }

    pub(crate) fn interrupt(&self) {
        // Under the lock, since the connection serves another session afterwards.
        if let Some(interrupter) = &lock(&self.running).interrupter {
            interrupter.interrupt();
        }
    }

    /// Ends the request in flight, and prevents later ones.
    pub(crate) fn cancel(&self) {
        let mut running = lock(&self.running);
        running.is_cancelled = true;
        if let Some(interrupter) = &running.interrupter {
            interrupter.disconnect();
        }
    }

    async fn with_session<T: Send + 'static>(
        self: &Arc<Self>,
        mode: Mode,
        job: impl FnOnce(&Self, &mut Option<OpenSession>) -> Attempted<T> + Send + 'static,
    ) -> Attempted<T> {
        let this = Arc::clone(self);
        let job = move || {
            let _logs = this.shard.cores.logs();
            let mut open = lock(&this.open);
            let attempted = job(&this, &mut open);
            let in_transaction = open.as_ref().is_some_and(|at| at.state.in_transaction());
            this.in_transaction.store(in_transaction, Ordering::Relaxed);
            if let Some(open) = open.as_mut().filter(|open| open.pool.id.is_some())
                && let Some(connection) = open.connection.take_if(|_| !in_transaction)
            {
                open.pool.put_back(connection);
            }
            attempted
        };
        self.jobs.run(mode, job).await.map_err(Failure::Final)?
    }

    /// Returns the session on the current leader, with a connection. Opens one if necessary.
    fn prepare<'a>(
        &self,
        slot: &'a mut Option<OpenSession>,
        create: bool,
    ) -> Attempted<&'a mut OpenSession> {
        if self.shard.leadership().is_stopped() {
            return Err(Failure::Final(Error::Stopped));
        }
        if !slot.as_ref().is_some_and(|at| at.state.in_transaction()) {
            let pool = self.shard.pool.current()?;
            slot.take_if(|open| !Arc::ptr_eq(&open.pool, &pool));
            match slot {
                Some(open) => drop(self.connect(open)?),
                None => *slot = Some(self.open_session(pool, create)?),
            }
        }
        slot.as_mut().ok_or(Failure::NotExecuted)
    }

    fn connect<'a>(&self, open: &'a mut OpenSession) -> Attempted<&'a mut Client> {
        let connection = match open.connection.take() {
            Some(connection) => connection,
            None => self.shard.pool.take(&open.pool)?,
        };
        let client = &mut open.connection.insert(connection).client;
        if let Some(id) = open.pool.id {
            client.use_pooled_session(id, open.number, self.scope.options, &self.scope.database);
        }
        Ok(client)
    }

    fn open_session(&self, pool: Arc<Pool>, create: bool) -> Attempted<OpenSession> {
        let mut open = OpenSession {
            pool,
            number: self.shard.new_session_id().0,
            connection: None,
            state: ClientSession::new(Arc::clone(&self.scope)),
            begun_by: None,
        };
        let mut state = std::mem::take(&mut open.state);
        let client = self.connect(&mut open)?;
        let (options, database) = (self.scope.options, &self.scope.database);
        let opened = client.uninterrupted(|client| client.open_for(options, database, create));
        match opened.and_then(|()| state.set_up(client)) {
            Ok(()) => open.state = state,
            Err(error) if error.ends_session() => {
                client.disconnect();
                return Err(Failure::NotExecuted);
            }
            Err(error) => return Err(Failure::OpenFailed(client.typed_error(error))),
        }
        Ok(open)
    }

    fn attempt(&self, slot: &mut Option<OpenSession>, call: &OwnedCall) -> Attempted<Reply> {
        if self.scope.options.is_transaction && slot.is_none() {
            return Err(self.rolled_back());
        }
        let open = self.prepare(slot, false)?;
        let has_ids = open.pool.id.is_some();
        if call.needs_tag && !has_ids {
            return Err(Failure::Final(Error::OutcomeUnknown));
        }
        let in_transaction = open.state.in_transaction();
        let failure = match self.send(open, call) {
            Ok(Ok(reply)) => return Ok(reply),
            // The caller takes its transaction to be over, but the leader still has it open.
            Ok(Err(Error::OutcomeUnknown)) if open.state.in_transaction() => {
                Failure::Final(Error::OutcomeUnknown)
            }
            // After some rows, these have another code on the wire.
            Ok(Err(Error::NotLeader { .. } | Error::NoDatabaseOpened)) if in_transaction => {
                self.rolled_back()
            }
            Ok(Err(Error::NotLeader { .. } | Error::NoDatabaseOpened))
            | Err(RequestFailure::NotExecuted(_)) => Failure::NotExecuted,
            Ok(Err(error)) => return Err(Failure::Final(error)),
            Err(RequestFailure::Unknown(error)) => {
                debug!("no response from the leader: {error}");
                match has_ids {
                    true => Failure::Unknown { in_transaction },
                    false => Failure::Final(Error::OutcomeUnknown),
                }
            }
            Err(RequestFailure::RolledBack(_) | RequestFailure::Failed(_)) => self.rolled_back(),
        };
        *slot = None;
        (self.losses).fetch_add(u64::from(in_transaction), Ordering::Relaxed);
        Err(failure)
    }

    fn note_trailer(&self, trailer: Option<Trailer>, has_succeeded: bool) {
        // Without a trailer, a failure may also be a rejection or a lost connection.
        if trailer.is_some() || has_succeeded {
            let index = trailer.map(|trailer| trailer.position.index());
            self.shard.positions().acknowledge(index);
            let has_state = trailer.is_none_or(|trailer| trailer.has_state);
            self.has_state.store(has_state, Ordering::Relaxed);
        }
    }

    /// Runs the call on the session's connection. The outer error ends the session.
    fn send(
        &self,
        open: &mut OpenSession,
        call: &OwnedCall,
    ) -> Result<Result<Reply, Error>, RequestFailure> {
        let Some(connection) = &mut open.connection else {
            unreachable!("a prepared session has a connection");
        };
        {
            let mut running = lock(&self.running);
            if running.is_cancelled {
                return Ok(Err(Error::interrupted()));
            }
            running.request = Some(call.id);
            running.interrupter = Some(Arc::clone(&connection.interrupter));
        }
        let note = |trailer, has_succeeded| self.note_trailer(trailer, has_succeeded);
        let ended = open.state.run_work(connection, &call.work, call.tag, note);
        lock(&self.running).interrupter = None;
        if open.state.has_just_begun() {
            open.begun_by = Some(call.id);
        }
        ended
    }
}

/// Cancels a read whose future is dropped, or rolls back the transaction that a request has begun.
struct Awaited<'a> {
    session: Option<&'a Arc<PooledSession>>,
    request: RequestId,
    is_read: bool,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let Some(session) = self.session else {
            return;
        };
        if self.is_read {
            let running = lock(&session.running);
            let is_running = running.request == Some(self.request);
            if let Some(interrupter) = running.interrupter.as_ref().filter(|_| is_running) {
                interrupter.interrupt();
            }
        } else if !session.scope.options.is_transaction {
            session.abandon(self.request);
        }
    }
}
