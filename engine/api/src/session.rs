//! The session behind a handle: on the node of this process, or on the leader while that is another
//! one.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use ringlite_node::client::forwarder::{Forwarded, Forwarder};
use ringlite_node::client::interrupter::Interrupter;
use ringlite_node::client::leader_session::RecordedSettings;
use ringlite_node::client::leadership::LEADER_TIMEOUT;
use ringlite_node::shard::commands::{Commands, ShardCommand};
use ringlite_node::shard::readers::Readers;
use ringlite_node::shard::waiting::{Asker, SessionNotes};
use ringlite_node::sql::settings::Settings;
use ringlite_replica::{
    Error, Result,
    request::{Admin, Reply, Request, RequestId, RowLimit, SessionId, SessionOptions, Work},
};

use super::lent_session::LentSession;
use super::requests::query_values;
use super::write_turns::WriteTurns;

/// Cancels the running statement of a [`Database`](super::Database) or
/// [`Transaction`](super::Transaction), from any thread.
///
/// ```no_run
/// # fn example(database: &ringlite::Database) {
/// let handle = database.interrupt_handle();
/// std::thread::spawn(move || {
///     std::thread::sleep(std::time::Duration::from_secs(1));
///     handle.interrupt();
/// });
/// let result = database.query("SELECT count(*) FROM events a, events b", ());
/// # }
/// ```
#[derive(Clone)]
pub struct InterruptHandle {
    pub(super) commands: Commands,
    pub(super) session: SessionId,
    pub(super) interrupter: Arc<Interrupter>,
    pub(super) readers: Arc<Readers>,
    /// Where else it may write.
    pub(super) writes: Option<Arc<WriteTurns>>,
}

impl InterruptHandle {
    /// Cancels the statement that is running or waiting for the write lock, and reads at any level.
    /// They fail with `SQLITE_INTERRUPT`. Does nothing if no statement is running.
    pub fn interrupt(&self) {
        self.interrupter.interrupt();
        self.readers.interrupt(self.session);
        if let Some(writes) = &self.writes {
            writes.interrupt();
        }
        // A node that has stopped runs nothing.
        drop(self.commands.send(ShardCommand::Interrupt(self.session)));
    }
}

impl fmt::Debug for InterruptHandle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("InterruptHandle").finish_non_exhaustive()
    }
}

/// A session on the node of this process, or on the leader while that is another one.
pub(super) struct CallerSession {
    pub(super) commands: Commands,
    pub(super) id: SessionId,
    /// How many requests it has made.
    asked: AtomicU64,
    options: SessionOptions,
    pub(super) database: String,
    readers: Arc<Readers>,
    /// Whether the session is on the leader.
    is_forwarded: AtomicBool,
    /// The way to the leader, once there was a need for it.
    forwarder: OnceLock<Forwarder>,
    interrupter: Arc<Interrupter>,
    /// What belongs to an open transaction must not be run elsewhere, where it would be committed
    /// by itself.
    notes: Arc<SessionNotes>,
    /// Its PRAGMAs, which are restored wherever it is opened.
    pub(super) settings: Arc<RecordedSettings>,
    /// Keeps the requests of other threads from coming between an open and those PRAGMAs.
    opening: RwLock<()>,
}

type LocalAnswer = flume::Receiver<Result<Reply>>;

/// Where the answer to a request comes from.
enum PendingAnswer {
    /// For the request, and for the PRAGMAs that follow an open.
    Here(LocalAnswer, Vec<LocalAnswer>),
    Leader(flume::Receiver<Forwarded>),
}

/// An answer, and who has given it.
pub(super) enum Answer {
    Here(Result<Reply>),
    Leader(Forwarded),
}

impl CallerSession {
    pub(super) fn new(
        commands: Commands,
        id: SessionId,
        options: SessionOptions,
        database: &str,
        readers: Arc<Readers>,
        settings: Settings,
    ) -> Self {
        Self {
            commands,
            id,
            asked: AtomicU64::new(0),
            options,
            database: database.to_owned(),
            readers,
            is_forwarded: AtomicBool::new(false),
            forwarder: OnceLock::new(),
            interrupter: Arc::default(),
            notes: Arc::default(),
            settings: Arc::new(RecordedSettings::new(settings)),
            opening: RwLock::default(),
        }
    }

    fn new_request(&self) -> RequestId {
        RequestId {
            session: self.id,
            serial: self.asked.fetch_add(1, Ordering::Relaxed),
        }
    }

    fn ask(&self, id: RequestId, request: Request) -> Result<PendingAnswer> {
        if self.is_forwarded.load(Ordering::Relaxed) {
            let answer = self.forwarder()?.ask(id, request, LEADER_TIMEOUT);
            return Ok(PendingAnswer::Leader(answer));
        }
        if !matches!(request, Request::Open { .. }) {
            let _shared = self.opening.read().unwrap_or_else(PoisonError::into_inner);
            return Ok(PendingAnswer::Here(self.ask_here(id, request)?, Vec::new()));
        }
        let _alone = self.opening.write().unwrap_or_else(PoisonError::into_inner);
        let opened = self.ask_here(id, request)?;
        let mut restored = Vec::new();
        for setting in self.settings.get().iter() {
            let bytes_max = usize::MAX;
            let limit = RowLimit::Whole { bytes_max };
            let pragma = query_values(&setting.statement(), Vec::new(), limit);
            restored.push(self.ask_here(self.new_request(), pragma)?);
        }
        Ok(PendingAnswer::Here(opened, restored))
    }

    /// Adds the outcome of a restored PRAGMA to that of the open. A session must not continue
    /// without its settings.
    fn restored(&self, opened: Result<Reply>, pragma: Result<Reply>) -> Result<Reply> {
        if opened.is_ok() && pragma.is_err() {
            drop(self.commands.send(ShardCommand::CloseSession(self.id)));
            return pragma;
        }
        opened
    }

    fn ask_here(&self, id: RequestId, request: Request) -> Result<LocalAnswer> {
        let (reply, receiver) = flume::bounded(1);
        self.commands
            .send(ShardCommand::Ask {
                id,
                options: self.options,
                request,
                asker: Asker {
                    session: Some(Arc::clone(&self.notes)),
                    ..Asker::of(reply)
                },
            })
            .map_err(|_| Error::Stopped)?;
        Ok(receiver)
    }

    fn forwarder(&self) -> Result<&Forwarder> {
        if let Some(forwarder) = self.forwarder.get() {
            return Ok(forwarder);
        }
        let interrupter = Arc::clone(&self.interrupter);
        let leadership = Arc::clone(self.readers.leadership());
        let (name, settings) = (&self.database, Arc::clone(&self.settings));
        let started = Forwarder::start(leadership, name, self.options, interrupter, settings)?;
        // Another thread may have been faster. Then its forwarder has the session.
        Ok(self.forwarder.get_or_init(|| started))
    }

    pub(super) fn interrupt_handle(&self) -> InterruptHandle {
        InterruptHandle {
            commands: self.commands.clone(),
            session: self.id,
            interrupter: Arc::clone(&self.interrupter),
            readers: Arc::clone(&self.readers),
            writes: None,
        }
    }

    /// Whether what only reads gives the same outside of it.
    pub(super) fn is_plain(&self) -> bool {
        !self.is_forwarded.load(Ordering::Relaxed) && !self.notes.has_state.load(Ordering::Relaxed)
    }

    /// Whether the last answer has left a transaction open, here or at the leader.
    pub(super) fn in_transaction(&self) -> bool {
        match self.is_forwarded.load(Ordering::Relaxed) {
            true => self.forwarder.get().is_some_and(Forwarder::in_transaction),
            false => self.notes.in_transaction.load(Ordering::Relaxed),
        }
    }

    /// Has this node confirmed as the leader, at or after the time of this call.
    pub(super) fn confirm_lead(&self) -> Result<()> {
        if self.readers.leads_alone() {
            return Ok(());
        }
        let (reply, answer) = flume::bounded(1);
        let asked = self.commands.send(ShardCommand::Ask {
            id: self.new_request(),
            options: self.options,
            request: Request::Admin(Admin::Confirm),
            asker: Asker::of(reply),
        });
        asked.map_err(|_| Error::Stopped)?;
        answer.recv().map_err(|_| Error::Stopped)?.map(drop)
    }

    /// Takes the connection, with the transaction that is open on it; `None` if the session is at
    /// the leader.
    pub(super) fn lend(&self) -> Result<Option<LentSession>> {
        if self.is_forwarded.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let (borrower, lent) = flume::bounded(1);
        let (reply, answer) = flume::bounded(1);
        let asked = self.commands.send(ShardCommand::Ask {
            id: self.new_request(),
            options: self.options,
            request: Request::Sql(Work::Lend),
            asker: Asker {
                borrower: Some(borrower),
                session: Some(Arc::clone(&self.notes)),
                ..Asker::of(reply)
            },
        });
        asked.map_err(|_| Error::Stopped)?;
        if let Ok(lent) = lent.recv() {
            return Ok(Some(LentSession { lent, answer }));
        }
        answer.recv().map_err(|_| Error::Stopped)?.map(|_| None)
    }

    /// What is said of a transaction that has ended with the leadership of its node.
    pub(super) fn not_leader(&self) -> Error {
        self.readers.leadership().not_leader()
    }

    /// What to do about an answer: give it to the caller, or ask again.
    pub(super) fn judge(&self, answer: Answer) -> Result<NextStep> {
        let reply = match answer {
            Answer::Here(reply) => reply,
            Answer::Leader(Forwarded::Answered(reply)) => return reply.map(NextStep::Done),
            Answer::Leader(Forwarded::Home) => {
                self.is_forwarded.store(false, Ordering::Relaxed);
                return Ok(NextStep::Ask);
            }
        };
        // After these errors the session has ended, and with it the transaction.
        match reply {
            Err(Error::NotLeader { .. } | Error::NoDatabaseOpened)
                if self.notes.in_transaction.swap(false, Ordering::Relaxed) =>
            {
                Err(self.not_leader())
            }
            Err(Error::NotLeader { .. }) => {
                self.is_forwarded.store(true, Ordering::Relaxed);
                Ok(NextStep::Ask)
            }
            Err(Error::NoDatabaseOpened) => Ok(NextStep::Open),
            reply => reply.map(NextStep::Done),
        }
    }

    /// Opens the database, here or at the leader.
    pub(super) fn open(&self, create: bool) -> Result<()> {
        loop {
            let opened = self.call_once(self.open_request(create))?;
            if let Some(opened) = self.judge_opened(opened) {
                return opened;
            }
        }
    }

    pub(super) async fn open_async(&self, create: bool) -> Result<()> {
        loop {
            let opened = self.call_once_async(self.open_request(create)).await?;
            if let Some(opened) = self.judge_opened(opened) {
                return opened;
            }
        }
    }

    fn judge_opened(&self, opened: Answer) -> Option<Result<()>> {
        match self.judge(opened) {
            Ok(NextStep::Ask) => None,
            // Another thread has opened it in the meantime.
            Ok(NextStep::Done(_) | NextStep::Open) | Err(Error::AlreadyOpen) => Some(Ok(())),
            Err(error) => Some(Err(error)),
        }
    }

    pub(super) fn open_request(&self, create: bool) -> Request {
        Request::Open {
            database: self.database.clone(),
            create,
        }
    }

    pub(super) fn call_once(&self, request: Request) -> Result<Answer> {
        let stopped = |_| Error::Stopped;
        Ok(match self.ask(self.new_request(), request)? {
            PendingAnswer::Here(reply, pragmas) => {
                let mut reply = reply.recv().map_err(stopped)?;
                for pragma in pragmas {
                    reply = self.restored(reply, pragma.recv().map_err(stopped)?);
                }
                Answer::Here(reply)
            }
            PendingAnswer::Leader(reply) => Answer::Leader(reply.recv().map_err(stopped)?),
        })
    }

    pub(super) async fn call_once_async(&self, request: Request) -> Result<Answer> {
        let id = self.new_request();
        let mut unheard = Unheard {
            session: self,
            request: Some(id),
        };
        // Dropped before that: an answer that comes later finds nobody, which tells who gives it.
        let stopped = |_| Error::Stopped;
        let answer = match self.ask(id, request)? {
            PendingAnswer::Here(reply, pragmas) => {
                let mut reply = reply.recv_async().await.map_err(stopped)?;
                for pragma in pragmas {
                    reply = self.restored(reply, pragma.recv_async().await.map_err(stopped)?);
                }
                Answer::Here(reply)
            }
            PendingAnswer::Leader(reply) => {
                Answer::Leader(reply.recv_async().await.map_err(stopped)?)
            }
        };
        unheard.request = None;
        Ok(answer)
    }
}

/// A request whose answer nobody has taken yet. Whoever awaits it may give up at any moment, also
/// when it is there. A transaction that the request has begun is rolled back then: others who share
/// the session would go on in it, and nobody would commit it.
struct Unheard<'a> {
    session: &'a CallerSession,
    request: Option<RequestId>,
}

impl Drop for Unheard<'_> {
    fn drop(&mut self) {
        // A session for one transaction ends with whoever could await its answers.
        let is_shared = !self.session.options.is_transaction;
        if let Some(request) = self.request.filter(|_| is_shared) {
            if let Some(forwarder) = self.session.forwarder.get() {
                forwarder.unheard(request);
            }
            // A node that has stopped has rolled it back.
            drop(self.session.commands.send(ShardCommand::Unheard(request)));
        }
    }
}

/// What follows from an answer.
pub(super) enum NextStep {
    /// The answer is the caller's.
    Done(Reply),
    /// The request is to be made again, to another node.
    Ask,
    /// The database has to be opened again, for this node has lost and regained its leadership.
    Open,
}

impl Drop for CallerSession {
    fn drop(&mut self) {
        // A statement may be under way that nobody awaits, and an interrupt handle live on.
        self.interrupter.disconnect();
        drop(self.commands.send(ShardCommand::CloseSession(self.id)));
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};
    use ringlite_node::wire::read_level::ReadLevel;

    use super::*;
    use crate::Database;

    fn readers() -> Arc<Readers> {
        let cores = ringlite_node::machine::cores::WorkerCores::beside(None, &[0]);
        let readers = Readers::new(Default::default(), std::time::Duration::ZERO, cores, None);
        Arc::new(readers)
    }

    /// A shard that has other work answers later.
    #[test]
    fn an_async_read_does_not_hold_up_its_thread() {
        let (commands, _incoming) = ringlite_node::executor::channel();
        let database = Database::new(commands, Arc::default(), SessionId(1), "a", readers());
        let read = database.query_with_async(ReadLevel::LOCAL, "SELECT 1", ());
        assert!(block_on(poll_once(read)).is_none());
    }

    /// It would else run the rest of its transaction elsewhere, statement by statement.
    #[test]
    fn a_session_that_is_lost_says_so_once_if_a_transaction_was_open() {
        let (commands, _incoming) = ringlite_node::executor::channel();
        let options = SessionOptions::HANDLE;
        let session = CallerSession::new(
            commands,
            SessionId(1),
            options,
            "a",
            readers(),
            Settings::NONE,
        );
        for lost in [Error::NotLeader { leader: None }, Error::NoDatabaseOpened] {
            session.notes.in_transaction.store(true, Ordering::Relaxed);
            let told = session.judge(Answer::Here(Err(lost.clone())));
            assert!(matches!(told, Err(Error::NotLeader { .. })));
            let next = session.judge(Answer::Here(Err(lost)));
            assert!(matches!(next, Ok(NextStep::Ask | NextStep::Open)));
        }
    }
}
