//! Requests that another node has to answer: the leader.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::os::fd::{AsFd as _, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::HeaderValue;
use hyper::{Request, Response};
use rustix::io::Errno;
use rustix::net::RecvFlags;

use super::Http;
use super::bodies::{Leaving, NoRoom};
use super::io::Io;
use super::replies::{Answer, Body, without_room};
use super::requests::{COPIES, Forwardable};
use crate::executor;
use crate::tls::{self, Tls};
use crate::wire::Principal;

/// The header by which a node says for whom it asks. Nobody else is believed it.
pub(super) const FORWARDED: &str = "x-ringlite-for";
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// Connections with one leader that are kept.
const IDLE_MAX: usize = 64;

/// In the extensions of a request whose body is in a file: reads it anew for each attempt.
#[derive(Clone)]
pub(super) struct StoredBody(pub(super) Arc<dyn Fn() -> Body + Send + Sync>);

/// A connection with a leader.
struct Connection {
    requests: SendRequest<Body>,
    socket: OwnedFd,
}

impl Connection {
    /// Whether the other end has said nothing since its last answer: else it has closed it.
    fn is_idle(&self) -> bool {
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        let heard = rustix::net::recv(&self.socket, &mut [0], flags);
        heard.is_err_and(|error| error == Errno::AGAIN)
    }
}

/// Connections with other nodes.
pub(super) struct Leaders {
    tls: Option<Arc<Tls>>,
    idle: RefCell<HashMap<String, Vec<Connection>>>,
}

/// Why there is no answer.
pub(super) enum Unanswered {
    /// Nobody has got the request.
    NotSent,
    /// It may have been served.
    Unknown,
}

impl Leaders {
    pub(super) fn new(tls: Option<Arc<Tls>>) -> Self {
        Self {
            tls,
            idle: RefCell::default(),
        }
    }
}

/// Asks the node at `address` in the name of somebody. `is_sent` tells from when on it may have
/// been served.
pub(super) async fn forward(
    http: &Rc<Http>,
    address: &str,
    principal: &Principal,
    request: &Forwardable,
    is_sent: &Cell<bool>,
) -> Result<Answer, Unanswered> {
    loop {
        let known = http
            .leaders
            .idle
            .borrow_mut()
            .get_mut(address)
            .and_then(Vec::pop);
        let is_known = known.is_some();
        let mut connection = match known {
            Some(connection) => connection,
            None => connect(http, address)
                .await
                .map_err(|_| Unanswered::NotSent)?,
        };
        if is_known && !connection.is_idle() {
            continue;
        }
        if connection.requests.ready().await.is_err() {
            // It was closed meanwhile.
            match is_known {
                true => continue,
                false => return Err(Unanswered::NotSent),
            }
        }
        let asks = in_name_of(principal, address, request)?;
        is_sent.set(true);
        let answered = connection.requests.try_send_request(asks).await;
        let answered = match answered {
            Ok(answered) => answered,
            Err(mut error) => match error.take_message() {
                // It was not sent.
                Some(_) if is_known => {
                    is_sent.set(false);
                    continue;
                }
                Some(_) => return Err(Unanswered::NotSent),
                None => return Err(Unanswered::Unknown),
            },
        };
        let is_copy = request.parts.uri.path().starts_with(COPIES);
        return take(http, address, connection, answered, is_copy).await;
    }
}

/// The request as it goes to another node.
fn in_name_of(
    principal: &Principal,
    address: &str,
    Forwardable { parts, body }: &Forwardable,
) -> Result<Request<Body>, Unanswered> {
    let mut request = Request::new(match parts.extensions.get::<StoredBody>() {
        Some(stored) => stored.0(),
        None => Leaving(body.clone()).boxed_unsync(),
    });
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = parts.uri.clone();
    if let Some(value) = parts.headers.get("content-type") {
        request.headers_mut().insert("content-type", value.clone());
    }
    // The leader need not accept the name by which the client knows this node.
    let host = HeaderValue::from_str(address).map_err(|_| Unanswered::NotSent)?;
    request.headers_mut().insert("host", host);
    let vouched = HeaderValue::from_str(&words(principal)).map_err(|_| Unanswered::NotSent)?;
    request.headers_mut().insert(FORWARDED, vouched);
    Ok(request)
}

/// Takes an answer, and keeps the connection.
async fn take(
    http: &Http,
    address: &str,
    connection: Connection,
    answered: Response<Incoming>,
    is_copy: bool,
) -> Result<Answer, Unanswered> {
    let (head, mut body) = answered.into_parts();
    if is_copy {
        // It goes on as it comes, and the connection ends with it.
        let body = body.map_err(std::io::Error::other).boxed_unsync();
        return Ok(Answer::from_parts(head, body));
    }
    let mut whole = http.bodies.begin();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| Unanswered::Unknown)?;
        if let Some(piece) = frame.data_ref()
            && let Err(NoRoom) = whole.push(piece)
        {
            return Ok(without_room());
        }
    }
    let mut idle = http.leaders.idle.borrow_mut();
    let idle = idle.entry(address.to_owned()).or_default();
    if idle.len() < IDLE_MAX {
        idle.push(connection);
    }
    let body = Leaving(whole.into_bytes()).boxed_unsync();
    Ok(Answer::from_parts(head, body))
}

async fn connect(http: &Rc<Http>, address: &str) -> Result<Connection, Box<dyn std::error::Error>> {
    let tls = http.leaders.tls.as_ref();
    let stream = tls::connect(address, CONNECT_TIME_MAX, tls).await?;
    let socket = stream.as_fd().try_clone_to_owned()?;
    let io = Io::new(stream, Vec::new());
    let (requests, runs) = http1::handshake(io).await?;
    let runs = async {
        if let Err(error) = runs.await {
            tracing::debug!("a connection with the leader ended: {error}");
        }
    };
    executor::spawn(runs).detach();
    Ok(Connection { requests, socket })
}

/// Somebody in a header.
fn words(principal: &Principal) -> String {
    let (kind, id, name) = match principal {
        Principal::Node => ("node", 0, ""),
        Principal::Stranger => ("stranger", 0, ""),
        Principal::Certificate { name } => ("certificate", 0, name.as_str()),
        Principal::User { name, id } => ("user", *id, name.as_str()),
    };
    form_urlencoded::Serializer::new(String::new())
        .append_pair("kind", kind)
        .append_pair("id", &id.to_string())
        .append_pair("name", name)
        .finish()
}

/// Whom a header means.
pub(super) fn principal(value: &HeaderValue) -> Option<Principal> {
    let fields: HashMap<_, _> = form_urlencoded::parse(value.as_bytes())
        .into_owned()
        .collect();
    let name = fields.get("name")?.clone();
    match fields.get("kind")?.as_str() {
        "node" => Some(Principal::Node),
        "certificate" => Some(Principal::Certificate { name }),
        "user" => Some(Principal::User {
            name,
            id: fields.get("id")?.parse().ok()?,
        }),
        _ => Some(Principal::Stranger),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn whoever_is_vouched_for_is_understood(name in ".*", id in any::<i64>()) {
            let certificate = Principal::Certificate { name: name.clone() };
            for principal in [Principal::User { name, id }, certificate, Principal::Stranger] {
                let value = HeaderValue::from_str(&words(&principal)).unwrap();
                prop_assert_eq!(super::principal(&value), Some(principal));
            }
        }
    }
}
