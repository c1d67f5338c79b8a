//! Which path does what.

use std::rc::Rc;

use hyper::body::Bytes;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_replica::request::BatchUse;
use serde_json::{Value, json};

use super::parameters::Parameters;
use super::replies::{Answer, answer, plain};
use super::requests::{Asked, COPIES, Forwardable, told};
use super::{Http, cluster, copies, metrics, queries};

/// What Prometheus reads.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether a path is for those too who are no users, as the tools that look after processes.
pub(super) fn is_open_to_all(path: &str) -> bool {
    ["/livez", "/readyz"].contains(&path)
}

pub(super) async fn serve(http: &Rc<Http>, asked: Asked, parts: Parts, body: Bytes) -> Answer {
    let path = parts.uri.path().to_owned();
    let is = |prefix: &str| path.starts_with(prefix);
    let usage = [
        ("/db/execute", BatchUse::Execute),
        ("/db/query", BatchUse::Query),
        ("/db/request", BatchUse::Both),
    ];
    if let Some((_, usage)) = usage.iter().find(|(prefix, _)| is(prefix)) {
        return queries::run(http, asked, *usage, parts, body).await;
    }
    if is("/db/sql") {
        return queries::unchanged(http, &asked, &parts, &body);
    }
    // In a box, so that requests that run statements have no room for it.
    Box::pin(serve_other(http, asked, &path, Forwardable { parts, body })).await
}

/// Serves what runs no statements.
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
    let json = match (&request.parts.method, place) {
        (&Method::GET, COPIES) => return copies::backup(http, &asked, &request).await,
        (&Method::POST, "/db/load") => return copies::load(http, &asked, &request).await,
        (&Method::POST, "/boot") => return copies::boot(http, &asked, &request).await,
        (&Method::DELETE, "/remove") => return cluster::remove(http, &asked, &request).await,
        (&Method::POST, "/leader") => return cluster::step_down(http, &asked, &request).await,
        // The log is cut by itself.
        (&Method::POST, "/snapshot") => return plain(StatusCode::NO_CONTENT, ""),
        (&Method::GET | &Method::HEAD, place) => match place {
            "/livez" => return plain(StatusCode::OK, "ok"),
            "/metrics" => {
                let text = metrics::read(http).await.to_text();
                return answer(StatusCode::OK, METRICS, text);
            }
            "/debug/vars" => Some(variables(http, &asked.parameters).await),
            "/readyz" => return cluster::ready(http, &asked.parameters).await,
            "/leader" => cluster::leader(http).await,
            "/nodes" => Some(cluster::nodes(http, &asked.parameters).await),
            "/status" => Some(cluster::status(http, &asked.parameters).await),
            _ => return plain(StatusCode::METHOD_NOT_ALLOWED, ""),
        },
        _ => return plain(StatusCode::METHOD_NOT_ALLOWED, ""),
    };
    match json {
        Some(json) => told(http, &asked.parameters, json.to_string()),
        None => plain(StatusCode::SERVICE_UNAVAILABLE, "leader not found"),
    }
}

/// The metrics by their names, or one of them.
async fn variables(http: &Http, parameters: &Parameters) -> Value {
    let all = metrics::read(http).await.to_json();
    match parameters.get("key") {
        Some(key) => json!({key: all.get(key)}),
        None => all,
    }
}
