//! Hrana, the HTTP protocol of libSQL's clients, in JSON.
//!
//! A stream is a session on the leader. Other nodes relay its requests, so a baton is valid at any
//! node, and clients need not reach the leader's address.

mod baton;
mod chain;
mod errors;
mod execution;
mod look_ahead;
mod lost_response;
mod output;
mod prepared;
mod request;
mod script;
mod stateless;
mod streams;
mod undelivered;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_router::BatchLevel;
use ringlite_runtime::executor;
use ringlite_session::machine::{Attempted, Failure, WriteId};
use ringlite_syntax::statement_text::{
    ends_transaction, first_keyword, is_script, is_single_select, may_commit,
};
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::{Error, WriteTag};
use ringlite_users::Permissions;

use self::baton::{Baton, State};
use self::errors::Problem;
use self::execution::Execution;
use self::request::{Parsed, Request, Sql};
use self::stateless::Stateless;
pub(super) use self::streams::Streams;
pub(super) use self::undelivered::{end_stream_if_undelivered, take_baton};
use super::queries::{IDEMPOTENCY_KEY, LARGE_BODY_BYTES, id_of_key};
use super::relay::{Attempt, Attempts, CommitsNothing, Forwardable, HasPosition};
use super::requests::{DEFAULT_DATABASE, RequestContext, route};
use super::responses::{Response, method_not_allowed, plain};
use super::{Http, positions};

/// The header with which libSQL's clients select another database. It creates none.
pub(super) fn namespace(request: &Parts) -> Option<&HeaderValue> {
    (request.headers.get("x-namespace")).filter(|name| *name != "default")
}

/// What a path below a database's URL does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Version,
    Pipeline,
    Cursor,
}

/// Whether a path belongs to this protocol.
pub(super) fn has_path(path: &str) -> bool {
    let first = path.split('/').find(|segment| !segment.is_empty());
    matches!(first, Some("v2" | "v3" | "hrana"))
}

/// The database of a pipeline or cursor.
pub(super) fn database_of(request: &Parts) -> Option<&str> {
    let (database, endpoint) = parse_path(request.uri.path(), namespace(request)).ok()?;
    (endpoint != Endpoint::Version).then_some(database)
}

/// The response to a request without valid credentials.
pub(super) fn unauthorized() -> Response {
    Problem::unauthorized().response()
}

/// The database and the endpoint of a path with this [`namespace`]. Some clients double slashes.
fn parse_path<'a>(
    path: &'a str,
    namespace: Option<&'a HeaderValue>,
) -> Result<(&'a str, Endpoint), Problem> {
    let namespace = namespace.map(HeaderValue::to_str).transpose();
    let namespace = namespace.map_err(|_| Problem::of_request("x-namespace is not ASCII"))?;
    let segments = Vec::from_iter(path.split('/').filter(|at| !at.is_empty()).take(5));
    let endpoint = |rest: &[&str]| match rest {
        ["v2" | "v3"] => Some(Endpoint::Version),
        ["v2" | "v3", "pipeline"] => Some(Endpoint::Pipeline),
        ["v3", "cursor"] => Some(Endpoint::Cursor),
        _ => None,
    };
    let found = match &segments[..] {
        // JavaScript has resolved the path relative to `/hrana/NAME`.
        ["hrana", rest @ ..] if endpoint(rest).is_some() => {
            let advice = "the URL names no database: it must end with a slash, as in /hrana/NAME/";
            return Err(Problem::of_request(advice));
        }
        ["hrana", name, ..] if namespace.is_some_and(|it| it != *name) => {
            let advice = "the URL and x-namespace name different databases: use only one of them";
            return Err(Problem::of_request(advice));
        }
        ["hrana", name, rest @ ..] => endpoint(rest).map(|endpoint| (*name, endpoint)),
        rest => endpoint(rest).map(|endpoint| (namespace.unwrap_or(DEFAULT_DATABASE), endpoint)),
    };
    found.ok_or_else(Problem::unknown_path)
}

pub(super) async fn serve(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &mut Forwardable,
) -> Response {
    let served = try_serve(http, context, request).await;
    served.unwrap_or_else(|problem| problem.response())
}

async fn try_serve(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &mut Forwardable,
) -> Result<Response, Problem> {
    let uri = request.parts.uri.clone();
    let namespace = namespace(&request.parts).cloned();
    let (database, endpoint) = parse_path(uri.path(), namespace.as_ref())?;
    match (endpoint, &request.parts.method) {
        (Endpoint::Version, &Method::GET) => return Ok(plain(StatusCode::OK, "")),
        (Endpoint::Pipeline | Endpoint::Cursor, &Method::POST) => {}
        (Endpoint::Version, _) => return Ok(method_not_allowed("GET")),
        _ => return Ok(method_not_allowed("POST")),
    }
    let (body, is_cursor) = (request.body.clone(), endpoint == Endpoint::Cursor);
    let is_large = body.len() > LARGE_BODY_BYTES;
    let parse = move || request::parse(&body, is_cursor);
    let parsed = if is_large {
        executor::unblock(parse).await?
    } else {
        parse()?
    };
    request.parts.extensions.insert(HasPosition);
    if !is_large && commits_nothing(&parsed) {
        request.parts.extensions.insert(CommitsNothing);
    }
    let key = request.parts.headers.get(IDEMPOTENCY_KEY);
    let stateless = Stateless::of(&parsed, key.is_some() || context.tag.is_some()).await;
    let id = match (key, &stateless) {
        (Some(key), Some(it)) if !it.only_selects() => {
            let mut form = b"hrana".to_vec();
            if let Some(rows_max) = context.parameters.rows_max() {
                form.extend(rows_max.to_le_bytes());
            }
            id_of_key(http, context, key, (database, &form[..]), request).await
        }
        (Some(_), None) => return Err(Problem::key_has_no_effect()),
        (_, Some(_)) => WriteId::Automatic,
        (None, None) => WriteId::None,
    };
    if stateless.is_none() && !context.is_forwarded {
        request.parts.extensions.insert(Attempts::random());
    }
    let call = Call {
        relayed: Attempt::of(&request.parts.headers).filter(|_| context.is_forwarded),
        http,
        context,
        database,
        is_cursor,
        stateless,
        parsed,
    };
    let attempt = async |tag| call.attempt(tag).await;
    let response = route(http, context, (database, id), request, attempt).await;
    let response = call.end_stream_if_lost(request, response).await;
    let mut response = response.inspect_err(|error| context.report_denial(http, error))?;
    if let Some(shard) = http.router.shard(database) {
        positions::add(&mut response, shard);
    }
    Ok(response)
}

/// Whether a request only reads, begins a transaction, or stays within one.
fn commits_nothing(parsed: &Parsed) -> bool {
    let statements = parsed.requests.iter().flat_map(|request| match request {
        Request::Execute(statement) | Request::Sequence(statement) => vec![statement],
        Request::Batch(steps) => steps.iter().map(|step| &step.stmt).collect(),
        _ => Vec::new(),
    });
    let begins = |sql: &str| is_one_of(first_keyword(sql), &["BEGIN"]) && !is_script(sql);
    // An id stands for one text only if a new stream has stored it once.
    let mut stored = HashMap::new();
    for request in &parsed.requests {
        if let Request::StoreSql(id, sql) = request
            && stored.insert(Some(*id), sql).is_some()
        {
            return false;
        }
    }
    stored.retain(|_, _| parsed.baton.is_none());
    let texts = statements.map(|at| at.sql.as_ref().or(stored.get(&at.sql_id).copied()));
    let baton = parsed.baton.as_ref().and_then(|text| text.parse().ok());
    let mut in_transaction = baton.is_some_and(|baton: Baton| baton.state == State::InTransaction);
    // Any number of steps can name one stored text, which is scanned only once.
    let mut known = HashMap::new();
    for text in texts {
        let Some(Sql(sql)) = text else {
            return false;
        };
        let scan = || {
            let only_reads = is_single_select(sql) || begins(sql);
            let is_inner = !only_reads && !is_script(sql) && !may_commit(sql, true);
            (only_reads, is_inner, is_inner && ends_transaction(sql))
        };
        let (only_reads, is_inner, rolls_back) =
            *known.entry(sql.as_ptr().addr()).or_insert_with(scan);
        if !(only_reads || is_inner && in_transaction) {
            return false;
        }
        in_transaction &= !rolls_back;
    }
    true
}

/// A request with a valid body.
struct Call<'a> {
    http: &'a Rc<Http>,
    context: &'a RequestContext,
    database: &'a str,
    is_cursor: bool,
    parsed: Parsed,
    stateless: Option<Stateless>,
    /// Set if another node has relayed it.
    relayed: Option<Attempt>,
}

impl Call<'_> {
    async fn attempt(&self, tag: Option<WriteTag>) -> Attempted<Response> {
        let Some(stateless) = &self.stateless else {
            return Box::pin(self.attempt_in_stream()).await;
        };
        let (context, (mut batch, results)) = (self.context, stateless.batch(self.parsed.bytes));
        batch.rows_max = context.parameters.rows_max();
        let (owner, level) = ((context.account, self.database), BatchLevel::Linearizable);
        let run = (self.http.batches).run(owner, &batch, level, tag, &context.has_created);
        let report = |error: &Error| context.report_denial(self.http, error);
        let answers = stateless
            .answers(&self.parsed.requests, run.await?, report)
            .await;
        let memory = (Arc::clone(&self.parsed.memory), results);
        Ok(output::pipeline(None, answers, memory))
    }

    async fn attempt_in_stream(&self) -> Attempted<Response> {
        let shard = self.http.router.shard(self.database);
        if !shard.is_some_and(|shard| shard.leadership().is_serving()) {
            return Err(Failure::NotExecuted);
        }
        let Parsed {
            baton,
            requests,
            memory,
            bytes,
        } = &self.parsed;
        let (users, account) = (self.http.node.shards.users(), self.context.account);
        if users.permissions(account, Some(self.database)) == Permissions::NONE {
            let refused = users.refused(account, Permissions::NONE, Some(self.database));
            return Err(Error::from(refused).into());
        }
        let closes = matches!(requests.last(), Some(Request::Close));
        let owner = (account, self.database);
        let (streams, baton) = (&self.http.shared.streams, baton.as_deref());
        let mut lease = match streams.lease(users, baton, owner, self.relayed, closes) {
            Ok(lease) => lease,
            Err(problem) => return Ok(problem.response()),
        };
        let execution = Execution::new(self.http, self.context, &mut lease.stream, *bytes);
        let (answers, results) = execution.run_all(requests).await?;
        let (baton, memory) = (lease.end(closes), (Arc::clone(memory), results));
        let mut response = if self.is_cursor {
            output::cursor(baton, answers, memory)
        } else {
            output::pipeline(baton, answers, memory)
        };
        undelivered::mark(&mut response, baton);
        Ok(response)
    }
}

/// Fuzz entry point for the parsers of paths, bodies and batons.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn parse_anything(bytes: &[u8]) {
    drop((request::parse(bytes, false), request::parse(bytes, true)));
    if let Ok(text) = std::str::from_utf8(bytes) {
        drop((parse_path(text, None), Attempt::parse(text)));
        if let Ok(baton) = text.parse::<Baton>() {
            assert_eq!(baton.to_string().parse().ok(), Some(baton));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_path_names_its_database_or_is_rejected() {
        let parsed = |path| parse_path(path, None).map_err(|problem| problem.response().status());
        assert_eq!(parsed("/v2/pipeline"), Ok(("main.db", Endpoint::Pipeline)));
        assert_eq!(parsed("/hrana/a//v3/cursor"), Ok(("a", Endpoint::Cursor)));
        assert_eq!(parsed("/hrana/v2/v3"), Ok(("v2", Endpoint::Version)));
        assert_eq!(parsed("/hrana/v2/pipeline"), Err(StatusCode::BAD_REQUEST));
        assert_eq!(parsed("/v2/cursor"), Err(StatusCode::NOT_FOUND));
    }

    const BODY: &str = r#"{"baton":"1-2-c","requests":[{"type":"batch","batch":{"steps":[
        {"stmt":{"sql":"SELECT ?","args":[{"type":"blob","base64":"AQ"}]}},
        {"condition":{"type":"not","cond":{"type":"ok","step":0}},"stmt":{"sql_id":1}}]}}]}"#;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn no_damaged_request_panics(at in 0..BODY.len(), cut in 0..9_usize, junk: Vec<u8>) {
            prop_assert!(request::parse(BODY.as_bytes(), false).is_ok());
            let mut body = BODY.as_bytes().to_vec();
            body.splice(at..BODY.len().min(at + cut), junk.iter().copied().take(2));
            parse_anything(&body);
            parse_anything(&body[at.min(10)..][..5]);
        }
    }
}
