//! Ends the stream of a relayed request whose response was lost, and which is not sent again.
//!
//! The stream may hold the write lock, and its client has no baton with which to release it.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::Body as _;
use ringlite_runtime::executor;
use ringlite_session::machine::{Failure, WriteId};
use ringlite_types::Error;
use serde_json::json;

use super::Call;
use crate::relay::{Attempts, CommitsNothing, Forwardable};
use crate::requests::route;
use crate::responses::{Response, plain};

/// How long an error waits for the end of its stream, so that the client's retry finds no lock.
const WAIT_MAX: Duration = Duration::from_secs(1);

impl Call<'_> {
    /// Passes on the result of `request`, and ends its stream if the client cannot get the baton.
    pub(super) async fn end_stream_if_lost(
        &self,
        request: &Forwardable,
        result: Result<Response, Error>,
    ) -> Result<Response, Error> {
        if !(request.parts.extensions.get()).is_some_and(Attempts::has_any) {
            return result;
        }
        match result {
            Err(Error::OutcomeUnknown) => {
                let (ends, (sender, has_ended)) = (self.end_stream(request), flume::bounded(1));
                executor::spawn(async move {
                    ends.await;
                    let _ = sender.send(());
                })
                .detach();
                let has_ended = async { has_ended.recv_async().await.unwrap_or(()) };
                has_ended.or(executor::sleep(WAIT_MAX)).await;
                Err(Error::OutcomeUnknown)
            }
            // A cursor's client gets the baton in the first line, even if the rest is lost.
            Ok(response) if !self.is_cursor && response.body().size_hint().exact().is_none() => {
                let (ends, (sender, has_failed)) = (self.end_stream(request), flume::bounded(1));
                executor::spawn(async move {
                    if has_failed.recv_async().await.is_ok() {
                        ends.await;
                    }
                })
                .detach();
                let report = move |error| {
                    let _ = sender.try_send(());
                    error
                };
                Ok(response.map(|body| body.map_err(report).boxed_unsync()))
            }
            result => result,
        }
    }

    /// Sends a `close` as the next attempt of `request`. That ends the stream whether or not the
    /// request has arrived.
    fn end_stream(&self, request: &Forwardable) -> impl Future<Output = ()> + use<> {
        let (http, context) = (Rc::clone(self.http), self.context.clone());
        let (database, mut parts) = (self.database.to_owned(), request.parts.clone());
        let body = json!({"baton": self.parsed.baton, "requests": [{"type": "close"}]});
        async move {
            let Ok(uri) = format!("/hrana/{database}/v3/pipeline").parse() else {
                return;
            };
            parts.uri = uri;
            parts.extensions.insert(CommitsNothing);
            let body = body.to_string().into();
            let close = Forwardable { parts, body };
            // If this node has become the leader, the stream has ended with the former one.
            let here = async |_| match http.router.shard(&database) {
                Some(shard) if shard.leadership().is_serving() => Ok(plain(StatusCode::OK, "")),
                _ => Err(Failure::NotExecuted),
            };
            // After a failure, the leader's idle timeouts still apply.
            drop(route(&http, &context, (&database, WriteId::None), &close, here).await);
        }
    }
}
