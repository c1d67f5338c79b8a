//! The web console: its files, and the endpoints that only it uses.

use std::rc::Rc;
use std::time::Duration;

use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_node::executor;
use ringlite_node::status::{MemberStatus, NodeStatus};
use ringlite_node::users::{ANYBODY, Rights};
use ringlite_node::wire::Principal;
use ringlite_replica::Result;
use ringlite_replica::request::{Admin, Request};
use serde_json::{Value, json};

use super::operations::{at_leader, authorize, leading_shard, respond};
use super::relay::Forwardable;
use super::requests::{RequestContext, database_of, json_response};
use super::responses::{Response, build_response, plain};
use super::{Http, probes};

/// The name, the content type and the content of each file in `console/`.
const FILES: &[(&str, &str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console_files.rs"));

/// The page loads only its own files, cannot be framed, and cannot turn text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";

/// It tells the page whether to ask for a password, so it needs none itself.
pub(super) const SESSION_PATH: &str = "/console/session";
/// Less than the interval at which the page polls.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// A file of the console. The files contain no data, so anyone may load them.
pub(super) fn file(http: &Http, request: &Parts) -> Option<Response> {
    let name = match request.uri.path() {
        "/" | "/console" | "/console/" => "index.html",
        path => path.strip_prefix("/console/")?,
    };
    let is_read = matches!(request.method, Method::GET | Method::HEAD);
    let mut files = FILES
        .iter()
        .filter(|_| is_read && !http.node.http_access.hides_console);
    let (_, kind, content) = files.find(|(known, ..)| *known == name)?;
    let mut response = build_response(StatusCode::OK, kind, *content);
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY.as_str(), POLICY),
        (header::X_FRAME_OPTIONS.as_str(), "DENY"),
        (header::REFERRER_POLICY.as_str(), "no-referrer"),
        (header::CACHE_CONTROL.as_str(), "no-cache"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    Some(response)
}

pub(super) fn has_path(http: &Http, path: &str) -> bool {
    path.starts_with("/console/") && !http.node.http_access.hides_console
}

pub(super) async fn serve(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &Forwardable,
) -> Response {
    let json = match (&request.parts.method, request.parts.uri.path()) {
        (&Method::GET, "/console/status") => status(http, context).await,
        (&Method::POST, "/console/cancel") => {
            return respond(http, context, cancel(http, context, request).await);
        }
        _ => return plain(StatusCode::NOT_FOUND, ""),
    };
    json_response(&context.parameters, json.to_string())
}

/// Who is logged in, or why the login has failed. The status is always 200, since a browser would
/// answer a 401 with its own prompt.
pub(super) fn session(http: &Http, login: std::result::Result<&Principal, &str>) -> Response {
    let users = http.node.shards.users();
    let user = login
        .ok()
        .filter(|it| users.has_any() && users.check_known(users.account(it)).is_ok());
    let user = user.and_then(|principal| match principal {
        Principal::User { name, .. } | Principal::Certificate { name } => Some(name.as_str()),
        Principal::Stranger => Some(ANYBODY),
        _ => None,
    });
    let json = json!({"has_users": !users.is_open(), "user": user, "error": login.err()});
    build_response(StatusCode::OK, super::responses::JSON, json.to_string())
}

/// The leader's status if it responds, and otherwise this node's, with a probe of each member.
async fn status(http: &Rc<Http>, context: &RequestContext) -> Value {
    let (own, mut databases) = http.node.overview().await;
    let id = own.first.id;
    let probe = |member: &MemberStatus| {
        let (http, address) = (Rc::clone(http), member.address.clone());
        executor::spawn(async move { probes::status_at(&http, &address, PROBE_TIMEOUT).await })
    };
    let others = own.first.members.iter().filter(|member| member.id != id);
    let mut all = vec![own.clone()];
    for probe in Vec::from_iter(others.map(probe)) {
        all.extend(probe.await.ok().flatten());
    }
    let leaders = all.iter().filter(|status| status.first.is_serving_leader());
    let mut status: NodeStatus = leaders
        .max_by_key(|it| it.first.term)
        .unwrap_or(&own)
        .clone();
    status.add_probes(&all);
    let shards = &http.node.shards;
    shards.restrict(&mut status, context.account);
    databases.retain(|it| shards.users().rights(context.account, Some(&it.name)) != Rights::NONE);
    let databases = databases
        .iter()
        .map(|it| json!({"name": it.name, "bytes": it.page_size * it.page_count}));
    json!({
        "node": {"id": id, "address": http.node.address},
        "version": env!("CARGO_PKG_VERSION"),
        "verdict": status.verdict(),
        "databases": Value::from_iter(databases),
        "status": status,
    })
}

/// Cancels the write transaction of a database, as `ringlite cluster cancel` does.
async fn cancel(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &Forwardable,
) -> Result<Response> {
    let database = database_of(&context.parameters);
    authorize(http, context, Rights::OPERATE, Some(database))?;
    let attempt = async || {
        leading_shard(http, database)?;
        let (session, name) = (
            http.batches.dedicated(context.account, database)?,
            database.into(),
        );
        session.send(Request::Admin(Admin::Stop { name })).await?;
        Ok(plain(StatusCode::OK, ""))
    };
    at_leader(http, context, database, request, attempt).await
}
