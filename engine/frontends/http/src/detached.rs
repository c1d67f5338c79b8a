//! Serves a request that has no connection of its own, such as one from a follower's link.
//!
//! Work that must stay off a shard's event loop goes to the HTTP thread as a job, and the chunks of
//! a large response come back through a channel.

use std::io;
use std::pin::pin;
use std::rc::Rc;

use futures_lite::future::yield_now;
use futures_lite::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Bytes, Frame};
use ringlite_runtime::executor;
use ringlite_types::Error;

use super::placement::{self, Arrival, Executor};
use super::relay::Forwardable;
use super::requests::{RequestContext, error_response};
use super::responses::{Body, Response};
use super::results::LargeResult;
use super::{Http, routes};

/// Chunks of a response between the HTTP thread and their consumer.
const CHUNKS_IN_FLIGHT: usize = 4;

/// Serves an authenticated request. Polling the body of the response takes little time. Dropping
/// the future cancels the request.
pub(super) async fn serve(
    http: &Rc<Http>,
    context: RequestContext,
    mut request: Forwardable,
) -> Response {
    let query_bytes = request.parts.uri.query().map_or(0, str::len);
    let bytes = Some((query_bytes + request.body.len()) as u64);
    let response = if placement::executor_for(http, &request.parts, bytes) == http.executor {
        let served = pin!(routes::serve_whole(http, &context, &mut request));
        let response = http.budget.run(served).await;
        match response.extensions().get::<LargeResult>() {
            Some(_) => on_thread(http, async move |_| response).await,
            None => response,
        }
    } else {
        let serve = async move |http| routes::serve_whole(&http, &context, &mut request).await;
        on_thread(http, serve).await
    };
    http.status_counter.count(response.status());
    response
}

/// Produces a response on the HTTP thread, including its body if that is streamed.
async fn on_thread(
    http: &Http,
    respond: impl AsyncFnOnce(Rc<Http>) -> Response + Send + 'static,
) -> Response {
    let (sender, receiver) = flume::bounded(1);
    // Nothing is sent: the channel closes when this future is dropped.
    let (_waits, caller) = flume::bounded::<()>(0);
    let job = move |http: &Rc<Http>| {
        let response = respond(Rc::clone(http));
        let served = async move {
            let response = response.await.map(|body| match body.size_hint().exact() {
                Some(_) => body,
                None => piped(body),
            });
            drop(sender.send(response));
        };
        let cancelled = async move {
            let _ = caller.recv_async().await;
        };
        executor::spawn(served.or(cancelled)).detach();
    };
    (http.shared.executors).send(Executor::Thread, Arrival::Job(Box::new(job)));
    let response = receiver.recv_async().await;
    response.unwrap_or_else(|_| error_response(&Error::OutcomeUnknown))
}

/// A body for any thread, which a task of this executor fills from `body`.
fn piped(mut body: Body) -> Body {
    // `None` marks the end, which distinguishes it from the end of this thread.
    let (sender, receiver) = flume::bounded::<Option<io::Result<Frame<Bytes>>>>(CHUNKS_IN_FLIGHT);
    let fills = async move {
        loop {
            let frame = body.frame().await;
            let is_last = !matches!(frame, Some(Ok(_)));
            if sender.send_async(frame).await.is_err() || is_last {
                return;
            }
            yield_now().await;
        }
    };
    // Dropping the body cancels the task.
    let frames = stream::unfold((receiver, executor::spawn(fills)), |state| async move {
        let truncated = |_| Some(Err(io::ErrorKind::UnexpectedEof.into()));
        let frame = state.0.recv_async().await.unwrap_or_else(truncated)?;
        Some((frame, state))
    });
    StreamBody::new(frames).boxed_unsync()
}
