//! Keeps a browser's `EventSource` alive while the cluster is unavailable.
//!
//! By the HTML standard it reconnects when a stream ends, but gives up after any status but 200.

use http_body_util::BodyExt as _;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, header};

use super::super::Http;
use super::super::responses::{Response, build_response};

pub(super) const CONTENT_TYPE: &str = "text/event-stream";

/// Whether a request looks like that of an `EventSource`.
pub(in super::super) fn is_event_source(request: &Parts) -> bool {
    let accepted = request.headers.get(header::ACCEPT);
    request.method == Method::GET
        && request.uri.path() == "/db/changes"
        && accepted.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(CONTENT_TYPE.as_bytes()))
}

/// Replaces a temporary rejection with an empty stream, whose comment has the reason.
pub(in super::super) async fn invite_retry(http: &Http, response: Response) -> Response {
    let is_temporary = match response.status() {
        StatusCode::SERVICE_UNAVAILABLE => true,
        // A node that is starting does not know the host names of the members yet.
        StatusCode::FORBIDDEN => http.node.shards.members().is_empty(),
        _ => false,
    };
    if !is_temporary {
        return response;
    }
    let reason = response.into_body().collect().await.unwrap_or_default();
    let reason = String::from_utf8_lossy(&reason.to_bytes()).replace(['\r', '\n'], " ");
    // A blank line would make some clients forget their last event id.
    let body = format!("retry: 1000\n: {}\n", reason.trim());
    let mut response = build_response(StatusCode::OK, CONTENT_TYPE, body);
    super::forbid_caching(&mut response);
    response
}
