//! The requests that a shard has not replied to, and their callers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ringlite_raft::{LogIndex, NodeId, Term};
use ringlite_replica::request::{Replied, Request};
use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor::Signal;
use ringlite_runtime::slow_commits::Trace;
use ringlite_types::{
    Error, ErrorKind, Reply, RequestId, Result, SessionId, SessionOptions, SessionReport,
    TransactionState,
};

use super::Shard;
use super::lending::Borrower;

/// A request without a reply.
pub(super) struct Waiting {
    pub(super) received_at: Instant,
    pub(super) trace: Trace,
    /// Whether it has committed something that its reply waits for.
    pub(super) commits: bool,
    /// Whether it has done that on the event loop, or on a borrowed connection.
    pub(super) is_timed: bool,
    /// When it got that connection.
    pub(super) lent_at: Option<Instant>,
    pub(super) waiter: Waiter,
}

impl From<Waiter> for Waiting {
    fn from(waiter: Waiter) -> Self {
        let received_at = Instant::now();
        Self {
            received_at,
            trace: Trace::new(received_at),
            commits: false,
            is_timed: false,
            lent_at: None,
            waiter,
        }
    }
}

/// Receives the reply to one request.
pub(super) enum Waiter {
    /// A task of this executor.
    Local(Rc<ReplySlot>),
    Remote(Requester),
}

impl Waiter {
    /// Returns whether the caller is still waiting.
    fn deliver(self, replied: Replied) -> bool {
        match self {
            Self::Local(slot) => {
                slot.reply.replace(Some(replied.reply));
                slot.transaction.set(replied.transaction);
                slot.report.set(replied.report);
                slot.changed.raise();
                true
            }
            Self::Remote(requester) => requester.deliver(replied),
        }
    }
}

/// A caller on another thread.
pub struct Requester {
    /// Receives the reply.
    pub reply: flume::Sender<Replied>,
    /// Receives the borrowed connection, if the request is for one.
    pub borrower: Option<Borrower>,
    /// Receives the session's state after the reply.
    pub session: Option<Arc<SessionNotes>>,
}

/// The state of a session as of its last reply. The shard updates it, because the threads that
/// share a session may receive their replies in any order.
#[derive(Default)]
pub struct SessionNotes {
    /// Whether a transaction is open.
    pub in_transaction: AtomicBool,
    /// Whether it may differ from a new session, for example by a transaction, a temporary table or
    /// an attached database.
    pub has_state: AtomicBool,
}

impl Requester {
    /// A caller that only needs the reply.
    pub fn of(reply: flume::Sender<Replied>) -> Self {
        Self {
            reply,
            borrower: None,
            session: None,
        }
    }

    fn deliver(self, reply: Replied) -> bool {
        // These errors end the session, and the caller needs to know what was open in it.
        let is_over = matches!(
            reply.reply,
            Err(Error::NotLeader { .. } | Error::NoDatabaseOpened)
        );
        if let Some(session) = self.session.filter(|_| !is_over) {
            let in_transaction = reply.transaction != TransactionState::None;
            session
                .in_transaction
                .store(in_transaction, Ordering::Relaxed);
        }
        self.reply.send(reply).is_ok()
    }
}

#[derive(Default)]
pub(super) struct ReplySlot {
    pub(super) reply: RefCell<Option<Result<Reply>>>,
    pub(super) transaction: Cell<TransactionState>,
    report: Cell<Option<SessionReport>>,
    /// Whether the request waits for the write lock or runs on a worker.
    pub(super) is_slow: Cell<bool>,
    /// Raised when the reply arrives, or the request becomes slow.
    pub(super) changed: Signal,
}

/// The future reply to a request of this executor.
pub struct Pending(pub(super) Rc<ReplySlot>);

impl Pending {
    /// The session's transaction, as the reply has reported it.
    pub fn transaction(&self) -> TransactionState {
        self.0.transaction.get()
    }

    /// The rest of the session's state after the reply.
    pub(crate) fn report(&self) -> Option<SessionReport> {
        self.0.report.get()
    }

    /// Waits for the reply. Returns `None` as soon as the request is known to be slow.
    pub(crate) async fn reply_unless_slow(&self) -> Option<Result<Reply>> {
        loop {
            if let Some(reply) = self.0.reply.take() {
                return Some(reply);
            }
            if self.0.is_slow.get() {
                return None;
            }
            self.0.changed.wait().await;
        }
    }

    /// Waits for the reply.
    pub async fn reply(&self) -> Result<Reply> {
        loop {
            if let Some(reply) = self.0.reply.take() {
                return reply;
            }
            self.0.changed.wait().await;
        }
    }
}

impl Shard {
    /// Allocates the id of a connection's session.
    pub(crate) fn new_session(&self) -> SessionId {
        self.sessions_opened.set(self.sessions_opened.get() + 1);
        SessionId(self.sessions_opened.get())
    }

    pub(crate) fn new_request(&self, session: SessionId) -> RequestId {
        self.requests_submitted
            .set(self.requests_submitted.get() + 1);
        RequestId {
            session,
            serial: self.requests_submitted.get(),
        }
    }

    /// Submits a request of a session.
    pub fn submit(&self, session: SessionId, options: SessionOptions, request: Request) -> Pending {
        self.submit_with_id(self.new_request(session), options, request)
    }

    /// Submits a request of a session that numbers its own requests.
    pub fn submit_with_id(
        &self,
        id: RequestId,
        options: SessionOptions,
        request: Request,
    ) -> Pending {
        self.wait_for(
            id,
            Input::Request {
                id,
                options,
                request,
            },
        )
    }

    /// Submits a request that `sender` has forwarded while it was in a term.
    pub(crate) fn submit_forwarded(
        &self,
        id: RequestId,
        options: SessionOptions,
        request: Request,
        (by, term): (NodeId, Term),
    ) -> Pending {
        // Immediately, so that the next iteration starts no heartbeat round for it.
        self.step(Input::Forwarded {
            request: id,
            by,
            term,
        });
        self.wait_for(
            id,
            Input::Request {
                id,
                options,
                request,
            },
        )
    }

    /// Waits for a digest of a database at `index_min` or later.
    pub async fn digest(&self, database: String, index_min: LogIndex) -> Result<Reply> {
        let id = self.new_request(SessionId(0));
        self.wait_for(
            id,
            Input::DigestRequested {
                id,
                database,
                index_min,
            },
        )
        .reply()
        .await
    }

    fn wait_for(&self, id: RequestId, input: Input) -> Pending {
        let slot = Rc::new(ReplySlot::default());
        self.waiters
            .borrow_mut()
            .insert(id, Waiter::Local(Rc::clone(&slot)).into());
        self.push(input);
        if self.halted.is_raised() {
            // No iteration will process it.
            self.reject_all();
        }
        Pending(slot)
    }

    /// Submits a request of another thread, which gets the reply through a channel.
    pub(crate) fn submit_remotely(
        &self,
        id: RequestId,
        options: SessionOptions,
        request: Request,
        requester: Requester,
    ) {
        let waiting = Waiter::Remote(requester).into();
        self.waiters.borrow_mut().insert(id, waiting);
        self.push(Input::Request {
            id,
            options,
            request,
        });
    }

    /// Delivers a reply to its caller.
    pub(super) fn deliver(&self, request: RequestId, replied: Replied) {
        if ringlite_sql::memory::limit_bytes().is_some() {
            self.sql.borrow_mut().release_rows(request.session);
        }
        let Some(waiting) = self.waiters.borrow_mut().remove(&request) else {
            return;
        };
        let reply = match replied.reply {
            // The replica knows the leader's address from the log, which may be old.
            Err(Error::NotLeader { .. }) => Err(Error::NotLeader {
                leader: self.leader(),
            }),
            Err(error) if error.kind() == ErrorKind::WriteLockTimeout => {
                self.handle()
                    .writers
                    .timeouts
                    .fetch_add(1, Ordering::Relaxed);
                let mut sql = self.sql.borrow_mut();
                sql.fail_lock_wait(request.session, waiting.received_at);
                Err(sql.lock_holder_error(request.session).unwrap_or(error))
            }
            reply => reply,
        };
        if let Waiter::Remote(requester) = &waiting.waiter
            && let Some(session) = &requester.session
        {
            let has_state = self.sql.borrow().has_state(request.session);
            session.has_state.store(has_state, Ordering::Relaxed);
        }
        if waiting.is_timed && reply.is_ok() {
            self.times.replied(waiting.received_at);
        }
        if waiting.commits && reply.is_ok() {
            self.times.attribute(waiting.received_at, waiting.trace);
        }
        // The iteration that has committed a write may also have ended the leadership.
        let (applied, _) = self.with_replica(Replica::serves_at);
        self.handle().positions.raise(applied.0);
        let is_received = waiting.waiter.deliver(Replied { reply, ..replied });
        if !is_received && replied.transaction == TransactionState::Begun {
            self.step(Input::Abandoned { request });
        }
    }

    /// Whether the caller of a request is still waiting.
    pub(super) fn is_awaited(&self, request: RequestId) -> bool {
        let waiters = self.waiters.borrow();
        waiters
            .get(&request)
            .is_some_and(|waiting| match &waiting.waiter {
                // The caller holds the other reference.
                Waiter::Local(slot) => Rc::strong_count(slot) > 1,
                Waiter::Remote(requester) => !requester.reply.is_disconnected(),
            })
    }

    /// Notifies the caller that its request is slow, so that it can watch its client's connection.
    pub(super) fn mark_slow(&self, request: RequestId) {
        if let Some(waiting) = self.waiters.borrow().get(&request)
            && let Waiter::Local(slot) = &waiting.waiter
        {
            slot.is_slow.set(true);
            slot.changed.raise();
        }
    }

    /// Replies to all pending requests when the node stops.
    pub(super) fn reject_all(&self) {
        let replies = self.driver.borrow_mut().stop();
        for (request, reply) in replies {
            self.deliver(request, Replied::without_session(reply));
        }
        // These have not reached the replica, or have changed nothing.
        for (_, waiting) in self.waiters.borrow_mut().drain() {
            (waiting.waiter).deliver(Replied::without_session(Err(Error::Stopped)));
        }
    }
}
