//! A session on the leader, while that is another node.

use std::sync::{Arc, Mutex};

use ringlite_os::lock;
use ringlite_protocol::link::Patience;
use ringlite_protocol::link::messages::{INVALID, Open};
use ringlite_protocol::{OPEN_EXISTING, Principal, flags_of};
use ringlite_types::pragmas::Settings;
use ringlite_types::{Error, TransactionState};
use ringlite_wire::link::{
    Forwarded, Job, LinkEnd, LinkFailure, LinkReply, LinkSession, RunOptions,
};

use crate::calls::Outgoing;
use crate::machine::{Attempted, Carryover, Delivery, Destination, Failure};
use crate::scope::{Scope, is_read};

/// The source of the links to the leader: a node's shard, or a client's cluster.
pub trait Upstream: Send + Sync {
    /// The link to the leader, if one is known.
    fn link(&self) -> Option<Arc<dyn LinkEnd>>;

    /// Runs the decoding of a large response where it blocks no event loop.
    fn offload(&self, job: Job);
}

/// Requests run in the order of their submission. They do not wait for each other's responses.
pub struct RemoteSession {
    upstream: Arc<dyn Upstream>,
    scope: Arc<Scope>,
    current: Mutex<Current>,
}

/// The session that gets the next request.
#[derive(Default)]
struct Current {
    /// Counts the sessions.
    generation: u64,
    session: Option<Arc<LinkSession>>,
    /// Whether it creates a missing database, which only the first one to reply may do.
    creates: bool,
}

impl RemoteSession {
    /// It opens with its first request.
    pub fn new(upstream: Arc<dyn Upstream>, scope: &Arc<Scope>) -> Arc<Self> {
        Arc::new(Self {
            upstream,
            scope: Arc::clone(scope),
            current: Mutex::default(),
        })
    }

    /// Lets its first request create the database.
    pub(crate) fn create_on_first_use(&self) {
        lock(&self.current).creates = true;
    }

    /// Whether that request is still to come.
    pub(crate) fn creates(&self) -> bool {
        lock(&self.current).creates
    }

    /// Whether the last response left a transaction open.
    pub fn in_transaction(&self) -> bool {
        (lock(&self.current).session.as_ref())
            .is_some_and(|session| session.transaction() != TransactionState::None)
    }

    /// Whether the session may differ from a new one, as of the last response.
    pub fn has_state(&self) -> bool {
        (lock(&self.current).session.as_ref()).is_some_and(|session| session.has_state())
    }

    /// A session on the current leader. A new one opens with its first request, which saves a round
    /// trip.
    pub fn session(&self, carryover: &Carryover) -> Option<Destination> {
        let mut current = lock(&self.current);
        self.choose(&mut current, carryover, false)?;
        Some(Destination::Remote(current.generation))
    }

    fn choose(&self, current: &mut Current, carryover: &Carryover, create: bool) -> Option<()> {
        let connection = self.upstream.link()?;
        if let Some(session) = &current.session
            && session.is_open_on(&connection)
        {
            // A late reply of the session before it may have changed the counts.
            session.update_setup(|| self.scope.setup(carryover));
        } else {
            let open = Open {
                principal: Principal::Node,
                database: self.scope.database.clone(),
                flags: flags_of(self.scope.options)
                    | if create || current.creates {
                        0
                    } else {
                        OPEN_EXISTING
                    },
                setup: self.scope.setup(carryover),
            };
            current.generation += 1;
            current.session = Some(Arc::new(LinkSession::new(connection, open)));
        }
        Some(())
    }

    /// Opens the database on the leader now. With `create`, a missing one is created.
    pub async fn open(&self, create: bool) -> Attempted<()> {
        let session = {
            let mut current = lock(&self.current);
            (self.choose(&mut current, &Carryover::of(Settings::NONE), create))
                .and_then(|()| current.session.clone())
        };
        let session = session.ok_or(Failure::NotExecuted)?;
        let sent = session.send(None, RunOptions::default());
        let error = match async { sent?.reply(|job| self.upstream.offload(job)).await }.await {
            Ok(LinkReply { reply: Ok(_), .. }) => return Ok(()),
            Ok(LinkReply {
                reply: Err(error), ..
            })
            | Err(LinkFailure::OpenFailed(error) | LinkFailure::Invalid(error)) => {
                Some(error).filter(|error| !error.ends_session())
            }
            Err(LinkFailure::Unsent | LinkFailure::Lost) => None,
        };
        self.forget(&session);
        Err(error.map_or(Failure::NotExecuted, Failure::OpenFailed))
    }

    /// See [`Transport::send`](crate::calls::Transport::send).
    pub async fn send(&self, request: Outgoing<'_>) -> Delivery {
        let session = {
            let current = lock(&self.current);
            let is_wanted = request.dispatch.to == Destination::Remote(current.generation);
            current.session.clone().filter(|_| is_wanted)
        };
        match session {
            Some(session) => self.exchange(&session, request).await,
            None => Delivery::Unsent,
        }
    }

    async fn exchange(&self, session: &Arc<LinkSession>, request: Outgoing<'_>) -> Delivery {
        let Outgoing {
            dispatch,
            work,
            tag,
        } = request;
        let options = RunOptions {
            tag,
            in_transaction: dispatch.is_marked,
            is_read: is_read(work),
            patience: Patience::Retryable,
        };
        let reply = async {
            let forwarded = session.send(Some(work), options)?;
            let may_begin = !options.is_read
                && !self.scope.options.is_transaction
                && !work.is_one_trip_transaction();
            Awaited::reply(session, forwarded, may_begin, &*self.upstream).await
        };
        // A leader of version 0.4.0 cannot decode these requests.
        let is_unknown = |error: &Error| {
            work.is_one_trip_transaction() && error.to_string() == INVALID.to_string()
        };
        let delivery = match reply.await {
            Ok(LinkReply {
                reply: Err(error), ..
            })
            | Err(LinkFailure::OpenFailed(error))
                if is_unknown(&error) =>
            {
                Delivery::OpenFailed(Error::needs_newer_cluster())
            }
            Ok(LinkReply { reply, status }) => {
                Delivery::of_reply(reply, status.transaction, status.report)
            }
            Err(LinkFailure::Invalid(error)) => Delivery::rejected(error),
            // The link may only have too many calls.
            Err(LinkFailure::Unsent) if !dispatch.in_transaction => return Delivery::Unsent,
            Err(LinkFailure::Unsent) => Delivery::Unsent,
            Err(LinkFailure::Lost) => Delivery::Lost,
            Err(LinkFailure::OpenFailed(error)) if error.ends_session() => Delivery::Unsent,
            Err(LinkFailure::OpenFailed(error)) => Delivery::OpenFailed(error),
        };
        match delivery {
            Delivery::Replied { .. } => lock(&self.current).creates = false,
            _ => self.forget(session),
        }
        delivery
    }

    /// The next request gets a new session.
    fn forget(&self, ended: &Arc<LinkSession>) {
        let is_ended = |session: &mut Arc<LinkSession>| Arc::ptr_eq(session, ended);
        lock(&self.current).session.take_if(is_ended);
    }

    /// Interrupts the statement that is running or waiting for the write lock.
    pub fn interrupt(&self) {
        if let Some(session) = &lock(&self.current).session {
            session.interrupt();
        }
    }

    /// Ends the session, which cancels its statement and rolls back its transaction.
    pub fn close(&self) {
        // The last owner closes it anyway.
        if let Some(session) = lock(&self.current).session.take()
            && Arc::strong_count(&session) > 1
        {
            session.close();
        }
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
        upstream: &dyn Upstream,
    ) -> Result<LinkReply, LinkFailure> {
        let mut awaited = Self {
            session,
            forwarded: None,
            may_begin,
        };
        let forwarded = awaited.forwarded.insert(forwarded);
        let reply = forwarded.reply(|job| upstream.offload(job)).await;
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
