//! `GET /openapi.json`: the description of this API. `tests/openapi/run` checks it against nodes.

use std::sync::LazyLock;

use hyper::StatusCode;
use serde_json::Value;

use super::responses::{JSON, Response, build_response};

/// The three files in `openapi/` as one document, with the version of this build.
static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
    let parse = |text| serde_json::from_str::<Value>(text).expect("the files in openapi/ are JSON");
    let mut document = parse(include_str!("../openapi/root.json"));
    document["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    document["paths"] = parse(include_str!("../openapi/paths.json"));
    document["components"]["schemas"] = parse(include_str!("../openapi/schemas.json"));
    format!("{document:#}\n")
});

pub(super) fn describe() -> Response {
    build_response(StatusCode::OK, JSON, DOCUMENT.as_str())
}
