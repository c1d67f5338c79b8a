//! The header with the position of a write.

use hyper::StatusCode;
use hyper::header::HeaderValue;
use ringlite_node::wire::position::Position;
use ringlite_session::ShardClient;

use super::responses::Response;

const POSITION: &str = "x-ringlite-position";

/// Adds the position of all writes that this node has acknowledged, unless the response has one.
pub(super) fn add(response: &mut Response, shard: &ShardClient) {
    if response.status() == StatusCode::OK
        && !response.headers().contains_key(POSITION)
        && let Ok(position) = shard.positions().newest()
        && let Ok(value) = HeaderValue::try_from(position.to_string())
    {
        response.headers_mut().insert(POSITION, value);
    }
}

/// Records the position of a write that the leader has served for this node.
pub(super) fn note(response: &Response, shard: &ShardClient) {
    if response.status() == StatusCode::OK {
        let text = response
            .headers()
            .get(POSITION)
            .and_then(|at| at.to_str().ok());
        let position = text.and_then(|text| text.parse::<Position>().ok());
        shard.positions().acknowledge(position.map(|at| at.index()));
    }
}
