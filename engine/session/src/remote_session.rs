//! A session on the leader, while that is another node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use ringlite_node::shard::link::{Forwarded, LinkEnd, LinkFailure, LinkSession, Path, RunOptions};
use ringlite_protocol::link::Patience;
use ringlite_protocol::link::messages::Open;
use ringlite_protocol::{OPEN_EXISTING, Principal, flags_of};
use ringlite_replica::Error;
use ringlite_replica::request::{Reply, TransactionState, Work, WriteTag};
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_syntax::statement_text::may_commit;

use crate::failure::{Attempted, Failure};
use crate::linked_client::LeaderFinder;
use crate::lock;
use crate::order::Destination;
use crate::released::PooledSession;
use crate::remote_call::RemoteCall;
use crate::scope::{Scope, is_read, sql_of};
use crate::shard_client::ShardClient;
use crate::workers::Mode;

/// The source of the links to the leader.
pub(crate) enum Upstream {
    Shard(Arc<ShardClient>),
    /// The process has no node.
    Network(Arc<LeaderFinder>),
}

impl Upstream {
    fn shard(&self) -> Option<&Arc<ShardClient>> {
        match self {
            Self::Shard(shard) => Some(shard),
            Self::Network(_) => None,
        }
    }

    fn not_leader(&self) -> Error {
        let of_node = self.shard().map(|shard| shard.leadership().not_leader());
        of_node.unwrap_or(Error::NotLeader { leader: None })
    }

    /// The cores on which large responses are decoded.
    fn cores(&self) -> &WorkerCores {
        match self {
            Self::Shard(shard) => &shard.cores,
            Self::Network(finder) => &finder.cores,
        }
    }
}

/// Requests run in the order of their submission. They do not wait for each other's responses.
pub(crate) struct RemoteSession {
    upstream: Upstream,
    scope: Arc<Scope>,
    linked: Mutex<Option<Arc<LinkSession>>>,
    /// Counts the changes of `linked`.
    generation: AtomicU64,
    /// For a leader that has no links.
    pooled: OnceLock<Arc<PooledSession>>,
}

/// The session that gets the next request.
enum Target<'a> {
    Linked(Arc<LinkSession>),
    Pooled(&'a Arc<PooledSession>),
}

impl RemoteSession {
    pub(crate) fn new(upstream: Upstream, scope: &Arc<Scope>) -> Arc<Self> {
        Arc::new(Self {
            upstream,
            scope: Arc::clone(scope),
            linked: Mutex::default(),
            generation: AtomicU64::new(0),
            pooled: OnceLock::new(),
        })
    }

    /// A session for one transaction counts as in it while it exists.
    fn is_in_transaction(&self, session: &LinkSession) -> bool {
        self.scope.options.is_transaction || session.transaction() != TransactionState::None
    }

    /// Whether the last response left a transaction open.
    pub(crate) fn in_transaction(&self) -> bool {
        (lock(&self.linked).as_ref()).is_some_and(|at| self.is_in_transaction(at))
            || self.pooled.get().is_some_and(|at| at.in_transaction())
    }

    /// Whether the session may differ from a new one, as of the last response.
    pub(crate) fn has_state(&self) -> bool {
        match &*lock(&self.linked) {
            Some(linked) => linked.has_state(),
            None => self.pooled.get().is_some_and(|at| at.has_state()),
        }
    }

    /// Chooses the session for the next request. The result changes with that session.
    pub(crate) fn destination(&self) -> Destination {
        drop(self.target(false));
        self.last_chosen()
    }

    fn last_chosen(&self) -> Destination {
        Destination::Remote(self.generation.load(Ordering::Relaxed))
    }

    /// The session of the open transaction, or else one on the current leader.
    fn target(&self, create: bool) -> Attempted<Target<'_>> {
        if (self.upstream.shard()).is_some_and(|shard| shard.leadership().is_stopped()) {
            return Err(Failure::Final(Error::Stopped));
        }
        let mut linked = lock(&self.linked);
        if let Some(session) = linked.as_ref().filter(|at| self.is_in_transaction(at)) {
            return Ok(Target::Linked(Arc::clone(session)));
        }
        if let Some(pooled) = self.pooled.get().filter(|at| at.in_transaction()) {
            return Ok(Target::Pooled(pooled));
        }
        let connection: Arc<dyn LinkEnd> = match &self.upstream {
            Upstream::Network(finder) => finder.current().ok_or(Failure::NotExecuted)?,
            Upstream::Shard(shard) => match shard.handle.link.path() {
                Path::Link(connection) => connection,
                Path::None => return Err(Failure::NotExecuted),
                Path::Released => {
                    if linked.take().is_some() {
                        self.generation.fetch_add(1, Ordering::Relaxed);
                    }
                    let new = || PooledSession::new(shard, &self.scope);
                    return Ok(Target::Pooled(self.pooled.get_or_init(new)));
                }
            },
        };
        linked.take_if(|session| !session.is_open_on(&connection));
        let session = linked.get_or_insert_with(|| {
            self.generation.fetch_add(1, Ordering::Relaxed);
            let open = Open {
                principal: Principal::Node,
                database: self.scope.database.clone(),
                flags: flags_of(self.scope.options) | if create { 0 } else { OPEN_EXISTING },
                setup: self.scope.setup(),
            };
            Arc::new(LinkSession::new(connection, open))
        });
        Ok(Target::Linked(Arc::clone(session)))
    }

    /// Opens the database on the leader. Unless that may create it, a link's session opens with its
    /// first request, which saves a round trip.
    pub(crate) async fn open(&self, create: bool, mode: Mode) -> Attempted<()> {
        match self.target(create)? {
            Target::Pooled(pooled) => pooled.open(create, mode).await,
            Target::Linked(_) if !create => Ok(()),
            Target::Linked(_) => self.open_now().await,
        }
    }

    /// Opens or creates the database in a link's session, and waits for the response.
    pub(crate) async fn open_now(&self) -> Attempted<()> {
        let Target::Linked(session) = self.target(true)? else {
            return Err(Failure::NotExecuted);
        };
        let sent = session.send(None, RunOptions::default());
        let error = match async { sent?.reply(self.upstream.cores()).await }.await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) | Err(LinkFailure::OpenFailed(error) | LinkFailure::Invalid(error)) => {
                Some(error).filter(|error| !error.ends_session())
            }
            Err(LinkFailure::Unsent | LinkFailure::Lost) => None,
        };
        self.forget(&session);
        Err(error.map_or(Failure::NotExecuted, Failure::OpenFailed))
    }

    /// Sends the request when it is first polled. `None`: it has reached no session, as when
    /// another has replaced `only_to`.
    pub(crate) async fn run(
        &self,
        only_to: Option<Destination>,
        call: RemoteCall<'_>,
        mode: Mode,
    ) -> Attempted<Option<Reply>> {
        if self.scope.options.is_transaction && !self.in_transaction() {
            return Err(Failure::Final(self.upstream.not_leader()));
        }
        let session = match self.target(false) {
            Ok(_) if only_to.is_some_and(|only| only != self.last_chosen()) => return Ok(None),
            Ok(Target::Linked(session)) => session,
            Ok(Target::Pooled(pooled)) => return Box::pin(pooled.run(call, mode)).await.map(Some),
            Err(Failure::NotExecuted) => return Ok(None),
            Err(failure) => return Err(failure),
        };
        self.run_in(session, call.work, call.tag).await
    }

    /// The same for a process without a node, whose leaders all have links.
    pub(crate) async fn run_linked(&self, work: &Work, tag: Option<WriteTag>) -> Attempted<Reply> {
        let Target::Linked(session) = self.target(false)? else {
            return Err(Failure::NotExecuted);
        };
        let reply = self.run_in(session, work, tag).await?;
        reply.ok_or(Failure::NotExecuted)
    }

    async fn run_in(
        &self,
        session: Arc<LinkSession>,
        work: &Work,
        tag: Option<WriteTag>,
    ) -> Attempted<Option<Reply>> {
        let result = self.exchange(&session, work, tag).await;
        let (sql, settings) = (sql_of(work), &self.scope.settings);
        match &result {
            Ok(None | Some(Reply::NotCommitted | Reply::Expired)) => {}
            Ok(_) => settings.note_success(sql),
            // The next session gets the settings from before the request.
            Err(Failure::Final(Error::NotLeader { .. } | Error::DatabaseGone { .. })) => {}
            Err(Failure::Final(_)) => {
                if let Some(probe) = settings.note_failure(sql) {
                    let query = Work::query(&probe.sql, Vec::new());
                    let probed = Box::pin(self.exchange(&session, &query, None)).await;
                    if let Ok(Some(Reply::Rows(batch))) = probed {
                        settings.note_probed(&probe, &batch.rows);
                    }
                }
            }
            Err(_) => {}
        }
        result
    }

    async fn exchange(
        &self,
        session: &Arc<LinkSession>,
        work: &Work,
        tag: Option<WriteTag>,
    ) -> Attempted<Option<Reply>> {
        let options = RunOptions {
            tag,
            is_read: is_read(work),
            patience: match tag.is_some()
                && self
                    .upstream
                    .shard()
                    .is_some_and(|at| !at.records_write_ids())
            {
                true => Patience::Unrepeatable,
                false => Patience::Retryable,
            },
        };
        // In this order, so that the transaction cannot have changed if the request is alone.
        let mut is_alone = session.is_idle();
        let was_in_transaction = self.is_in_transaction(session);
        let reply = async {
            let forwarded = session.send(Some(work), options)?;
            is_alone &= forwarded.is_alone;
            let may_begin = !options.is_read && !self.scope.options.is_transaction;
            Awaited::reply(session, forwarded, may_begin, self.upstream.cores()).await
        };
        let may_have_run = match reply.await {
            Ok(Ok(reply)) => return Ok(Some(reply)),
            Ok(Err(Error::OutcomeUnknown)) | Err(LinkFailure::Lost) => true,
            Ok(Err(error)) | Err(LinkFailure::OpenFailed(error)) if error.ends_session() => false,
            Err(LinkFailure::Unsent) if !was_in_transaction && !self.is_in_transaction(session) => {
                return Ok(None);
            }
            Err(LinkFailure::Unsent) => false,
            Ok(Err(error)) | Err(LinkFailure::Invalid(error)) => return Err(Failure::Final(error)),
            Err(LinkFailure::OpenFailed(error)) => {
                self.forget(session);
                return Err(Failure::OpenFailed(error));
            }
        };
        // An earlier request may have begun a transaction, or ended it, while this one was in
        // flight.
        let in_transaction = was_in_transaction || self.is_in_transaction(session);
        let commits = |in_transaction| may_commit(sql_of(work), in_transaction);
        let may_have_committed = commits(in_transaction) || !is_alone && commits(!in_transaction);
        self.forget(session);
        Err(if may_have_run && may_have_committed {
            Failure::Unknown { in_transaction }
        } else if in_transaction {
            // Elsewhere, the rest of the transaction would autocommit.
            Failure::Final(self.upstream.not_leader())
        } else {
            Failure::NotExecuted
        })
    }

    /// The next request gets a new session.
    fn forget(&self, ended: &Arc<LinkSession>) {
        lock(&self.linked).take_if(|session| Arc::ptr_eq(session, ended));
    }

    pub(crate) fn interrupt(&self) {
        lock(&self.linked).iter().for_each(|at| at.interrupt());
        self.pooled.get().into_iter().for_each(|at| at.interrupt());
    }

    /// Ends the session, which cancels its statement and rolls back its transaction.
    pub(crate) fn close(&self) {
        let linked = lock(&self.linked).take();
        // The last owner closes it anyway.
        let shared = linked.filter(|session| Arc::strong_count(session) > 1);
        shared.into_iter().for_each(|session| session.close());
        self.pooled.get().into_iter().for_each(|at| at.cancel());
    }
}

/// Rolls back the transaction that a request began if its future is dropped. Other users of the
/// session would continue in that transaction, and none of them would commit it.
struct Awaited<'a> {
    session: &'a LinkSession,
    forwarded: Option<Forwarded>,
    may_begin: bool,
}

impl<'a> Awaited<'a> {
    async fn reply(
        session: &'a LinkSession,
        forwarded: Forwarded,
        may_begin: bool,
        cores: &WorkerCores,
    ) -> Result<Result<Reply, Error>, LinkFailure> {
        let mut awaited = Self {
            session,
            forwarded: None,
            may_begin,
        };
        let reply = awaited.forwarded.insert(forwarded).reply(cores).await;
        awaited.forwarded = None;
        reply
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let serial = self.forwarded.take().map(|forwarded| forwarded.serial);
        if let Some(serial) = serial.filter(|_| self.may_begin) {
            self.session.abandon(serial);
        }
    }
}
