//! Relays a request as a call on the shard's link.

use std::io;

use futures_lite::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_node::shard::link::Connection;
use ringlite_protocol::link::messages::{HttpRequest, HttpResponse};
use ringlite_protocol::link::{Broken, Call, CallOptions, Patience};
use ringlite_runtime::executor;
use ringlite_session::machine::{Attempted, Failure};
use ringlite_sql::memory::Reservation;
use ringlite_wire::link::LinkEnd as _;

use super::{BUFFERED_BYTES_MAX, ProbeFirst, Progress, Relayed, STALL_TIME_MAX};
use crate::bodies::SlicedBody;
use crate::responses::{Body, Response};

/// The approximate memory of a response that waits for its client.
const STREAM_BYTES: usize = 256 << 10;

/// Sends a request to the leader at `address`, and waits for the start of its response.
pub(super) async fn exchange(
    connection: &Connection,
    address: &str,
    relayed: &Relayed<'_>,
    progress: &Progress,
) -> Attempted<Response> {
    let request = relayed.request;
    let failure = |broken| match (broken, connection.rejection()) {
        (_, Some(error)) => Failure::OpenFailed(error.clone()),
        (Broken::Unsent, None) => Failure::NotExecuted,
        (Broken::Lost, None) => progress.failure(relayed),
    };
    let mut head = relayed.head(address)?;
    if request.parts.extensions.get::<ProbeFirst>().is_some() {
        let method = std::mem::replace(&mut head.method, Method::OPTIONS);
        let probe = call(connection, &head, Bytes::new()).map_err(failure)?;
        probe.next_chunk().await.map_err(failure)?;
        head.method = method;
    }
    progress.is_started.set(true);
    let call = call(connection, &head, request.body.clone()).map_err(failure)?;
    let (response, bytes) = receive(call).await.map_err(failure)?;
    match bytes {
        Some(bytes) => super::check_executed(response, &bytes),
        None => Ok(response),
    }
}

/// The relay decides how long to wait for a former leader.
fn call(connection: &Connection, head: &Parts, body: Bytes) -> Result<Call, Broken> {
    let head = HttpRequest {
        method: head.method.to_string(),
        target: head.uri.to_string(),
        headers: header_list(&head.headers),
    };
    let options = CallOptions {
        patience: Patience::Unlimited,
        ..CallOptions::default()
    };
    connection.link.call([head.encode().into(), body], options)
}

/// Also returns the body, if it is small enough to have been read.
async fn receive(call: Call) -> Result<(Response, Option<Bytes>), Broken> {
    let mut received = Vec::new();
    let (head, mut body) = loop {
        received.extend_from_slice(&call.next_chunk().await?.ok_or(Broken::Lost)?);
        if let Ok((head, length)) = HttpResponse::decode(&received) {
            break (head, received.split_off(length));
        }
    };
    let is_small = head.body_bytes.is_some_and(|at| at <= BUFFERED_BYTES_MAX);
    while is_small && let Some(chunk) = call.next_chunk().await? {
        body.extend_from_slice(&chunk);
    }
    let body = Bytes::from(body);
    let mut response = Response::new(if is_small {
        SlicedBody(body.clone()).boxed_unsync()
    } else {
        streamed(call, body.clone())
    });
    *response.status_mut() = StatusCode::from_u16(head.status).map_err(|_| Broken::Lost)?;
    *response.headers_mut() = header_map(head.headers).ok_or(Broken::Lost)?;
    if let Some(bytes) = head.body_bytes.filter(|_| !is_small) {
        (response.headers_mut()).insert(hyper::header::CONTENT_LENGTH, bytes.into());
    }
    Ok((response, is_small.then_some(body)))
}

/// Passes on a body at the pace of the client. Dropping it cancels the call.
fn streamed(call: Call, first: Bytes) -> Body {
    let held = (call, Reservation::unchecked(STREAM_BYTES));
    let frames = stream::unfold((Some(first), held), |(first, held)| async move {
        let next = async {
            match first.filter(|first| !first.is_empty()) {
                Some(first) => Ok(Some(first)),
                None => (held.0.next_chunk().await).map_err(|_| io::ErrorKind::ConnectionReset),
            }
        };
        let stalls = async {
            executor::sleep(STALL_TIME_MAX).await;
            Err(io::ErrorKind::TimedOut)
        };
        let chunk = next.or(stalls).await.transpose()?;
        Some((chunk.map(Frame::data).map_err(Into::into), (None, held)))
    });
    StreamBody::new(frames).boxed_unsync()
}

pub(crate) fn header_list(headers: &HeaderMap) -> Vec<(String, Vec<u8>)> {
    let pair = |(name, value): (&HeaderName, &HeaderValue)| {
        (name.as_str().to_owned(), value.as_bytes().to_vec())
    };
    headers.iter().map(pair).collect()
}

pub(crate) fn header_map(list: Vec<(String, Vec<u8>)>) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in list {
        let (name, value) = (HeaderName::try_from(name), HeaderValue::try_from(value));
        headers.try_append(name.ok()?, value.ok()?).ok()?;
    }
    Some(headers)
}
