//! The server side of a connection: timeouts, client disconnects, moving, and closing gracefully.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{Error, ErrorKind, Result};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;
use futures_lite::future::poll_once;
use hyper::rt::{Read, ReadBufCursor, Write};
use ringlite_node::server::http::discard_input;
use ringlite_runtime::executor::{self, Sleep};
use ringlite_runtime::stream::{Detached, Stream};
use ringlite_sql::memory::Charge;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::sockopt;

use super::framing::Framing;
use super::io::Io;

/// Every response starts with these bytes.
const RESPONSE_PREFIX: &[u8] = b"HTTP/1.";
/// The timeout for receiving a request's headers, including the idle time before it.
const HEAD_TIME_MAX: Duration = Duration::from_secs(120);
/// How often the connection is checked while a request runs.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Requests that complete sooner are never probed.
const FIRST_PROBE_AFTER: Duration = Duration::from_secs(1);
/// An idle connection keeps this much of each buffer.
const IDLE_BUFFER_BYTES: usize = 2 << 10;
/// The charge of a connection covers an unfinished head of up to this size.
const UNCHARGED_HEAD_BYTES_MAX: usize = 2 << 10;
/// How long a rejected client may continue to send before the connection is reset.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(30);
/// How often a closing connection checks whether its last response has arrived.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// How long a finished response waits for the client's reaction to a probe.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

/// A client's connection. hyper reads and writes it through a shared reference.
pub(super) struct ClientSocket(RefCell<State>);

/// A connection on its way to another executor.
pub(super) struct DetachedSocket {
    stream: Detached,
    /// All that was received, from the start of the current request.
    unread: Vec<u8>,
    probe_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// hyper has been reading the head of a request since this time.
    Head(Instant),
    Request,
    /// The response has begun. hyper reads again when it is complete.
    Response,
    /// The request continues on another executor.
    Moving,
}

struct State {
    phase: Phase,
    /// What hyper has been passed of the current request, if that can still move.
    recorded: Vec<u8>,
    is_recording: bool,
    /// Counts the buffers of a large head whose end has not arrived.
    head_charge: Option<Charge>,
    /// Expires no later than the timeout of the current or next head.
    head_timer: Sleep,
    io: Io,
    framing: Framing,
    /// Received, and not yet passed to hyper from `unread_from` on.
    unread: Vec<u8>,
    unread_from: usize,
    /// It outlives a request, so that a series of short ones shares one timer.
    next_check: Option<Sleep>,
    /// How many bytes of the next response were sent as probes.
    probe_bytes: usize,
    /// Whether hyper has sent everything that it has written.
    is_flushed: bool,
    resets_on_close: bool,
    /// Whether hyper has ended the connection in order, after its last response.
    is_shut_down: bool,
}

impl ClientSocket {
    /// Wraps a stream from which the bytes in `unread` have already been received.
    pub(super) fn new(stream: Stream, unread: Vec<u8>) -> Self {
        Self(RefCell::new(State {
            phase: Phase::Head(Instant::now()),
            recorded: Vec::new(),
            is_recording: true,
            head_charge: None,
            head_timer: executor::sleep(HEAD_TIME_MAX),
            io: Io::new(stream, Vec::new()),
            framing: Framing::default(),
            unread,
            unread_from: 0,
            next_check: None,
            probe_bytes: 0,
            is_flushed: true,
            resets_on_close: false,
            is_shut_down: false,
        }))
    }

    pub(super) fn attach(detached: DetachedSocket) -> Result<Self> {
        let mut socket = Self::new(Stream::attach(detached.stream)?, detached.unread);
        socket.0.get_mut().probe_bytes = detached.probe_bytes;
        Ok(socket)
    }

    pub(super) fn detach(self) -> Result<DetachedSocket> {
        let mut state = self.0.into_inner();
        debug_assert!(state.is_recording && state.is_flushed);
        (state.recorded).extend_from_slice(&state.unread[state.unread_from..]);
        Ok(DetachedSocket {
            stream: state.io.into_stream().into_inner().detach()?,
            unread: state.recorded,
            probe_bytes: state.probe_bytes,
        })
    }

    /// hyper has parsed the head of a request. Returns the size of the whole request, which like
    /// `body_bytes` is `None` for a chunked body.
    pub(super) fn begin_request(&self, body_bytes: Option<u64>) -> Option<u64> {
        let state = &mut *self.0.borrow_mut();
        (state.phase, state.head_charge) = (Phase::Request, None);
        state.framing.begin_body(body_bytes);
        body_bytes.map(|bytes| bytes.saturating_add(state.recorded.len() as u64))
    }

    /// The current request stays on this executor, and may be large.
    pub(super) fn stop_recording(&self) {
        self.0.borrow_mut().is_recording = false;
    }

    /// The current request moves to another executor.
    pub(super) fn stop_reading(&self) {
        self.0.borrow_mut().phase = Phase::Moving;
    }

    /// The request has been read completely, and its response begins.
    pub(super) fn end_request(&self) {
        let state = &mut *self.0.borrow_mut();
        (state.phase, state.framing) = (Phase::Response, Framing::Idle);
        state.is_recording = true;
        state.recorded.clear();
        state.recorded.shrink_to(IDLE_BUFFER_BYTES);
    }

    /// Whether hyper has written all responses, and waits for the head of a request.
    pub(super) fn awaits_request(&self) -> bool {
        matches!(self.0.borrow().phase, Phase::Head(_))
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.0.borrow().is_flushed
    }

    /// Ready when the head of a request is overdue.
    pub(super) fn poll_head_timeout(&self, context: &mut Context<'_>) -> Poll<Error> {
        let state = &mut *self.0.borrow_mut();
        loop {
            ready!(Pin::new(&mut state.head_timer).poll(context));
            let waited = match state.phase {
                Phase::Head(since) => since.elapsed(),
                _ => Duration::ZERO,
            };
            match HEAD_TIME_MAX.checked_sub(waited) {
                Some(left) => state.head_timer = executor::sleep(left),
                None => return Poll::Ready(ErrorKind::TimedOut.into()),
            }
        }
    }

    /// Makes every end of the connection a reset, also a crash, unless hyper completes the
    /// response. An HTTP/1.0 client has no other way to notice that a body of unknown length is
    /// truncated.
    pub(super) fn reset_unless_complete(&self) {
        self.0.borrow_mut().set_reset_on_close(true);
    }

    /// Returns when the client no longer waits for the response to its request.
    ///
    /// A half-closed connection looks like a closed one until data is sent: only the latter
    /// responds with a reset. So a slow response is started early, one byte at a time.
    pub(super) async fn client_gone(&self) {
        let (started, mut probe_after) = (Instant::now(), FIRST_PROBE_AFTER);
        loop {
            poll_fn(|context| self.0.borrow_mut().poll_next_check(context)).await;
            let events = self.0.borrow().events();
            if events.intersects(PollFlags::ERR | PollFlags::HUP) {
                return;
            }
            if events.contains(PollFlags::RDHUP) && started.elapsed() >= probe_after {
                match poll_once(poll_fn(|context| self.0.borrow_mut().probe(context))).await {
                    Some(Ok(())) => probe_after = 2 * started.elapsed(),
                    Some(Err(_)) => return,
                    None => {}
                }
            }
        }
    }

    /// Whether the client has closed the connection, before a response that is ready to be sent.
    /// If the connection may be only half-closed, this waits for the reaction to a probe.
    pub(super) async fn has_client_left(&self) -> bool {
        let is_reset = |events: PollFlags| events.intersects(PollFlags::ERR | PollFlags::HUP);
        let events = self.0.borrow().events();
        if is_reset(events) || !events.contains(PollFlags::RDHUP) {
            return is_reset(events);
        }
        let probe = poll_once(poll_fn(|context| self.0.borrow_mut().probe(context)));
        if let Some(Err(_)) = probe.await {
            return true;
        }
        let (started, mut timer) = (Instant::now(), executor::sleep(DELIVERY_CHECK_INTERVAL));
        // It checks in each poll, because `client_gone` would otherwise cancel the request first.
        poll_fn(|context| {
            let state = self.0.borrow();
            while !is_reset(state.events()) {
                ready!(Pin::new(&mut timer).poll(context));
                let unacknowledged = executor::unacknowledged_bytes(state.io.stream().as_fd());
                let is_received = state.is_flushed && !unacknowledged.is_ok_and(|bytes| bytes > 0);
                if is_received || started.elapsed() >= PROBE_TIME_MAX {
                    return Poll::Ready(false);
                }
                timer = executor::sleep(DELIVERY_CHECK_INTERVAL);
            }
            Poll::Ready(true)
        })
        .await
    }

    /// Closes the connection. Input that arrives afterwards causes a reset, which may destroy the
    /// response. So this discards the rest of a rejected request, and otherwise any input until the
    /// client has acknowledged the response or pauses, or the node `stops`.
    pub(super) async fn close(self, stops: impl Future<Output = ()>) {
        let state = self.0.into_inner();
        if !state.is_shut_down {
            return;
        }
        let is_idle = state.framing == Framing::Idle && state.unread.is_empty();
        let stream = state.io.into_stream().into_inner();
        let discards = discard_input(&stream, DISCARD_TIME_MAX);
        let is_delivered = async {
            while executor::unacknowledged_bytes(stream.as_fd()).is_ok_and(|bytes| bytes > 1) {
                executor::sleep(DELIVERY_CHECK_INTERVAL).await;
            }
        };
        if is_idle {
            discards.or(is_delivered).or(stops).await;
        } else {
            discards.await;
        }
    }
}

impl State {
    /// Fails if the node has no memory to wait for the rest of the head. hyper has a copy of it.
    fn charge_unfinished_head(&mut self) -> Result<()> {
        if matches!(self.phase, Phase::Head(_)) && self.recorded.len() > UNCHARGED_HEAD_BYTES_MAX {
            self.head_charge = None;
            let charge = Charge::for_buffers(2 * self.recorded.capacity());
            self.head_charge = Some(charge.map_err(|_| ErrorKind::OutOfMemory)?);
        }
        Ok(())
    }

    fn poll_next_check(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let timer = (self.next_check).get_or_insert_with(|| executor::sleep(CHECK_INTERVAL));
        ready!(Pin::new(timer).poll(context));
        self.next_check = None;
        Poll::Ready(())
    }

    fn events(&self) -> PollFlags {
        let mut sockets = [PollFd::new(&**self.io.stream(), PollFlags::RDHUP)];
        let polled = rustix::event::poll(&mut sockets, Some(&Timespec::default()));
        polled.map_or(PollFlags::empty(), |_| sockets[0].revents())
    }

    fn probe(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        match RESPONSE_PREFIX.get(self.probe_bytes..=self.probe_bytes) {
            Some(byte) if self.is_flushed => {
                self.probe_bytes += ready!(Pin::new(&mut self.io).poll_write(context, byte))?;
                // TLS may have buffered it. The connection flushes whenever it is polled.
                self.is_flushed = false;
                Poll::Ready(Ok(()))
            }
            _ => Poll::Pending,
        }
    }

    fn set_reset_on_close(&mut self, resets: bool) {
        if std::mem::replace(&mut self.resets_on_close, resets) != resets {
            // This fails only for a connection that is broken already.
            let _ =
                sockopt::set_socket_linger(&**self.io.stream(), resets.then_some(Duration::ZERO));
        }
    }
}

impl Read for &ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<Result<()>> {
        let state = &mut *self.0.borrow_mut();
        match state.phase {
            // The connection moves without a wake-up, as soon as it is flushed.
            Phase::Moving => return Poll::Pending,
            Phase::Response => state.phase = Phase::Head(Instant::now()),
            Phase::Head(_) | Phase::Request => {}
        }
        let capacity = into.remaining();
        let mut pass = |input: &[u8]| {
            let count = state.framing.pass(input, capacity, |at| into.put_slice(at));
            if state.is_recording {
                state.recorded.extend_from_slice(&input[..count]);
            }
            count
        };
        if state.unread.is_empty() {
            let polled = state.io.poll_receive(context, usize::MAX, |received| {
                state.unread.extend_from_slice(&received[pass(received)..]);
            });
            if polled.is_pending() {
                state.charge_unfinished_head()?;
            }
            return polled;
        }
        state.unread_from += pass(&state.unread[state.unread_from..]);
        if state.unread_from == state.unread.len() {
            state.unread_from = 0;
            state.unread.clear();
            state.unread.shrink_to(IDLE_BUFFER_BYTES);
        }
        Poll::Ready(Ok(()))
    }
}

impl Write for &ClientSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        let mut state = self.0.borrow_mut();
        state.is_flushed = false;
        if state.probe_bytes == 0 {
            return Pin::new(&mut state.io).poll_write(context, bytes);
        }
        let sent = state.probe_bytes.min(bytes.len());
        state.probe_bytes -= sent;
        Poll::Ready(Ok(sent))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        let mut state = self.0.borrow_mut();
        ready!(Pin::new(&mut state.io).poll_flush(context))?;
        state.is_flushed = true;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        let mut state = self.0.borrow_mut();
        state.set_reset_on_close(false);
        state.is_shut_down = true;
        Pin::new(&mut state.io).poll_shutdown(context)
    }
}
