//! A client's connection: requests of the dqlite protocol in, responses out, one at a time.

mod authentication;
mod compatibility;
mod databases;
mod inbox;
mod large_messages;
mod members;
mod pools;
mod proxy;
mod shard_routing;

use std::rc::Rc;
use std::time::Duration;

use authentication::Caller;
use compatibility::{code_behind_rows, is_commit, plain_name};
use futures_lite::{AsyncReadExt as _, future};
use inbox::Inbox;
use large_messages::{Rejection, shared_sql};
use pools::PoolState;
pub(super) use pools::Pools;
use ringlite_raft::LogIndex;
use ringlite_replica::{
    Error, Input,
    request::{
        Reply, Request as Ask, RowLimit, SessionId, SessionOptions, Source, StatementId,
        TransactionState, Work,
    },
};
use shard_routing::{Ended, HomeSession};
pub(super) use shard_routing::{MovedClient, go_on};

use super::Gateway;
use super::admission::Place;
use crate::executor::in_time;
use crate::shard::Shard;
use crate::shard::pending_requests::Pending;
use crate::tls::Stream;
use crate::users::Rights;
use crate::wire::read_level::ReadLevel;
use crate::wire::{
    CODE_EXPIRED, CODE_NOT_COMMITTED, Dialect, FailureCode, OPEN_EXISTING, OPEN_TELLS,
    OPEN_TRAILER, PROTOCOL_LEGACY, PROTOCOL_VERSION, Request, Response, Trailer, options_of,
};

/// Rows that take about so much memory travel in one message.
const ROW_BATCH_BYTES: usize = 128 << 10;
/// How long a client may take for a MiB of a request, or for the rest of it.
const REQUEST_PIECE_TIME_MAX: Duration = Duration::from_secs(30);
/// What WELCOME promises; nothing enforces it.
const HEARTBEAT_TIMEOUT_MS: u64 = 15_000;
/// How long a client that is refused may take to read that.
const REFUSED_TIME_MAX: Duration = Duration::from_secs(1);
const REFUSED_READ_BYTES: usize = 16 << 10;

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
    /// Where the database is open, if that is another shard.
    home: Option<HomeSession>,
    /// Where a file is being restored, here or in another shard.
    restores: Option<HomeSession>,
    gateway: Rc<Gateway>,
    /// How its statements are to be understood.
    options: SessionOptions,
    /// What responses tell of the transaction, for a client that has asked for it.
    told: Option<TransactionState>,
    /// Whether responses to SQL have a trailer, and that of the next response.
    sends_trailers: bool,
    trailer: Option<Trailer>,
    /// How values are encoded for this client.
    dialect: Dialect,
    /// Whether the client takes a COMMIT for one of unknown outcome after dqlite's own code for it,
    /// and runs nothing again by itself after that.
    knows_doubt: bool,
    place: Place,
    caller: Caller,
    pool: PoolState,
}

/// Serves a client whose first word was `version`, until it leaves.
pub(super) async fn serve(
    mut stream: Stream,
    version: u64,
    gateway: Rc<Gateway>,
    place: Place,
) -> std::io::Result<()> {
    if version != PROTOCOL_VERSION && version != PROTOCOL_LEGACY {
        let refusal =
            format!("this port supports version 1 of the dqlite protocol, not {version:#x}");
        return refuse(&mut stream, FailureCode::Protocol, refusal).await;
    }
    let shard = gateway.shard.borrow().clone();
    let Some(shard) = shard else {
        let why = gateway.not_started();
        return refuse(&mut stream, FailureCode::NotLeader, why).await;
    };
    let session = shard.new_session();
    let caller = Caller::of(&stream, &shard, gateway.shards.users());
    let connection = ClientConnection {
        caller,
        stream,
        incoming: Inbox::new(Vec::new()),
        outgoing: Vec::new(),
        legacy: version == PROTOCOL_LEGACY,
        shard,
        session,
        is_open: false,
        home: None,
        restores: None,
        gateway,
        knows_doubt: false,
        options: SessionOptions {
            repeats_reads: true,
            ..SessionOptions::default()
        },
        told: None,
        sends_trailers: false,
        trailer: None,
        dialect: Dialect::Dqlite,
        pool: PoolState::default(),
        place,
    };
    connection.live(None).await
}

/// Tells a client why it is not served.
pub(super) async fn refuse(
    stream: &mut Stream,
    code: FailureCode,
    message: impl Into<String>,
) -> std::io::Result<()> {
    refuse_within(stream, code, message, REFUSED_TIME_MAX).await
}

/// Tells a client why it is not served, which may take `time` to send what it has begun.
async fn refuse_within(
    stream: &mut Stream,
    code: FailureCode,
    message: impl Into<String>,
    time: Duration,
) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    if Response::failure(code, message).encode(&mut bytes).is_ok() {
        stream.write_all(&bytes).await?;
    }
    // What the client sends meanwhile is read, since it would else lose the answer to a reset.
    stream.end_writing().await?;
    let rest = async {
        let mut rest = vec![0; REFUSED_READ_BYTES];
        while stream.read(&mut rest).await? > 0 {}
        Ok(())
    };
    in_time(time, rest).await
}

impl ClientConnection {
    /// Serves requests, `first` before those that arrive, until the client has left, or asks for
    /// something that is another shard's.
    async fn run(&mut self, first: Option<Request>) -> std::io::Result<Ended> {
        if let Some(first) = first
            && let Some(ended) = Box::pin(self.serve_request(first)).await?
        {
            return Ok(ended);
        }
        loop {
            let body_bytes_max = self.body_bytes_max();
            let incoming = &mut self.incoming;
            incoming.take_up_to(body_bytes_max);
            let next = incoming.next_request(&self.stream, &self.place, REQUEST_PIECE_TIME_MAX);
            let request = match next.await? {
                None => return Ok(Ended::Left),
                Some(Ok(request)) => request,
                Some(Err(Rejection::Malformed(error))) if error.closes_connection() => {
                    let (code, words) = (FailureCode::Protocol, error.failure_message());
                    let time = REQUEST_PIECE_TIME_MAX;
                    // The client's transaction ends at once, and does not wait for the rest of the
                    // request.
                    let session = self.session;
                    self.shard.push(Input::SessionClosed { session });
                    Box::pin(refuse_within(&mut self.stream, code, words, time)).await?;
                    return Ok(Ended::Left);
                }
                Some(Err(rejection)) => {
                    self.write(match rejection {
                        Rejection::Malformed(error) => Response::from(&error),
                        Rejection::Skipped(error) => response_to(Err(error)),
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

    /// Serves a request; tells if nothing else is to be served here.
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
        if let Request::Pool(request) = request {
            return Box::pin(self.serve_pool(request)).await;
        }
        if self.is_for_other_leader(&request) {
            return Box::pin(self.proxy(request)).await;
        }
        self.handle(request).await?;
        Ok(None)
    }

    /// Sends a response, which is in memory only once meanwhile.
    async fn write(&mut self, response: Response) -> std::io::Result<()> {
        self.place.let_go();
        if !matches!(&response, Response::Rows(batch) if !batch.complete) {
            self.return_session();
        }
        let response = match self.incoming.has_typed_errors {
            true => response,
            false => response.untyped(),
        };
        let buffer = std::mem::take(&mut self.outgoing);
        let mut encoded =
            large_messages::encode(response, (self.dialect, self.told), buffer).await?;
        if let Some(trailer) = self.trailer.take() {
            trailer.append_to(&mut encoded.bytes);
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
        self.told = (flags & OPEN_TELLS != 0).then_some(TransactionState::None);
    }

    async fn open(&mut self, name: &str, flags: u64, vfs: &str) -> std::io::Result<()> {
        let database = plain_name(name.to_owned());
        // The clients in Python name none.
        self.knows_doubt = vfs.is_empty() && flags == 0;
        self.apply_flags(flags);
        let users = self.gateway.shards.users();
        let rights = users.rights(self.caller.account, Some(&database));
        let create = flags & OPEN_EXISTING == 0 && rights.has(Rights::CREATE);
        self.open_with_settings(name, Ask::Open { database, create })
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
            // Nothing is running: a statement is answered before the next request is read.
            Request::Interrupt { .. } => return self.write(Response::Empty).await,
            Request::Digest {
                database,
                index_min,
            } => {
                let shard = Rc::clone(&self.shard);
                let digest = async { Ok(shard.digest(database, LogIndex(index_min)).await) };
                let digest = future::or(digest, self.has_left()).await?;
                return self.write(response_to(digest)).await;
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
        self.answer(Ask::Sql(work)).await
    }

    /// Answers a read at a level below `linearizable`; `None` is no such level.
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
                    self.write(response_to(Err(Error::interrupted()))).await?;
                    return self.write(Response::Empty).await;
                };
                read
            }
            None => Err(Error::misuse(
                rusqlite::ffi::SQLITE_MISUSE,
                "READ supports only the levels leader (1), local (2) and after a position (3)",
            )),
        };
        self.write(response_to(read)).await
    }

    /// Answers what concerns the node and not a database.
    async fn about_node(&self, request: &Request) -> Response {
        match request {
            Request::Client { .. } => Response::Welcome {
                heartbeat_timeout_ms: HEARTBEAT_TIMEOUT_MS,
            },
            Request::Status => Response::Status {
                json: self.status_json().await,
            },
            _ => Response::failure(
                FailureCode::Parse,
                "this version does not support this request",
            ),
        }
    }

    /// Waits until the client has left, and tells that as an error.
    async fn has_left<T>(&mut self) -> std::io::Result<T> {
        loop {
            self.incoming.read_early(&self.stream).await?;
        }
    }

    /// Waits for an INTERRUPT and takes it. Fails if the client disconnects.
    async fn next_interrupt(&mut self) -> std::io::Result<()> {
        while !self.incoming.take_interrupt() {
            self.incoming.read_early(&self.stream).await?;
        }
        Ok(())
    }

    /// Asks the replica. If the answer takes its time, the client may interrupt it, or leave.
    async fn ask(&mut self, request: Ask) -> std::io::Result<ClientAnswer> {
        let request = match (request, self.pool.tag.take()) {
            (Ask::Sql(work @ (Work::Execute(_) | Work::Query { .. })), Some(tag)) => {
                Ask::Write { work, tag }
            }
            (request, _) => request,
        };
        let has_trailer = self.sends_trailers && matches!(request, Ask::Sql(_) | Ask::Write { .. });
        let pending = self.shard.ask(self.session, self.options, request);
        let answer = self.answer_to(&pending).await?;
        self.note_opened(&answer.reply);
        self.note_refusal(&answer.reply);
        self.told = self.told.map(|_| pending.transaction());
        if has_trailer && let Ok(position) = self.shard.handle().positions.newest() {
            self.trailer = Some(Trailer {
                position,
                has_state: self.shard.with_sql(|sql| sql.has_state(self.session)),
            });
        }
        Ok(answer)
    }

    async fn answer_to(&mut self, pending: &Pending) -> std::io::Result<ClientAnswer> {
        if let Some(reply) = pending.reply_unless_slow().await {
            let is_interrupted = false;
            return Ok(ClientAnswer {
                reply,
                is_interrupted,
            });
        }
        let mut is_interrupted = false;
        loop {
            if !is_interrupted && self.incoming.take_interrupt() {
                is_interrupted = true;
                self.shard.push(Input::Interrupted {
                    session: self.session,
                });
            }
            let reply = async { std::io::Result::Ok(Some(pending.reply().await)) };
            let client = async {
                let arrived = self.incoming.read_early(&self.stream).await;
                arrived.map(|()| None)
            };
            if let Some(reply) = future::or(reply, client).await? {
                return Ok(ClientAnswer {
                    reply,
                    is_interrupted,
                });
            }
        }
    }

    /// Answers a request, and an INTERRUPT that has come meanwhile.
    async fn answer(&mut self, request: Ask) -> std::io::Result<()> {
        let may_doubt = self.knows_doubt && is_commit(&request);
        let answer = self.ask(request).await?;
        let mut response = response_to(answer.reply);
        if let Response::TypedFailure { code, .. } = &mut response
            && *code == FailureCode::OutcomeUnknown as u64
            && may_doubt
        {
            *code = FailureCode::LeadershipLost as u64;
        }
        self.write(response).await?;
        if answer.is_interrupted {
            self.write(Response::Empty).await?;
        }
        Ok(())
    }

    async fn prepare(&mut self, sql: String, with_tail: bool) -> std::io::Result<()> {
        let answer = self
            .ask(Ask::Sql(Work::Prepare {
                sql: shared_sql(sql).await,
                allow_tail: with_tail,
            }))
            .await?;
        let response = match answer.reply {
            Ok(Reply::Prepared {
                statement,
                parameters,
                tail,
            }) => Response::Statement {
                database: 0,
                id: statement.0,
                parameters: u64::from(parameters),
                tail: with_tail.then_some(tail as u64),
            },
            other => response_to(other),
        };
        self.write(response).await?;
        if answer.is_interrupted {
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
            let ClientAnswer {
                reply,
                mut is_interrupted,
            } = self.ask(Ask::Sql(work)).await?;
            let more = matches!(&reply, Ok(Reply::Rows(batch)) if !batch.complete);
            let is_stopped = is_interrupted && matches!(&reply, Err(error) if error.is_interrupt());
            if !more && !is_stopped {
                // The interrupt, if there was one, came too late, and what became of the statement
                // is told all the same.
                let mut response = response_to(reply);
                if let Response::TypedFailure { code, .. } = &mut response
                    && has_sent_rows
                {
                    *code = code_behind_rows(*code);
                }
                self.write(response).await?;
                if is_interrupted {
                    self.write(Response::Empty).await?;
                }
                return Ok(());
            }
            has_sent_rows |= more;
            if more {
                // The rows are sent even after an interrupt: the client hears that the statement
                // had come to them.
                self.write(response_to(reply)).await?;
                // A second INTERRUPT has an answer of its own.
                if !is_interrupted {
                    is_interrupted = self.incoming.is_interrupted(&self.stream).await?;
                }
            }
            if is_interrupted {
                // The answer to the interrupt stands in place of the rows that are left.
                let ended = self.ask(Ask::Sql(Work::Interrupt)).await?;
                let has_failed = ended.reply.is_err();
                self.write(response_to(ended.reply)).await?;
                if has_failed {
                    self.write(Response::Empty).await?;
                }
                return Ok(());
            }
            work = Work::Continue;
        }
    }
}

/// What the replica has answered.
struct ClientAnswer {
    reply: Result<Reply, Error>,
    /// Whether the client has asked meanwhile for an end.
    is_interrupted: bool,
}

fn prepared(statement: u32, parameters: Vec<ringlite_replica::rows::Value>) -> Source {
    Source::Prepared {
        statement: StatementId(statement),
        parameters,
    }
}

fn response_to(reply: Result<Reply, Error>) -> Response {
    match reply {
        Ok(Reply::Opened) => Response::Database { id: 0 },
        Ok(Reply::Executed(executed)) => Response::Result {
            last_insert_rowid: executed.last_insert_rowid,
            changes: executed.changes,
        },
        Ok(Reply::Rows(batch)) => Response::Rows(batch),
        Ok(Reply::Digest(digest)) => Response::Digest {
            applied: digest.applied.0,
            page_count: u64::from(digest.page_count),
            page_size: u64::from(digest.page_size),
            digest: digest.digest,
        },
        Ok(Reply::Prepared { .. } | Reply::Joined { .. } | Reply::Batch { .. } | Reply::Done) => {
            Response::Empty
        }
        Ok(Reply::NotCommitted) => Response::Failure {
            code: CODE_NOT_COMMITTED,
            message: "the write was not committed".into(),
        },
        Ok(Reply::Expired) => Response::Failure {
            code: CODE_EXPIRED,
            message: "the write id has expired".into(),
        },
        Err(error) => Response::from(error),
    }
}
