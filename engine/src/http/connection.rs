//! A caller's connection, and what holds for each of its requests.

use std::convert::Infallible;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use ringlite_replica::Error;

use super::Http;
use super::bodies::NoRoom;
use super::forwarding::{self, FORWARDED};
use super::io::{Clock, Io};
use super::parameters::Parameters;
use super::replies::{Answer, plain};
use super::requests::Asked;
use super::routes;
use crate::executor;
use crate::server::http::HttpCaller;
use crate::server::logins::Login;
use crate::tls::{Stream, Subject, host_of};
use crate::users::Refused;
use crate::wire::Principal;

/// How long a connection may be silent between two requests, and a caller may take for the head of
/// one.
const HEAD_TIME_MAX: Duration = Duration::from_secs(120);
/// How long a caller may take for the next piece of a body.
const PIECE_TIME_MAX: Duration = Duration::from_secs(30);
/// How much of a body has to arrive each second, behind its first piece.
const BYTES_PER_SECOND_MIN: usize = 16 << 10;
/// The longest head.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The longest body.
const BODY_BYTES_MAX: usize = 64 << 20;

/// Who is at the other end.
pub(super) struct Caller {
    address: IpAddr,
    /// Whom his certificate is of, if he shows one.
    subject: Option<Arc<Subject>>,
    /// Whether nobody else can read what he says.
    is_protected: bool,
}

/// Serves a caller until he leaves.
pub(super) async fn serve(
    http: Rc<Http>,
    caller: HttpCaller,
) -> Result<(), Box<dyn std::error::Error>> {
    // Counts for as long as the connection lives.
    let _place = caller.place;
    let stream = Stream::attach(caller.stream)?;
    let first = caller.first;
    let caller = Caller {
        address: caller.address,
        subject: stream.subject().cloned(),
        is_protected: stream.is_protected(),
    };
    let (http, caller) = (&http, &caller);
    let service = service_fn(|request| async move {
        let answer = respond(http, caller, request).await;
        Ok::<_, Infallible>(answer)
    });
    let served = http1::Builder::new()
        .timer(Clock)
        .header_read_timeout(HEAD_TIME_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(Io::new(stream, first), service);
    Ok(served.await?)
}

async fn respond(http: &Rc<Http>, caller: &Caller, request: Request<Incoming>) -> Answer {
    let (parts, body) = request.into_parts();
    let mut answer = match admit(http, caller, &parts).await {
        Ok(asked) if routes::is_open_to_all(parts.uri.path()) => {
            routes::serve(http, asked, parts, Bytes::new()).await
        }
        Ok(asked) => match read(http, body).await {
            Ok(body) => routes::serve(http, asked, parts, body).await,
            Err(refused) => refused,
        },
        Err(refused) => refused,
    };
    let status = answer.status().as_u16();
    *http.answered.borrow_mut().entry(status).or_default() += 1;
    let headers = answer.headers_mut();
    let fixed = [
        ("x-rqlite-version", env!("CARGO_PKG_VERSION")),
        ("access-control-allow-methods", "OPTIONS, GET, POST"),
        (
            "access-control-allow-headers",
            "Content-Type, Authorization",
        ),
    ];
    for (name, value) in fixed {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if !http.node.shards.users().is_open() {
        let basic = HeaderValue::from_static("Basic realm=\"rqlite\"");
        headers.insert(header::WWW_AUTHENTICATE, basic);
    }
    answer
}

/// Who asks, and for what.
async fn admit(http: &Http, caller: &Caller, parts: &Parts) -> Result<Asked, Answer> {
    let is_open = http.node.shards.users().is_open();
    if let Err(reason) = check_origin(&parts.headers, &http.node.shards.members(), is_open) {
        http.logins
            .refusals
            .tell(&format!("a page from {}", caller.address), reason);
        return Err(plain(StatusCode::FORBIDDEN, reason));
    }
    if parts.method == Method::OPTIONS {
        return Err(plain(StatusCode::OK, ""));
    }
    let parameters = Parameters::of(parts.uri.query().unwrap_or_default());
    let parameters = parameters.map_err(|error| plain(StatusCode::BAD_REQUEST, error))?;
    let principal = identify(http, caller, &parts.headers).await?;
    let users = http.node.shards.users();
    let account = users.account(&principal);
    match users.check_known(account) {
        Err(Refused::Because(reason)) if !routes::is_open_to_all(parts.uri.path()) => {
            let who = format!("{} from {}", users.name(account), caller.address);
            http.logins.refusals.tell(&who, &reason);
            return Err(plain(StatusCode::UNAUTHORIZED, ""));
        }
        // There may be users. Where there is no TLS, there are none.
        Err(Refused::Starting)
            if users.is_protected() && !routes::is_open_to_all(parts.uri.path()) =>
        {
            return Err(starting());
        }
        _ => {}
    }
    Ok(Asked {
        parameters,
        principal,
        account,
        is_forwarded: parts.headers.contains_key(FORWARDED),
        address: caller.address,
    })
}

/// By what the caller is known.
async fn identify(http: &Http, caller: &Caller, headers: &HeaderMap) -> Result<Principal, Answer> {
    let own = match &caller.subject {
        None => Principal::Stranger,
        Some(subject) => Principal::Certificate {
            name: subject.name.clone(),
        },
    };
    let serves_at = |address: &String| {
        let subject = caller.subject.as_ref();
        subject.is_some_and(|subject| subject.serves_at(host_of(address)))
    };
    if let Some(vouched) = headers.get(FORWARDED)
        && http.node.shards.members().iter().any(serves_at)
    {
        return Ok(forwarding::principal(vouched).unwrap_or(own));
    }
    let Some((user, password)) = headers.get(header::AUTHORIZATION).and_then(credentials) else {
        return Ok(own);
    };
    if !caller.is_protected && !http.node.shards.users().is_open() {
        let reason = "passwords are taken over TLS only";
        return Err(plain(StatusCode::UNAUTHORIZED, reason));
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
        Err(_) => Err(plain(StatusCode::UNAUTHORIZED, "")),
    }
}

/// It is not known yet who may do what.
fn starting() -> Answer {
    let reason = "leader not found: this node is starting";
    plain(StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// The user and the password of `Basic ...`.
fn credentials(value: &HeaderValue) -> Option<(String, String)> {
    let (kind, encoded) = value.to_str().ok()?.split_once(' ')?;
    let decoded = data_encoding::BASE64
        .decode(encoded.trim().as_bytes())
        .ok()?;
    let decoded = String::from_utf8(decoded).ok()?;
    let (user, password) = decoded.split_once(':')?;
    kind.eq_ignore_ascii_case("basic")
        .then(|| (user.to_owned(), password.to_owned()))
}

/// A browser sends what any page wants it to, also to this port. A page that another server has
/// given out gets nothing, nor one whose server has the name of its host lead here. `members` are
/// the addresses of the nodes.
fn check_origin(
    headers: &HeaderMap,
    members: &[String],
    is_open: bool,
) -> Result<(), &'static str> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let host = text("host").unwrap_or_default();
    let origin = text("origin");
    let site = text("sec-fetch-site");
    let name = host_of(host);
    let is_own = name.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || members
            .iter()
            .any(|member| host_of(member).eq_ignore_ascii_case(name));
    if origin.is_none() && site.is_none_or(|site| site == "none") {
        // Most probably it is no page that asks. But without TLS, browsers do not tell of pages
        // that only read from where they are.
        return match is_open && !is_own && is_public(name) {
            true => Err(
                "without users, a node is asked by its address, or by the name that others know",
            ),
            false => Ok(()),
        };
    }
    let from = origin
        .and_then(|origin| origin.split_once("://"))
        .map(|(_, from)| from);
    if from.is_some_and(|from| !from.eq_ignore_ascii_case(host))
        || origin.is_some() && from.is_none()
        || site.is_some_and(|site| site != "same-origin" && site != "none")
    {
        return Err("pages of other servers get nothing here");
    }
    match is_own {
        true => Ok(()),
        false => Err("the page calls this node by a name that it does not have"),
    }
}

/// Whether anybody can have this name of a host lead to any address.
fn is_public(name: &str) -> bool {
    // These are in no public directory.
    const PRIVATE: [&str; 8] = [
        "localhost",
        "local",
        "internal",
        "test",
        "lan",
        "home",
        "corp",
        "arpa",
    ];
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let last = name.rsplit_once('.').map(|(_, last)| last);
    last.is_some_and(|last| !PRIVATE.contains(&last))
}

/// Reads a body, piece by piece.
async fn read(http: &Http, mut body: Incoming) -> Result<Bytes, Answer> {
    let too_large = || {
        let text = format!("a body may have {BODY_BYTES_MAX} bytes");
        plain(StatusCode::PAYLOAD_TOO_LARGE, text)
    };
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let late = || plain(StatusCode::REQUEST_TIMEOUT, "the body does not arrive");
    let (begun, mut read) = (Instant::now(), http.bodies.begin());
    loop {
        let stalls = async {
            executor::sleep(PIECE_TIME_MAX).await;
            Err(late())
        };
        let next = async { Ok(body.frame().await) };
        match next.or(stalls).await? {
            None => return Ok(read.into_bytes()),
            Some(Ok(frame)) => {
                let Ok(data) = frame.into_data() else {
                    continue;
                };
                if read.len() + data.len() > BODY_BYTES_MAX {
                    return Err(too_large());
                }
                if let Err(NoRoom) = read.push(&data) {
                    let text = "the node holds too many large bodies at this moment: try again";
                    return Err(plain(StatusCode::SERVICE_UNAVAILABLE, text));
                }
                let time_max =
                    PIECE_TIME_MAX.as_secs() + (read.len() / BYTES_PER_SECOND_MIN) as u64;
                if begun.elapsed().as_secs() > time_max {
                    return Err(late());
                }
            }
            Some(Err(error)) => return Err(plain(StatusCode::BAD_REQUEST, error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_get_something_only_from_their_own_server() {
        let members = ["db1.example:9001".to_owned()];
        for (host, origin, site, expected) in [
            ("db1.example:9001", None, None, true),
            ("ringlite", None, None, true),
            ("ringlite.default.svc.cluster.local:9001", None, None, true),
            ("evil.example:9001", None, None, false),
            (
                "db1.example:9001",
                Some("http://db1.example:9001"),
                None,
                true,
            ),
            (
                "127.0.0.1:9001",
                Some("http://127.0.0.1:9001"),
                Some("same-origin"),
                true,
            ),
            ("db1.example:9001", Some("http://evil.example"), None, false),
            ("db1.example:9001", Some("null"), None, false),
            ("db1.example:9001", None, Some("cross-site"), false),
            ("localhost:9001", None, Some("none"), true),
            // Its server has said that its name leads to this address.
            ("evil.example:9001", None, Some("same-origin"), false),
            (
                "evil.example:9001",
                Some("http://evil.example:9001"),
                None,
                false,
            ),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("host", HeaderValue::from_static(host));
            let others = [("origin", origin), ("sec-fetch-site", site)];
            for (name, value) in others {
                if let Some(value) = value {
                    headers.insert(name, HeaderValue::from_static(value));
                }
            }
            let checked = check_origin(&headers, &members, true);
            assert_eq!(checked.is_ok(), expected, "{host} {origin:?} {site:?}");
        }
    }
}
