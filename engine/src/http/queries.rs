//! The endpoints that run SQL statements.

use std::rc::Rc;
use std::time::Instant;

use hyper::body::Bytes;
use hyper::header;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_replica::request::{Batch, BatchUse};
use serde_json::json;

use super::answers::{self, Form};
use super::parameters::Level;
use super::replies::{Answer, plain};
use super::requests::{Asked, Forwardable, at_leader, database_of, told};
use super::{Http, cluster, queues, statements};
use crate::executor;

/// It takes a while to read the statements of a longer body.
const LARGE_BODY_BYTES: usize = 256 << 10;

/// Statements as they run, which is as they come.
pub(super) fn unchanged(http: &Http, asked: &Asked, parts: &Parts, body: &[u8]) -> Answer {
    let read = match (&parts.method, asked.parameters.get("q")) {
        (&Method::GET, Some(sql)) => Ok(statements::text(sql)),
        (&Method::GET, None) => Err("query not specified".into()),
        (&Method::POST, _) => statements::read(body),
        _ => return plain(StatusCode::METHOD_NOT_ALLOWED, ""),
    };
    let told = |sql: &str| json!({"original": sql, "rewritten": sql});
    match read {
        Ok(read) => {
            let results: Vec<_> = read.iter().map(|at| told(&at.sql)).collect();
            let json = json!({"results": results}).to_string();
            self::told(http, &asked.parameters, json)
        }
        Err(error) => plain(StatusCode::BAD_REQUEST, error),
    }
}

/// Runs the statements of a request.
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
    let parameters = &asked.parameters;
    let kind = parts.headers.get(header::CONTENT_TYPE);
    let is_text = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    let queues = usage == BatchUse::Execute && parameters.has("queue");
    let read = match parameters.get("q").filter(|_| is_get) {
        Some(sql) => Ok(statements::text(sql)),
        None if is_get => Ok([].into()),
        None if is_text && usage != BatchUse::Both => match std::str::from_utf8(&body) {
            Ok(sql) => Ok(statements::text(sql)),
            Err(_) => Err("the text is no UTF-8".into()),
        },
        // All writes before it are done, too.
        None if queues && parameters.has("wait") && &*body == b"[]" => Ok([].into()),
        // Others wait for this thread.
        None if body.len() > LARGE_BODY_BYTES => {
            let body = body.clone();
            executor::unblock(move || statements::read(&body)).await
        }
        None => statements::read(&body),
    };
    let statements = match read {
        Ok(statements) => statements,
        Err(error) => return plain(StatusCode::BAD_REQUEST, error),
    };
    let batch = Batch {
        is_transaction: parameters.has("transaction"),
        names_tables: parameters.has("qualify_columns"),
        time_max: parameters.time_max(),
        ..Batch::new(statements, usage)
    };
    let request = Forwardable { parts, body };
    match queues {
        true => Box::pin(queues::queue(http, asked, batch, request)).await,
        false => run_batch(http, &asked, batch, &request).await,
    }
}

/// Runs statements here or at the leader.
async fn run_batch(http: &Rc<Http>, asked: &Asked, batch: Batch, request: &Forwardable) -> Answer {
    let parameters = &asked.parameters;
    let (begun, form) = (Instant::now(), Form::of(parameters));
    let (account, database) = (asked.account, database_of(parameters));
    let level = match parameters.level(batch.usage) {
        Level::OfRole if cluster::is_voter(http).await => Level::Leader,
        Level::OfRole => Level::Local { freshness: None },
        level => level,
    };
    let attempt = async || {
        let batch = batch.clone();
        let writes = batch.usage != BatchUse::Query;
        let answers = match level {
            _ if batch.statements.is_empty() => Vec::new(),
            Level::Local { freshness } => {
                let sessions = &http.sessions;
                sessions.read(account, database, batch, freshness).await?
            }
            _ => http.sessions.run(account, database, batch).await?,
        };
        // Others wait for this thread.
        let results = match answers::are_large(&answers) {
            true => executor::unblock(move || answers::results(&answers, form)).await,
            false => answers::results(&answers, form),
        };
        let mut json = format!("{{\"results\":{results}");
        if parameters.has("timings") {
            let time = begun.elapsed().as_secs_f64();
            json.push_str(&format!(",\"time\":{time}"));
        }
        if writes && parameters.has("raft_index") {
            let status = cluster::status_of(http, database).await;
            let index = status.map_or(0, |status| status.commit.0);
            json.push_str(&format!(",\"raft_index\":{index}"));
        }
        json.push('}');
        Ok(told(http, parameters, json))
    };
    at_leader(http, asked, database, request, attempt).await
}
