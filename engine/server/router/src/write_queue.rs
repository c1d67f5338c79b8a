//! Group commit for closures: the threads of one handle queue for a borrowed SQLite connection.
//!
//! The first thread borrows a connection from the shard. When its transaction ends, it passes the
//! connection to the next thread in the queue, for a bounded time. The shard sees one request with
//! several commits, like a script, and all those threads wait for its reply.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringlite_node::shard::pending_requests::SharedReply;
use ringlite_os::lock;
use ringlite_session::Scope;
use ringlite_sql::borrowed_connection::BorrowedConnection;
use ringlite_types::{Error, Result, SessionOptions};

use crate::local_session::{LocalSession, PendingConnection, PendingReply};
use crate::shard_client::ShardClient;

/// How long threads may pass a connection on. Other writers wait for that long.
const BORROW_TIME_MAX: Duration = Duration::from_millis(5);

pub(crate) struct WriteQueue {
    shard: Arc<ShardClient>,
    scope: Arc<Scope>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Whether a thread has the permit.
    is_taken: bool,
    waiting: VecDeque<(u64, flume::Sender<Handoff>)>,
    tickets: u64,
    /// Counts the borrowed connections. Only the holder of the newest one may pass the permit on.
    generation: u64,
    /// The session whose connection is borrowed.
    session: Option<Arc<LocalSession>>,
}

struct Borrowed {
    connection: BorrowedConnection,
    reply: Arc<SharedReply>,
    since: Instant,
}

/// A request for a connection.
struct Requested {
    connection: PendingConnection,
    reply: Arc<SharedReply>,
}

/// The permit in transit. Its receiver requests a connection, unless that has been done.
#[derive(Default)]
struct Handoff {
    generation: u64,
    borrowed: Option<Borrowed>,
    requested: Option<Requested>,
}

/// The right to write. Dropping it passes it on.
pub(crate) struct WritePermit {
    queue: Arc<WriteQueue>,
    generation: u64,
    borrowed: Option<Borrowed>,
}

/// A place in the queue.
struct Ticket {
    queue: Arc<WriteQueue>,
    number: u64,
    handoff: flume::Receiver<Handoff>,
}

impl WritePermit {
    /// The connection, and the reply which says that all it has read and written is committed.
    pub(crate) fn connection(&self) -> (&BorrowedConnection, PendingReply) {
        let Some(borrowed) = &self.borrowed else {
            unreachable!("an acquired permit has a connection");
        };
        let (reply, pending) = flume::bounded(1);
        borrowed.reply.subscribe(reply);
        (&borrowed.connection, PendingReply(pending))
    }

    /// A function that has the shard take the connection back, from any thread. That rolls back the
    /// open transaction; those that have committed on the connection still get their reply.
    pub(crate) fn revoker(&self) -> impl FnOnce() + Send + use<> {
        let (queue, generation) = (Arc::clone(&self.queue), self.generation);
        move || {
            let mut state = lock(&queue.state);
            let is_current = state.generation == generation;
            let session = state.session.take_if(|_| is_current);
            session.into_iter().for_each(|session| session.close());
        }
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.queue.pass_on(Handoff {
            generation: self.generation,
            borrowed: self.borrowed.take(),
            requested: None,
        });
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = lock(&self.queue.state);
        let before = state.waiting.len();
        state.waiting.retain(|(number, _)| *number != self.number);
        let is_served = state.waiting.len() == before;
        drop(state);
        // The caller has left without taking the permit.
        if is_served && let Ok(handoff) = self.handoff.try_recv() {
            self.queue.pass_on(handoff);
        }
    }
}

impl WriteQueue {
    pub(crate) fn new(shard: &Arc<ShardClient>, scope: &Arc<Scope>) -> Arc<Self> {
        Arc::new(Self {
            shard: Arc::clone(shard),
            scope: Arc::clone(scope),
            state: Mutex::default(),
        })
    }

    pub(crate) fn interrupt(&self) {
        if let Some(session) = &lock(&self.state).session {
            session.interrupt();
        }
    }

    /// Waits for the permit and a connection.
    ///
    /// # Errors
    /// Those of the shard. Nothing was executed.
    pub(crate) async fn acquire(self: &Arc<Self>) -> Result<WritePermit> {
        let handoff = match self.enter() {
            Ok(handoff) => handoff,
            Err(ticket) => (ticket.handoff.recv_async().await).map_err(|_| Error::Stopped)?,
        };
        let mut permit = WritePermit {
            queue: Arc::clone(self),
            generation: handoff.generation,
            borrowed: handoff.borrowed,
        };
        let mut requested = handoff.requested;
        while permit.borrowed.is_none() {
            let Requested { connection, reply } = match requested.take() {
                Some(requested) => requested,
                None => self.request(&*self.session().await?, permit.generation),
            };
            match connection.wait().await {
                Ok((connection, _)) => {
                    permit.borrowed = Some(Borrowed {
                        connection,
                        reply,
                        since: Instant::now(),
                    });
                }
                Err(error) => {
                    lock(&self.state).session = None;
                    // After these, a new session may succeed.
                    if !matches!(error, Error::NoDatabaseOpened | Error::DatabaseGone { .. }) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(permit)
    }

    /// Takes the permit if it is free, and otherwise a place in the queue.
    fn enter(self: &Arc<Self>) -> std::result::Result<Handoff, Ticket> {
        let mut state = lock(&self.state);
        if !std::mem::replace(&mut state.is_taken, true) {
            return Ok(Handoff {
                generation: state.generation,
                ..Handoff::default()
            });
        }
        let (sender, handoff) = flume::bounded(1);
        state.tickets += 1;
        let number = state.tickets;
        state.waiting.push_back((number, sender));
        Err(Ticket {
            queue: Arc::clone(self),
            number,
            handoff,
        })
    }

    async fn session(&self) -> Result<Arc<LocalSession>> {
        if let Some(session) = lock(&self.state).session.clone() {
            return Ok(session);
        }
        let session = Arc::new(LocalSession::new(&self.shard, SessionOptions::HANDLE));
        session.open(&self.scope.database, false).wait().await?;
        lock(&self.state).session = Some(Arc::clone(&session));
        Ok(session)
    }

    fn request(self: &Arc<Self>, session: &LocalSession, generation: u64) -> Requested {
        // A reply while a thread has the permit means that the shard has taken the connection back.
        let queue = Arc::downgrade(self);
        let reply = Arc::new(SharedReply::and_then(move || {
            if let Some(queue) = queue.upgrade() {
                queue.pass_on(Handoff {
                    generation,
                    ..Handoff::default()
                });
            }
        }));
        let connection = session.borrow_connection(Some(Arc::clone(&reply)));
        Requested { connection, reply }
    }

    /// Gives the permit to the next thread, unless that has already happened.
    fn pass_on(self: &Arc<Self>, mut handoff: Handoff) {
        let is_old = |borrowed: &mut Borrowed| {
            borrowed.since.elapsed() >= BORROW_TIME_MAX
                || !borrowed.connection.direct().is_reusable()
        };
        let mut old = handoff.borrowed.take_if(is_old);
        let mut state = lock(&self.state);
        if state.session.is_none() {
            // The connection has been revoked.
            old = old.or(handoff.borrowed.take());
        }
        if state.generation == handoff.generation {
            state.generation +=
                u64::from(handoff.borrowed.is_none() && handoff.requested.is_none());
            handoff.generation = state.generation;
            // The shard has this request when the old connection returns. It can then lend the next
            // one before it encodes the old one's commits, and not after.
            if old.is_some()
                && !state.waiting.is_empty()
                && let Some(session) = &state.session
            {
                handoff.requested = Some(self.request(session, state.generation));
            }
            while let Some((_, next)) = state.waiting.pop_front() {
                match next.send(handoff) {
                    Ok(()) => return,
                    Err(flume::SendError(unsent)) => handoff = unsent,
                }
            }
            state.is_taken = false;
            state.generation += 1;
        }
        drop(state);
        drop(handoff);
    }
}
