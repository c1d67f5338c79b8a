//! Who waits for the answers to requests.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use ringlite_raft::LogIndex;
use ringlite_replica::{
    Error, ErrorKind, Input, Replica, Result,
    request::{Reply, Request, RequestId, SessionId, SessionOptions, TransactionState},
};

use super::Shard;
use crate::executor::Signal;
use crate::sql::borrowed_connection::Lent;

/// A request that was not answered yet.
pub(super) struct Waiting {
    pub(super) asked: Instant,
    /// Whether it has committed something, which the answer waits for.
    pub(super) commits: bool,
    pub(super) waiter: Waiter,
}

impl From<Waiter> for Waiting {
    fn from(waiter: Waiter) -> Self {
        Self {
            asked: Instant::now(),
            commits: false,
            waiter,
        }
    }
}

/// Receives the answer to one request.
pub(super) enum Waiter {
    /// A task of this executor.
    Local(Rc<ReplySlot>),
    Remote(Asker),
}

impl Waiter {
    /// Returns whether there is somebody left who takes the answer.
    fn answer(self, reply: Result<Reply>, transaction: TransactionState) -> bool {
        match self {
            Self::Local(slot) => {
                slot.reply.replace(Some(reply));
                slot.transaction.set(transaction);
                slot.changed.raise();
                true
            }
            Self::Remote(asker) => asker.answer(reply, transaction),
        }
    }
}

/// A thread or task elsewhere that waits for an answer.
pub struct Asker {
    pub reply: flume::Sender<Result<Reply>>,
    /// Takes the connection that was asked for, if one was.
    pub borrower: Option<flume::Sender<Lent>>,
    /// Others who wait for the same answer.
    pub shared: Option<Arc<SharedAnswer>>,
    /// What becomes of its session, for those who want to know.
    pub session: Option<Arc<SessionNotes>>,
}

/// What the last answer has told of a session. Threads that share one may take their answers in any
/// order, so that whoever answers notes it.
#[derive(Default)]
pub struct SessionNotes {
    /// Whether a transaction is open in it.
    pub in_transaction: AtomicBool,
    /// Whether it may have something that no other one has, as a transaction, a temporary table or
    /// an attached database.
    pub has_state: AtomicBool,
}

/// Tells the same answer to all that wait for it, also to those who come later.
pub struct SharedAnswer(Mutex<Told>);

#[derive(Default)]
struct Told {
    waiting: Vec<flume::Sender<Result<Reply>>>,
    answer: Option<Result<Reply>>,
    /// Is done when the answer is there.
    then: Option<Box<dyn FnOnce() + Send>>,
}

impl SharedAnswer {
    /// An answer after which something is to be done, on the shard's core: it must not wait.
    pub fn and_then(then: impl FnOnce() + Send + 'static) -> Self {
        Self(Mutex::new(Told {
            then: Some(Box::new(then)),
            ..Told::default()
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Told> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn tell(&self, waiting: flume::Sender<Result<Reply>>) {
        let mut told = self.lock();
        match &told.answer {
            // Whoever waited may have gone away.
            Some(answer) => drop(waiting.send(answer.clone())),
            None => told.waiting.push(waiting),
        }
    }

    fn give(&self, answer: &Result<Reply>) {
        let mut told = self.lock();
        told.answer = Some(answer.clone());
        for waiting in told.waiting.drain(..) {
            drop(waiting.send(answer.clone()));
        }
        let then = told.then.take();
        drop(told);
        if let Some(then) = then {
            then();
        }
    }
}

impl Asker {
    pub fn of(reply: flume::Sender<Result<Reply>>) -> Self {
        Self {
            reply,
            borrower: None,
            shared: None,
            session: None,
        }
    }

    fn answer(self, reply: Result<Reply>, transaction: TransactionState) -> bool {
        // After these the session is over, and its asker looks at what was open in it.
        let is_over = matches!(
            reply,
            Err(Error::NotLeader { .. } | Error::NoDatabaseOpened)
        );
        if let Some(session) = self.session.filter(|_| !is_over) {
            let in_transaction = transaction != TransactionState::None;
            session
                .in_transaction
                .store(in_transaction, Ordering::Relaxed);
        }
        if let Some(shared) = self.shared {
            shared.give(&reply);
        }
        self.reply.send(reply).is_ok()
    }
}

#[derive(Default)]
pub(super) struct ReplySlot {
    pub(super) reply: RefCell<Option<Result<Reply>>>,
    pub(super) transaction: Cell<TransactionState>,
    /// Whether the answer will take its time.
    pub(super) is_slow: Cell<bool>,
    /// Raised when either of the two changes.
    pub(super) changed: Signal,
}

/// A question to the replica that was not answered yet.
pub struct Pending(pub(super) Rc<ReplySlot>);

impl Pending {
    /// What the answer has told of the session's transaction.
    pub fn transaction(&self) -> TransactionState {
        self.0.transaction.get()
    }

    /// Waits for the answer, or until it is known that the answer will take its time: then this is
    /// `None`, once.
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

    /// Waits for the answer.
    pub(crate) async fn reply(&self) -> Result<Reply> {
        loop {
            if let Some(reply) = self.0.reply.take() {
                return reply;
            }
            self.0.changed.wait().await;
        }
    }
}

impl Shard {
    /// Makes a session for a connection.
    pub(crate) fn new_session(&self) -> SessionId {
        self.sessions_opened.set(self.sessions_opened.get() + 1);
        SessionId(self.sessions_opened.get())
    }

    pub(super) fn new_request(&self, session: SessionId) -> RequestId {
        self.requests_asked.set(self.requests_asked.get() + 1);
        RequestId {
            session,
            serial: self.requests_asked.get(),
        }
    }

    /// Asks the replica for a session.
    pub fn ask(&self, session: SessionId, options: SessionOptions, request: Request) -> Pending {
        let id = self.new_request(session);
        self.wait_for(
            id,
            Input::Asked {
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
            Input::DigestAsked {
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
        if self.halted.borrow().is_some() {
            // No turn will take it.
            self.refuse_all();
        }
        Pending(slot)
    }

    /// Asks the replica for a session of another thread, which gets the answer by a channel.
    pub(crate) fn ask_remotely(
        &self,
        id: RequestId,
        options: SessionOptions,
        request: Request,
        asker: Asker,
    ) {
        let waiting = Waiter::Remote(asker).into();
        self.waiters.borrow_mut().insert(id, waiting);
        self.push(Input::Asked {
            id,
            options,
            request,
        });
    }

    /// Gives the answer to whoever waits for it.
    pub(super) fn deliver(
        &self,
        request: RequestId,
        reply: Result<Reply>,
        transaction: TransactionState,
    ) {
        let Some(waiting) = self.waiters.borrow_mut().remove(&request) else {
            return;
        };
        let reply = match reply {
            // The replica knows the leader's address from the log, which may be old.
            Err(Error::NotLeader { .. }) => Err(Error::NotLeader {
                leader: self.leader(),
            }),
            Err(error) if error.kind() == ErrorKind::WriteLockTimeout => {
                let told = self.sql.borrow().what_holds(request.session);
                Err(told.unwrap_or(error))
            }
            reply => reply,
        };
        if let Waiter::Remote(asker) = &waiting.waiter
            && let Some(session) = &asker.session
        {
            let has_state = self.sql.borrow().has_state(request.session);
            session.has_state.store(has_state, Ordering::Relaxed);
        }
        if waiting.commits && reply.is_ok() {
            self.times.answered(waiting.asked);
        }
        match self.with_replica(Replica::serves_at) {
            (applied, true) => self.handle().positions.acknowledge(Some(applied.0)),
            // The iteration that has committed a write may also have ended the leadership.
            (applied, false) => self.handle().positions.raise(applied.0),
        }
        let is_heard = waiting.waiter.answer(reply, transaction);
        if !is_heard && transaction == TransactionState::Begun {
            self.answer(Input::Unheard { request });
        }
    }

    /// Whether anybody still waits for the answer to a request.
    pub(super) fn is_awaited(&self, request: RequestId) -> bool {
        let waiters = self.waiters.borrow();
        waiters
            .get(&request)
            .is_some_and(|waiting| match &waiting.waiter {
                // Whoever awaits the answer has the other share.
                Waiter::Local(slot) => Rc::strong_count(slot) > 1,
                Waiter::Remote(asker) => !asker.reply.is_disconnected(),
            })
    }

    /// Whoever waits for the answer to `request` may look after its client meanwhile.
    pub(super) fn tell_slow(&self, request: RequestId) {
        if let Some(waiting) = self.waiters.borrow().get(&request)
            && let Waiter::Local(slot) = &waiting.waiter
        {
            slot.is_slow.set(true);
            slot.changed.raise();
        }
    }

    /// Tells everybody who waits what the end of this node means for the request.
    pub(super) fn refuse_all(&self) {
        let replies = self.driver.borrow_mut().stop();
        for (request, reply) in replies {
            self.deliver(request, reply, TransactionState::None);
        }
        // The replica was not asked for these, or they have changed nothing.
        for (_, waiting) in self.waiters.borrow_mut().drain() {
            let none = TransactionState::None;
            waiting.waiter.answer(Err(Error::Stopped), none);
        }
    }
}
