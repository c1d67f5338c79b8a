//! Dispatches requests to the endpoints by path and method.

use std::rc::Rc;
use std::sync::Arc;

use hyper::{Method, StatusCode};
use ringlite_router::ShardClient;
use ringlite_types::BatchUse;
use serde_json::{Value, json};

use super::relay::{Forwardable, NO_LEADER};
use super::request_body::RequestBody;
use super::requests::{BACKUP_PATH, RequestContext, database_of, json_response};
use super::responses::{Response, build_response, method_not_allowed, plain};
use super::uploads::{self, Endpoint};
use super::{
    Http, backups, changes, cluster, hrana, membership, metrics, openapi, operations, positions,
    queries, readiness,
};

/// The content type of the Prometheus text format.
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether a path is a health check, which supervisors may call without authentication.
pub(super) fn is_health_check(path: &str) -> bool {
    ["/livez", "/readyz"].contains(&path)
}

/// What the statements may do, if the path is that of one of rqlite's SQL endpoints.
pub(super) fn usage_of(path: &str) -> Option<BatchUse> {
    let usages = [
        ("/db/execute", BatchUse::Execute),
        ("/db/query", BatchUse::Query),
        ("/db/request", BatchUse::Both),
    ];
    let mut usages = usages.into_iter();
    usages.find_map(|(prefix, usage)| path.starts_with(prefix).then_some(usage))
}

/// Serves a request whose body has not been read yet.
pub(super) async fn serve(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &mut Forwardable,
    body: &mut RequestBody,
) -> Response {
    let path = request.parts.uri.path();
    if request.parts.method == Method::POST && (path.starts_with("/db/load") || path == "/boot") {
        let endpoint = match path {
            "/boot" => Endpoint::Boot,
            _ => Endpoint::Load,
        };
        let parts = request.parts.clone();
        let loaded = Box::pin(uploads::load(http, context, endpoint, parts, body)).await;
        let response = operations::respond(http, context, loaded);
        return with_position(
            response,
            http.router.shard(database_of(&context.parameters)),
        );
    }
    if !is_health_check(path) {
        request.body = match body.read_all().await {
            Ok(body) => body,
            Err(rejection) => return rejection,
        };
    }
    serve_whole(http, context, request).await
}

/// Serves a request whose body is in memory. It needs no connection, but must be on the executor
/// that [`placement::executor_for`](super::placement::executor_for) names, or on the HTTP thread.
pub(super) async fn serve_whole(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &mut Forwardable,
) -> Response {
    let path = request.parts.uri.path();
    if let Some(usage) = usage_of(path) {
        let parameters = &context.parameters;
        let is_pending =
            usage == BatchUse::Execute && parameters.has("queue") && !parameters.has("wait");
        let database = (usage != BatchUse::Query && !is_pending).then(|| database_of(parameters));
        let response = queries::run(http, context, usage, request).await;
        // The cluster may form while the request waits, so the shard is looked up afterwards.
        return with_position(response, database.and_then(|name| http.router.shard(name)));
    }
    // The others are boxed, so that the future of a request that runs statements stays small.
    if hrana::has_path(path) {
        return Box::pin(hrana::serve(http, context, request)).await;
    }
    if path.starts_with("/db/sql") {
        return Box::pin(queries::unchanged(context, request)).await;
    }
    #[cfg(feature = "console")]
    if super::console::has_path(http, path) {
        return Box::pin(super::console::serve(http, context, request)).await;
    }
    Box::pin(serve_other(http, context, request)).await
}

fn with_position(mut response: Response, shard: Option<&Arc<ShardClient>>) -> Response {
    if let Some(shard) = shard {
        positions::add(&mut response, shard);
    }
    response
}

/// Serves the endpoints that run no SQL statements.
async fn serve_other(http: &Rc<Http>, context: &RequestContext, request: &Forwardable) -> Response {
    let path = request.parts.uri.path();
    let prefixes = [
        "/remove",
        "/readyz",
        "/nodes",
        "/status",
        "/db/load",
        BACKUP_PATH,
    ];
    let exact_paths = [
        "/db/changes",
        "/db/watch",
        "/leader",
        "/livez",
        "/metrics",
        "/boot",
        "/snapshot",
        "/debug/vars",
        "/openapi.json",
    ];
    let prefixed = prefixes.into_iter().find(|prefix| path.starts_with(prefix));
    let Some(endpoint) = prefixed.or_else(|| exact_paths.into_iter().find(|exact| *exact == path))
    else {
        return plain(StatusCode::NOT_FOUND, "");
    };
    let respond = |result| operations::respond(http, context, result);
    let json = match (&request.parts.method, endpoint) {
        (&Method::GET, BACKUP_PATH) => {
            return respond(backups::backup(http, context, request).await);
        }
        (&Method::GET, "/db/changes") => {
            return respond(changes::stream(http, context, &request.parts.headers).await);
        }
        (&Method::GET, "/db/watch") => return respond(changes::watch(http, context).await),
        (&Method::DELETE, "/remove") => {
            return respond(membership::remove(http, context, request).await);
        }
        (&Method::POST, "/leader") => {
            return respond(membership::step_down(http, context, request).await);
        }
        // Log compaction is automatic.
        (&Method::POST, "/snapshot") => return plain(StatusCode::NO_CONTENT, ""),
        // OPTIONS gets here only for health checks.
        (&Method::GET | &Method::HEAD | &Method::OPTIONS, endpoint) => match endpoint {
            "/livez" => return plain(StatusCode::OK, "ok"),
            "/openapi.json" => return openapi::describe(),
            "/metrics" => {
                let text = metrics::read(http, context.account).await.to_text();
                return build_response(StatusCode::OK, PROMETHEUS_TEXT, text);
            }
            "/debug/vars" => Some(variables(http, context).await),
            "/readyz" => return readiness::ready(http, &context.parameters).await,
            "/leader" => cluster::leader(http, &context.parameters).await,
            "/nodes" => Some(cluster::nodes(http, &context.parameters).await),
            "/status" => Some(cluster::status(http, context.account, &context.parameters).await),
            _ => return wrong_method(endpoint),
        },
        _ => return wrong_method(endpoint),
    };
    match json {
        Some(json) => json_response(&context.parameters, json.to_string()),
        None => plain(StatusCode::SERVICE_UNAVAILABLE, NO_LEADER),
    }
}

/// The rejection of a method that an endpoint of [`serve_other`] lacks.
fn wrong_method(endpoint: &str) -> Response {
    method_not_allowed(match endpoint {
        "/db/load" | "/boot" | "/snapshot" => "POST",
        "/remove" => "DELETE",
        "/leader" => "GET, HEAD, POST",
        BACKUP_PATH | "/db/changes" | "/db/watch" => "GET",
        _ => "GET, HEAD",
    })
}

/// `/debug/vars`: all metrics by name, or the one that `key` selects.
async fn variables(http: &Http, context: &RequestContext) -> Value {
    let all = metrics::read(http, context.account).await.to_json();
    match context.parameters.get("key") {
        Some(key) => json!({key: all.get(key)}),
        None => all,
    }
}
