//! Relays a bulk transfer on an HTTP connection of its own.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_lite::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, header};
use ringlite_os::transport::Transport;
use ringlite_protocol::Principal;
use ringlite_runtime::executor;
use ringlite_session::machine::{Attempted, Failure};
use ringlite_sql::memory::Reservation;
use rustix::io::Errno;
use rustix::net::{RecvFlags, Shutdown};

use super::{
    BUFFERED_BYTES_MAX, Forwardable, Progress, Relayed, STALL_TIME_MAX, StoredBody, WRITE_TAG,
    check_executed, head_for,
};
use crate::Http;
use crate::bodies::SlicedBody;
use crate::io::Io;
use crate::responses::{Body, Response};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of idle connections per leader.
const IDLE_MAX: usize = 64;
/// Much less than the leader's own limit, so that it never closes one as a request is being sent.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// A stopping node waits for its idle connections to be closed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The limit for each of hyper's buffers.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The approximate memory of a streamed response.
const STREAM_BYTES: usize = 3 * BUFFER_BYTES_MAX;

/// A connection to a leader.
struct Connection {
    requests: SendRequest<Body>,
    socket: OwnedFd,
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
            let mut probe =
                Request::from_parts(head_for(&Principal::Stranger, address).ok()?, body);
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
pub(crate) struct ConnectionPool {
    transport: Transport,
    /// By address, each with the time of its last use.
    idle: RefCell<HashMap<String, Vec<(Connection, Instant)>>>,
    /// Whether [`close_unneeded`] is running.
    is_watched: Cell<bool>,
}

impl Progress {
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
    pub(crate) fn new(transport: Transport) -> Self {
        Self {
            transport,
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

pub(super) async fn exchange(
    http: &Rc<Http>,
    address: &str,
    relayed: &Relayed<'_>,
    progress: &Progress,
) -> Attempted<Response> {
    let request = relayed.request;
    let connection = ready_connection(http, address, request).await;
    let mut connection = connection.ok_or(Failure::NotExecuted)?;
    let forwarded = Request::from_parts(relayed.head(address)?, progress.track(request));
    progress.is_started.set(true);
    let response = connection.requests.try_send_request(forwarded).await;
    let response = response.map_err(|mut error| match error.take_message() {
        Some(_) => Failure::NotExecuted,
        None => progress.failure(relayed),
    })?;
    let (mut head, body) = response.into_parts();
    // These describe the connection with the leader, not the one with the client.
    head.headers.remove(header::CONNECTION);
    head.headers.remove(header::TRANSFER_ENCODING);
    head.headers.remove(WRITE_TAG);
    let bytes = body.size_hint().exact();
    if bytes.is_none_or(|bytes| bytes > BUFFERED_BYTES_MAX) {
        return Ok(Response::from_parts(head, streamed(connection, body)));
    }
    let body = body.collect().await;
    let body = body.map_err(|_| progress.failure(relayed))?.to_bytes();
    if progress.is_sent() {
        release_to_pool(http, address, connection);
    }
    let response = Response::from_parts(head, SlicedBody(body.clone()).boxed_unsync());
    check_executed(response, &body)
}

/// An idle connection, or a new one.
async fn ready_connection(http: &Http, address: &str, request: &Forwardable) -> Option<Connection> {
    let (mut connection, needs_probe) = match http.pool.take_idle(address) {
        Some(idle) => (idle, false),
        // A stopping node resets the connections that it has not accepted yet.
        None => (connect(http, address).await.ok()?, !request.only_reads()),
    };
    if needs_probe && !connection.probe(address).await {
        return None;
    }
    connection.requests.ready().await.ok()?;
    Some(connection)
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
    let stream =
        ringlite_runtime::stream::connect(&http.pool.transport, address, CONNECT_TIME_MAX).await?;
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
    Ok(Connection { requests, socket })
}
