//! A follower's session on this shard.
//!
//! One task submits its requests in order. Each waits for its reply in a task of its own, so
//! consecutive writes share a commit.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_lite::FutureExt as _;
use ringlite_protocol::link::Call;
use ringlite_protocol::link::messages::{Header, Open, Run, RunStatus};
use ringlite_protocol::{Dialect, OPEN_EXISTING, OPEN_REPORT, Response, options_of};
use ringlite_raft::{NodeId, Term};
use ringlite_replica::request::Request;
use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor;
use ringlite_sql::memory::{BatchMemory, Exhausted, Reservation, gathered_bytes_max};
use ringlite_syntax::statement_text::is_single_read;
use ringlite_types::{
    Error, Reply, RequestId, Result, RowLimit, SessionId, SessionOptions, Source, StatementResult,
    TransactionState, Work,
};
use ringlite_users::Permissions;
use rusqlite::ffi;

use super::{Follower, receive};
use crate::server::admission::Place;
use crate::server::large_messages::{self, convert};
use crate::shard::pending_requests::Pending;

/// The size of the batches in which the session of a transaction streams a result.
const BATCH_BYTES: usize = 256 << 10;
const QUEUED_ITEM_BYTES: usize = 64 << 10;
/// More than a session has attached databases and PRAGMAs.
const SETUP_STATEMENTS_MAX: usize = 256;
/// Marks the serials that a follower has chosen. The shard's own stay below it.
const FORWARDED: u64 = 1 << 62;

enum Item {
    Run { serial: u64, call: Call },
    Abandon(RequestId),
}

/// The link's handle to a session. Dropping it ends the session.
pub(super) struct SessionQueue {
    items: flume::Sender<(Item, Reservation)>,
    session: Rc<Session>,
}

struct Session {
    follower: Rc<Follower>,
    id: SessionId,
    options: Cell<SessionOptions>,
    /// Whether its responses include its report.
    sends_reports: Cell<bool>,
    /// Whether its task is submitting a request.
    is_busy: Cell<bool>,
    /// The serial of the newest request, which may still be queued.
    last_received: Cell<u64>,
    /// The requests up to this serial are interrupted.
    last_interrupted: Cell<u64>,
    /// Whether the follower has ended it.
    is_closing: Cell<bool>,
}

/// How far the opening of a session has come.
enum Opening {
    NotStarted,
    /// It counts as a client, which bounds its memory.
    Open(#[expect(dead_code, reason = "it is held")] Seat),
    Failed(Error),
}

/// A session's place among the clients.
#[expect(dead_code, reason = "its fields are held")]
enum Seat {
    /// A client's connection counts already, which covers one session at a time.
    OfConnection(Rc<()>),
    Own(Place),
}

/// A request that the shard has.
struct Submitted {
    id: RequestId,
    serial: u64,
    pending: Pending,
    is_read: bool,
    /// Whether further batches of rows follow in the same call.
    is_streamed: bool,
}

impl SessionQueue {
    pub(super) fn start(follower: &Rc<Follower>) -> Self {
        let session = Rc::new(Session {
            follower: Rc::clone(follower),
            id: follower.shard.new_session(),
            options: Cell::default(),
            sends_reports: Cell::new(false),
            is_busy: Cell::new(false),
            last_received: Cell::new(0),
            last_interrupted: Cell::new(0),
            is_closing: Cell::new(false),
        });
        let (items, queue) = flume::unbounded();
        executor::spawn(Rc::clone(&session).serve(queue)).detach();
        Self { items, session }
    }

    pub(super) fn id(&self) -> SessionId {
        self.session.id
    }

    /// A client has one request at a time. What it queues behind that counts against the memory
    /// budget, with the most that a call can buffer.
    fn push(&self, item: Item) -> std::result::Result<(), Exhausted> {
        let is_counted = self.session.follower.id.is_none() && self.session.is_busy.get();
        let reservation = Reservation::new(usize::from(is_counted) * QUEUED_ITEM_BYTES)?;
        // The task ends only after this sender.
        drop(self.items.send((item, reservation)));
        Ok(())
    }

    pub(super) fn run(&self, serial: u64, call: Call) -> std::result::Result<(), Exhausted> {
        self.session.last_received.set(serial);
        self.push(Item::Run { serial, call })
    }

    /// It applies to the running statement, and to earlier requests that are still queued.
    pub(super) fn interrupt(&self) {
        let session = &self.session;
        session.last_interrupted.set(session.last_received.get());
        session.push(Input::Interrupted {
            session: session.id,
        });
    }

    pub(super) fn abandon(&self, serial: u64) -> std::result::Result<(), Exhausted> {
        self.push(Item::Abandon(self.session.request_id(serial)))
    }
}

impl Drop for SessionQueue {
    fn drop(&mut self) {
        self.session.is_closing.set(true);
        // Its task may be streaming a result. The queued writes of other sessions still run.
        if self.session.options.get().is_transaction && self.session.is_busy.get() {
            self.session.close();
        }
    }
}

impl Session {
    fn push(&self, input: Input) {
        self.follower.shard.push(input);
    }

    fn close(&self) {
        self.push(Input::SessionClosed { session: self.id });
    }

    fn is_interrupted(&self, serial: u64) -> bool {
        serial <= self.last_interrupted.get()
    }

    fn request_id(&self, serial: u64) -> RequestId {
        RequestId {
            session: self.id,
            serial: FORWARDED | (serial % FORWARDED),
        }
    }

    async fn serve(self: Rc<Self>, queue: flume::Receiver<(Item, Reservation)>) {
        let (mut opening, mut last_serial) = (Opening::NotStarted, 0);
        while let Ok((item, _)) = queue.recv_async().await {
            match item {
                Item::Abandon(request) => self.push(Input::Abandoned { request }),
                Item::Run { serial, call } if (last_serial + 1..FORWARDED).contains(&serial) => {
                    last_serial = serial;
                    self.is_busy.set(true);
                    self.run(&mut opening, serial, call).await;
                    self.is_busy.set(false);
                }
                // Two requests would have the same id.
                Item::Run { .. } => {}
            }
        }
        self.close();
    }

    async fn run(self: &Rc<Self>, opening: &mut Opening, serial: u64, call: Call) {
        let (mut run, request) = match decode(&call).await {
            Some(Ok(decoded)) => decoded,
            Some(Err(error)) => return self.reject(&call, opening, error).await,
            None => return,
        };
        let (term, mut setup) = (Term(run.term), Vec::new());
        if let (Some(open), Opening::NotStarted) = (run.open.take(), &opening) {
            *opening = match self.open(open, term, &mut setup) {
                Ok(seat) => Opening::Open(seat),
                Err(error) => Opening::Failed(error),
            };
        }
        // Work must not run without its setup. After a failed OPEN alone, the shard rejects it.
        if setup.len() > 1 {
            self.await_setup(opening, std::mem::take(&mut setup)).await;
        }
        let submitted = self.submit(opening, serial, run);
        if self.is_interrupted(serial) {
            self.push(Input::Interrupted { session: self.id });
        }
        self.await_setup(opening, setup).await;
        let open_error = match opening {
            Opening::Failed(error) => Some(error.clone()),
            _ => None,
        };
        match (submitted, open_error) {
            // Its OPEN may have succeeded before this node lost its leadership, so it may have run.
            (Ok(Some(submitted)), Some(error)) => match submitted.pending.reply().await {
                Err(Error::NoDatabaseOpened | Error::NotLeader { .. }) => {
                    self.reject(&call, opening, error).await;
                }
                reply => send_response(&call, self.status(None, true), reply).await,
            },
            (_, Some(error)) | (Err(error), _) => self.reject(&call, opening, error).await,
            (Ok(None), _) => {
                send_response(&call, self.status(None, false), Ok(Reply::Opened)).await;
            }
            (Ok(Some(submitted)), _) if submitted.is_streamed => {
                // The session's end would otherwise wait behind this result.
                if self.is_closing.get() {
                    self.close();
                }
                self.respond(call, submitted, request).await;
            }
            (Ok(Some(submitted)), _) => {
                let session = Rc::clone(self);
                let respond = async move { session.respond(call, submitted, request).await };
                executor::spawn(respond).detach();
            }
        }
    }

    /// Submits the OPEN and the setup statements, whose replies `setup` gets.
    fn open(&self, open: Open, term: Term, setup: &mut Vec<Pending>) -> Result<Seat> {
        let (gateway, shard) = (&self.follower.gateway, &self.follower.shard);
        // A client needs a new link, or it would learn of the new term only when a commit fails.
        let is_client = self.follower.id.is_none();
        if is_client && shard.with_replica(Replica::consensus).term != self.follower.term {
            return Err(Error::NotLeader { leader: None });
        }
        let (users, account) = (
            gateway.shards.users(),
            self.follower.account_of(&open.principal),
        );
        let permissions = users.permissions(account, Some(&open.database));
        if permissions == Permissions::NONE {
            return Err(users
                .refused(account, permissions, Some(&open.database))
                .into());
        }
        if open.setup.len() > SETUP_STATEMENTS_MAX {
            let what = "the session has too many setup statements";
            return Err(Error::misuse(ffi::SQLITE_MISUSE, what));
        }
        let seat = self.take_seat()?;
        let mut options = options_of(open.flags, account);
        options.is_embedded =
            options.ends_failed_scripts && !is_client && self.follower.is_trusted();
        self.options.set(options);
        self.sends_reports.set(open.flags & OPEN_REPORT != 0);
        let create = open.flags & OPEN_EXISTING == 0 && permissions.has(Permissions::CREATE);
        let database = open.database;
        let statements = (open.setup.iter()).map(|sql| Request::Sql(Work::query(sql, Vec::new())));
        let requests = std::iter::once(Request::Open { database, create }).chain(statements);
        setup.extend(
            requests.map(|request| self.send_to_shard(shard.new_request(self.id), request, term)),
        );
        Ok(seat)
    }

    fn take_seat(&self) -> Result<Seat> {
        let follower = &self.follower;
        if follower.id.is_none() && Rc::strong_count(&follower.own_place) == 1 {
            return Ok(Seat::OfConnection(Rc::clone(&follower.own_place)));
        }
        let place = follower.gateway.handoff.admission.add_client();
        let reported = |why| format!("the leader reports: {why}");
        let place = place.map_err(|why| Error::of_untyped(ffi::SQLITE_BUSY, reported(why)));
        place.map(Seat::Own)
    }

    async fn await_setup(&self, opening: &mut Opening, setup: Vec<Pending>) {
        for pending in setup {
            if let Err(error) = pending.reply().await {
                *opening = Opening::Failed(error);
                return self.close();
            }
        }
    }

    fn send_to_shard(&self, id: RequestId, request: Request, term: Term) -> Pending {
        let (shard, sender) = (
            &self.follower.shard,
            (self.follower.id.unwrap_or(NodeId(0)), term),
        );
        shard.submit_forwarded(id, self.options.get(), request, sender)
    }

    fn submit(&self, opening: &Opening, serial: u64, run: Run) -> Result<Option<Submitted>> {
        let Opening::Open(_) = opening else {
            return Err(Error::NoDatabaseOpened);
        };
        let options = self.options.get();
        (self.follower.gateway.shards.users()).check_known(options.account)?;
        let Some(mut work) = run.work else {
            return Ok(None);
        };
        if run.tag.is_some_and(|tag| tag.id().is_key()) && !self.follower.is_trusted() {
            let what = "only cluster members may send idempotency keys on a link";
            return Err(Error::misuse(ffi::SQLITE_AUTH, what));
        }
        let (mut is_read, mut is_streamed) = (false, false);
        if let Work::Query { source, limit } = &mut work {
            is_read = matches!(source, Source::Text { sql, .. } if is_single_read(sql));
            is_streamed = options.is_transaction && matches!(limit, RowLimit::Whole { .. });
            *limit = match *limit {
                _ if is_streamed => RowLimit::Batches { bytes: BATCH_BYTES },
                RowLimit::Batches { bytes } => RowLimit::Batches {
                    bytes: bytes.min(BATCH_BYTES),
                },
                RowLimit::Whole { bytes_max } => RowLimit::Whole {
                    bytes_max: bytes_max.min(gathered_bytes_max()),
                },
            };
        }
        if let Work::Batch(batch) = &mut work {
            batch.meter = Some(Arc::new(BatchMemory::default()));
        }
        let tag = run.tag.filter(|_| work.may_have_write_id());
        let request = Request::run(work, tag, run.in_transaction);
        let id = self.request_id(serial);
        Ok(Some(Submitted {
            pending: self.send_to_shard(id, request, Term(run.term)),
            id,
            serial,
            is_read,
            is_streamed,
        }))
    }

    /// `request` keeps its share of the memory budget until the reply.
    async fn respond(&self, call: Call, submitted: Submitted, request: Bytes) {
        let cancelled = async {
            call.cancelled().await;
            None
        };
        let reply = async { Some(submitted.pending.reply().await) };
        let Some(mut reply) = reply.or(cancelled).await else {
            if submitted.is_read {
                let request = submitted.id;
                self.push(Input::ReadCancelled { request });
            }
            return;
        };
        drop(request);
        let transaction = submitted.pending.transaction();
        let status = RunStatus {
            report: (submitted.pending.report()).filter(|_| self.sends_reports.get()),
            ..self.status(
                Some(transaction),
                reply.as_ref().is_err_and(Error::ends_session),
            )
        };
        call.send(status.encode().into(), false);
        let if_too_large = match transaction {
            _ if submitted.is_read => Exhausted::ForNow.into(),
            TransactionState::None => Error::ResultLost,
            _ => Error::result_too_large(),
        };
        while submitted.is_streamed && matches!(&reply, Ok(Reply::Rows(rows)) if !rows.complete) {
            let sent = encode(reply).await.map(|batch| call.send(batch, false));
            let error = match sent {
                None => Some(if_too_large.clone()),
                Some(()) => {
                    let is_cancelled = call.flushed().await.is_err();
                    (is_cancelled || self.is_interrupted(submitted.serial)).then(Error::interrupted)
                }
            };
            reply = match error {
                None => self.continue_query(Work::Continue).await,
                Some(error) => self.continue_query(Work::Interrupt).await.and(Err(error)),
            };
        }
        self.log_denial(reply.as_ref().err());
        send_reply(&call, reply, if_too_large).await;
    }

    /// A follower logs those of its own clients.
    fn log_denial(&self, error: Option<&Error>) {
        let Follower {
            gateway,
            address,
            id,
            ..
        } = &*self.follower;
        if let (None, Some(error)) = (id, error) {
            let account = self.follower.account.unwrap_or(self.options.get().account);
            gateway.log_denial(account, *address, error);
        }
    }

    async fn continue_query(&self, work: Work) -> Result<Reply> {
        let shard = &self.follower.shard;
        let pending = shard.submit(self.id, self.options.get(), Request::Sql(work));
        pending.reply().await
    }

    /// Responds to a request that has not run.
    async fn reject(&self, call: &Call, opening: &Opening, error: Error) {
        self.log_denial(Some(&error));
        let is_open = matches!(opening, Opening::Open(_));
        let status = RunStatus {
            has_open_failed: !is_open,
            ..self.status(None, !is_open || error.ends_session())
        };
        send_response(call, status, Err(error)).await;
    }

    fn status(&self, transaction: Option<TransactionState>, has_ended: bool) -> RunStatus {
        let shard = &self.follower.shard;
        RunStatus {
            transaction,
            has_state: shard.with_sql(|sql| sql.has_state(self.id)),
            has_open_failed: false,
            has_ended,
            index: shard.handle().positions.newest().index(),
            report: None,
        }
    }
}

/// Also returns the request's bytes. `None`: the call was cancelled.
async fn decode(call: &Call) -> Option<Result<(Run, Bytes)>> {
    let request = match receive(call).await? {
        Ok(request) => request,
        Err(error) => return Some(Err(error)),
    };
    let body = request.slice(Header::BYTES..);
    Some(
        match convert(body.len(), move || Run::decode(&body)).await {
            Ok(run) => Ok((run, request)),
            Err(error) => Err(Error::misuse(ffi::SQLITE_MISUSE, error.to_string())),
        },
    )
}

/// `None` if the memory budget has no capacity for it.
async fn encode(reply: Result<Reply>) -> Option<Bytes> {
    let form = (Dialect::Extended, None);
    let encoded = large_messages::encode(Response::of_reply(reply), form, Vec::new());
    let encoded = encoded.await.ok()?;
    Some(encoded.reservation.attach(encoded.bytes))
}

async fn send_response(call: &Call, status: RunStatus, reply: Result<Reply>) {
    call.send(status.encode().into(), false);
    send_reply(call, reply, Error::OutcomeUnknown).await;
}

/// Ends the response. If the reply exceeds the memory budget, it reports `if_too_large` instead.
async fn send_reply(call: &Call, reply: Result<Reply>, if_too_large: Error) {
    let Ok(Reply::Batch { answers, .. }) = reply else {
        return send_part(call, reply, if_too_large, true).await;
    };
    // A batch that was rolled back must not seem to have lost its rows after a commit.
    let if_too_large = match answers.last() {
        Some((StatementResult::Failed(error), _)) => error.clone(),
        _ => Error::ResultLost,
    };
    let count = answers.len();
    send_part(call, Ok(Reply::Done), if_too_large.clone(), count == 0).await;
    for (number, (answer, _)) in (1..).zip(answers) {
        let bytes = match &answer {
            StatementResult::Rows(rows) => rows.unpacked_bytes(),
            _ => 0,
        };
        let reservation = Reservation::new(bytes);
        let result = match &reservation {
            Ok(_) => convert(bytes, move || answer.into_reply()).await,
            Err(_) => Err(if_too_large.clone()),
        };
        send_part(call, result, if_too_large.clone(), number == count).await;
    }
}

async fn send_part(call: &Call, reply: Result<Reply>, if_too_large: Error, is_last: bool) {
    let encoded = match encode(reply).await {
        None => encode(Err(if_too_large)).await,
        encoded => encoded,
    };
    encoded
        .into_iter()
        .for_each(|bytes| call.send(bytes, is_last));
}
