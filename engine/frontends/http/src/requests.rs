//! The request context, routing to the leader, and the mapping of errors to status codes.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::{self, HeaderName, HeaderValue};
use ringlite_protocol::Principal;
use ringlite_router::{Route, Step};
use ringlite_runtime::executor;
use ringlite_session::machine::{Attempted, Failure, WriteId};
use ringlite_sql::memory::{NO_ROOM_FOR_SESSION, Reservation};
use ringlite_types::{Account, Error, ErrorKind, WriteTag};
use rusqlite::ffi;

use super::parameters::Parameters;
use super::relay::{self, Forwardable, IN_DOUBT, NO_LEADER, Relayed};
use super::responses::{JSON, Response, build_response, plain};
use super::{Http, results};

/// The database of requests without a `database` parameter.
pub(super) const DEFAULT_DATABASE: &str = "main.db";
/// The header that names the node that served the request.
const SERVED_BY: HeaderName = HeaderName::from_static("x-rqlite-served-by");
/// The polling interval while waiting for a leader or another state change.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The backup endpoint.
pub(super) const BACKUP_PATH: &str = "/db/backup";

/// The parameters and the identity of a request, which are known before its body is read.
#[derive(Clone)]
pub(super) struct RequestContext {
    pub(super) parameters: Parameters,
    pub(super) principal: Principal,
    pub(super) account: Account,
    /// Whether another node has relayed it.
    pub(super) is_forwarded: bool,
    /// The write id that came with it from that node.
    pub(super) tag: Option<WriteTag>,
    /// The client's IP address.
    pub(super) address: IpAddr,
    /// Whether the request has created its database.
    pub(super) has_created: Cell<bool>,
}

impl RequestContext {
    /// Reports a database that was created under a name which may be mistyped. rqlite's clients use
    /// the default database, and never get a notice.
    pub(super) fn notice(&self) -> Option<String> {
        let database = database_of(&self.parameters);
        (self.has_created.get() && database != DEFAULT_DATABASE)
            .then(|| format!("created the new database {database}"))
    }

    /// Logs and counts the error if it is a denied permission.
    pub(super) fn report_denial(&self, http: &Http, error: &Error) {
        let users = http.node.shards.users();
        if error.code() == ffi::SQLITE_AUTH && users.has_any() {
            let who = format!("{} from {}", users.name(self.account), self.address);
            http.logins.denials.record(&who, &error.to_string());
        }
    }
}

/// Serves a request with `attempt` on this node, or relays it to the leader of a database's shard.
pub(super) async fn route(
    http: &Rc<Http>,
    context: &RequestContext,
    (database, id): (&str, WriteId),
    request: &Forwardable,
    attempt: impl AsyncFn(Option<WriteTag>) -> Attempted<Response>,
) -> Result<Response, Error> {
    let served_here = |mut response: Response| {
        if let Some(address) = http.address.clone() {
            response.headers_mut().insert(SERVED_BY, address);
        }
        response
    };
    if context.is_forwarded {
        return respond_to_relay(attempt(context.tag).await.map(served_here), context.tag);
    }
    let mut route = Route::new(context.parameters.timeout(), id);
    loop {
        let shard = http.router.shard(database).map(AsRef::as_ref);
        let leader = || shard?.leadership().leader();
        let attempted = match route.next(shard) {
            Ok(Step::Local) => {
                let tag = shard.and_then(|shard| route.tag(shard));
                attempt(tag).await.map(served_here)
            }
            Ok(Step::Leader) => match shard.zip(leader()) {
                None => continue,
                Some((_, leader)) if context.parameters.has("redirect") && !route.is_in_doubt() => {
                    Ok(redirected(http, &leader.address, request))
                }
                Some((shard, leader)) => {
                    let relayed = Relayed {
                        request,
                        principal: &context.principal,
                        tag: route.tag(shard),
                        is_retry: route.is_in_doubt(),
                    };
                    // Boxed, so that the future of a request that is served here stays small.
                    Box::pin(relay::send(http, shard, &leader.address, &relayed)).await
                }
            },
            Ok(Step::Wait(time)) => {
                match shard {
                    Some(shard) => Box::pin(shard.pause(time)).await,
                    None => executor::sleep(time).await,
                }
                continue;
            }
            Err(Error::NotLeader { .. }) => return Ok(unavailable(NO_LEADER)),
            Err(error) => return Err(error),
        };
        if let Some(result) = route.settle(attempted) {
            return result;
        }
    }
}

/// Reports the only attempt of a relayed request. The relaying node handles routing and retries.
fn respond_to_relay(
    attempted: Attempted<Response>,
    tag: Option<WriteTag>,
) -> Result<Response, Error> {
    use Failure::{Final, NotExecuted, OpenFailed, Unknown};
    match attempted {
        Ok(response) => Ok(response),
        Err(NotExecuted | OpenFailed(Error::Stopped | Error::Removed))
        | Err(Final(Error::Stopped | Error::Removed)) => Ok(unavailable(NO_LEADER)),
        Err(failure @ OpenFailed(_)) if tag.is_some_and(|tag| tag.is_retry()) => {
            respond_to_relay(Err(failure.of_retry()), tag)
        }
        Err(Unknown { .. }) if tag.is_some() => Ok(unavailable(IN_DOUBT)),
        Err(Unknown { .. }) => Err(Error::OutcomeUnknown),
        Err(OpenFailed(error) | Final(error)) => Err(error),
    }
}

fn unavailable(reason: &str) -> Response {
    let mut response = plain(StatusCode::SERVICE_UNAVAILABLE, reason);
    name_error(&mut response, ErrorKind::NotLeader);
    response
}

/// A 200 response with a JSON body, indented if `pretty` is set.
pub(super) fn json_response(parameters: &Parameters, json: String) -> Response {
    let json = if parameters.has("pretty") {
        results::pretty(json.as_bytes())
    } else {
        json.into_bytes()
    };
    let json = Reservation::unchecked(json.len()).attach(json);
    build_response(StatusCode::OK, JSON, json)
}

/// Redirects a client that has set `redirect` to the leader.
fn redirected(http: &Http, leader: &str, request: &Forwardable) -> Response {
    let scheme = if http.node.transport.tls().is_some() {
        "https"
    } else {
        "http"
    };
    let uri = &request.parts.uri;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let mut response = plain(StatusCode::MOVED_PERMANENTLY, "");
    if let Ok(location) = HeaderValue::from_str(&format!("{scheme}://{leader}{path}")) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// The database that a request addresses.
pub(super) fn database_of(parameters: &Parameters) -> &str {
    parameters.get("database").unwrap_or(DEFAULT_DATABASE)
}

/// The response to a request that failed for another reason than an SQL statement.
pub(super) fn error_response(error: &Error) -> Response {
    let mut response = plain(status_of(error), error.to_string());
    name_error(&mut response, error.kind());
    response
}

/// Clients retry 5xx statuses, so an unknown outcome has none of them.
pub(super) fn status_of(error: &Error) -> StatusCode {
    match (error, error.code() & 0xff) {
        (Error::OutcomeUnknown, _) => StatusCode::CONFLICT,
        _ if error.kind() == ErrorKind::CursorExpired => StatusCode::GONE,
        (Error::Sqlite { message, .. }, ffi::SQLITE_NOMEM)
            if message.ends_with(NO_ROOM_FOR_SESSION) =>
        {
            StatusCode::SERVICE_UNAVAILABLE
        }
        (Error::Sqlite { .. } | Error::Misuse { .. }, code) => match code {
            ffi::SQLITE_AUTH => StatusCode::UNAUTHORIZED,
            ffi::SQLITE_NOTFOUND => StatusCode::NOT_FOUND,
            ffi::SQLITE_TOOBIG => StatusCode::PAYLOAD_TOO_LARGE,
            ffi::SQLITE_FULL => StatusCode::INSUFFICIENT_STORAGE,
            _ if matches!(error, Error::Misuse { .. }) => StatusCode::BAD_REQUEST,
            // For example, the leader has too many clients.
            ffi::SQLITE_BUSY => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        },
        // Nothing was executed.
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Adds the header with the stable name of an error.
pub(super) fn name_error(response: &mut Response, kind: ErrorKind) {
    let name = HeaderValue::from_static(kind.name());
    response.headers_mut().insert("x-ringlite-error", name);
}
