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
use ringlite_node::executor;
use ringlite_node::machine::memory::Reservation;
use ringlite_node::wire::Principal;
use ringlite_replica::{Error, request::Account};
use rusqlite::ffi;

use super::Http;
use super::answers;
use super::forwarding::{self, NO_LEADER, Progress, Unanswered};
use super::parameters::Parameters;
use super::replies::{Answer, JSON, answer, plain};

/// The database of callers who name none.
const DATABASE: &str = "main.db";
/// The header that names the node which has answered.
pub(super) const SERVED_BY: &str = "x-rqlite-served-by";
/// The time between two looks whether the leader that was asked is still the leader.
const LOOK_FOR_LOSS_AFTER: Duration = Duration::from_millis(100);
/// How long a former leader gets to answer a write. After a leadership transfer it always does.
const FORMER_LEADER_TIME_MAX: Duration = Duration::from_secs(3);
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
    /// Whether the request has created its database.
    pub(super) has_created: Cell<bool>,
}

impl Asked {
    /// Reports a database that was created under a name which may be mistyped. rqlite's clients use
    /// the default database, and never get a notice.
    pub(super) fn notice(&self) -> Option<String> {
        let database = database_of(&self.parameters);
        (self.has_created.get() && database != DATABASE)
            .then(|| format!("created the new database {database}"))
    }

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
    pub(super) fn only_reads(&self) -> bool {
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
            Err(Error::NotLeader { .. } | Error::Stopped | Error::Removed)
                if asked.is_forwarded =>
            {
                // The node that forwarded it looks for the next leader.
                return Ok(plain(StatusCode::SERVICE_UNAVAILABLE, NO_LEADER));
            }
            Err(Error::NotLeader { .. }) => {}
            Err(error) => return Err(error),
        }
        if let Some(leader) = http.node.leader_of(database) {
            if asked.parameters.has("redirect") {
                return Ok(redirected(http, &leader, request));
            }
            // In a box, so that requests that are answered here have no room for it.
            let forwarded = Box::pin(async {
                let progress = Progress::default();
                let as_whom = &asked.principal;
                let forwarded = forwarding::forward(http, &leader, as_whom, request, &progress);
                let lost = lost(http, database, &leader, request, &progress);
                forwarded.or(lost).await
            });
            match forwarded.await {
                Ok(answer) => return Ok(answer),
                Err(Unanswered::NotExecuted) => {}
                Err(Unanswered::Unknown) if request.only_reads() => {}
                Err(Unanswered::Unknown) => return Err(Error::OutcomeUnknown),
            }
        }
        if Instant::now() >= deadline {
            return Ok(plain(StatusCode::SERVICE_UNAVAILABLE, NO_LEADER));
        }
        executor::sleep(LOOK_AGAIN_AFTER).await;
    }
}

/// An answer in JSON.
pub(super) fn told(parameters: &Parameters, json: String) -> Answer {
    let json = match parameters.has("pretty") {
        true => answers::pretty(json.as_bytes()),
        false => json.into_bytes(),
    };
    let json = Reservation::unchecked(json.len()).attach(json);
    answer(StatusCode::OK, JSON, json)
}

/// Returns when `leader` no longer leads and may never answer.
async fn lost<T>(
    http: &Http,
    database: &str,
    leader: &str,
    request: &Forwardable,
    progress: &Progress,
) -> Result<T, Unanswered> {
    let mut led_at = Instant::now();
    loop {
        executor::sleep(LOOK_FOR_LOSS_AFTER).await;
        if http.node.leader_of(database).as_deref() == Some(leader) {
            led_at = Instant::now();
        } else if !progress.is_sent()
            || request.only_reads()
            || led_at.elapsed() >= FORMER_LEADER_TIME_MAX
        {
            return Err(progress.unanswered());
        }
    }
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

/// The response to a request that failed for another reason than an SQL statement. Clients retry
/// 5xx statuses, so an unknown outcome has none of them.
pub(super) fn failed(error: &Error) -> Answer {
    let status = match (error, error.code() & 0xff) {
        (Error::OutcomeUnknown, _) => StatusCode::CONFLICT,
        (Error::Sqlite { .. } | Error::Misuse { .. }, code) => match code {
            ffi::SQLITE_AUTH => StatusCode::UNAUTHORIZED,
            ffi::SQLITE_NOTFOUND => StatusCode::NOT_FOUND,
            ffi::SQLITE_TOOBIG => StatusCode::PAYLOAD_TOO_LARGE,
            ffi::SQLITE_FULL => StatusCode::INSUFFICIENT_STORAGE,
            _ if matches!(error, Error::Misuse { .. }) => StatusCode::BAD_REQUEST,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        },
        // Nothing was done.
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    plain(status, error.to_string())
}
