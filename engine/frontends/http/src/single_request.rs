//! Connections that get one response and are closed: those without the required client certificate,
//! and those beyond the limit on clients. They never reach the other endpoints.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hyper::body::{Bytes, Incoming};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode, header};
use ringlite_node::server::http::{HttpCaller, Restriction, discard_input};
use ringlite_runtime::executor::{self, with_timeout};
use ringlite_runtime::stream::Stream;

use super::admission::{self, Caller, Password};
use super::io::Io;
use super::parameters::Parameters;
use super::placement::{Arrival, Executor};
use super::relay::Forwardable;
use super::responses::{Response, plain};
use super::{Http, Shared, changes, readiness, routes};

/// What a connection beyond the limit may request, in addition to health checks.
const MONITORING_PATHS: [&str; 4] = ["/status", "/nodes", "/metrics", "/debug/vars"];
const HEAD_BYTES_MAX: usize = 16 << 10;
/// These connections take the places that the limit on clients leaves, so they must end soon.
const HEAD_TIME_MAX: Duration = Duration::from_secs(2);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(10);
const DISCARD_TIME_MAX: Duration = Duration::from_secs(1);

const NO_CERTIFICATE: &str = "this node requires a client certificate";

/// Moves the connection to the HTTP thread, and serves it there.
pub(super) fn send(shared: &Shared, caller: HttpCaller, restriction: Restriction) {
    let client = Caller::new(&caller.stream, caller.address);
    let Ok(stream) = caller.stream.detach() else {
        return;
    };
    let (first, place) = (caller.first, caller.place);
    let job = move |http: &Rc<Http>| {
        let http = Rc::clone(http);
        let served = async move {
            let io = Io::new(Stream::attach(stream)?, first);
            let served = serve(&http, io, &client, &restriction);
            let served = match restriction {
                Restriction::NoCertificate => {
                    futures_lite::future::or(served, place.until_in_the_way()).await
                }
                Restriction::TooManyClients(_) => served.await,
            };
            drop(place);
            served
        };
        executor::spawn(served).detach();
    };
    (shared.executors).send(Executor::Thread, Arrival::Job(Box::new(job)));
}

async fn serve(
    http: &Rc<Http>,
    mut io: Io,
    caller: &Caller,
    restriction: &Restriction,
) -> io::Result<()> {
    let has_request = Cell::new(false);
    let service = service_fn(|request: Request<Incoming>| {
        has_request.set(true);
        let (request, _) = request.into_parts();
        async move {
            match restriction {
                Restriction::NoCertificate => Ok(check_health(http, caller, &request).await),
                Restriction::TooManyClients(refusal) => {
                    monitor(http, caller, request, refusal).await
                }
            }
        }
    });
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).half_close(true);
    builder
        .max_buf_size(HEAD_BYTES_MAX)
        .header_read_timeout(None);
    let served = async {
        builder
            .serve_connection(&mut io, service)
            .await
            .map_err(io::Error::other)
    };
    let is_late = async {
        executor::sleep(HEAD_TIME_MAX).await;
        if has_request.get() {
            executor::sleep(RESPONSE_TIME_MAX).await;
        }
        Err(io::ErrorKind::TimedOut.into())
    };
    futures_lite::future::or(served, is_late).await?;
    // Closing with unread input would reset the connection, and could destroy the response.
    discard_input(io.into_stream(), DISCARD_TIME_MAX).await;
    Ok(())
}

/// The response has nothing but the result of a health check.
async fn check_health(http: &Http, caller: &Caller, request: &Parts) -> Response {
    let parameters = Parameters::of(request.uri.query().unwrap_or_default());
    let status = match (request.uri.path(), parameters) {
        (path, _) if !routes::is_health_check(path) || !only_reads(request) => {
            return admission::deny(http, caller, StatusCode::FORBIDDEN, NO_CERTIFICATE);
        }
        (_, Err(_)) => StatusCode::BAD_REQUEST,
        ("/livez", _) => StatusCode::OK,
        (_, Ok(parameters)) => {
            let ready = async { Ok(readiness::ready(http, &parameters).await.status()) };
            let ready = with_timeout(RESPONSE_TIME_MAX, ready).await;
            ready.unwrap_or(StatusCode::SERVICE_UNAVAILABLE)
        }
    };
    let mut response = plain(status, "");
    response.headers_mut().clear();
    response
}

/// Serves health checks and monitoring as usual. An error closes the connection.
async fn monitor(
    http: &Rc<Http>,
    caller: &Caller,
    parts: Parts,
    refusal: &str,
) -> io::Result<Response> {
    let path = parts.uri.path();
    if !(routes::is_health_check(path) || MONITORING_PATHS.contains(&path)) || !only_reads(&parts) {
        // An `EventSource` gives up after a 503, but reconnects after a closed connection.
        return if changes::is_event_source(&parts) {
            Err(io::ErrorKind::ConnectionRefused.into())
        } else {
            Ok(plain(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("too many clients: {refusal}"),
            ))
        };
    }
    let origin = parts.headers.get(header::ORIGIN).cloned();
    let password = Password::of(http, caller, &parts);
    let admitted = admission::admit(http, caller, &parts, password).await;
    let body = Bytes::new();
    let mut response = match admitted {
        Ok(context) => routes::serve_whole(http, &context, &mut Forwardable { parts, body }).await,
        Err(rejection) => rejection,
    };
    admission::add_headers(http, response.headers_mut(), origin);
    Ok(response)
}

fn only_reads(request: &Parts) -> bool {
    [Method::GET, Method::HEAD, Method::OPTIONS].contains(&request.method)
}
