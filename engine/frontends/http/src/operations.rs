//! Helpers for backups, loads and membership changes, whose failures never have the status 200.

use std::rc::Rc;

use ringlite_router::ShardClient;
use ringlite_session::machine::WriteId;
use ringlite_types::{Error, Result};
use ringlite_users::Permissions;
use rusqlite::ffi;

use super::Http;
use super::relay::Forwardable;
use super::requests::{RequestContext, error_response, route};
use super::responses::Response;

/// Checks a permission in a database, or in the cluster.
pub(super) fn authorize(
    http: &Http,
    context: &RequestContext,
    permissions: Permissions,
    database: Option<&str>,
) -> Result<()> {
    Ok(http
        .node
        .shards
        .users()
        .check(context.account, permissions, database)?)
}

/// Converts the result of an operation to a response.
pub(super) fn respond(http: &Http, context: &RequestContext, result: Result<Response>) -> Response {
    result.unwrap_or_else(|error| {
        context.report_denial(http, &error);
        error_response(&error)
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
    context: &RequestContext,
    database: &str,
    request: &Forwardable,
    attempt: impl AsyncFn() -> Result<Response>,
) -> Result<Response> {
    let attempt = async |_| Ok(attempt().await?);
    route(http, context, (database, WriteId::None), request, attempt).await
}
