//! What a session of this process has done by the leader, while the node of this process does not
//! lead.
//!
//! A thread of the session's own has a connection to the leader, which is one session there, and
//! runs one request after the other on it. Who leads it knows from the node. A request is sent
//! again only if nothing of it was done: the leader said that it does not lead, or the request was
//! never sent, or it can have changed nothing. What was lost with its connection, and may have been
//! committed, has an unknown outcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringlite_replica::{
    Error, Result,
    request::{Reply, Request, RequestId, RowLimit, SessionOptions, Source, Work},
    rows::Value,
};
use ringlite_syntax::statement_text::may_return_written;

use super::interrupter::Interrupter;
use super::leader_session::{LeaderSession, RecordedSettings, Unanswered};
use super::leadership::Leadership;
use super::{Client, ClientError, QueryEnd};

/// What has become of a request that was to go to the leader.
pub enum Forwarded {
    /// The leader's answer, or why there is none.
    Answered(Result<Reply>),
    /// This node leads by now, and is to be asked itself. Nothing was done.
    Home,
}

/// What a session's thread is told.
enum Errand {
    Ask(Question),
    /// Nobody awaits the answer to this request any more.
    Unheard(RequestId),
}

struct Question {
    id: RequestId,
    request: Request,
    asked_at: Instant,
    /// How long it may wait for a leader.
    timeout: Duration,
    answer: flume::Sender<Forwarded>,
}

/// Hands the requests of one session to its thread, which ends when this is dropped.
pub struct Forwarder {
    errands: flume::Sender<Errand>,
    in_transaction: Arc<AtomicBool>,
}

impl Forwarder {
    /// Starts the thread.
    ///
    /// # Errors
    /// If there can be none.
    pub fn start(
        leadership: Arc<Leadership>,
        database: &str,
        options: SessionOptions,
        interrupter: Arc<Interrupter>,
        settings: Arc<RecordedSettings>,
    ) -> Result<Self> {
        let (errands, waiting) = flume::unbounded::<Errand>();
        let in_transaction = Arc::<AtomicBool>::default();
        let mut worker = Worker {
            leadership,
            database: database.to_owned(),
            options,
            leader: None,
            begun_by: None,
            in_transaction: Arc::clone(&in_transaction),
            interrupter,
            settings,
            had_leader_at: Instant::now(),
        };
        let spawned = std::thread::Builder::new()
            .name("ringlite-forward".into())
            .spawn(move || {
                let _logs = worker.leadership.span.clone().entered();
                while let Ok(errand) = waiting.recv() {
                    match errand {
                        Errand::Ask(question) => worker.answer(&question),
                        Errand::Unheard(request) => worker.abandon(request),
                    }
                }
            });
        match spawned {
            Ok(_) => Ok(Self {
                errands,
                in_transaction,
            }),
            Err(error) => Err(Error::misuse(
                rusqlite::ffi::SQLITE_NOMEM,
                format!("no thread can be started to ask the leader: {error}"),
            )),
        }
    }

    pub fn ask(
        &self,
        id: RequestId,
        request: Request,
        timeout: Duration,
    ) -> flume::Receiver<Forwarded> {
        let (answer, receiver) = flume::bounded(1);
        // The thread lives as long as this does.
        drop(self.errands.send(Errand::Ask(Question {
            id,
            request,
            asked_at: Instant::now(),
            timeout,
            answer,
        })));
        receiver
    }

    /// Whether the last answer has left a transaction open at the leader.
    pub fn in_transaction(&self) -> bool {
        self.in_transaction.load(Ordering::Relaxed)
    }

    /// Nobody awaits the answer to this request any more.
    pub fn unheard(&self, request: RequestId) {
        drop(self.errands.send(Errand::Unheard(request)));
    }
}

struct Worker {
    leadership: Arc<Leadership>,
    database: String,
    options: SessionOptions,
    /// The session at the leader, once there was a need for it.
    leader: Option<LeaderSession>,
    /// The request that has begun the transaction which is open there.
    begun_by: Option<RequestId>,
    /// Whether one is open there. It is noted before an answer is given.
    in_transaction: Arc<AtomicBool>,
    interrupter: Arc<Interrupter>,
    settings: Arc<RecordedSettings>,
    /// When the last request to a leader ended.
    had_leader_at: Instant,
}

impl Worker {
    /// When the search for a leader ends. Time spent at a leader, by this request or by those
    /// before it, does not count.
    fn deadline(&self, question: &Question) -> Instant {
        question.asked_at.max(self.had_leader_at) + question.timeout
    }

    /// Does what is asked, unless nobody awaits the answer any more.
    fn answer(&mut self, question: &Question) {
        while !question.answer.is_disconnected() {
            let Some(forwarded) = self.try_once(question) else {
                continue;
            };
            let leader = self.leader.as_ref();
            let is_open = leader.is_some_and(LeaderSession::in_transaction);
            self.in_transaction.store(is_open, Ordering::Relaxed);
            if question.answer.send(forwarded).is_err() {
                self.abandon(question.id);
            }
            return;
        }
    }

    /// A transaction that this request has begun ends with the connection: nobody has heard of it.
    fn abandon(&mut self, request: RequestId) {
        if self.begun_by == Some(request) {
            self.disconnect();
        }
    }

    fn disconnect(&mut self) {
        self.leader = None;
        self.begun_by = None;
        self.in_transaction.store(false, Ordering::Relaxed);
        self.interrupter.connected(None);
    }

    /// Returns `None` if the next leader is to be asked.
    fn try_once(&mut self, question: &Question) -> Option<Forwarded> {
        let failed = |error| Some(Forwarded::Answered(Err(error)));
        if self.leadership.is_stopped() {
            return failed(Error::Stopped);
        }
        // A former leader may be closing this connection, which would leave the outcome unknown.
        if let (Some(session), Some(leader)) = (&self.leader, self.leadership.leader())
            && !session.in_transaction()
            && session.client.address() != leader.address
        {
            self.disconnect();
        }
        if self.leader.is_none() {
            let opens = matches!(question.request, Request::Open { .. });
            if self.options.is_transaction && !opens {
                // It was in the session that is lost.
                return failed(self.leadership.not_leader());
            }
            if self.leadership.is_serving() {
                return Some(Forwarded::Home);
            }
        }
        let unanswered = match self.ask(question) {
            Ok(reply) => return Some(Forwarded::Answered(reply)),
            Err(unanswered) => unanswered,
        };
        match unanswered {
            Unanswered::Elsewhere(error) => {
                self.disconnect();
                // Whoever leads now was not asked yet.
                if matches!(error, ClientError::NotConnected { .. }) {
                    return None;
                }
                let waited = self.leadership.look_again(self.deadline(question));
                waited.err().and_then(failed)
            }
            Unanswered::RolledBack(error) if error.ends_session() => {
                self.disconnect();
                failed(self.leadership.not_leader())
            }
            Unanswered::Unknown(error) => {
                debug!("the leader's answer is lost: {error}");
                self.disconnect();
                failed(Error::OutcomeUnknown)
            }
            Unanswered::Failed(error) | Unanswered::RolledBack(error) => {
                let leader = self.leader.as_ref().expect("the session that failed");
                failed(leader.client.typed_error(error))
            }
        }
    }

    /// Asks the leader.
    fn ask(&mut self, question: &Question) -> std::result::Result<Result<Reply>, Unanswered> {
        let leader = match &mut self.leader {
            Some(leader) => leader,
            None => match self.connect(question)? {
                Ok(leader) => self.leader.insert(leader),
                Err(error) => return Ok(Err(error)),
            },
        };
        let Request::Sql(work) = &question.request else {
            return Ok(Ok(Reply::Opened));
        };
        let (sql, _) = text_of(work);
        let interrupter = &self.interrupter;
        let ended = leader.run(sql, |client| run(client, work, interrupter));
        self.had_leader_at = Instant::now();
        let ended = ended?;
        if leader.has_just_begun() {
            self.begun_by = Some(question.id);
        }
        // A statement that writes and gives rows is committed when it ends between two of them.
        let has_written = may_return_written(sql);
        let reply = match ended {
            QueryEnd::Whole(reply) => return Ok(Ok(reply)),
            QueryEnd::Interrupted if has_written => Error::OutcomeUnknown,
            QueryEnd::Interrupted => Error::interrupted(),
            QueryEnd::TooLarge if has_written => Error::returned_too_much(),
            QueryEnd::TooLarge => Error::result_too_large(),
        };
        if leader.in_transaction() && reply == Error::OutcomeUnknown {
            // The caller takes its transaction for ended, and the leader has it open still.
            self.disconnect();
        }
        Ok(Err(reply))
    }

    /// Opens the database on a new connection to the leader.
    fn connect(
        &self,
        question: &Question,
    ) -> std::result::Result<Result<LeaderSession>, Unanswered> {
        let mut client = self.leadership.connect(self.deadline(question))?;
        let create = matches!(question.request, Request::Open { create: true, .. });
        let opened = client.open_for(self.options, &self.database, create);
        // To open the database again does no harm.
        match opened.map_err(|error| Unanswered::alone(error, false)) {
            Err(Unanswered::Failed(error)) => return Ok(Err(client.typed_error(error))),
            opened => opened?,
        }
        let interrupter = Arc::clone(&self.interrupter);
        client.on_sent(move || interrupter.begin());
        self.interrupter.connected(client.second_handle());
        let (is_transaction, settings) = (self.options.is_transaction, self.settings.get());
        let session = LeaderSession::with_settings(client, is_transaction, settings);
        Ok(Ok(session))
    }
}

/// Runs a request on the leader's connection, where others may interrupt it.
fn run(
    client: &mut Client,
    work: &Work,
    interrupter: &Interrupter,
) -> std::result::Result<QueryEnd<Reply>, ClientError> {
    let (sql, parameters) = text_of(work);
    let ended = match work {
        Work::Query {
            limit: RowLimit::Whole { bytes_max },
            ..
        } => client
            .query_within(sql, parameters, *bytes_max)
            .map(|end| match end {
                QueryEnd::Whole(batch) => QueryEnd::Whole(Reply::Rows(batch)),
                QueryEnd::TooLarge => QueryEnd::TooLarge,
                QueryEnd::Interrupted => QueryEnd::Interrupted,
            }),
        _ => client
            .execute(sql, parameters)
            .map(|executed| QueryEnd::Whole(Reply::Executed(executed))),
    };
    let is_interrupted = interrupter.end();
    if is_interrupted && !matches!(ended, Ok(QueryEnd::Interrupted)) {
        // The request itself has its answer. If this fails, the connection is lost, which the next
        // request finds out.
        let _ = client.finish_interrupt();
    }
    ended
}

/// The statements of a request, and their parameters.
fn text_of(work: &Work) -> (&str, &[Value]) {
    match work {
        Work::Execute(Source::Text {
            sql, parameters, ..
        })
        | Work::Query {
            source: Source::Text {
                sql, parameters, ..
            },
            ..
        } => (sql, parameters),
        other => unreachable!("a caller of the Rust API asks for no {other:?}"),
    }
}

#[cfg(test)]
mod tests;
