//! Dispatches requests to the endpoints by path and method.

use std::rc::Rc;

use hyper::body::Bytes;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_replica::request::BatchUse;
use serde_json::{Value, json};

use super::relay::Forwardable;
use super::replies::{Answer, answer, plain};
use super::request_body::RequestBody;
use super::requests::{Asked, COPIES, told};
use super::uploads::{self, Endpoint};
use super::{Http, backups, cluster, membership, metrics, operations, queries, readiness};

/// The content type of the Prometheus text format.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether a path is a health check, which supervisors may call without authentication.
pub(super) fn is_open_to_all(path: &str) -> bool {
    ["/livez", "/readyz"].contains(&path)
}

pub(super) async fn serve(
    http: &Rc<Http>,
    asked: Asked,
    parts: Parts,
    body: &mut RequestBody,
) -> Answer {
    let path = parts.uri.path().to_owned();
    let is = |prefix: &str| path.starts_with(prefix);
    if parts.method == Method::POST && (is("/db/load") || path == "/boot") {
        let endpoint = if is("/boot") {
            Endpoint::Boot
        } else {
            Endpoint::Load
        };
        let loaded = Box::pin(uploads::load(http, &asked, endpoint, parts, body)).await;
        return operations::respond(http, &asked, loaded);
    }
    let body = match is_open_to_all(&path) {
        true => Bytes::new(),
        false => match body.read_all().await {
            Ok(body) => body,
            Err(rejection) => return rejection,
        },
    };
    let usage = [
        ("/db/execute", BatchUse::Execute),
        ("/db/query", BatchUse::Query),
        ("/db/request", BatchUse::Both),
    ];
    if let Some((_, usage)) = usage.iter().find(|(prefix, _)| is(prefix)) {
        return queries::run(http, asked, *usage, parts, body).await;
    }
    if is("/db/sql") {
        return Box::pin(queries::unchanged(&asked, &Forwardable { parts, body })).await;
    }
    // Boxed, so that the future of a request that runs statements stays small.
    Box::pin(serve_other(http, asked, &path, Forwardable { parts, body })).await
}

/// Serves the endpoints that run no SQL statements.
async fn serve_other(http: &Rc<Http>, asked: Asked, path: &str, request: Forwardable) -> Answer {
    let begins = [
        "/remove", "/readyz", "/nodes", "/status", "/db/load", COPIES,
    ];
    let is_whole = [
        "/leader",
        "/livez",
        "/metrics",
        "/boot",
        "/snapshot",
        "/debug/vars",
    ];
    let begun = begins.into_iter().find(|prefix| path.starts_with(prefix));
    let Some(place) = begun.or_else(|| is_whole.into_iter().find(|whole| *whole == path)) else {
        return plain(StatusCode::NOT_FOUND, "");
    };
    let respond = |result| operations::respond(http, &asked, result);
    let json = match (&request.parts.method, place) {
        (&Method::GET, COPIES) => return respond(backups::backup(http, &asked, &request).await),
        (&Method::DELETE, "/remove") => {
            return respond(membership::remove(http, &asked, &request).await);
        }
        (&Method::POST, "/leader") => {
            return respond(membership::step_down(http, &asked, &request).await);
        }
        // Log compaction is automatic.
        (&Method::POST, "/snapshot") => return plain(StatusCode::NO_CONTENT, ""),
        (&Method::GET | &Method::HEAD, place) => match place {
            "/livez" => return plain(StatusCode::OK, "ok"),
            "/metrics" => {
                let text = metrics::read(http, asked.account).await.to_text();
                return answer(StatusCode::OK, METRICS, text);
            }
            "/debug/vars" => Some(variables(http, &asked).await),
            "/readyz" => return readiness::ready(http, &asked.parameters).await,
            "/leader" => cluster::leader(http).await,
            "/nodes" => Some(cluster::nodes(http, &asked.parameters).await),
            "/status" => Some(cluster::status(http, &asked.parameters).await),
            _ => return plain(StatusCode::METHOD_NOT_ALLOWED, ""),
        },
        _ => return plain(StatusCode::METHOD_NOT_ALLOWED, ""),
    };
    match json {
        Some(json) => told(&asked.parameters, json.to_string()),
        None => plain(StatusCode::SERVICE_UNAVAILABLE, "leader not found"),
    }
}

/// `/debug/vars`: all metrics by name, or the one that `key` selects.
async fn variables(http: &Http, asked: &Asked) -> Value {
    let all = metrics::read(http, asked.account).await.to_json();
    match asked.parameters.get("key") {
        Some(key) => json!({key: all.get(key)}),
        None => all,
    }
}
