//! Relays a whole request to the leader's HTTP port, and streams the response back.
//!
//! This is the transport of a [`Route`](ringlite_session::Route). Leaders of every version
//! understand it.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use futures_lite::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use ringlite_node::executor;
use ringlite_node::machine::memory::Reservation;
use ringlite_node::tls::{self, Tls};
use ringlite_node::wire::Principal;
use ringlite_replica::Error;
use ringlite_replica::request::WriteTag;
use ringlite_session::{Attempted, Failure, ShardClient};
use rustix::io::Errno;
use rustix::net::{RecvFlags, Shutdown};

use super::bodies::SlicedBody;
use super::io::Io;
use super::responses::{Body, Response};
use super::{Http, origins, positions};

/// A 503 response that starts with this means that the request was not executed, and belongs at
/// another node. All versions send it.
pub(super) const NO_LEADER: &str = "leader not found";
/// The same for a request with a write id that may have committed.
pub(super) const IN_DOUBT: &str = "leadership lost: retry with the same write id";
/// In a relayed request: its write id. In the response to one: this node understands write ids.
pub(super) const WRITE_TAG: &str = "x-ringlite-write";
/// The header that names the user of a relayed request. It is trusted only from cluster members.
pub(super) const FORWARDED: &str = "x-ringlite-for";
/// How often to check whether a silent node is still the leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a former leader gets to respond to a write. After a leadership transfer it always does.
const FORMER_LEADER_TIME_MAX: Duration = Duration::from_secs(3);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of idle connections per leader.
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

/// A request extension: send the write only to a leader that has just responded to a probe. It
/// costs a round trip, and a leader that is already frozen cannot make the outcome unknown.
#[derive(Clone)]
pub(super) struct ProbeFirst;

/// A request extension: the request can be sent to the next leader, whatever has become of it.
#[derive(Clone)]
pub(super) struct CommitsNothing;

/// A request extension: its response has a position, whatever its path.
#[derive(Clone)]
pub(super) struct HasPosition;

/// A request extension for a body that is in a file: reads it again for each attempt.
#[derive(Clone)]
pub(super) struct StoredBody(pub(super) Arc<dyn Fn() -> Body + Send + Sync>);

/// A request that another node may have to serve.
pub(super) struct Forwardable {
    pub(super) parts: Parts,
    pub(super) body: Bytes,
}

impl Forwardable {
    /// Whether it writes to a database, so that its response has a position.
    fn has_position(&self) -> bool {
        let path = self.parts.uri.path();
        let paths = ["/db/execute", "/db/request", "/db/load", "/boot"];
        paths.iter().any(|prefix| path.starts_with(prefix))
            || self.parts.extensions.get::<HasPosition>().is_some()
    }

    fn only_reads(&self) -> bool {
        self.parts.extensions.get::<CommitsNothing>().is_some()
            || self.parts.method == Method::GET
            || self.parts.uri.path().starts_with("/db/query")
    }
}

/// One attempt to have the leader serve a request.
pub(super) struct Relayed<'a> {
    pub(super) request: &'a Forwardable,
    pub(super) principal: &'a Principal,
    pub(super) tag: Option<WriteTag>,
    /// Whether an earlier attempt may have committed.
    pub(super) is_retry: bool,
    /// Whether the tag stands for the client's idempotency key.
    pub(super) has_key: bool,
}

/// A connection to a leader.
struct Connection {
    requests: SendRequest<Body>,
    socket: OwnedFd,
    /// Whether its last response has confirmed that the node understands write ids.
    knows_tags: bool,
}

impl Connection {
    /// Whether nothing has been received since the last response. Otherwise the peer has closed it.
    fn is_idle(&self) -> bool {
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        let received = rustix::net::recv(&self.socket, &mut [0], flags);
        received.is_err_and(|error| error == Errno::AGAIN)
    }

    /// Whether the node's HTTP thread responds. If so, a clean stop waits for this connection.
    async fn probe(&mut self, address: &str) -> bool {
        let responded = async {
            let body = SlicedBody(Bytes::new()).boxed_unsync();
            let mut probe = request_for(&Principal::Stranger, address, body).ok()?;
            *probe.method_mut() = Method::OPTIONS;
            self.requests.ready().await.ok()?;
            let response = self.requests.send_request(probe).await.ok()?;
            self.knows_tags = response.headers().contains_key(WRITE_TAG);
            let is_ok = response.status().is_success();
            response.into_body().collect().await.ok().filter(|_| is_ok)
        };
        let late = async {
            executor::sleep(CONNECT_TIME_MAX).await;
            None
        };
        responded.or(late).await.is_some()
    }
}

/// The rest of an abandoned request must never be sent.
impl Drop for Connection {
    fn drop(&mut self) {
        let _ = rustix::net::shutdown(&self.socket, Shutdown::Both);
    }
}

/// The pool of connections to other nodes.
pub(super) struct ConnectionPool {
    tls: Option<Arc<Tls>>,
    /// By address, each with the time of its last use.
    idle: RefCell<HashMap<String, Vec<(Connection, Instant)>>>,
    /// Whether [`close_unneeded`] is running.
    is_watched: Cell<bool>,
}

/// How much of a request has been sent. A leader runs none before it has the whole body.
#[derive(Default)]
struct Progress {
    /// Whether the leader was sent a write id that it understands.
    has_tag: Cell<bool>,
    is_started: Cell<bool>,
    unsent_bytes: Arc<AtomicUsize>,
}

impl Progress {
    fn is_sent(&self) -> bool {
        self.is_started.get() && self.unsent_bytes.load(Ordering::Relaxed) == 0
    }

    /// What a missing response means at this point.
    fn failure(&self, request: &Forwardable) -> Failure {
        match self.is_sent() && !request.only_reads() {
            false => Failure::NotExecuted,
            true if self.has_tag.get() => Error::OutcomeUnknown.into(),
            true => Failure::Final(Error::OutcomeUnknown),
        }
    }

    /// The body of a request. One from a file counts as sent from the start.
    fn track(&self, request: &Forwardable) -> Body {
        if let Some(stored) = request.parts.extensions.get::<StoredBody>() {
            return stored.0();
        }
        let unsent = Arc::clone(&self.unsent_bytes);
        unsent.store(request.body.len(), Ordering::Relaxed);
        let body = SlicedBody(request.body.clone()).inspect_frame(move |frame| {
            unsent.fetch_sub(frame.data_ref().map_or(0, Bytes::len), Ordering::Relaxed);
        });
        body.boxed_unsync()
    }
}

impl ConnectionPool {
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

fn release_to_pool(http: &Rc<Http>, address: &str, connection: Connection) {
    let mut idle = http.pool.idle.borrow_mut();
    let idle = idle.entry(address.to_owned()).or_default();
    if idle.len() < IDLE_MAX {
        idle.push((connection, Instant::now()));
    }
    if !http.pool.is_watched.replace(true) {
        executor::spawn(close_unneeded(Rc::clone(http))).detach();
    }
}

/// Closes idle connections that are old or go to a node that no longer leads, until none is left.
async fn close_unneeded(http: Rc<Http>) {
    let leads = |address: &str| {
        http.router.shards().iter().any(|shard| {
            let leadership = shard.leadership();
            !leadership.is_stopped() && leadership.leader().is_some_and(|at| at.address == address)
        })
    };
    while !http.pool.idle.borrow().is_empty() {
        executor::sleep(IDLE_CHECK_INTERVAL).await;
        http.pool.idle.borrow_mut().retain(|address, idle| {
            idle.retain(|(_, used_at)| used_at.elapsed() < IDLE_TIME_MAX);
            !idle.is_empty() && leads(address)
        });
    }
    http.pool.is_watched.set(false);
}

/// Sends a request to the leader at `address`. Gives up if that node is silent and no longer leads.
pub(super) async fn send(
    http: &Rc<Http>,
    shard: &ShardClient,
    address: &str,
    relayed: &Relayed<'_>,
) -> Attempted<Response> {
    let (progress, request) = (Progress::default(), relayed.request);
    let lost = async {
        let mut led_at = Instant::now();
        loop {
            executor::sleep(LEADER_CHECK_INTERVAL).await;
            let leader = shard.leadership().leader();
            let can_retry = leader.is_some() && progress.has_tag.get() && shard.records_write_ids();
            if leader.is_some_and(|leader| leader.address == address) {
                led_at = Instant::now();
            } else if can_retry
                || matches!(progress.failure(request), Failure::NotExecuted)
                || led_at.elapsed() >= FORMER_LEADER_TIME_MAX
            {
                return Err(progress.failure(request));
            }
        }
    };
    let response = exchange(http, address, relayed, &progress).or(lost).await?;
    if request.has_position() {
        positions::note(&response, shard);
    }
    match response.status() {
        // A rejection of the retry says nothing about the earlier attempt.
        StatusCode::SERVICE_UNAVAILABLE if relayed.is_retry => Err(Failure::NotExecuted),
        status if relayed.is_retry && status != StatusCode::OK => {
            Err(Failure::Final(Error::OutcomeUnknown))
        }
        _ => Ok(response),
    }
}

async fn exchange(
    http: &Rc<Http>,
    address: &str,
    relayed: &Relayed<'_>,
    progress: &Progress,
) -> Attempted<Response> {
    let request = relayed.request;
    let connection = ready_connection(http, address, request).await;
    let mut connection = connection.ok_or(Failure::NotExecuted)?;
    if !connection.knows_tags && relayed.is_retry {
        return Err(Failure::Final(Error::OutcomeUnknown));
    } else if !connection.knows_tags && relayed.has_key {
        let what = "the leader runs an older version, which ignores Idempotency-Key: upgrade it";
        return Err(Error::misuse(rusqlite::ffi::SQLITE_MISUSE, what).into());
    }
    let mut forwarded = request_for(relayed.principal, address, progress.track(request))?;
    *forwarded.method_mut() = request.parts.method.clone();
    *forwarded.uri_mut() = request.parts.uri.clone();
    let headers = forwarded.headers_mut();
    for name in ["content-type", origins::NO_CREATE] {
        if let Some(value) = request.parts.headers.get(name) {
            headers.insert(name, value.clone());
        }
    }
    if let Some(tag) = relayed.tag.filter(|_| connection.knows_tags) {
        let hex = HeaderValue::from_str(&HEXLOWER.encode(&tag.to_bytes()));
        headers.insert(WRITE_TAG, hex.expect("digits are valid in a header"));
        progress.has_tag.set(true);
    }
    progress.is_started.set(true);
    let response = connection.requests.try_send_request(forwarded).await;
    let response = response.map_err(|mut error| match error.take_message() {
        Some(_) => Failure::NotExecuted,
        None => progress.failure(request),
    })?;
    let (mut head, body) = response.into_parts();
    // These describe the connection with the leader, not the one with the client.
    head.headers.remove(header::CONNECTION);
    head.headers.remove(header::TRANSFER_ENCODING);
    connection.knows_tags = head.headers.remove(WRITE_TAG).is_some();
    let bytes = body.size_hint().exact();
    if bytes.is_none_or(|bytes| bytes > BUFFERED_BYTES_MAX) {
        return Ok(Response::from_parts(head, streamed(connection, body)));
    }
    let body = body.collect().await;
    let body = body.map_err(|_| progress.failure(request))?.to_bytes();
    if progress.is_sent() {
        release_to_pool(http, address, connection);
    }
    let is_unavailable = |reason: &str| {
        head.status == StatusCode::SERVICE_UNAVAILABLE && body.starts_with(reason.as_bytes())
    };
    if is_unavailable(NO_LEADER) {
        return Err(Failure::NotExecuted);
    } else if is_unavailable(IN_DOUBT) {
        return Err(Error::OutcomeUnknown.into());
    }
    Ok(Response::from_parts(head, SlicedBody(body).boxed_unsync()))
}

/// The write id in a header.
pub(super) fn write_tag(value: &HeaderValue) -> Option<WriteTag> {
    WriteTag::from_bytes(&HEXLOWER.decode(value.as_bytes()).ok()?)
}

/// An idle connection, or a new one.
async fn ready_connection(http: &Http, address: &str, request: &Forwardable) -> Option<Connection> {
    let (mut connection, needs_probe) = match http.pool.take_idle(address) {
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

/// Builds a request with the headers that all forwarded requests have.
fn request_for(principal: &Principal, address: &str, body: Body) -> Attempted<Request<Body>> {
    let request = Request::builder()
        // The leader need not accept the name by which the client knows this node.
        .header(header::HOST, address)
        .header(FORWARDED, encode_principal(principal));
    request.body(body).map_err(|_| Failure::NotExecuted)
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
    let tls = http.pool.tls.as_ref();
    let stream = tls::connect(address, CONNECT_TIME_MAX, tls).await?;
    let socket = stream.as_fd().try_clone_to_owned()?;
    let io = Io::new(stream, Vec::new());
    let (requests, driver) = http1::Builder::new()
        .max_buf_size(BUFFER_BYTES_MAX)
        .handshake(io)
        .await?;
    let driver = async {
        if let Err(error) = driver.await {
            debug!("HTTP connection to the leader closed: {error}");
        }
    };
    executor::spawn(driver).detach();
    Ok(Connection {
        requests,
        socket,
        knows_tags: false,
    })
}

/// Encodes a principal for the header.
fn encode_principal(principal: &Principal) -> String {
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

/// Decodes the principal in the header.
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
        fn a_principal_round_trips(name in ".*", id in any::<i64>()) {
            let certificate = Principal::Certificate { name: name.clone() };
            for principal in [Principal::User { name, id }, certificate, Principal::Stranger] {
                let value = HeaderValue::from_str(&encode_principal(&principal)).unwrap();
                prop_assert_eq!(super::principal(&value), Some(principal));
            }
        }
    }
}
