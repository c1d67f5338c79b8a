//! Serves a client connection on one executor, until it closes or has to move to another.
//!
//! hyper's state cannot move. So the socket records each request until its executor is known, and
//! the next executor parses it again.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use futures_lite::FutureExt as _;
use futures_lite::future::yield_now;
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode, Version};
use ringlite_runtime::executor;
use ringlite_sql::memory::{self, Charge, Exhausted};
use ringlite_types::Error;

use super::admission::{self, Caller, FORWARDED, Password, WRITE_TAG};
use super::client_socket::ClientSocket;
use super::placement::{self, Arrival, Client, Executor, MovedConnection};
use super::queries::IDEMPOTENCY_KEY;
use super::relay::Forwardable;
use super::request_body::{RequestBody, UNCOPIED_BYTES_MAX};
use super::requests::error_response;
use super::responses::{Response, plain};
use super::results::LargeResult;
use super::shutdown::Registration;
use super::{Http, Shared, changes, hrana, origins, routes};

/// The maximum size of the request line and headers.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// Serves a connection in a task of this executor.
pub(super) fn spawn(http: &Rc<Http>, socket: ClientSocket, client: Client) {
    let (http, registration) = (Rc::clone(http), http.shutdown.register());
    let served = async move {
        let served = pin!(serve(&http, socket, client, registration));
        http.budget.run(served).await;
    };
    executor::spawn(served).detach();
}

/// Serves a connection or a job that comes from another executor.
pub(super) fn receive(http: &Rc<Http>, arrival: Arrival) {
    let moved = match arrival {
        Arrival::Connection(moved) => moved,
        Arrival::Job(job) => return job(http),
    };
    match ClientSocket::attach(moved.socket) {
        Ok(socket) => spawn(http, socket, moved.client),
        Err(error) => debug!("HTTP connection closed: {error}"),
    }
}

/// Moves a connection that has nothing left to flush.
pub(super) fn send(shared: &Shared, to: Executor, socket: ClientSocket, client: Client) {
    match socket.detach() {
        Ok(socket) => {
            let moved = Box::new(MovedConnection { socket, client });
            shared.executors.send(to, Arrival::Connection(moved));
        }
        Err(error) => debug!("HTTP connection closed: {error}"),
    }
}

async fn serve(http: &Rc<Http>, socket: ClientSocket, mut client: Client, open: Registration) {
    let connection = Connection {
        http,
        socket: &socket,
        caller: &client.caller,
        is_peer: Cell::new(client.is_peer),
        response: RefCell::new(client.response.take()),
        destination: Cell::new(None),
        has_responded: Cell::new(false),
    };
    let ended = connection.run(&open).await;
    (client.is_peer, client.response) = (connection.is_peer.get(), connection.response.take());
    match ended {
        Ok(Some(to)) => return send(&http.shared, to, socket, client),
        Ok(None) => {}
        Err(error) => debug!("HTTP connection closed: {error}"),
    }
    socket.close(http.shutdown.stops(&open, || false)).await;
}

/// Counts what hyper buffers for a large request, which it does before the request has its turn.
fn reserve_buffers(request: &Parts, body_bytes: Option<u64>) -> Result<Option<Charge>, Exhausted> {
    let values = request.headers.values().map(HeaderValue::len);
    let head_bytes = values.sum::<usize>() + request.uri.query().map_or(0, str::len);
    let body_bytes = body_bytes.unwrap_or(u64::MAX).min(HEAD_BYTES_MAX as u64) as usize;
    let bytes = 2 * head_bytes + body_bytes;
    (bytes > UNCOPIED_BYTES_MAX)
        .then(|| Charge::for_buffers(bytes))
        .transpose()
}

struct Connection<'a> {
    http: &'a Rc<Http>,
    socket: &'a ClientSocket,
    caller: &'a Caller,
    is_peer: Cell<bool>,
    /// See [`Client::response`].
    response: RefCell<Option<Response>>,
    /// Where the current request continues.
    destination: Cell<Option<Executor>>,
    /// Whether the current poll of its task has produced a response. A pipelined request then
    /// yields first.
    has_responded: Cell<bool>,
}

/// Who has sent a request, as far as the headers of its response depend on that.
struct Sender {
    origin: Option<HeaderValue>,
    is_relay: bool,
}

impl Connection<'_> {
    /// Serves requests. Returns the executor on which the connection continues, if it does.
    async fn run(&self, open: &Registration) -> io::Result<Option<Executor>> {
        let service = service_fn(|request| self.serve_request(request));
        let mut builder = http1::Builder::new();
        builder.max_buf_size(HEAD_BYTES_MAX).half_close(true);
        // The socket has one timer for this, where hyper would set one for each request.
        builder.header_read_timeout(None);
        let mut hyper = pin!(builder.serve_connection(self.socket, service));
        let is_on_shard = self.http.executor != Executor::Thread;
        let waits_for_peer = || self.is_peer.get() && !is_on_shard;
        let mut stops = pin!(self.http.shutdown.stops(open, waits_for_peer));
        // hyper's buffers never shrink, so with a memory setting an idle connection starts over.
        let starts_over = || memory::limit_bytes().is_some() && !self.is_peer.get();
        let (mut is_stopping, mut has_served) = (false, false);
        poll_fn(|context| {
            self.has_responded.set(false);
            if let Poll::Ready(ended) = hyper.as_mut().poll(context) {
                return Poll::Ready(ended.map(|()| None).map_err(io::Error::other));
            }
            if !is_stopping && stops.as_mut().poll(context).is_ready() {
                is_stopping = true;
                if !is_on_shard {
                    hyper.as_mut().graceful_shutdown();
                    context.waker().wake_by_ref();
                }
            }
            let leaves_shard = is_stopping && is_on_shard && self.socket.awaits_request();
            has_served |= self.has_responded.get();
            let is_idle = has_served && !is_stopping && self.socket.awaits_request();
            let destination = (self.destination.get())
                .or(leaves_shard.then_some(Executor::Thread))
                .or((is_idle && starts_over()).then_some(self.http.executor));
            match destination {
                Some(to) if self.socket.is_flushed() => Poll::Ready(Ok(Some(to))),
                _ => self.socket.poll_head_timeout(context).map(Err),
            }
        })
        .await
    }

    /// Chooses the executor before it returns, because hyper reads the body before the first poll.
    ///
    /// The future is copied for each request. It owns the request and lends it to the handlers,
    /// because an argument that is moved takes its space again in each of their futures.
    fn serve_request(
        &self,
        request: Request<Incoming>,
    ) -> impl Future<Output = io::Result<Response>> {
        let (parts, body) = request.into_parts();
        let bytes = self.socket.begin_request(body.size_hint().exact());
        let password = Password::of(self.http, self.caller, &parts);
        let executor = self.executor_for(&parts, bytes, &password);
        if executor != self.http.executor {
            self.move_to(executor);
        } else if executor == Executor::Thread {
            self.socket.stop_recording();
        }
        let buffers = reserve_buffers(&parts, body.size_hint().exact());
        let (mut incoming, body) = (RequestBody::new(body), Bytes::new());
        let mut request = Forwardable { parts, body };
        async move {
            if self.destination.get().is_some() {
                return pending().await;
            }
            // hyper would parse up to 16 pipelined requests in one poll.
            if self.has_responded.get() {
                yield_now().await;
            }
            let _buffers = match buffers {
                // It may have been executed on the executor that this connection comes from.
                Err(exhausted) if self.response.borrow().is_none() => {
                    return Ok(self.reject(&mut request.parts, &exhausted.into()));
                }
                buffers => buffers,
            };
            // Its client will repeat it, and not every request can continue after a cancellation.
            let outlasts_client = request.parts.method == Method::POST
                && request.parts.headers.contains_key(IDEMPOTENCY_KEY);
            let responded = pin!(self.respond(&mut request, &mut incoming, password));
            if outlasts_client {
                return Ok(responded.await);
            }
            async { Ok(responded.await) }.or(self.client_gone()).await
        }
    }

    fn executor_for(&self, request: &Parts, bytes: Option<u64>, password: &Password) -> Executor {
        match (&*self.response.borrow(), password) {
            // It is sent from here, unless it is a large result.
            (Some(_), _) => self.http.executor,
            (None, Password::Unverified) => Executor::Thread,
            (None, _) => placement::executor_for(self.http, request, bytes),
        }
    }

    async fn client_gone(&self) -> io::Result<Response> {
        self.socket.client_gone().await;
        Err(ErrorKind::ConnectionReset.into())
    }

    fn move_to(&self, executor: Executor) {
        self.destination.set(Some(executor));
        self.socket.stop_reading();
    }

    async fn respond(
        &self,
        request: &mut Forwardable,
        body: &mut RequestBody,
        password: Password,
    ) -> Response {
        let (http, parts) = (self.http, &mut request.parts);
        let (version, is_event_source) = (parts.version, changes::is_event_source(parts));
        let sender = self.begin(parts);
        if self.response.borrow().is_some() {
            Box::pin(body.discard()).await;
        }
        let mut response = match self.response.take() {
            Some(response) => response,
            None => match admission::admit(http, self.caller, parts, password).await {
                Ok(_) if !body.set_encoding(&parts.headers) => {
                    let reason = "the only supported Content-Encoding is gzip";
                    plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason)
                }
                Ok(ref context) => {
                    let mut response = routes::serve(http, context, request, body).await;
                    if let Some(baton) = hrana::take_baton(&mut response) {
                        let has_left = self.socket.has_client_left().await;
                        let (node, parts) = ((http, context), &request.parts);
                        hrana::end_stream_if_undelivered(node, parts, &baton, has_left, response)
                    } else {
                        response
                    }
                }
                Err(rejection) => rejection,
            },
        };
        if http.executor != Executor::Thread && response.extensions().get::<LargeResult>().is_some()
        {
            self.response.replace(Some(response));
            self.move_to(Executor::Thread);
            return pending().await;
        }
        if is_event_source {
            response = Box::pin(changes::invite_retry(http, response)).await;
        }
        self.has_responded.set(true);
        if version == Version::HTTP_10
            && response.body().size_hint().exact().is_none()
            && !response.headers().contains_key(header::CONTENT_LENGTH)
        {
            self.socket.reset_unless_complete();
        }
        let headers = response.headers_mut();
        if body.is_complete() {
            self.socket.end_request();
        } else {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        self.finish(sender, &mut response);
        response
    }

    /// The response to a request whose body is not read. It closes the connection.
    fn reject(&self, request: &mut Parts, error: &Error) -> Response {
        let mut response = error_response(error);
        (response.headers_mut()).insert(header::CONNECTION, HeaderValue::from_static("close"));
        self.finish(self.begin(request), &mut response);
        response
    }

    /// Prepares a request for its admission.
    fn begin(&self, request: &mut Parts) -> Sender {
        let is_relay = request.headers.contains_key(FORWARDED);
        self.is_peer.set(self.is_peer.get() || is_relay);
        if origins::may_be_foreign(request, &self.http.node.http_access)
            || hrana::namespace(request).is_some() && hrana::has_path(request.uri.path())
        {
            (request.headers).insert(origins::NO_CREATE, HeaderValue::from_static("1"));
        }
        let origin = request.headers.get(header::ORIGIN).cloned();
        Sender { origin, is_relay }
    }

    /// Counts a response, and adds the headers that all have.
    fn finish(&self, sender: Sender, response: &mut Response) {
        self.http.status_counter.count(response.status());
        let headers = response.headers_mut();
        if sender.is_relay {
            headers.insert(WRITE_TAG, HeaderValue::from_static("1"));
        }
        admission::add_headers(self.http, headers, sender.origin);
    }
}
