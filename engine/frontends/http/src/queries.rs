//! The endpoints that run SQL statements.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use hyper::header::HeaderName;
use hyper::{Method, StatusCode, header};
use ringlite_router::{BatchLevel, BatchResults, errors, only_selects};
use ringlite_runtime::executor;
use ringlite_session::machine::{Failure, WriteId};
use ringlite_sql::memory::BatchMemory;
use ringlite_types::{Batch, BatchUse, Error, ErrorKind, StatementResult};
use rusqlite::ffi;

use super::pacer::Pacer;
use super::relay::Forwardable;
use super::requests::{
    RequestContext, database_of, error_response, json_response, name_error, route,
};
use super::responses::{Response, method_not_allowed, plain};
use super::results::{self, Form};
use super::statements::{self, Parsed, Rejection};
use super::{Http, cluster, merging, queues};

/// The header with the SQLite result code of a failed statement. A queue on another node needs it.
pub(super) const ERROR_CODE: &str = "x-ringlite-error-code";
/// The header with the position of the statement that an operator has cancelled, if that is known.
/// A queue needs it to retry only the other writes of a transaction.
pub(super) const CANCELLED_STATEMENT: &str = "x-ringlite-cancelled";
/// The header with which a client makes its own retries safe.
pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// A longer body is parsed on another thread.
pub(super) const LARGE_BODY_BYTES: usize = 256 << 10;

/// `/db/sql`: returns the statements as they would run, which is unchanged.
pub(super) async fn unchanged(context: &RequestContext, request: &Forwardable) -> Response {
    let parsed = match (&request.parts.method, context.parameters.get("q")) {
        (&Method::GET, None) => Err(Rejection::Invalid("query not specified")),
        (&Method::GET | &Method::POST, _) => parse(context, BatchUse::Both, request).await,
        _ => return method_not_allowed("GET, POST"),
    };
    let parsed = match parsed {
        Ok(parsed) => parsed,
        Err(rejection) => return rejected(rejection),
    };
    results::respond(context.parameters.has("pretty"), |mut out| async move {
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
    context: &RequestContext,
    usage: BatchUse,
    request: &Forwardable,
) -> Response {
    let method = &request.parts.method;
    let is_get = method == Method::GET && usage == BatchUse::Query;
    if !is_get && method != Method::POST {
        return method_not_allowed(match usage {
            BatchUse::Query => "GET, POST",
            _ => "POST",
        });
    }
    if usage == BatchUse::Execute && context.parameters.has("queue") {
        Box::pin(queues::queue(http, context.clone(), request.clone())).await
    } else {
        execute(http, context, usage, request).await
    }
}

/// Whether the body is plain SQL rather than JSON.
pub(super) fn is_text(request: &Forwardable) -> bool {
    let kind = request.parts.headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"))
}

/// The statements of a request.
pub(super) async fn parse(
    context: &RequestContext,
    usage: BatchUse,
    request: &Forwardable,
) -> Result<Parsed, Rejection> {
    if request.parts.method == Method::GET {
        let sql = context.parameters.get("q").map(str::as_bytes);
        return sql.map_or_else(|| Ok(Parsed::default()), statements::text);
    }
    let parse = if is_text(request) && usage != BatchUse::Both {
        statements::text
    } else {
        statements::read
    };
    if request.body.len() <= LARGE_BODY_BYTES {
        return parse(&request.body);
    }
    let body = request.body.clone();
    executor::unblock(move || parse(&body)).await
}

pub(super) fn rejected(rejection: Rejection) -> Response {
    match rejection {
        Rejection::Invalid(message) => plain(StatusCode::BAD_REQUEST, message),
        Rejection::Memory(exhausted) => error_response(&exhausted.into()),
    }
}

/// The write id of a batch with an idempotency key.
async fn keyed_id(
    http: &Http,
    context: &RequestContext,
    (key, batch): (&header::HeaderValue, &Batch),
    request: &Forwardable,
) -> WriteId {
    // Reads may run again, and a key would make each of them a write.
    if only_selects(batch) {
        return WriteId::Automatic;
    }
    let form = [
        batch.usage == BatchUse::Both,
        context.parameters.has("transaction"),
        is_text(request),
    ];
    let scope = (database_of(&context.parameters), &form.map(u8::from)[..]);
    id_of_key(http, context, key, scope, request).await
}

/// The write id of an idempotency key. `form` is whatever determines the meaning of the body.
pub(super) async fn id_of_key(
    http: &Http,
    context: &RequestContext,
    key: &header::HeaderValue,
    (database, form): (&str, &[u8]),
    request: &Forwardable,
) -> WriteId {
    let user = http.node.shards.users().name(context.account);
    let (key, body) = (key.clone(), request.body.clone());
    let (database, form) = (database.to_owned(), form.to_vec());
    let hash = move || {
        let (user, database) = (user.as_bytes(), database.as_bytes());
        WriteId::of_key(&[key.as_bytes(), user, database, &form, &body])
    };
    if request.body.len() <= LARGE_BODY_BYTES {
        hash()
    } else {
        executor::unblock(hash).await
    }
}

/// The statements and options of a request. `known` keeps them for its later attempts.
async fn batch_of<'a>(
    known: &'a OnceCell<Batch>,
    context: &RequestContext,
    usage: BatchUse,
    request: &Forwardable,
) -> Result<&'a Batch, Rejection> {
    if let Some(batch) = known.get() {
        return Ok(batch);
    }
    let Parsed { statements, memory } = parse(context, usage, request).await?;
    let parameters = &context.parameters;
    Ok(known.get_or_init(|| Batch {
        is_transaction: parameters.has("transaction"),
        is_standalone: true,
        merged_at: merging::starts(parameters),
        names_tables: parameters.has("qualify_columns"),
        time_max: parameters.time_max(),
        meter: Some(Arc::new(BatchMemory::new(request.body.len(), memory))),
        ..Batch::new(statements, usage)
    }))
}

/// Runs the statements of a request, here or at the leader.
pub(super) async fn execute(
    http: &Rc<Http>,
    context: &RequestContext,
    usage: BatchUse,
    request: &Forwardable,
) -> Response {
    let (started, parameters, known) = (Instant::now(), &context.parameters, OnceCell::new());
    let database = database_of(parameters);
    let (owner, level) = ((context.account, database), parameters.level(usage));
    let attempt = async |tag| {
        let shard = http.router.shard(database);
        // Only the leader needs to parse it.
        if level == BatchLevel::Leader && shard.is_some_and(|shard| shard.follows()) {
            return Err(Failure::NotExecuted);
        }
        let batch = match batch_of(&known, context, usage, request).await {
            Ok(batch) => batch,
            // An earlier attempt may have committed.
            Err(Rejection::Memory(exhausted)) => return Err(Failure::OpenFailed(exhausted.into())),
            Err(invalid) => return Ok(rejected(invalid)),
        };
        let run = (http.batches).run(owner, batch, level, tag, &context.has_created);
        let results = run.await?;
        Ok(respond(http, context, batch, results, started).await)
    };
    let id = match request.parts.headers.get(IDEMPOTENCY_KEY) {
        _ if usage == BatchUse::Query => WriteId::None,
        None => WriteId::Automatic,
        Some(key) => match batch_of(&known, context, usage, request).await {
            Ok(batch) => keyed_id(http, context, (key, batch), request).await,
            Err(rejection) => return rejected(rejection),
        },
    };
    match route(http, context, (database, id), request, attempt).await {
        Ok(response) => response,
        // rqlite's clients expect this format.
        Err(error @ Error::TooStale { .. }) => {
            let json = r#"{"results":[],"error":"stale read"}"#;
            let mut response = json_response(parameters, json.to_owned());
            describe_error(&mut response, (error.code(), error.kind()));
            response
        }
        // This is the error of a statement's commit. With any status but 200, gorqlite would send
        // the write again, to the next node.
        Err(error @ Error::OutcomeUnknown) => {
            // No leader has run a malformed request.
            let parsed = batch_of(&known, context, usage, request).await;
            if let Err(invalid @ Rejection::Invalid(_)) = parsed {
                return rejected(invalid);
            }
            let results = vec![(StatementResult::Failed(error), 0)];
            respond(
                http,
                context,
                &Batch::new(Arc::default(), usage),
                results,
                started,
            )
            .await
        }
        Err(error) => {
            context.report_denial(http, &error);
            error_response(&error)
        }
    }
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
    context: &RequestContext,
    batch: &Batch,
    mut results: BatchResults,
    started: Instant,
) -> Response {
    let parameters = &context.parameters;
    let mut pacer = None;
    for error in errors(&results) {
        context.report_denial(http, error);
        pacer.get_or_insert_with(Pacer::new).yield_if_due().await;
    }
    // The statements that follow a rollback fail only because of its cause.
    let is_minor = |error: &&Error| {
        is_invalid_statement(error.code()) || **error == Error::rolled_back_earlier()
    };
    let worst = errors(&results).min_by_key(is_minor);
    let failure = worst.map(|error| (error.code(), error.kind()));
    let cancelled = cancelled_statement(&results);
    name_timeout(batch, &mut results);
    let time = parameters.has("timings").then(|| started.elapsed());
    let is_strong = |level: &str| level.eq_ignore_ascii_case("strong");
    let mut index = None;
    if parameters.has("raft_index")
        && (batch.usage != BatchUse::Query || parameters.get("level").is_some_and(is_strong))
    {
        let status = cluster::status_of(http, database_of(parameters)).await;
        index = Some(status.map_or(0, |status| status.commit.0));
    }
    let notice = context.notice();
    let (form, meter) = (Form::of(parameters, batch.usage), batch.meter.clone());
    let mut response = results::respond(parameters.has("pretty"), |mut out| async move {
        out.raw("{\"results\":");
        results::write_results(&mut out, results, form).await;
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
    if let Some(failure) = failure {
        describe_error(&mut response, failure);
    }
    if let Some(position) = cancelled {
        response
            .headers_mut()
            .insert(CANCELLED_STATEMENT, position.into());
    }
    response
}

/// The position of the cancelled statement. An error of the whole batch has no duration.
fn cancelled_statement(results: &BatchResults) -> Option<usize> {
    match results.last()? {
        (StatementResult::Failed(error), 1..) if error.is_cancellation() => Some(results.len() - 1),
        _ => None,
    }
}

/// Adds the headers with the code and kind of an error that has status 200.
fn describe_error(response: &mut Response, (code, kind): (i32, ErrorKind)) {
    response.headers_mut().insert(ERROR_CODE, code.into());
    name_error(response, kind);
}

/// Starts the error of an expired `db_timeout` with the words that rqlite's clients look for.
fn name_timeout(batch: &Batch, results: &mut BatchResults) {
    if let [.., (StatementResult::Failed(error), _)] = &mut results[..]
        && error.kind() == ErrorKind::StatementTimeout
        && batch.time_max.is_some()
        && let Error::Sqlite { message, .. } = error
    {
        let is_query = batch.usage != BatchUse::Execute && only_selects(batch);
        let kind = if is_query { "query" } else { "execute" };
        *message = format!("{kind} timeout: {message}");
    }
}
