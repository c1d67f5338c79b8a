//! What a caller asks, and who answers it: this node or the leader.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use ringlite_replica::{Error, request::Account};
use rusqlite::ffi;

use super::Http;
use super::answers;
use super::bodies::NoRoom;
use super::forwarding::{self, Unanswered};
use super::parameters::Parameters;
use super::replies::{Answer, JSON, answer, plain, without_room};
use crate::executor;
use crate::wire::Principal;

/// The database of callers who name none.
const DATABASE: &str = "main.db";
/// The header that names the node which has answered.
const SERVED_BY: &str = "x-rqlite-served-by";
/// The time between two looks whether the leader that was asked is still the leader.
const LOOK_FOR_LOSS_AFTER: Duration = Duration::from_millis(100);
/// The time between two looks for a leader.
pub(super) const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// Where copies of databases come from.
pub(super) const COPIES: &str = "/db/backup";

/// What is known of a request before its body is.
pub(super) struct Asked {
    pub(super) parameters: Parameters,
    pub(super) principal: Principal,
    pub(super) account: Account,
    /// Another node has sent it on.
    pub(super) is_forwarded: bool,
    /// Where the connection comes from.
    pub(super) address: IpAddr,
}

impl Asked {
    /// Logs and counts the error if it is a denied permission.
    pub(super) fn report_denial(&self, http: &Http, error: &Error) {
        let users = http.node.shards.users();
        if error.code() == ffi::SQLITE_AUTH && users.has_any() {
            let who = format!("{} from {}", users.name(self.account), self.address);
            http.logins.refusals.tell(&who, &error.to_string());
        }
    }
}

/// A request that another node may have to answer.
pub(super) struct Forwardable {
    pub(super) parts: Parts,
    pub(super) body: Bytes,
}

impl Forwardable {
    fn only_reads(&self) -> bool {
        self.parts.method == Method::GET || self.parts.uri.path().starts_with("/db/query")
    }
}

/// Asks this node, and the leader of a database's shard if that is another one, for as long as the
/// caller waits. Whatever has answered [`Error::NotLeader`] has done nothing.
pub(super) async fn ask_leader(
    http: &Rc<Http>,
    asked: &Asked,
    database: &str,
    request: &Forwardable,
    attempt: impl AsyncFn() -> Result<Answer, Error>,
) -> Result<Answer, Error> {
    let deadline = Instant::now() + asked.parameters.timeout();
    loop {
        match attempt().await {
            Ok(mut answer) => {
                if let Some(address) = http.node.serves_at(database)
                    && let Ok(address) = HeaderValue::from_str(&address)
                {
                    answer.headers_mut().insert(SERVED_BY, address);
                }
                return Ok(answer);
            }
            Err(Error::NotLeader { .. }) if asked.is_forwarded => {
                // Whoever has sent it looks for the next leader.
                return Ok(plain(StatusCode::SERVICE_UNAVAILABLE, "leader not found"));
            }
            Err(Error::NotLeader { .. }) => {}
            Err(error) => return Err(error),
        }
        if let Some(leader) = http.node.leader_of(database) {
            // Whoever has queued a write does not come again.
            if asked.parameters.has("redirect") && !asked.parameters.has("queue") {
                return Ok(redirected(http, &leader, request));
            }
            // In a box, so that requests that are answered here have no room for it.
            let forwarded = Box::pin(async {
                let is_sent = Cell::new(false);
                let as_whom = &asked.principal;
                let forwarded = forwarding::forward(http, &leader, as_whom, request, &is_sent);
                forwarded.or(lost(http, database, &leader, &is_sent)).await
            });
            match forwarded.await {
                Ok(answer) if answer.status() != StatusCode::SERVICE_UNAVAILABLE => {
                    return Ok(answer);
                }
                Ok(_) | Err(Unanswered::NotSent) => {}
                Err(Unanswered::Unknown) if request.only_reads() => {}
                Err(Unanswered::Unknown) => return Err(Error::OutcomeUnknown),
            }
        }
        if Instant::now() >= deadline {
            return Ok(plain(StatusCode::SERVICE_UNAVAILABLE, "leader not found"));
        }
        executor::sleep(LOOK_AGAIN_AFTER).await;
    }
}

/// As [`ask_leader`], and tells the caller what went wrong.
pub(super) async fn at_leader(
    http: &Rc<Http>,
    asked: &Asked,
    database: &str,
    request: &Forwardable,
    attempt: impl AsyncFn() -> Result<Answer, Error>,
) -> Answer {
    let answered = ask_leader(http, asked, database, request, attempt).await;
    answered.unwrap_or_else(|error| failed(http, &asked.parameters, &error))
}

/// An answer in JSON.
pub(super) fn told(http: &Http, parameters: &Parameters, json: String) -> Answer {
    let json = match parameters.has("pretty") {
        true => answers::pretty(&json),
        false => json,
    };
    match http.bodies.hold(json.into_bytes()) {
        Ok(json) => answer(StatusCode::OK, JSON, json),
        Err(NoRoom) => without_room(),
    }
}

/// Returns when the leader is another one: the one before may never answer.
async fn lost<T>(
    http: &Http,
    database: &str,
    leader: &str,
    is_sent: &Cell<bool>,
) -> Result<T, Unanswered> {
    while http.node.leader_of(database).as_deref() == Some(leader) {
        executor::sleep(LOOK_FOR_LOSS_AFTER).await;
    }
    Err(match is_sent.get() {
        true => Unanswered::Unknown,
        false => Unanswered::NotSent,
    })
}

/// Sends a caller who wants that to the leader.
fn redirected(http: &Http, leader: &str, request: &Forwardable) -> Answer {
    let scheme = if http.node.tls.is_some() {
        "https"
    } else {
        "http"
    };
    let uri = &request.parts.uri;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let mut answer = plain(StatusCode::MOVED_PERMANENTLY, "");
    if let Ok(location) = HeaderValue::from_str(&format!("{scheme}://{leader}{path}")) {
        answer.headers_mut().insert(header::LOCATION, location);
    }
    answer
}

/// The database that a request is about.
pub(super) fn database_of(parameters: &Parameters) -> &str {
    parameters.get("database").unwrap_or(DATABASE)
}

/// What a caller hears whose request has failed as a whole.
pub(super) fn failed(http: &Http, parameters: &Parameters, error: &Error) -> Answer {
    let words = match error {
        Error::Sqlite {
            code: ffi::SQLITE_AUTH,
            ..
        } => return plain(StatusCode::UNAUTHORIZED, error.to_string()),
        Error::TooStale { .. } => "stale read".to_owned(),
        error => error.to_string(),
    };
    let error = answers::text(&words);
    // Most clients look only at the results, and would take a write for done. But they look for a
    // read that is too old.
    let json = match error.contains("stale read") {
        true => format!("{{\"results\":[],\"error\":{error}}}"),
        false => format!("{{\"results\":[{{\"error\":{error}}}]}}"),
    };
    told(http, parameters, json)
}
