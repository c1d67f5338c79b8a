//! Serves one client connection: authentication, origin checks and common response headers.

use std::cell::Cell;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::FutureExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode, Version};
use ringlite_node::server::http::HttpCaller;
use ringlite_node::server::logins::Login;
use ringlite_node::tls::{Stream, Subject, host_of};
use ringlite_node::users::Refused;
use ringlite_node::wire::Principal;
use ringlite_replica::Error;
use ringlite_replica::request::WriteTag;

use super::client_socket::ClientSocket;
#[cfg(feature = "console")]
use super::console;
use super::hrana;
use super::io::{Clock, Io};
use super::parameters::Parameters;
use super::queries::IDEMPOTENCY_KEY;
use super::relay::{self, FORWARDED, WRITE_TAG};
use super::request_body::RequestBody;
use super::requests::RequestContext;
use super::responses::{Response, plain};
use super::{Http, changes, origins, routes};

/// The timeout for receiving a request's headers, including the idle time before it.
const HEAD_TIME_MAX: Duration = Duration::from_secs(120);
/// The maximum size of the request line and headers.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// The client of a connection.
pub(super) struct Caller {
    address: IpAddr,
    /// The subject of the client certificate, if any.
    subject: Option<Arc<Subject>>,
    /// Whether the connection is encrypted.
    is_protected: bool,
}

/// Serves a connection until it closes.
pub(super) async fn serve(
    http: Rc<Http>,
    caller: HttpCaller,
) -> Result<(), Box<dyn std::error::Error>> {
    // Counts towards the connection limit until the connection closes.
    let _place = caller.place;
    let stream = Stream::attach(caller.stream)?;
    let first = caller.first;
    let caller = Caller {
        address: caller.address,
        subject: stream.subject().cloned(),
        is_protected: stream.is_protected(),
    };
    let socket = ClientSocket::new(Io::new(stream, first));
    let is_peer = Cell::new(false);
    let service = service_fn(|request: Request<Incoming>| {
        is_peer.set(is_peer.get() || request.headers().contains_key(FORWARDED));
        socket.begin_body(request.body().size_hint().exact());
        let gone = async {
            socket.client_gone().await;
            Err(std::io::Error::from(ErrorKind::ConnectionReset))
        };
        async { Ok(respond(&http, &caller, &socket, request).await) }.or(gone)
    });
    let served = http1::Builder::new()
        .timer(Clock)
        .header_read_timeout(HEAD_TIME_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .half_close(true)
        .serve_connection(&socket, service);
    let close = http1::Connection::graceful_shutdown;
    let served = http.shutdown.supervise(served, &is_peer, close).await;
    socket.close().await;
    Ok(served?)
}

async fn respond(
    http: &Rc<Http>,
    caller: &Caller,
    socket: &ClientSocket,
    request: Request<Incoming>,
) -> Response {
    let (mut parts, body) = request.into_parts();
    if origins::may_be_foreign(&parts, &http.node.http_access) {
        (parts.headers).insert(origins::NO_CREATE, HeaderValue::from_static("1"));
    }
    let mut body = RequestBody::new(body);
    let (version, origin) = (parts.version, parts.headers.get(header::ORIGIN).cloned());
    let is_relayed = parts.headers.contains_key(FORWARDED);
    let is_event_source = changes::is_event_source(&parts);
    let mut response = match admit(http, caller, &parts).await {
        Ok(_) if !body.set_encoding(&parts.headers) => {
            let reason = "the only supported Content-Encoding is gzip";
            plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason)
        }
        Ok(context) => routes::serve(http, context, parts, &mut body).await,
        Err(rejection) => rejection,
    };
    if is_event_source {
        response = Box::pin(changes::invite_retry(http, response)).await;
    }
    let status = response.status().as_u16();
    *http.status_counts.borrow_mut().entry(status).or_default() += 1;
    let has_length = response.body().size_hint().exact().is_some()
        || response.headers().contains_key(header::CONTENT_LENGTH);
    if version == Version::HTTP_10 && !has_length {
        socket.reset_unless_complete();
    }
    let headers = response.headers_mut();
    if body.is_complete() {
        socket.end_body();
    } else {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    let version = HeaderValue::from_static(env!("CARGO_PKG_VERSION"));
    headers.insert("x-rqlite-version", version);
    if is_relayed {
        headers.insert(WRITE_TAG, HeaderValue::from_static("1"));
    }
    origins::add_cors_headers(headers, origin, &http.node.http_access);
    if !http.node.shards.users().is_open() {
        let basic = HeaderValue::from_static("Basic realm=\"rqlite\"");
        headers.insert(header::WWW_AUTHENTICATE, basic);
    }
    response
}

/// Logs and counts a request that is denied before its user is known.
fn deny(http: &Http, caller: &Caller, status: StatusCode, reason: &str) -> Response {
    let who = format!("an HTTP request from {}", caller.address);
    http.logins.refusals.tell(&who, reason);
    plain(status, reason)
}

/// Checks the origin, parses the query string and authenticates the client. The error is the
/// response to a request that needs no routing.
async fn admit(http: &Http, caller: &Caller, parts: &Parts) -> Result<RequestContext, Response> {
    #[cfg(feature = "console")]
    if let Some(file) = console::file(http, parts) {
        return Err(file);
    }
    let (is_open, members) = (
        http.node.shards.users().is_open(),
        http.node.shards.members(),
    );
    origins::check(parts, &http.node.http_access, &members, is_open)
        .map_err(|reason| deny(http, caller, StatusCode::FORBIDDEN, reason))?;
    if parts.method == Method::OPTIONS {
        return Err(plain(StatusCode::OK, ""));
    }
    let parameters = Parameters::of(parts.uri.query().unwrap_or_default());
    let parameters = parameters.map_err(|error| plain(StatusCode::BAD_REQUEST, error))?;
    let principal = authenticate(http, caller, parts).await;
    #[cfg(feature = "console")]
    if parts.uri.path() == console::SESSION_PATH && console::has_path(http, parts.uri.path()) {
        return Err(console::session(
            http,
            principal.as_ref().map_err(|it| login_error(caller, it)),
        ));
    }
    let principal = principal?;
    let users = http.node.shards.users();
    let account = match parts.headers.contains_key(origins::NO_CREATE) {
        true => users.account_without_create(&principal),
        false => users.account(&principal),
    };
    match users.check_known(account) {
        Err(Refused::Because(reason)) if !routes::is_health_check(parts.uri.path()) => {
            let who = format!("{} from {}", users.name(account), caller.address);
            http.logins.refusals.tell(&who, &reason);
            return Err(unauthorized(parts));
        }
        // Users are not loaded yet, and may exist. A node without TLS has none.
        Err(Refused::Starting)
            if users.is_protected() && !routes::is_health_check(parts.uri.path()) =>
        {
            return Err(starting());
        }
        _ => {}
    }
    // A client that has failed to set its keys would lose all repeated writes.
    if (parts.headers.get(IDEMPOTENCY_KEY)).is_some_and(HeaderValue::is_empty) {
        let reason = "Idempotency-Key is empty: send a unique value, or omit the header";
        return Err(plain(StatusCode::BAD_REQUEST, reason));
    }
    let tag = parts.headers.get(WRITE_TAG);
    let tag = tag.map(|value| write_tag(http, caller, value).ok_or(()));
    let Ok(tag) = tag.transpose() else {
        let reason = "only cluster members may send write ids: use Idempotency-Key";
        return Err(deny(http, caller, StatusCode::FORBIDDEN, reason));
    };
    Ok(RequestContext {
        tag,
        parameters,
        principal,
        account,
        is_forwarded: parts.headers.contains_key(FORWARDED),
        address: caller.address,
        has_created: Cell::default(),
    })
}

/// What the console tells its user about a rejection by [`authenticate`].
#[cfg(feature = "console")]
fn login_error(caller: &Caller, rejection: &Response) -> &'static str {
    match rejection.status() {
        _ if !caller.is_protected => "passwords require TLS: use an https:// URL",
        StatusCode::UNAUTHORIZED => "wrong user name or password",
        _ => "the node cannot check passwords at the moment: try again",
    }
}

/// Whether the caller has the certificate of a cluster member.
fn is_member(http: &Http, caller: &Caller) -> bool {
    caller.subject.as_ref().is_some_and(|subject| {
        let members = http.node.shards.members();
        members.iter().any(|at| subject.serves_at(host_of(at)))
    })
}

/// The write id of a relayed request. It can reveal the result of another user's write.
fn write_tag(http: &Http, caller: &Caller, value: &HeaderValue) -> Option<WriteTag> {
    let is_trusted = !http.node.shards.users().has_any() || is_member(http, caller);
    relay::write_tag(value).filter(|_| is_trusted)
}

/// Authenticates the caller.
async fn authenticate(http: &Http, caller: &Caller, parts: &Parts) -> Result<Principal, Response> {
    let headers = &parts.headers;
    let own = match &caller.subject {
        None => Principal::Stranger,
        Some(subject) => Principal::Certificate {
            name: subject.name.clone(),
        },
    };
    if let Some(forwarded) = headers.get(FORWARDED)
        && is_member(http, caller)
    {
        return Ok(relay::principal(forwarded).unwrap_or(own));
    }
    let Some((user, password)) = headers.get(header::AUTHORIZATION).and_then(credentials) else {
        return Ok(own);
    };
    if !caller.is_protected && !http.node.shards.users().is_open() {
        let reason = "password authentication requires TLS: use an https:// URL";
        return Err(deny(http, caller, StatusCode::UNAUTHORIZED, reason));
    }
    let login = Login {
        address: caller.address,
        user,
        password,
    };
    match http.logins.log_in(login).await {
        Ok(known) => Ok(known.unwrap_or(own)),
        Err(Error::NotLeader { .. }) => Err(starting()),
        Err(error @ Error::Busy { .. }) => {
            Err(plain(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
        }
        Err(_) => Err(unauthorized(parts)),
    }
}

/// The response to missing or wrong credentials. That of rqlite has no body.
fn unauthorized(parts: &Parts) -> Response {
    match hrana::has_path(parts.uri.path()) {
        true => hrana::unauthorized(),
        false => plain(StatusCode::UNAUTHORIZED, ""),
    }
}

/// The response while users and permissions are not loaded yet.
fn starting() -> Response {
    let reason = "leader not found: this node is starting";
    plain(StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// Parses the user and password of HTTP Basic authentication, or of `Bearer USER:PASSWORD`.
fn credentials(value: &HeaderValue) -> Option<(String, String)> {
    // JavaScript sends headers in Latin-1.
    let latin1 = |_| value.as_bytes().iter().copied().map(char::from).collect();
    let value = String::from_utf8(value.as_bytes().to_vec()).unwrap_or_else(latin1);
    let (kind, text) = value.split_once(' ')?;
    let text = match kind.to_ascii_lowercase().as_str() {
        "basic" => {
            let decoded = data_encoding::BASE64.decode(text.trim().as_bytes());
            String::from_utf8(decoded.ok()?).ok()?
        }
        "bearer" => text.trim().to_owned(),
        _ => return None,
    };
    let (user, password) = text.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}
