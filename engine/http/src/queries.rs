//! The endpoints that run SQL statements.

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hyper::body::Bytes;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, header};
use ringlite_node::executor;
use ringlite_node::machine::memory::{Exhausted, LARGE_BUDGET_BYTES, Reservation};
use ringlite_raft::MemberRole;
use ringlite_replica::{
    Error,
    request::{Batch, BatchAnswer, BatchStatement, BatchUse, MemoryMeter},
};
use rusqlite::ffi;

use super::answers::{self, Form};
use super::parameters::Level;
use super::replies::{Answer, plain};
use super::requests::{Asked, Forwardable, ask_leader, database_of, failed, told};
use super::sessions::Results;
use super::statements::{self, Parsed, Rejection};
use super::{Http, cluster, queues};

/// The header with the SQLite result code of a failed statement. A queue on another node needs it.
pub(super) const ERROR_CODE: &str = "x-ringlite-error-code";
/// A longer body is parsed on another thread.
const LARGE_BODY_BYTES: usize = 256 << 10;

/// `/db/sql`: returns the statements as they would run, which is unchanged.
pub(super) async fn unchanged(asked: &Asked, request: &Forwardable) -> Answer {
    let parsed = match (&request.parts.method, asked.parameters.get("q")) {
        (&Method::GET, None) => Err(Rejection::Invalid("query not specified")),
        (&Method::GET | &Method::POST, _) => parse(asked, BatchUse::Both, request).await,
        _ => return plain(StatusCode::METHOD_NOT_ALLOWED, ""),
    };
    let parsed = match parsed {
        Ok(parsed) => parsed,
        Err(rejection) => return rejected(rejection),
    };
    answers::respond(asked.parameters.has("pretty"), |mut out| async move {
        out.raw("{\"results\":[");
        for (number, statement) in parsed.statements.iter().enumerate() {
            out.raw(if number == 0 { "{" } else { ",{" });
            for key in ["\"original\":", ",\"rewritten\":"] {
                out.raw(key);
                out.string(statement.sql.as_bytes()).await;
            }
            out.raw("}");
        }
        out.raw("]}");
        drop(parsed.memory);
        out
    })
}

/// `/db/execute`, `/db/query` and `/db/request`.
pub(super) async fn run(
    http: &Rc<Http>,
    asked: Asked,
    usage: BatchUse,
    parts: Parts,
    body: Bytes,
) -> Answer {
    let is_get = parts.method == Method::GET && usage == BatchUse::Query;
    if !is_get && parts.method != Method::POST {
        return plain(StatusCode::METHOD_NOT_ALLOWED, "");
    }
    let request = Forwardable { parts, body };
    match usage == BatchUse::Execute && asked.parameters.has("queue") {
        true => Box::pin(queues::queue(http, asked, request)).await,
        false => execute(http, &asked, usage, &request).await,
    }
}

/// Whether the body is one SQL text rather than JSON.
pub(super) fn is_text(request: &Forwardable) -> bool {
    let kind = request.parts.headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"))
}

/// The statements of a request.
pub(super) async fn parse(
    asked: &Asked,
    usage: BatchUse,
    request: &Forwardable,
) -> Result<Parsed, Rejection> {
    if request.parts.method == Method::GET {
        let sql = asked.parameters.get("q").map(str::as_bytes);
        return sql.map_or_else(|| Ok(Parsed::default()), statements::text);
    }
    let parse = match is_text(request) && usage != BatchUse::Both {
        true => statements::text,
        false => statements::read,
    };
    if request.body.len() <= LARGE_BODY_BYTES {
        return parse(&request.body);
    }
    let body = request.body.clone();
    executor::unblock(move || parse(&body)).await
}

pub(super) fn rejected(rejection: Rejection) -> Answer {
    match rejection {
        Rejection::Invalid(message) => plain(StatusCode::BAD_REQUEST, message),
        Rejection::Memory(exhausted) => failed(&exhausted.into()),
    }
}

/// The memory of a request's statements and results. The batch shares it with the response.
#[derive(Debug, Default)]
pub(super) struct RequestMemory {
    /// Counted by the body itself.
    body_bytes: usize,
    statement_bytes: usize,
    reservation: Mutex<Reservation>,
}

impl MemoryMeter for RequestMemory {
    fn set(&self, bytes: usize) -> Result<(), Error> {
        let bytes = self.statement_bytes + bytes;
        if self.body_bytes + bytes > LARGE_BUDGET_BYTES {
            return Err(Exhausted::Always.into());
        }
        let reservation = self.reservation.lock();
        let mut reservation = reservation.unwrap_or_else(PoisonError::into_inner);
        Ok(reservation.resize(bytes)?)
    }
}

/// Runs the statements of a request, here or at the leader.
pub(super) async fn execute(
    http: &Rc<Http>,
    asked: &Asked,
    usage: BatchUse,
    request: &Forwardable,
) -> Answer {
    let (begun, parameters) = (Instant::now(), &asked.parameters);
    let Parsed { statements, memory } = match parse(asked, usage, request).await {
        Ok(parsed) => parsed,
        Err(rejection) => return rejected(rejection),
    };
    let batch = Batch {
        is_transaction: parameters.has("transaction"),
        names_tables: parameters.has("qualify_columns"),
        time_max: parameters.time_max(),
        meter: Some(Arc::new(RequestMemory {
            body_bytes: request.body.len(),
            statement_bytes: memory.bytes(),
            reservation: Mutex::new(memory),
        })),
        ..Batch::new(statements, usage)
    };
    let database = database_of(parameters);
    let attempt = async || {
        let _running = match usage {
            BatchUse::Query => None,
            _ => Some(http.sessions.begin_write(database)?),
        };
        let results = run_here(http, asked, &batch).await?;
        Ok(respond(http, asked, &batch, results, begun).await)
    };
    match ask_leader(http, asked, database, request, attempt).await {
        Ok(answer) => answer,
        // rqlite's clients know this form.
        Err(Error::TooStale { .. }) => {
            let json = r#"{"results":[],"error":"stale read"}"#;
            told(parameters, json.to_owned())
        }
        // This is the error of a statement's commit. With any status but 200, gorqlite would send
        // the write again, to the next node.
        Err(error @ Error::OutcomeUnknown) => {
            let results = vec![(BatchAnswer::Failed(error), 0)];
            respond(http, asked, &batch, results, begun).await
        }
        Err(error) => {
            asked.report_denial(http, &error);
            failed(&error)
        }
    }
}

/// Runs a batch on this node's data if its level allows that, and otherwise as the leader.
async fn run_here(http: &Http, asked: &Asked, batch: &Batch) -> Result<Results, Error> {
    if batch.statements.is_empty() {
        return Ok(Vec::new());
    }
    let database = database_of(&asked.parameters);
    let local = match asked.parameters.level(batch.usage) {
        Level::Local { freshness } => read_locally(http, asked, batch, freshness).await?,
        Level::OfRole { freshness } if is_current_standby(http, database).await => {
            read_locally(http, asked, batch, freshness).await?
        }
        Level::OfRole { .. } | Level::Leader => None,
    };
    match local {
        Some(results) => Ok(results),
        None => {
            let (sessions, batch) = (&http.sessions, batch.clone());
            let has_created = &asked.has_created;
            sessions
                .run(asked.account, database, batch, has_created)
                .await
        }
    }
}

/// Whether this node is a standby and keeps up. A spare may not know its role, because it gets no
/// log.
async fn is_current_standby(http: &Http, database: &str) -> bool {
    let shard = http.node.shards.of(database);
    if shard.is_none_or(|shard| shard.readers.lags()) {
        return false;
    }
    let status = cluster::status_of(http, database).await;
    status.is_some_and(|status| {
        let mut members = status.members.iter().map(|at| &at.member);
        members.any(|member| member.id == status.id && member.role == MemberRole::Standby)
    })
}

/// Runs a batch on this node's data. `None`: it is for the leader.
async fn read_locally(
    http: &Http,
    asked: &Asked,
    batch: &Batch,
    freshness: Option<Duration>,
) -> Result<Option<Results>, Error> {
    let database = database_of(&asked.parameters);
    let Some(shard) = http.node.shards.of(database) else {
        return Ok(None);
    };
    let fresh = shard.readers.check_freshness(freshness);
    let is_read = batch.usage == BatchUse::Query || are_selects(&batch.statements);
    if is_read {
        fresh.clone()?;
    }
    let read = http.sessions.read(asked.account, database, batch.clone());
    match read.await? {
        // A statement that does not compile here may be a write to a new table.
        Some(results) if is_read || errors(&results).next().is_none() => {
            fresh.map(|()| Some(results))
        }
        _ => Ok(None),
    }
}

/// Whether the text alone shows that nothing is written.
fn are_selects(statements: &[BatchStatement]) -> bool {
    statements.iter().all(|statement| {
        let sql = statement.sql.trim_ascii().trim_end_matches(';');
        let verb = sql.get(.."select".len());
        verb.is_some_and(|verb| verb.eq_ignore_ascii_case("select")) && !sql.contains(';')
    })
}

fn errors(results: &Results) -> impl Iterator<Item = &Error> {
    results.iter().filter_map(|(result, _)| match result {
        BatchAnswer::Failed(error) => Some(error),
        _ => None,
    })
}

/// Whether a result code means that the statement or its values are wrong. A statement with any
/// other error was valid, and was denied or could not be completed.
pub(super) fn is_invalid_statement(code: i32) -> bool {
    matches!(
        code & 0xff,
        ffi::SQLITE_ERROR
            | ffi::SQLITE_CONSTRAINT
            | ffi::SQLITE_MISMATCH
            | ffi::SQLITE_MISUSE
            | ffi::SQLITE_RANGE
            | ffi::SQLITE_TOOBIG
    )
}

/// The 200 response with the results of a batch.
async fn respond(
    http: &Http,
    asked: &Asked,
    batch: &Batch,
    mut results: Results,
    begun: Instant,
) -> Answer {
    let parameters = &asked.parameters;
    name_timeout(batch, &mut results);
    errors(&results).for_each(|error| asked.report_denial(http, error));
    let codes = errors(&results).map(Error::code);
    let code = codes.min_by_key(|code| is_invalid_statement(*code));
    let time = parameters.has("timings").then(|| begun.elapsed());
    let is_strong = |level: &str| level.eq_ignore_ascii_case("strong");
    let mut index = None;
    if parameters.has("raft_index")
        && (batch.usage != BatchUse::Query || parameters.get("level").is_some_and(is_strong))
    {
        let status = cluster::status_of(http, database_of(parameters)).await;
        index = Some(status.map_or(0, |status| status.commit.0));
    }
    let notice = asked.notice();
    let (form, meter) = (Form::of(parameters, batch.usage), batch.meter.clone());
    let mut answer = answers::respond(parameters.has("pretty"), |mut out| async move {
        out.raw("{\"results\":");
        answers::write_results(&mut out, results, form).await;
        drop(meter);
        if let Some(time) = time {
            out.display(format_args!(",\"time\":{}", time.as_secs_f64()));
        }
        if let Some(index) = index {
            out.display(format_args!(",\"raft_index\":{index}"));
        }
        if let Some(notice) = notice {
            out.raw(",\"notice\":");
            out.string(notice.as_bytes()).await;
        }
        out.raw("}");
        out
    });
    if let Some(code) = code {
        answer.headers_mut().insert(ERROR_CODE, code.into());
    }
    answer
}

/// Starts the error of an expired `db_timeout` with the words that rqlite's clients look for.
fn name_timeout(batch: &Batch, results: &mut Results) {
    if let [(BatchAnswer::Failed(Error::Sqlite { code, message }), _)] = &mut results[..]
        && *code == ffi::SQLITE_INTERRUPT
        && batch.time_max.is_some()
        // Matches both `--statement-timeout` and the former name, which an older leader reports.
        && message.contains("--statement-time")
    {
        let is_query = batch.usage == BatchUse::Query
            || batch.usage == BatchUse::Both && are_selects(&batch.statements);
        let kind = if is_query { "query" } else { "execute" };
        *message = format!("{kind} timeout: {message}");
    }
}
