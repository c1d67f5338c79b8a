//! Requests that another node has to answer: the leader.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_lite::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use ringlite_node::executor;
use ringlite_node::machine::memory::Reservation;
use ringlite_node::tls::{self, Tls};
use ringlite_node::wire::Principal;
use rustix::io::Errno;
use rustix::net::{RecvFlags, Shutdown};

use super::Http;
use super::bodies::Leaving;
use super::io::Io;
use super::replies::{Answer, Body};
use super::requests::Forwardable;

/// A 503 response that starts with this means that the request was not executed, and belongs at
/// another node. All versions send it.
pub(super) const NO_LEADER: &str = "leader not found";
/// The header by which a node says for whom it asks. Nobody else is believed it.
pub(super) const FORWARDED: &str = "x-ringlite-for";
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// Connections with one leader that are kept.
const IDLE_MAX: usize = 64;
/// Much less than the leader's own limit, so that it never closes one as a request is being sent.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// A stopping node waits for its idle connections to be closed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Responses up to this size are read whole, and larger ones are streamed.
const BUFFERED_BYTES_MAX: u64 = 32 << 10;
/// The limit for each of hyper's buffers.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The approximate memory of a streamed response.
const STREAM_BYTES: usize = 3 * BUFFER_BYTES_MAX;
/// The longest pause within a streamed response.
const STALL_TIME_MAX: Duration = Duration::from_secs(120);

/// In the extensions of a write that is sent only to a leader that has just answered a probe. It
/// costs a round trip, and a leader that is already frozen cannot make the outcome unknown.
#[derive(Clone)]
pub(super) struct ProbeFirst;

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

    /// Whether the node's HTTP thread answers. From then on a clean stop waits for this connection.
    async fn probe(&mut self, address: &str) -> bool {
        let answered = async {
            let body = Leaving(Bytes::new()).boxed_unsync();
            let mut probe = in_name_of(&Principal::Stranger, address, body).ok()?;
            *probe.method_mut() = Method::OPTIONS;
            self.requests.ready().await.ok()?;
            let response = self.requests.send_request(probe).await.ok()?;
            let is_ok = response.status().is_success();
            response.into_body().collect().await.ok().filter(|_| is_ok)
        };
        let late = async {
            executor::sleep(CONNECT_TIME_MAX).await;
            None
        };
        answered.or(late).await.is_some()
    }
}

/// The rest of an abandoned request must never be sent.
impl Drop for Connection {
    fn drop(&mut self) {
        let _ = rustix::net::shutdown(&self.socket, Shutdown::Both);
    }
}

/// Connections with other nodes.
pub(super) struct Leaders {
    tls: Option<Arc<Tls>>,
    /// By address, each with the time of its last use.
    idle: RefCell<HashMap<String, Vec<(Connection, Instant)>>>,
    /// Whether [`close_unneeded`] is running.
    is_watched: Cell<bool>,
}

/// Why there is no answer.
pub(super) enum Unanswered {
    /// The request can be sent again.
    NotExecuted,
    /// It may have been executed.
    Unknown,
}

/// How much of a request has left this node. A leader runs none before it has the whole body.
#[derive(Default)]
pub(super) struct Progress {
    is_started: Cell<bool>,
    unsent_bytes: Arc<AtomicUsize>,
}

impl Progress {
    pub(super) fn is_sent(&self) -> bool {
        self.is_started.get() && self.unsent_bytes.load(Ordering::Relaxed) == 0
    }

    /// What a missing response means at this point.
    pub(super) fn unanswered(&self) -> Unanswered {
        match self.is_sent() {
            true => Unanswered::Unknown,
            false => Unanswered::NotExecuted,
        }
    }

    /// The body of a request. One from a file counts as sent from the start.
    fn track(&self, request: &Forwardable) -> Body {
        if let Some(stored) = request.parts.extensions.get::<StoredBody>() {
            return stored.0();
        }
        let unsent = Arc::clone(&self.unsent_bytes);
        unsent.store(request.body.len(), Ordering::Relaxed);
        let body = Leaving(request.body.clone()).inspect_frame(move |frame| {
            unsent.fetch_sub(frame.data_ref().map_or(0, Bytes::len), Ordering::Relaxed);
        });
        body.boxed_unsync()
    }
}

impl Leaders {
    pub(super) fn new(tls: Option<Arc<Tls>>) -> Self {
        Self {
            tls,
            idle: RefCell::default(),
            is_watched: Cell::new(false),
        }
    }

    fn take_idle(&self, address: &str) -> Option<Connection> {
        let mut idle = self.idle.borrow_mut();
        let idle = idle.get_mut(address)?;
        let connections = std::iter::from_fn(|| idle.pop());
        connections.map(|(at, _)| at).find(Connection::is_idle)
    }
}

fn keep_idle(http: &Rc<Http>, address: &str, connection: Connection) {
    let mut idle = http.leaders.idle.borrow_mut();
    let idle = idle.entry(address.to_owned()).or_default();
    if idle.len() < IDLE_MAX {
        idle.push((connection, Instant::now()));
    }
    if !http.leaders.is_watched.replace(true) {
        executor::spawn(close_unneeded(Rc::clone(http))).detach();
    }
}

/// Closes idle connections that are old or go to a node that no longer leads, until none is left.
async fn close_unneeded(http: Rc<Http>) {
    let leads = |address: &str| {
        let mut shards = http.node.shards.all().unwrap_or_default().iter();
        shards.any(|shard| {
            let leadership = shard.readers.leadership();
            !leadership.is_stopped() && leadership.leader().is_some_and(|at| at.address == address)
        })
    };
    while !http.leaders.idle.borrow().is_empty() {
        executor::sleep(IDLE_CHECK_INTERVAL).await;
        http.leaders.idle.borrow_mut().retain(|address, idle| {
            idle.retain(|(_, used_at)| used_at.elapsed() < IDLE_TIME_MAX);
            !idle.is_empty() && leads(address)
        });
    }
    http.leaders.is_watched.set(false);
}

/// Sends a request to the node at `address` on behalf of a client.
pub(super) async fn forward(
    http: &Rc<Http>,
    address: &str,
    principal: &Principal,
    request: &Forwardable,
    progress: &Progress,
) -> Result<Answer, Unanswered> {
    let connection = ready_connection(http, address, request).await;
    let mut connection = connection.ok_or(Unanswered::NotExecuted)?;
    let mut forwarded = in_name_of(principal, address, progress.track(request))?;
    *forwarded.method_mut() = request.parts.method.clone();
    *forwarded.uri_mut() = request.parts.uri.clone();
    if let Some(kind) = request.parts.headers.get(header::CONTENT_TYPE) {
        let headers = forwarded.headers_mut();
        headers.insert(header::CONTENT_TYPE, kind.clone());
    }
    progress.is_started.set(true);
    let response = match connection.requests.try_send_request(forwarded).await {
        Ok(response) => response,
        Err(mut error) => {
            return Err(match error.take_message() {
                Some(_) => Unanswered::NotExecuted,
                None => progress.unanswered(),
            });
        }
    };
    let (mut head, body) = response.into_parts();
    // These describe the connection with the leader, not the one with the client.
    head.headers.remove(header::CONNECTION);
    head.headers.remove(header::TRANSFER_ENCODING);
    let bytes = body.size_hint().exact();
    if bytes.is_none_or(|bytes| bytes > BUFFERED_BYTES_MAX) {
        return Ok(Response::from_parts(head, streamed(connection, body)));
    }
    let body = body.collect().await.map_err(|_| progress.unanswered())?;
    let body = body.to_bytes();
    if progress.is_sent() {
        keep_idle(http, address, connection);
    }
    if head.status == StatusCode::SERVICE_UNAVAILABLE && body.starts_with(NO_LEADER.as_bytes()) {
        return Err(Unanswered::NotExecuted);
    }
    Ok(Response::from_parts(head, Leaving(body).boxed_unsync()))
}

/// An idle connection, or a new one.
async fn ready_connection(http: &Http, address: &str, request: &Forwardable) -> Option<Connection> {
    let (mut connection, needs_probe) = match http.leaders.take_idle(address) {
        Some(idle) => (idle, request.parts.extensions.get::<ProbeFirst>().is_some()),
        // A stopping node resets the connections that it has not accepted yet.
        None => (connect(http, address).await.ok()?, !request.only_reads()),
    };
    if needs_probe && !connection.probe(address).await {
        return None;
    }
    connection.requests.ready().await.ok()?;
    Some(connection)
}

/// A request with the headers that every forwarded one has.
fn in_name_of(
    principal: &Principal,
    address: &str,
    body: Body,
) -> Result<Request<Body>, Unanswered> {
    let request = Request::builder()
        // The leader need not accept the name by which the client knows this node.
        .header(header::HOST, address)
        .header(FORWARDED, words(principal));
    request.body(body).map_err(|_| Unanswered::NotExecuted)
}

/// Relays a response body at the pace of the client. The connection ends with it.
fn streamed(connection: Connection, body: Incoming) -> Body {
    let held = (connection, Reservation::unchecked(STREAM_BYTES));
    let frames = stream::unfold((body, held), |(mut body, held)| async move {
        let next = async { Some(body.frame().await?.map_err(io::Error::other)) };
        let stalls = async {
            executor::sleep(STALL_TIME_MAX).await;
            Some(Err(io::ErrorKind::TimedOut.into()))
        };
        let frame = next.or(stalls).await?;
        Some((frame, (body, held)))
    });
    StreamBody::new(frames).boxed_unsync()
}

async fn connect(http: &Http, address: &str) -> Result<Connection, Box<dyn std::error::Error>> {
    let tls = http.leaders.tls.as_ref();
    let stream = tls::connect(address, CONNECT_TIME_MAX, tls).await?;
    let socket = stream.as_fd().try_clone_to_owned()?;
    let io = Io::new(stream, Vec::new());
    let (requests, runs) = http1::Builder::new()
        .max_buf_size(BUFFER_BYTES_MAX)
        .handshake(io)
        .await?;
    let runs = async {
        if let Err(error) = runs.await {
            debug!("a connection with the leader ended: {error}");
        }
    };
    executor::spawn(runs).detach();
    Ok(Connection { requests, socket })
}

/// Somebody in a header.
fn words(principal: &Principal) -> String {
    let (kind, id, name) = match principal {
        Principal::Node => ("node", 0, ""),
        Principal::Certificate { name } => ("certificate", 0, name.as_str()),
        Principal::User { name, id } => ("user", *id, name.as_str()),
        _ => ("stranger", 0, ""),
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
