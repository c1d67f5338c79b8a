//! Ends a stream with an open transaction if its client cannot receive the next baton.
//!
//! The leader repeats such a baton in a header. The node that has the client's connection removes
//! the header, and sends a `close` with that baton if the response cannot be delivered.

use std::rc::Rc;

use futures_lite::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Bytes};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use ringlite_runtime::executor;
use serde_json::json;

use super::baton::{Baton, State};
use super::{Endpoint, namespace, parse_path, serve};
use crate::Http;
use crate::relay::Forwardable;
use crate::requests::RequestContext;
use crate::responses::{Body, Response};

const HEADER: HeaderName = HeaderName::from_static("x-ringlite-baton");

/// Adds the header if the baton continues a transaction.
pub(super) fn mark(response: &mut Response, baton: Option<Baton>) {
    if let Some(baton) = baton.filter(|baton| baton.state == State::InTransaction)
        && let Ok(baton) = HeaderValue::try_from(baton.to_string())
    {
        response.headers_mut().insert(HEADER, baton);
    }
}

/// Removes the header, and returns its baton.
pub(crate) fn take_baton(response: &mut Response) -> Option<HeaderValue> {
    response.headers_mut().remove(HEADER)
}

/// Ends the stream of `baton` if the client `has_left`, or leaves before the end of a large
/// response.
pub(crate) fn end_stream_if_undelivered(
    (http, context): (&Rc<Http>, &RequestContext),
    request: &Parts,
    baton: &HeaderValue,
    has_left: bool,
    response: Response,
) -> Response {
    if !has_left && response.body().size_hint().exact().is_some() {
        return response;
    }
    let Some((endpoint, mut close)) = close_request(request, baton) else {
        return response;
    };
    // A cursor's client gets the baton in the first line, even if it does not read the rest.
    if !has_left && endpoint == Endpoint::Cursor {
        return response;
    }
    let (http, context) = (Rc::clone(http), context.clone());
    let (completes, completed) = flume::bounded(1);
    executor::spawn(async move {
        if completed.recv_async().await.is_err() {
            // After a failure, the leader's idle timeouts still apply.
            drop(serve(&http, &context, &mut close).await);
        }
    })
    .detach();
    if has_left {
        return response;
    }
    let length = response.headers().get(header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    response.map(|body| report_end(body, length, completes))
}

/// The request that closes the stream, and the endpoint of the original one.
fn close_request(request: &Parts, baton: &HeaderValue) -> Option<(Endpoint, Forwardable)> {
    let (database, endpoint) = parse_path(request.uri.path(), namespace(request)).ok()?;
    let mut parts = request.clone();
    parts.uri = format!("/hrana/{database}/v3/pipeline").parse().ok()?;
    let body = json!({"baton": baton.to_str().ok()?, "requests": [{"type": "close"}]});
    let body = body.to_string().into();
    Some((endpoint, Forwardable { parts, body }))
}

/// Reports when all of `body` has been taken. hyper stops polling a body at its announced length.
fn report_end(body: Body, length: Option<usize>, completes: flume::Sender<()>) -> Body {
    let state = (body, length, completes);
    let frames = stream::unfold(state, |(mut body, left, completes)| async move {
        let frame = body.frame().await;
        let data = frame.as_ref().and_then(|it| it.as_ref().ok()?.data_ref());
        let left = left.map(|left| left.saturating_sub(data.map_or(0, Bytes::len)));
        if frame.is_none() || left == Some(0) {
            let _ = completes.try_send(());
        }
        Some((frame?, (body, left, completes)))
    });
    StreamBody::new(frames).boxed_unsync()
}
