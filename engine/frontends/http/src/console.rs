//! The web console: its files, and the endpoints that only it uses.

use std::rc::Rc;
use std::time::Duration;

use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_protocol::Principal;
use ringlite_protocol::status::{MemberStatus, NodeStatus};
use ringlite_runtime::executor;
use ringlite_types::Result;
use ringlite_users::{ANYBODY, Permissions};
use ringlite_wire::{Client, ClientError};
use serde_json::{Value, json};

use super::operations::{authorize, bad_request, respond};
use super::relay::Forwardable;
use super::requests::{RequestContext, json_response};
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
/// A cancellation is most needed on a node that is busy.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(15);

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
        (&Method::GET, "/console/statements") => statements(http, context).await,
        (&Method::POST, "/console/statements/cancel") => {
            return respond(http, context, cancel_statement(http, context).await);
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

/// This node's status, followed by those of the other members that respond to `request`.
async fn all_statuses(
    http: &Rc<Http>,
    own: &NodeStatus,
    request: fn(&mut Client) -> std::result::Result<NodeStatus, ClientError>,
) -> Vec<NodeStatus> {
    let probe = |member: &MemberStatus| {
        let (http, address) = (Rc::clone(http), member.address.clone());
        executor::spawn(
            async move { probes::request_at(&http, &address, PROBE_TIMEOUT, request).await },
        )
    };
    let others = own.first.members.iter().filter(|it| it.id != own.first.id);
    let mut all = vec![own.clone()];
    for probe in Vec::from_iter(others.map(probe)) {
        all.extend(probe.await.ok().flatten());
    }
    all
}

/// The leader's status if it responds, and otherwise this node's, with a probe of each member.
async fn status(http: &Rc<Http>, context: &RequestContext) -> Value {
    let (own, mut databases) = http.node.overview().await;
    let id = own.first.id;
    let all = all_statuses(http, &own, Client::node_status).await;
    let leaders =
        (all.iter()).filter(|it| it.first.is_serving_leader() && own.may_share_cluster(it));
    let mut status: NodeStatus = leaders
        .max_by_key(|it| it.first.term)
        .unwrap_or(&own)
        .clone();
    status.add_probes(&all);
    let shards = &http.node.shards;
    shards.restrict(&mut status, context.account);
    databases.retain(|it| {
        shards.users().permissions(context.account, Some(&it.name)) != Permissions::NONE
    });
    let databases = databases
        .iter()
        .map(|it| json!({"id": it.id, "name": it.name, "bytes": it.page_size * it.page_count}));
    json!({
        "node": {"id": id, "address": http.node.address},
        "version": env!("CARGO_PKG_VERSION"),
        "verdict": status.verdict(),
        "databases": Value::from_iter(databases),
        "status": status,
    })
}

/// The running statements and the statement totals of all members, and the members that have not
/// responded. It is null without the permission, since a browser may answer a 401 with its prompt.
async fn statements(http: &Rc<Http>, context: &RequestContext) -> Value {
    let permissions = http.node.shards.users().permissions(context.account, None);
    if !permissions.has(Permissions::OPERATE) {
        return Value::Null;
    }
    let (mut status, _) = http.node.overview().await;
    status.statement_totals = http.node.shards.report_statement_totals().await;
    status.add_probes(&all_statuses(http, &status, Client::node_status_with_totals).await);
    http.node.shards.restrict(&mut status, context.account);
    let is_missing = |it: &&MemberStatus| it.probe.is_none_or(|it| it.applied_index.is_none());
    let missing = status.first.members.iter().filter(is_missing);
    json!({
        "running": status.running_statements,
        "totals": status.statement_totals,
        "missing_nodes": Value::from_iter(missing.map(|it| it.id)),
    })
}

/// Cancels a statement or a lock holder, on whichever member has it.
async fn cancel_statement(http: &Rc<Http>, context: &RequestContext) -> Result<Response> {
    authorize(http, context, Permissions::OPERATE, None)?;
    let id = context.parameters.get("id").and_then(|id| id.parse().ok());
    let id: u64 = id.ok_or_else(|| bad_request("id must be the number of a statement"))?;
    let mut is_cancelled = http.node.shards.cancel_statement(id).await;
    for address in http.node.shards.members().iter() {
        if !is_cancelled && **address != *http.node.address {
            let cancel = move |node: &mut Client| node.stop_statement(id);
            let response = probes::request_at(http, address, CANCEL_TIMEOUT, cancel).await;
            is_cancelled = response == Ok(Some(true));
        }
    }
    if is_cancelled {
        Ok(plain(StatusCode::OK, ""))
    } else {
        Err(bad_request(
            "the statement has ended, or its node does not respond",
        ))
    }
}
