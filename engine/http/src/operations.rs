//! Helpers for backups, loads and membership changes, whose failures never have the status 200.

use std::rc::Rc;

use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::{StatusCode, header};
use ringlite_node::users::Rights;
use ringlite_replica::{Error, Result};
use ringlite_session::{ShardClient, WriteId};
use rusqlite::ffi;
use serde_json::Value;

use super::Http;
use super::bodies::Leaving;
use super::relay::Forwardable;
use super::replies::{Answer, JSON};
use super::requests::{Asked, failed, route};

/// Checks a permission in a database, or in the cluster.
pub(super) fn authorize(
    http: &Http,
    asked: &Asked,
    rights: Rights,
    database: Option<&str>,
) -> Result<()> {
    Ok(http
        .node
        .shards
        .users()
        .check(asked.account, rights, database)?)
}

/// Converts the result of an operation to a response.
pub(super) fn respond(http: &Http, asked: &Asked, result: Result<Answer>) -> Answer {
    result.unwrap_or_else(|error| {
        asked.report_denial(http, &error);
        failed(&error)
    })
}

/// A client error.
pub(super) fn bad_request(what: impl Into<String>) -> Error {
    Error::misuse(ffi::SQLITE_MISUSE, what.into())
}

/// A server error.
pub(super) fn internal(code: i32, message: impl Into<String>) -> Error {
    let message = message.into();
    Error::Sqlite { code, message }
}

/// The shard of a database, if this node leads it.
pub(super) fn leading_shard<'a>(http: &'a Http, database: &str) -> Result<&'a ShardClient> {
    let shard = http.router.shard(database).map(AsRef::as_ref);
    let shard = shard.filter(|shard| shard.leadership().is_serving());
    shard.ok_or(Error::NotLeader { leader: None })
}

/// Runs an operation without SQL statements here if this node leads, else at the leader.
pub(super) async fn at_leader(
    http: &Rc<Http>,
    asked: &Asked,
    database: &str,
    request: &Forwardable,
    attempt: impl AsyncFn() -> Result<Answer>,
) -> Result<Answer> {
    let attempt = async |_| Ok(attempt().await?);
    let answer = route(http, asked, (database, WriteId::None), request, attempt).await?;
    let is_json = answer
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind == JSON);
    if answer.status() != StatusCode::OK || !is_json || answer.body().is_end_stream() {
        return Ok(answer);
    }
    // A leader of an older version reports a failure as a result with the status 200.
    let (head, body) = answer.into_parts();
    let body = body
        .collect()
        .await
        .map_err(|_| Error::OutcomeUnknown)?
        .to_bytes();
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    match json["results"][0]["error"].as_str() {
        Some(error) => Err(internal(ffi::SQLITE_ERROR, error)),
        None => Ok(Answer::from_parts(head, Leaving(body).boxed_unsync())),
    }
}
