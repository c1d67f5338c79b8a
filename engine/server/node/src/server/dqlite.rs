//! A connection of dqlite's protocol, which serves one request at a time.

mod authentication;
mod compatibility;
mod databases;
mod excess;
mod forwarding;
mod inbox;
mod members;
mod pipelining;
mod proxy;
mod session_requests;
mod shard_routing;
mod waiting;

use std::rc::Rc;
use std::time::Duration;

use authentication::Caller;
use compatibility::{code_after_rows, is_commit, plain_name, with_busy_text};
use forwarding::Forwarding;
use futures_lite::{AsyncReadExt as _, future};
use inbox::Inbox;
use pipelining::Pipeline;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_protocol::{
    Dialect, FailureCode, OPEN_EXISTING, OPEN_TRAILER, OPEN_TRANSACTION_STATE, PROTOCOL_LEGACY,
    PROTOCOL_VERSION, Request, Response, Trailer, options_of,
};
use ringlite_raft::LogIndex;
use ringlite_replica::Input;
use ringlite_replica::request::Request as ShardRequest;
use ringlite_runtime::executor::with_timeout;
use ringlite_runtime::stream::Stream;
use ringlite_types::{
    Error, Reply, RowLimit, SessionId, SessionOptions, Source, StatementId, TransactionState, Work,
    WriteTag,
};
use ringlite_users::Permissions;
use shard_routing::{Ended, HomeSession};
pub(super) use shard_routing::{MovedClient, resume};

use super::Gateway;
use super::admission::Place;
use super::large_messages::{self, Rejection, shared_sql};
use crate::shard::Shard;
use crate::shard::pending_requests::Pending;

/// The approximate memory of the rows in one message.
const ROW_BATCH_BYTES: usize = 128 << 10;
/// How long a client may take for a MiB of a request, or for the rest of it.
const REQUEST_TIME_PER_MIB: Duration = Duration::from_secs(30);
/// The timeout that WELCOME reports. It is not enforced.
const HEARTBEAT_TIMEOUT_MS: u64 = 15_000;
/// How long a rejected client may take to read the rejection.
const REJECTION_TIME_MAX: Duration = Duration::from_secs(1);
const DISCARD_BYTES: usize = 16 << 10;

/// The connection of one client.
struct ClientConnection {
    stream: Stream,
    incoming: Inbox,
    outgoing: Vec<u8>,
    legacy: bool,
    shard: Rc<Shard>,
    session: SessionId,
    /// Whether a database was opened in the session.
    is_open: bool,
    /// The session with the open database, if that is in another shard.
    home: Option<HomeSession>,
    /// The session of a restore in progress, in any shard.
    restores: Option<HomeSession>,
    gateway: Rc<Gateway>,
    /// The options of its session.
    options: SessionOptions,
    /// The transaction state for responses, if the client has requested it.
    reported_transaction: Option<TransactionState>,
    /// Whether responses to SQL have a trailer, and that of the next response.
    sends_trailers: bool,
    trailer: Option<Trailer>,
    /// How values are encoded for this client.
    dialect: Dialect,
    /// Whether the client understands dqlite's own code for a COMMIT with an unknown outcome, and
    /// does not retry after it.
    knows_unknown_outcome: bool,
    place: Place,
    caller: Caller,
    /// The write id of the next statement.
    tag: Option<WriteTag>,
    pipeline: Pipeline,
    /// Set if its session is on another node.
    forwarding: Option<Forwarding>,
}

/// Serves a client whose first word was `version`, until it disconnects.
pub(super) async fn serve(
    mut stream: Stream,
    version: u64,
    gateway: Rc<Gateway>,
    place: Place,
) -> std::io::Result<()> {
    if version != PROTOCOL_VERSION && version != PROTOCOL_LEGACY {
        let refusal =
            format!("this port supports version 1 of the dqlite protocol, not {version:#x}");
        return reject(&mut stream, FailureCode::Protocol, refusal).await;
    }
    let (legacy, mut incoming) = (version == PROTOCOL_LEGACY, Inbox::new(Vec::new()));
    let (mut first, counted) = (None, place.count_as_client());
    if let Some(node) = &gateway.managed
        && counted.is_ok()
        && gateway.shard.borrow().is_none()
    {
        let connection = (&stream, &mut incoming, &place);
        first = Box::pin(waiting::serve(connection, legacy, &gateway, node)).await?;
        if first.is_none() {
            return Ok(());
        }
    }
    let shard = gateway.shard.borrow().clone();
    let Some(shard) = shard else {
        let why = gateway.not_started();
        return reject(&mut stream, FailureCode::NotLeader, why).await;
    };
    let session = shard.new_session();
    let caller = Caller::of(&stream, &shard, gateway.shards.users());
    let connection = ClientConnection {
        caller,
        stream,
        incoming,
        outgoing: Vec::new(),
        legacy,
        shard,
        session,
        is_open: false,
        home: None,
        restores: None,
        gateway,
        knows_unknown_outcome: false,
        options: SessionOptions {
            repeats_reads: true,
            ..SessionOptions::default()
        },
        reported_transaction: None,
        sends_trailers: false,
        trailer: None,
        dialect: Dialect::Dqlite,
        tag: None,
        pipeline: Pipeline::default(),
        forwarding: None,
        place,
    };
    match counted {
        Ok(()) => connection.serve_here(first).await,
        Err(refusal) => Box::pin(connection.serve_excess(refusal)).await,
    }
}

/// Sends a rejection and closes the connection.
pub(super) async fn reject(
    stream: &mut Stream,
    code: FailureCode,
    message: impl Into<String>,
) -> std::io::Result<()> {
    reject_within(stream, code, message, REJECTION_TIME_MAX).await
}

/// The same, for a client that may need `time` to finish sending its request.
async fn reject_within(
    stream: &mut Stream,
    code: FailureCode,
    message: impl Into<String>,
    time: Duration,
) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    if Response::failure(code, message).encode(&mut bytes).is_ok() {
        stream.write_all(&bytes).await?;
    }
    // Closing with unread input would reset the connection, and could destroy the response.
    stream.end_writing().await?;
    let rest = async {
        let mut rest = vec![0; DISCARD_BYTES];
        while stream.read(&mut rest).await? > 0 {}
        Ok(())
    };
    with_timeout(time, rest).await
}

impl ClientConnection {
    /// Serves `first` and then the requests that arrive, until the client disconnects or a request
    /// belongs to another shard.
    async fn run(&mut self, first: Option<Request>) -> std::io::Result<Ended> {
        if let Some(first) = first
            && let Some(ended) = Box::pin(self.serve_request(first)).await?
        {
            return Ok(ended);
        }
        loop {
            let body_bytes_max = self.body_bytes_max();
            let incoming = &mut self.incoming;
            incoming.set_body_limit(body_bytes_max);
            let next = incoming.next_request(&self.stream, &self.place, REQUEST_TIME_PER_MIB);
            let request = match next.await? {
                None => return Ok(Ended::Left),
                Some(Ok(request)) => request,
                Some(Err(Rejection::Malformed(error))) if error.closes_connection() => {
                    let (code, words) = (FailureCode::Protocol, error.failure_message());
                    let time = REQUEST_TIME_PER_MIB;
                    // The client's transaction ends immediately, without waiting for the rest of
                    // the request.
                    let session = self.session;
                    self.shard.push(Input::SessionClosed { session });
                    self.forwarding = None;
                    Box::pin(reject_within(&mut self.stream, code, words, time)).await?;
                    return Ok(Ended::Left);
                }
                Some(Err(rejection)) => {
                    self.write(match rejection {
                        Rejection::Malformed(error) => Response::from(&error),
                        Rejection::Skipped(error) => Response::of_reply(Err(error)),
                    })
                    .await?;
                    continue;
                }
            };
            if let Some(ended) = self.serve_request(request).await? {
                return Ok(ended);
            }
        }
    }

    /// Serves a request. Returns `Some` if the connection does not continue on this executor.
    async fn serve_request(&mut self, mut request: Request) -> std::io::Result<Option<Ended>> {
        let mut full_name = String::new();
        if let Request::Open { name, .. } = &mut request {
            full_name = std::mem::take(name);
            *name = plain_name(full_name.clone());
            self.note_ended();
        }
        if matches!(request, Request::BeginRestore { .. }) {
            self.note_restore();
        }
        let Some(mut request) = self.admit(request).await? else {
            return Ok(None);
        };
        let elsewhere = self.elsewhere(&request);
        if let Request::Open { name, .. } = &mut request {
            // The shard or node that opens the database applies the settings in its name.
            *name = full_name;
        }
        if let Some(shard) = elsewhere {
            return Ok(Some(Ended::Elsewhere { shard, request }));
        }
        if let Request::Session(request) = request {
            return Box::pin(self.serve_session_request(request)).await;
        }
        if self.is_for_other_leader(&request) {
            Box::pin(self.proxy(request)).await?;
        } else {
            self.handle(request).await?;
        }
        Ok(None)
    }

    /// Sends a response, which is in memory only once meanwhile.
    async fn write(&mut self, response: Response) -> std::io::Result<()> {
        self.place.release_request();
        let response = match self.incoming.has_typed_errors {
            true => response,
            false if self.gateway.managed.is_some() => with_busy_text(response.untyped()),
            false => response.untyped(),
        };
        let buffer = std::mem::take(&mut self.outgoing);
        let mut encoded =
            large_messages::encode(response, (self.dialect, self.reported_transaction), buffer)
                .await?;
        if let Some(trailer) = self.trailer.take() {
            trailer.append_to(&mut encoded.bytes);
        }
        if self.pipeline.has_lost_transaction() && !self.incoming.has_input(&self.stream).await {
            self.pipeline.forget_loss();
        }
        let buffer = self.stream.send(encoded.bytes).await?;
        self.outgoing = large_messages::recycle(buffer).await;
        drop(encoded.reservation);
        Ok(())
    }

    /// Applies the flags of an OPEN.
    fn apply_flags(&mut self, flags: u64) {
        self.options = options_of(flags, self.caller.account);
        self.dialect = Dialect::of_flags(flags);
        self.sends_trailers = flags & OPEN_TRAILER != 0;
        self.reported_transaction =
            (flags & OPEN_TRANSACTION_STATE != 0).then_some(TransactionState::None);
    }

    async fn open(&mut self, name: &str, flags: u64, vfs: &str) -> std::io::Result<()> {
        let database = plain_name(name.to_owned());
        // The Python clients name no VFS.
        self.knows_unknown_outcome = vfs.is_empty() && flags == 0;
        self.apply_flags(flags);
        let users = self.gateway.shards.users();
        let permissions = users.permissions(self.caller.account, Some(&database));
        let create = flags & OPEN_EXISTING == 0 && permissions.has(Permissions::CREATE);
        self.open_with_settings(name, ShardRequest::Open { database, create })
            .await
    }

    async fn handle(&mut self, request: Request) -> std::io::Result<()> {
        let work = match request {
            // Boxed, so that an idle connection does not keep memory for it.
            Request::Open { name, flags, vfs } => {
                return Box::pin(self.open(&name, flags, &vfs)).await;
            }
            Request::Prepare { sql, with_tail, .. } => {
                return self.prepare(sql, with_tail).await;
            }
            Request::Execute {
                statement,
                parameters,
                ..
            } => Work::Execute(prepared(statement, parameters)),
            Request::ExecuteSql {
                sql, parameters, ..
            } => Work::Execute(Source::text(shared_sql(sql).await, parameters)),
            Request::Query {
                statement,
                parameters,
                ..
            } => return self.query(prepared(statement, parameters)).await,
            Request::QuerySql {
                sql, parameters, ..
            } => {
                let source = Source::text(shared_sql(sql).await, parameters);
                return self.query(source).await;
            }
            Request::Finalize { statement, .. } => Work::Finalize(StatementId(statement)),
            // Nothing is running: a statement gets its response before the next request is read.
            Request::Interrupt { .. } => {
                self.note_interrupt();
                return self.write(Response::Empty).await;
            }
            Request::Digest {
                database,
                index_min,
            } => {
                let shard = Rc::clone(&self.shard);
                let digest = async { Ok(shard.digest(database, LogIndex(index_min)).await) };
                let digest = future::or(digest, self.until_disconnect()).await?;
                return self.write(Response::of_reply(digest)).await;
            }
            Request::Read {
                level,
                index_min,
                staleness_max_ms,
                database,
                sql,
            } => {
                self.dialect = Dialect::of_flags(level);
                let level = ReadLevel::of_wire([level, index_min, staleness_max_ms]);
                return self.read(level, &database, sql).await;
            }
            other => {
                let Some(other) = self.handle_databases(other).await? else {
                    return Ok(());
                };
                let Some(other) = self.handle_members(other).await? else {
                    return Ok(());
                };
                let response = self.about_node(&other).await;
                return self.write(response).await;
            }
        };
        self.respond(ShardRequest::Sql(work)).await
    }

    /// Serves a read at a level below `linearizable`. `None` is an invalid level.
    async fn read(
        &mut self,
        level: Option<ReadLevel>,
        database: &str,
        sql: String,
    ) -> std::io::Result<()> {
        let read = match level {
            Some(level) => {
                let shard = Rc::clone(&self.shard);
                // Dropping this future ends the read.
                let account = self.caller.account;
                let read = async { Ok(Some(shard.read(account, level, database, sql).await)) };
                let interrupt = async { self.next_interrupt().await.map(|()| None) };
                let Some(read) = future::or(read, interrupt).await? else {
                    self.write(Response::of_reply(Err(Error::interrupted())))
                        .await?;
                    return self.write(Response::Empty).await;
                };
                read
            }
            None => Err(Error::misuse(
                rusqlite::ffi::SQLITE_MISUSE,
                "READ supports only the levels leader (1), local (2) and after a position (3)",
            )),
        };
        self.write(Response::of_reply(read)).await
    }

    /// The response to a request about the node itself.
    async fn about_node(&self, request: &Request) -> Response {
        match request {
            Request::Client { .. } => Response::Welcome {
                heartbeat_timeout_ms: HEARTBEAT_TIMEOUT_MS,
            },
            Request::Status | Request::StatusWithTotals => Response::Status {
                json: (self.status_json(*request == Request::StatusWithTotals)).await,
            },
            Request::StopStatement { id } => {
                if self.gateway.shards.cancel_statement(*id).await {
                    Response::Empty
                } else {
                    Response::failure(FailureCode::NotFound, "no such statement is running")
                }
            }
            _ => Response::failure(
                FailureCode::Parse,
                "this version does not support this request",
            ),
        }
    }

    /// Waits until the client disconnects, and returns that as an error.
    async fn until_disconnect<T>(&mut self) -> std::io::Result<T> {
        loop {
            self.incoming.read_early(&self.stream).await?;
        }
    }

    /// A client that gets the transaction's state with each response cannot miss a loss.
    fn note_interrupt(&mut self) {
        if self.reported_transaction.is_none() {
            self.pipeline.interrupted();
        }
    }

    fn note_query_reply(&mut self, reply: &Result<Reply, Error>, is_interrupted: bool) {
        if reply.is_err() {
            self.pipeline.query_failed();
        }
        if is_interrupted {
            self.note_interrupt();
        }
    }

    /// Waits for an INTERRUPT and takes it. Fails if the client disconnects.
    async fn next_interrupt(&mut self) -> std::io::Result<()> {
        while !self.incoming.take_interrupt() {
            self.incoming.read_early(&self.stream).await?;
        }
        Ok(())
    }

    /// Submits a request, and waits for its reply. During a slow one, the client may interrupt it
    /// or disconnect.
    async fn submit_and_wait(&mut self, request: ShardRequest) -> std::io::Result<ClientReply> {
        let issued = self.pipeline.issue(&request);
        if let Some(error) = issued.as_ref().and_then(|it| self.pipeline.rejection(it)) {
            self.tag = None;
            return Ok(ClientReply::rejected(error));
        }
        let is_forwarded = self.forwarding.is_some()
            && matches!(request, ShardRequest::Open { .. } | ShardRequest::Sql(_));
        let outcome = if is_forwarded {
            Box::pin(self.forward(request)).await?
        } else {
            self.submit_here(request).await?
        };
        self.reported_transaction = self.reported_transaction.map(|_| outcome.transaction);
        if let Some(issued) = issued {
            (self.pipeline).replied(issued, &outcome.reply, outcome.transaction);
        }
        Ok(outcome)
    }

    async fn submit_here(&mut self, request: ShardRequest) -> std::io::Result<ClientReply> {
        let request = match (request, self.tag.take()) {
            (ShardRequest::Sql(work @ (Work::Execute(_) | Work::Query { .. })), Some(tag)) => {
                ShardRequest::Write { work, tag }
            }
            (request, _) => request,
        };
        let has_trailer = self.sends_trailers
            && matches!(request, ShardRequest::Sql(_) | ShardRequest::Write { .. });
        let pending = self.shard.submit(self.session, self.options, request);
        let outcome = self.wait_for_reply(&pending).await?;
        self.note_opened(&outcome.reply);
        self.log_denial(&outcome.reply);
        if has_trailer {
            self.trailer = Some(Trailer {
                position: self.shard.handle().positions.newest(),
                has_state: self.shard.with_sql(|sql| sql.has_state(self.session)),
            });
        }
        Ok(outcome)
    }

    async fn wait_for_reply(&mut self, pending: &Pending) -> std::io::Result<ClientReply> {
        let (reply, is_interrupted) = match pending.reply_unless_slow().await {
            Some(reply) => (reply, false),
            None => {
                let (shard, session) = (Rc::clone(&self.shard), self.session);
                let interrupt = || shard.push(Input::Interrupted { session });
                self.interruptible(pending.reply(), interrupt).await?
            }
        };
        Ok(ClientReply {
            reply,
            transaction: pending.transaction(),
            is_interrupted,
        })
    }

    /// Waits for `reply`, and calls `interrupt` if the client sends an INTERRUPT. Also returns
    /// whether it has. Fails if the client disconnects.
    async fn interruptible<T>(
        &mut self,
        reply: impl Future<Output = T>,
        interrupt: impl Fn(),
    ) -> std::io::Result<(T, bool)> {
        let mut is_interrupted = false;
        let client = async {
            self.next_interrupt().await?;
            is_interrupted = true;
            interrupt();
            self.until_disconnect().await
        };
        let reply = future::or(async { Ok(reply.await) }, client).await?;
        Ok((reply, is_interrupted))
    }

    /// Responds to a request, and to an INTERRUPT that has arrived meanwhile.
    async fn respond(&mut self, request: ShardRequest) -> std::io::Result<()> {
        let reports_unknown_outcome = self.knows_unknown_outcome && is_commit(&request);
        let outcome = self.submit_and_wait(request).await?;
        let mut response = Response::of_reply(outcome.reply);
        if let Response::TypedFailure { code, .. } = &mut response
            && *code == FailureCode::OutcomeUnknown as u64
            && reports_unknown_outcome
        {
            *code = FailureCode::LeadershipLost as u64;
        }
        self.write(response).await?;
        if outcome.is_interrupted {
            self.write(Response::Empty).await?;
        }
        Ok(())
    }

    async fn prepare(&mut self, sql: String, with_tail: bool) -> std::io::Result<()> {
        let outcome = self
            .submit_and_wait(ShardRequest::Sql(Work::Prepare {
                sql: shared_sql(sql).await,
                allow_tail: with_tail,
            }))
            .await?;
        let mut response = Response::of_reply(outcome.reply);
        if let Response::Statement { tail, .. } = &mut response {
            *tail = tail.filter(|_| with_tail);
        }
        self.write(response).await?;
        if outcome.is_interrupted {
            self.write(Response::Empty).await?;
        }
        Ok(())
    }

    /// Sends all batches of a query, unless the client interrupts between two of them.
    async fn query(&mut self, source: Source) -> std::io::Result<()> {
        let mut work = Work::Query {
            source,
            limit: RowLimit::Batches {
                bytes: ROW_BATCH_BYTES,
            },
        };
        let mut has_sent_rows = false;
        loop {
            let ClientReply {
                reply,
                mut is_interrupted,
                ..
            } = self.submit_and_wait(ShardRequest::Sql(work)).await?;
            self.note_query_reply(&reply, is_interrupted);
            let more = matches!(&reply, Ok(Reply::Rows(batch)) if !batch.complete);
            let is_stopped = is_interrupted && matches!(&reply, Err(error) if error.is_interrupt());
            if !more && !is_stopped {
                // Any interrupt came too late, so the client gets the statement's result.
                let mut response = Response::of_reply(reply);
                if let Response::TypedFailure { code, .. } = &mut response
                    && has_sent_rows
                {
                    *code = code_after_rows(*code);
                }
                self.write(response).await?;
                if is_interrupted {
                    self.write(Response::Empty).await?;
                }
                return Ok(());
            }
            has_sent_rows |= more;
            if more {
                // The rows are sent even after an interrupt, so the client learns how far the
                // statement came.
                self.write(Response::of_reply(reply)).await?;
                // A second INTERRUPT gets its own response.
                if !is_interrupted {
                    is_interrupted = self.incoming.is_interrupted(&self.stream).await?;
                }
            }
            if is_interrupted {
                // The response to the interrupt replaces the remaining rows.
                let ended = self
                    .submit_and_wait(ShardRequest::Sql(Work::Interrupt))
                    .await?;
                let has_failed = ended.reply.is_err();
                self.note_query_reply(&ended.reply, true);
                self.write(Response::of_reply(ended.reply)).await?;
                if has_failed {
                    self.write(Response::Empty).await?;
                }
                return Ok(());
            }
            work = Work::Continue;
        }
    }
}

/// The reply to a client's request.
struct ClientReply {
    reply: Result<Reply, Error>,
    /// The state of the session after it.
    transaction: TransactionState,
    /// Whether the client has sent an INTERRUPT meanwhile.
    is_interrupted: bool,
}

impl ClientReply {
    /// For a request that has not reached a session with a transaction.
    fn rejected(error: Error) -> Self {
        Self {
            reply: Err(error),
            transaction: TransactionState::None,
            is_interrupted: false,
        }
    }
}

fn prepared(statement: u32, parameters: Vec<ringlite_types::Value>) -> Source {
    Source::Prepared {
        statement: StatementId(statement),
        parameters,
    }
}
