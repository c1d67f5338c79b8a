//! The header with the position of a write.

use std::fmt::Write as _;

use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use ringlite_protocol::position::Position;
use ringlite_router::ShardClient;

use super::responses::Response;

const POSITION: HeaderName = HeaderName::from_static("x-ringlite-position");
const POSITION_BYTES_MAX: usize = 48;

/// Adds the position of all writes that this node has acknowledged, unless the response has one.
pub(super) fn add(response: &mut Response, shard: &ShardClient) {
    if response.status() == StatusCode::OK && !response.headers().contains_key(POSITION) {
        let position = shard.positions().newest();
        let mut text = String::with_capacity(POSITION_BYTES_MAX);
        // Writing to a string never fails, and a position is valid in a header.
        let _ = write!(text, "{position}");
        if let Ok(value) = HeaderValue::try_from(text) {
            response.headers_mut().insert(POSITION, value);
        }
    }
}

/// Records the position of a write that the leader has served for this node.
pub(super) fn note(response: &Response, shard: &ShardClient) {
    let header = response.headers().get(POSITION);
    if let Some(position) = header.and_then(|at| at.to_str().ok()?.parse::<Position>().ok()) {
        shard.positions().raise(position.index());
    }
}
