//! A session on a leader without links.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ringlite_client::Client;
use ringlite_client::interrupter::Interrupter;
use ringlite_protocol::Trailer;
use ringlite_replica::Error;
use ringlite_replica::request::{Work, WriteTag};
use ringlite_runtime::lock;
use ringlite_sql::settings::Settings;

use super::pool::Pool;
use crate::calls::Outgoing;
use crate::machine::{Attempted, Carryover, Delivery, Failure};
use crate::scope::{Scope, is_read};
use crate::shard_client::ShardClient;
use crate::wire_session::{PooledConnection, WireSession, set_up};
use crate::workers::{JobQueue, Mode};

/// A request for another thread.
struct OwnedRequest {
    number: u64,
    work: Work,
    tag: Option<WriteTag>,
    in_transaction: bool,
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
    /// The PRAGMAs of the next session.
    settings: Mutex<Settings>,
    requests: AtomicU64,
    /// Whether the session may differ from a new one, as of the last response.
    has_state: AtomicBool,
    running: Mutex<Running>,
}

/// How other threads reach the request in flight.
#[derive(Default)]
struct Running {
    interrupter: Option<Arc<Interrupter>>,
    request: Option<u64>,
    is_cancelled: bool,
}

/// A session that exists on one leader. Dropping it closes it.
struct OpenSession {
    pool: Arc<Pool>,
    number: u64,
    /// Kept between requests only during a transaction, or if the leader knows no pools.
    connection: Option<PooledConnection>,
    state: WireSession,
    /// The request that began the open transaction.
    begun_by: Option<u64>,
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
            settings: Mutex::default(),
            requests: AtomicU64::new(0),
            has_state: AtomicBool::new(false),
            running: Mutex::default(),
        })
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.in_transaction.load(Ordering::Relaxed)
    }

    pub(crate) fn has_state(&self) -> bool {
        self.has_state.load(Ordering::Relaxed)
    }

    pub(crate) fn set_settings(&self, settings: &Settings) {
        *lock(&self.settings) = *settings;
    }

    /// Opens the database on the leader, and creates it if it does not exist.
    pub(crate) async fn create(self: &Arc<Self>, mode: Mode) -> Attempted<()> {
        let created = self.with_session(mode, |this, open| this.prepare(open, true).map(drop));
        created.await.map_err(Failure::Final)?
    }

    /// See [`Transport::send`](crate::calls::Transport::send).
    pub(crate) async fn send(self: &Arc<Self>, request: Outgoing<'_>, mode: Mode) -> Delivery {
        let request = OwnedRequest {
            number: self.requests.fetch_add(1, Ordering::Relaxed),
            work: request.work.clone(),
            tag: request.tag,
            in_transaction: request.dispatch.in_transaction,
        };
        let mut awaited = Awaited {
            session: Some(self),
            request: request.number,
            is_read: is_read(&request.work),
        };
        let delivery = self.with_session(mode, move |this, open| this.attempt(open, &request));
        let delivery = delivery.await;
        awaited.session = None;
        delivery.unwrap_or_else(Delivery::rejected)
    }

    /// Rolls back the transaction that `request` began, because its caller has left.
    fn abandon(self: &Arc<Self>, request: u64) {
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
        job: impl FnOnce(&Self, &mut Option<OpenSession>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let this = Arc::clone(self);
        let job = move || {
            let _logs = this.shard.cores.logs();
            let mut open = lock(&this.open);
            let result = job(&this, &mut open);
            let in_transaction = open.as_ref().is_some_and(|at| at.state.in_transaction());
            this.in_transaction.store(in_transaction, Ordering::Relaxed);
            if let Some(open) = open.as_mut().filter(|open| open.pool.id.is_some())
                && let Some(connection) = open.connection.take_if(|_| !in_transaction)
            {
                open.pool.put_back(connection);
            }
            result
        };
        self.jobs.run(mode, job).await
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
            state: WireSession::new(self.scope.options.is_transaction),
            begun_by: None,
        };
        let setup = self.scope.setup(&Carryover::of(*lock(&self.settings)));
        let client = self.connect(&mut open)?;
        let (options, database) = (self.scope.options, &self.scope.database);
        let opened = client.uninterrupted(|client| client.open_for(options, database, create));
        match opened.and_then(|()| set_up(client, &setup)) {
            Ok(()) => {}
            Err(error) if error.ends_session() => {
                client.disconnect();
                return Err(Failure::NotExecuted);
            }
            Err(error) => return Err(Failure::OpenFailed(client.typed_error(error))),
        }
        Ok(open)
    }

    fn attempt(&self, slot: &mut Option<OpenSession>, request: &OwnedRequest) -> Delivery {
        if request.in_transaction && slot.is_none() {
            return Delivery::Unsent;
        }
        let open = match self.prepare(slot, false) {
            Ok(open) => open,
            Err(Failure::OpenFailed(error) | Failure::Final(error)) => {
                return Delivery::OpenFailed(error);
            }
            Err(_) => return Delivery::Unsent,
        };
        let tag = request.tag.filter(|_| open.pool.id.is_some());
        if tag.is_none() && request.tag.is_some_and(|tag| tag.is_retry()) {
            return Delivery::rejected(Error::OutcomeUnknown);
        }
        let Some(connection) = &mut open.connection else {
            unreachable!("a prepared session has a connection");
        };
        {
            let mut running = lock(&self.running);
            if running.is_cancelled {
                return Delivery::rejected(Error::interrupted());
            }
            running.request = Some(request.number);
            running.interrupter = Some(Arc::clone(&connection.interrupter));
        }
        let note = |trailer, has_succeeded| self.note_trailer(trailer, has_succeeded);
        let delivery = open.state.run(connection, (&request.work, tag), note);
        lock(&self.running).interrupter = None;
        if open.state.has_just_begun() {
            open.begun_by = Some(request.number);
        }
        slot.take_if(|open| open.state.has_ended());
        delivery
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
}

/// Cancels a read whose future is dropped, or rolls back the transaction that a request has begun.
struct Awaited<'a> {
    session: Option<&'a Arc<PooledSession>>,
    request: u64,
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
