//! Serves the requests that followers relay over their links.

use std::rc::Rc;

use futures_lite::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Bytes};
use hyper::{Request, StatusCode};
use ringlite_node::server::http::receive_request;
use ringlite_protocol::link::Call;
use ringlite_protocol::link::messages::{HttpRequest, HttpResponse};

use super::admission::{self, Caller, FORWARDED, Password};
use super::relay::link::{header_list, header_map};
use super::relay::{Forwardable, uses_link};
use super::requests::error_response;
use super::responses::{Response, plain};
use super::{Http, detached};

/// Serves a follower's call. If the follower cancels it, the request ends.
pub(super) async fn serve(http: Rc<Http>, follower: Caller, call: Call) {
    let Some(request) = receive_request(&call).await else {
        return;
    };
    let responds = async {
        Some(match request.map(decode) {
            Ok(Some(request)) => respond(&http, &follower, request).await,
            Ok(None) => plain(StatusCode::BAD_REQUEST, "the relayed request is malformed"),
            Err(error) => error_response(&error),
        })
    };
    let is_cancelled = async {
        call.cancelled().await;
        None
    };
    if let Some(response) = responds.or(is_cancelled).await {
        send(&call, response).await;
    }
}

fn decode(request: Bytes) -> Option<Forwardable> {
    let (head, length) = HttpRequest::decode(&request).ok()?;
    let builder = Request::builder().method(&*head.method).uri(head.target);
    let (mut parts, ()) = builder.body(()).ok()?.into_parts();
    parts.headers = header_map(head.headers)?;
    let body = { request }.split_off(length);
    Some(Forwardable { parts, body })
}

async fn respond(http: &Rc<Http>, follower: &Caller, request: Forwardable) -> Response {
    if !uses_link(&request) || !request.parts.headers.contains_key(FORWARDED) {
        return plain(
            StatusCode::BAD_REQUEST,
            "this request needs its own connection",
        );
    }
    match admission::admit(http, follower, &request.parts, Password::Irrelevant).await {
        Ok(context) => detached::serve(http, context, request).await,
        Err(rejection) => rejection,
    }
}

/// If the body fails, the call is dropped incomplete, which cancels it.
async fn send(call: &Call, response: Response) -> Option<()> {
    let (head, mut body) = response.into_parts();
    let head = HttpResponse {
        status: head.status.as_u16(),
        body_bytes: body.size_hint().exact(),
        headers: header_list(&head.headers),
    };
    call.send(head.encode().into(), false);
    while let Some(frame) = body.frame().await {
        let is_last = body.is_end_stream();
        call.send(frame.ok()?.into_data().unwrap_or_default(), is_last);
        if is_last {
            return Some(());
        }
        call.flushed().await.ok()?;
    }
    call.send(Bytes::new(), true);
    Some(())
}
