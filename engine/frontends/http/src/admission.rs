//! What every request passes before its endpoint: origin checks and authentication. Also the
//! headers of every response.

use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_node::server::logins::Login;
use ringlite_os::tls::{Subject, host_of};
use ringlite_protocol::Principal;
use ringlite_runtime::stream::Stream;
use ringlite_types::{Account, Error, WriteTag};
use ringlite_users::Refused;

#[cfg(feature = "console")]
use super::console;
use super::parameters::Parameters;
use super::queries::IDEMPOTENCY_KEY;
use super::requests::RequestContext;
use super::responses::{Response, plain};
use super::{Http, hrana, origins, relay, routes};

// A name that is given as a string is validated at each lookup.
pub(super) const FORWARDED: HeaderName = HeaderName::from_static(relay::FORWARDED);
pub(super) const WRITE_TAG: HeaderName = HeaderName::from_static(relay::WRITE_TAG);
const NO_CREATE: HeaderName = HeaderName::from_static(origins::NO_CREATE);
const VERSION: HeaderName = HeaderName::from_static("x-rqlite-version");

/// The client of a connection.
pub(super) struct Caller {
    address: IpAddr,
    /// The subject of the client certificate, if any.
    subject: Option<Arc<Subject>>,
    /// Whether the connection is encrypted.
    is_protected: bool,
}

impl Caller {
    pub(super) fn new(stream: &Stream, address: IpAddr) -> Self {
        Self {
            address,
            subject: stream.subject().cloned(),
            is_protected: stream.is_protected(),
        }
    }
}

/// What is known about a request's password without hashing it.
pub(super) enum Password {
    /// It has none, or the cluster has no users.
    Irrelevant,
    Verified(Principal),
    /// The HTTP thread has to check it, so that one throttle sees all guesses.
    Unverified,
}

impl Password {
    pub(super) fn of(http: &Http, caller: &Caller, request: &Parts) -> Self {
        let value = request.headers.get(header::AUTHORIZATION);
        let value = value.filter(|_| !http.node.shards.users().is_open());
        let Some((user, password)) = value.and_then(credentials) else {
            return Self::Irrelevant;
        };
        let known = http.logins.known(caller.address, user, &password);
        known.map_or(Self::Unverified, Self::Verified)
    }
}

/// Adds the headers that all responses to a request from `origin` have.
pub(super) fn add_headers(http: &Http, headers: &mut HeaderMap, origin: Option<HeaderValue>) {
    let version = const { HeaderValue::from_static(env!("CARGO_PKG_VERSION")) };
    headers.insert(VERSION, version);
    origins::add_cors_headers(headers, origin, &http.node.http_access);
    if !http.node.shards.users().is_open() {
        let basic = HeaderValue::from_static("Basic realm=\"rqlite\"");
        headers.insert(header::WWW_AUTHENTICATE, basic);
    }
}

/// Logs and counts a request that is denied before its user is known.
pub(super) fn deny(http: &Http, caller: &Caller, status: StatusCode, reason: &str) -> Response {
    let who = format!("an HTTP request from {}", caller.address);
    http.logins.denials.record(&who, reason);
    plain(status, reason)
}

/// Checks the origin, parses the query string and authenticates the client. The error is the
/// response to a request that needs no routing.
pub(super) async fn admit(
    http: &Http,
    caller: &Caller,
    parts: &Parts,
    password: Password,
) -> Result<RequestContext, Response> {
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
    if parts.method == Method::OPTIONS && !is_health_check_with_options(parts) {
        return Err(plain(StatusCode::OK, ""));
    }
    let parameters = Parameters::of(parts.uri.query().unwrap_or_default());
    let parameters = parameters.map_err(|error| plain(StatusCode::BAD_REQUEST, error))?;
    let principal = authenticate(http, caller, parts, password).await;
    #[cfg(feature = "console")]
    if parts.uri.path() == console::SESSION_PATH && console::has_path(http, parts.uri.path()) {
        return Err(console::session(
            http,
            principal.as_ref().map_err(|it| login_error(caller, it)),
        ));
    }
    let principal = principal?;
    let users = http.node.shards.users();
    let account = if parts.headers.contains_key(NO_CREATE) {
        users.account_without_create(&principal)
    } else {
        users.account(&principal)
    };
    if !routes::is_health_check(parts.uri.path())
        && let Some(rejection) = reject_unknown(http, caller, parts, account)
    {
        return Err(rejection);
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

/// The response to a client that has to authenticate, and has not.
fn reject_unknown(
    http: &Http,
    caller: &Caller,
    parts: &Parts,
    account: Account,
) -> Option<Response> {
    let users = http.node.shards.users();
    match users.check_known(account).err()? {
        Refused::Because(reason) => {
            let who = format!("{} from {}", users.name(account), caller.address);
            http.logins.denials.record(&who, &reason);
            Some(if users.is_open() {
                plain(StatusCode::FORBIDDEN, reason)
            } else {
                unauthorized(parts)
            })
        }
        // Users are not loaded yet, and may exist. A node without TLS has none.
        Refused::Starting => users.is_protected().then(starting),
    }
}

/// HAProxy's health checks use the method OPTIONS. Unlike a CORS preflight, they need the result.
fn is_health_check_with_options(request: &Parts) -> bool {
    let is_preflight = (request.headers).contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    !is_preflight && routes::is_health_check(request.uri.path().trim_end_matches('/'))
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
async fn authenticate(
    http: &Http,
    caller: &Caller,
    parts: &Parts,
    password: Password,
) -> Result<Principal, Response> {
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
    let unverified = match password {
        Password::Irrelevant => return Ok(own),
        Password::Verified(principal) if caller.is_protected => return Ok(principal),
        _ => headers.get(header::AUTHORIZATION).and_then(credentials),
    };
    let Some((user, password)) = unverified else {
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
    match Box::pin(http.logins.log_in(login)).await {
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
    if hrana::has_path(parts.uri.path()) {
        hrana::unauthorized()
    } else {
        plain(StatusCode::UNAUTHORIZED, "")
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
