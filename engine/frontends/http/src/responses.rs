//! Response types and constructors.

use std::io;

use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{self, HeaderMap, HeaderValue};

use super::bodies::SlicedBody;

pub(super) const JSON: &str = "application/json; charset=utf-8";
/// The headers of a typical response, including those that every response gets later.
const HEADERS_EXPECTED: usize = 9;

/// A response body, which may be streamed.
pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;
pub(super) type Response = hyper::Response<Body>;

/// A plain-text response.
pub(super) fn plain(status: StatusCode, text: impl Into<String>) -> Response {
    let mut text = text.into();
    if !text.is_empty() && status != StatusCode::OK {
        text.push('\n');
    }
    build_response(status, "text/plain; charset=utf-8", text)
}

/// The response to a wrong method, with the methods that the endpoint has.
pub(super) fn method_not_allowed(allowed: &'static str) -> Response {
    let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "");
    let allowed = HeaderValue::from_static(allowed);
    response.headers_mut().insert(header::ALLOW, allowed);
    response
}

/// A response with the given content type.
pub(super) fn build_response(
    status: StatusCode,
    kind: &'static str,
    body: impl Into<Bytes>,
) -> Response {
    let mut response = Response::new(SlicedBody(body.into()).boxed_unsync());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    *headers = HeaderMap::with_capacity(HEADERS_EXPECTED);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    // Prevents browsers from interpreting stored data as a web page.
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        const { HeaderValue::from_static("nosniff") },
    );
    response
}
