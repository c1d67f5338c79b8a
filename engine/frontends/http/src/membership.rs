//! `DELETE /remove` and `POST /leader`: removing a member and transferring leadership.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use ringlite_replica::Status;
use ringlite_replica::request::{MemberRequest, Request};
use ringlite_runtime::executor;
use ringlite_types::{Error, NodeId, Result};
use ringlite_users::Permissions;
use rusqlite::ffi;
use serde_json::{Map, Value};

use super::Http;
use super::operations::{at_leader, authorize, bad_request, internal, leading_shard};
use super::relay::Forwardable;
use super::requests::{POLL_INTERVAL, RequestContext};
use super::responses::{Response, plain};

/// The timeout for a new leader to be known.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(10);

/// Removes the member that the body names. As in rqlite, an id that no member has is a success, so
/// that the request can be retried.
pub(super) async fn remove(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &Forwardable,
) -> Result<Response> {
    authorize(http, context, Permissions::OPERATE, None)?;
    let id = id_in(&request.body)?.ok_or_else(invalid_body)?;
    let Ok(id) = id.parse().map(NodeId) else {
        return Ok(plain(StatusCode::OK, ""));
    };
    let database = first_database(http);
    let attempt = async || {
        leading_shard(http, &database)?;
        match change(http, context, &database, MemberRequest::Remove { id }).await {
            Err(Error::Misuse { .. }) if !member_ids(http).await?.contains(&id) => {}
            removed => removed?,
        }
        http.node.shards.wait_until_aligned().await?;
        Ok(plain(StatusCode::OK, ""))
    };
    at_leader(http, context, &database, request, attempt).await
}

/// Transfers leadership, to the member that the body names if it names one.
pub(super) async fn step_down(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &Forwardable,
) -> Result<Response> {
    authorize(http, context, Permissions::OPERATE, None)?;
    let unknown =
        |id: &dyn std::fmt::Display| bad_request(format!("no member has the id {id:.40}"));
    let to = id_in(&request.body)?.map(|id| id.parse().map(NodeId).map_err(|_| unknown(&id)));
    let to = to.transpose()?;
    let database = first_database(http);
    let leader = || Some(http.router.shard(&database)?.leadership().leader()?.id);
    let previous = Cell::new(None);
    let attempt = async || {
        previous.set(leader());
        leading_shard(http, &database)?;
        if let Some(id) = to
            && !member_ids(http).await?.contains(&id)
        {
            return Err(unknown(&id.0));
        }
        change(http, context, &database, MemberRequest::Transfer { to }).await?;
        Ok(plain(StatusCode::OK, ""))
    };
    match at_leader(http, context, &database, request, attempt).await {
        Ok(response) if context.is_forwarded || response.status() != StatusCode::OK => {
            return Ok(response);
        }
        // Leadership may also have been lost for another reason. The next leader shows the outcome.
        Ok(_) | Err(Error::OutcomeUnknown) => {}
        Err(error) => return Err(error),
    }
    let deadline = Instant::now() + SETTLE_TIME_MAX;
    let message = loop {
        match leader().filter(|now| Some(*now) != previous.get()) {
            Some(now) if to.is_none_or(|to| to == now) => return Ok(plain(StatusCode::OK, "")),
            Some(now) => break format!("leadership moved to node {} instead", now.0),
            None if Instant::now() >= deadline => break "no other node has become leader".into(),
            None => executor::sleep(POLL_INTERVAL).await,
        }
    };
    Err(internal(ffi::SQLITE_ERROR, message))
}

/// The id of `{"id": "2"}`. `None` if the body, the object or the id is empty.
fn id_in(body: &[u8]) -> Result<Option<String>> {
    if body.trim_ascii().is_empty() {
        return Ok(None);
    }
    let mut fields: Map<_, _> = serde_json::from_slice(body).map_err(|_| invalid_body())?;
    match (fields.remove("id"), fields.is_empty()) {
        (None, true) => Ok(None),
        (Some(Value::String(id)), true) => Ok(Some(id).filter(|id| !id.is_empty())),
        (Some(Value::Number(id)), true) if id.is_u64() => Ok(Some(id.to_string())),
        _ => Err(invalid_body()),
    }
}

fn invalid_body() -> Error {
    bad_request("the body must be {\"id\":\"...\"}")
}

async fn change(
    http: &Http,
    context: &RequestContext,
    database: &str,
    wanted: MemberRequest,
) -> Result<()> {
    let session = http.batches.dedicated(context.account, database)?;
    session.send(Request::Members(wanted)).await.map(drop)
}

async fn first_status(http: &Http) -> Result<Status> {
    let first = http.router.shards().first().ok_or(Error::Stopped)?;
    first.status().await
}

async fn member_ids(http: &Http) -> Result<Vec<NodeId>> {
    let status = first_status(http).await?;
    Ok(status.members.iter().map(|at| at.member.id).collect())
}

/// A database name that maps to the first shard, which manages membership.
fn first_database(http: &Http) -> String {
    let shards = http.node.shards.all().map_or(1, |all| all.len() as u32);
    let mut names = (0..).map(|number: u32| number.to_string());
    let found = names.find(|name| ringlite_types::shard_of(name, shards) == 0);
    found.unwrap_or_default()
}
