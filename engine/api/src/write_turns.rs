//! The turns of this process's threads to write in a database.
//!
//! One of them asks the shard for a connection. When its transaction has ended, the next one that
//! waits here gets the connection from it, for some time. To the shard all this is one request that
//! commits several times, as a script does: its answer says that all of it is committed, and each
//! thread waits for that.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ringlite_node::shard::commands::{Commands, ShardCommand};
use ringlite_node::shard::waiting::{Asker, SharedAnswer};
use ringlite_node::sql::lent::Lent;
use ringlite_replica::{
    Error, Result,
    request::{Reply, Request, RequestId, SessionId, SessionOptions, Work},
};

/// For how long threads pass a connection on. Others wait that long for their turn.
const PASSED_ON_MAX: Duration = Duration::from_millis(2);

/// Who writes next, of those who have a clone of one handle.
pub(super) struct WriteTurns {
    commands: Commands,
    database: String,
    /// Gives each session of this process its id.
    ids: Arc<AtomicU64>,
    /// How many requests were made.
    asked: AtomicU64,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// Whether it is anybody's turn.
    is_taken: bool,
    waiting: VecDeque<(u64, flume::Sender<Passed>)>,
    tickets: u64,
    /// Counts the connections: the turn is with whoever has the newest one, or asks for it.
    round: u64,
    /// The session at the shard that is open for this.
    session: Option<SessionId>,
}

/// A connection of the shard's, and where its answer comes.
struct Connection {
    lent: Lent,
    answer: Arc<SharedAnswer>,
    since: Instant,
}

/// The turn, as one gives it to the next: with a connection, or to ask for one.
struct Passed {
    round: u64,
    connection: Option<Connection>,
}

/// The turn to write. Dropped, it goes on to the next one.
pub(super) struct Turn {
    turns: Arc<WriteTurns>,
    round: u64,
    /// None until the shard has lent one.
    connection: Option<Connection>,
}

/// A place in the queue.
struct Place {
    turns: Arc<WriteTurns>,
    ticket: u64,
    turn: flume::Receiver<Passed>,
}

impl Turn {
    /// The connection to write on, in a transaction that has still to begin.
    pub(super) fn lent(&self) -> Result<&Lent> {
        let connection = self.connection.as_ref();
        connection.map(|at| &at.lent).ok_or(Error::Stopped)
    }

    /// Where the answer comes that all that was seen and written here is committed. To be asked for
    /// before the turn ends.
    pub(super) fn answer(&self) -> flume::Receiver<Result<Reply>> {
        let (reply, answer) = flume::bounded(1);
        if let Some(connection) = &self.connection {
            connection.answer.tell(reply);
        }
        answer
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.pass_on(Passed {
            round: self.round,
            connection: self.connection.take(),
        });
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queue = self.turns.lock();
        let before = queue.waiting.len();
        queue.waiting.retain(|(ticket, _)| *ticket != self.ticket);
        let is_served = queue.waiting.len() == before;
        drop(queue);
        // Nobody has taken it: whoever awaited it has gone.
        if is_served && let Ok(passed) = self.turn.try_recv() {
            self.turns.pass_on(passed);
        }
    }
}

/// What the answer of the shard means for one of the transactions that it is for. What made another
/// one fail is not this one's affair: all that has committed before is committed.
pub(super) fn judge(answer: std::result::Result<Result<Reply>, flume::RecvError>) -> Result<()> {
    match answer.unwrap_or(Err(Error::Stopped)) {
        // The last transaction stood still, and was told so itself.
        Err(error) if error.code() == rusqlite::ffi::SQLITE_ABORT_ROLLBACK => Ok(()),
        answer => answer.map(drop),
    }
}

impl WriteTurns {
    pub(super) fn new(commands: Commands, database: &str, ids: Arc<AtomicU64>) -> Self {
        Self {
            commands,
            database: database.to_owned(),
            ids,
            asked: AtomicU64::new(0),
            queue: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn close(&self, id: SessionId) {
        // A node that has stopped has none.
        drop(self.commands.send(ShardCommand::CloseSession(id)));
    }

    /// Stops what runs in a turn.
    pub(super) fn interrupt(&self) {
        if let Some(session) = self.lock().session {
            drop(self.commands.send(ShardCommand::Interrupt(session)));
        }
    }

    /// The next one that waits has its turn, unless the shard has taken it from this one.
    fn pass_on(&self, Passed { round, connection }: Passed) {
        let is_fresh = |at: &Connection| at.since.elapsed() < PASSED_ON_MAX;
        let (connection, returned) = match connection {
            Some(connection) if is_fresh(&connection) => (Some(connection), None),
            connection => (None, connection),
        };
        // Before another one asks for it.
        drop(returned);
        let mut queue = self.lock();
        if queue.round != round {
            drop(queue);
            return drop(connection);
        }
        queue.round += u64::from(connection.is_none());
        let mut passed = Passed {
            round: queue.round,
            connection,
        };
        while let Some((_, next)) = queue.waiting.pop_front() {
            match next.send(passed) {
                Ok(()) => return,
                Err(flume::SendError(back)) => passed = back,
            }
        }
        queue.is_taken = false;
        queue.round += 1;
        drop(queue);
        drop(passed);
    }

    /// Takes the turn, or a place in the queue for it.
    fn enter(self: &Arc<Self>) -> std::result::Result<Turn, Place> {
        let mut queue = self.lock();
        if !std::mem::replace(&mut queue.is_taken, true) {
            return Ok(self.turn(Passed {
                round: queue.round,
                connection: None,
            }));
        }
        let (sender, turn) = flume::bounded(1);
        queue.tickets += 1;
        let ticket = queue.tickets;
        queue.waiting.push_back((ticket, sender));
        Err(Place {
            turns: Arc::clone(self),
            ticket,
            turn,
        })
    }

    fn turn(self: &Arc<Self>, Passed { round, connection }: Passed) -> Turn {
        Turn {
            turns: Arc::clone(self),
            round,
            connection,
        }
    }

    /// Waits for the turn to write.
    ///
    /// # Errors
    /// Those of the replica; nothing was done.
    pub(super) async fn take(self: &Arc<Self>) -> Result<Turn> {
        let mut turn = match self.enter() {
            Ok(turn) => turn,
            Err(place) => {
                let passed = place.turn.recv_async().await;
                self.turn(passed.map_err(|_| Error::Stopped)?)
            }
        };
        while turn.connection.is_none() {
            let asked = match self.session() {
                Ok(session) => self.ask_for_connection(session, turn.round)?,
                Err(new) => {
                    let opened = self.open(new)?.recv_async().await;
                    self.opened(new, opened)?;
                    continue;
                }
            };
            turn.connection = match asked.lent.recv_async().await {
                Ok(lent) => Some(Connection {
                    lent,
                    answer: asked.answer,
                    since: Instant::now(),
                }),
                Err(_) => self.refused(asked.told.recv_async().await)?,
            };
        }
        Ok(turn)
    }

    /// The session that is open; or the id of one that is to be.
    fn session(&self) -> std::result::Result<SessionId, SessionId> {
        let new = || SessionId(self.ids.fetch_add(1, Ordering::Relaxed));
        self.lock().session.ok_or_else(new)
    }

    fn open(&self, id: SessionId) -> Result<flume::Receiver<Result<Reply>>> {
        let open = Request::Open {
            database: self.database.clone(),
            create: false,
        };
        let (reply, opened) = flume::bounded(1);
        self.ask(id, open, Asker::of(reply))?;
        Ok(opened)
    }

    fn opened(&self, id: SessionId, answer: Answered) -> Result<()> {
        let opened = answer.unwrap_or(Err(Error::Stopped));
        self.lock().session = opened.is_ok().then_some(id);
        opened.map(drop)
    }

    fn ask_for_connection(self: &Arc<Self>, session: SessionId, round: u64) -> Result<Asked> {
        let (borrower, lent) = flume::bounded(1);
        let (reply, told) = flume::bounded(1);
        // An answer that comes while the turn goes on means that it was taken away.
        let turns = Arc::downgrade(self);
        let pass_on = move || {
            if let Some(turns) = turns.upgrade() {
                let connection = None;
                turns.pass_on(Passed { round, connection });
            }
        };
        let answer = Arc::new(SharedAnswer::and_then(pass_on));
        let asker = Asker {
            borrower: Some(borrower),
            shared: Some(Arc::clone(&answer)),
            ..Asker::of(reply)
        };
        self.ask(session, Request::Sql(Work::Lend), asker)?;
        Ok(Asked { lent, told, answer })
    }

    /// What it means that no connection was lent: an error, unless another session may get one.
    fn refused(&self, answer: Answered) -> Result<Option<Connection>> {
        let session = self.lock().session.take();
        session.into_iter().for_each(|id| self.close(id));
        match answer.unwrap_or(Err(Error::Stopped)) {
            // The node has lost and regained its leadership, or the database is another one.
            Err(Error::NoDatabaseOpened | Error::DatabaseGone { .. }) => Ok(None),
            Err(error) => Err(error),
            Ok(reply) => unreachable!("a connection is lent, and not answered by {reply:?}"),
        }
    }

    fn ask(&self, session: SessionId, request: Request, asker: Asker) -> Result<()> {
        let asked = self.commands.send(ShardCommand::Ask {
            // The answer to the one before may not have come yet.
            id: RequestId {
                session,
                serial: self.asked.fetch_add(1, Ordering::Relaxed),
            },
            options: SessionOptions::HANDLE,
            request,
            asker,
        });
        asked.map_err(|_| Error::Stopped)
    }
}

type Answered = std::result::Result<Result<Reply>, flume::RecvError>;

/// A connection that was asked for.
struct Asked {
    lent: flume::Receiver<Lent>,
    /// Why there is none.
    told: flume::Receiver<Result<Reply>>,
    answer: Arc<SharedAnswer>,
}

impl Drop for WriteTurns {
    fn drop(&mut self) {
        let session = self.lock().session.take();
        session.into_iter().for_each(|id| self.close(id));
    }
}
