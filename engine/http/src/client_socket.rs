//! The server side of a connection: detecting client disconnects, and closing gracefully.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::Result;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_lite::future::poll_once;
use hyper::rt::{Read, ReadBufCursor, Write};
use ringlite_node::executor::{self, Sleep};
use ringlite_node::server::http::discard_input;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::sockopt;

use super::framing::Framing;
use super::io::Io;

/// Every response starts with these bytes.
const RESPONSE_PREFIX: &[u8] = b"HTTP/1.";
/// How often the connection is checked while a request runs.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Requests that complete sooner are never probed.
const FIRST_PROBE_AFTER: Duration = Duration::from_secs(1);
/// How long a rejected client may continue to send before the connection is reset.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(30);

/// A client's connection. hyper reads and writes it through a shared reference.
pub(super) struct ClientSocket(RefCell<State>);

struct State {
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
    pub(super) fn new(io: Io) -> Self {
        Self(RefCell::new(State {
            io,
            framing: Framing::default(),
            unread: Vec::new(),
            unread_from: 0,
            next_check: None,
            probe_bytes: 0,
            is_flushed: true,
            resets_on_close: false,
            is_shut_down: false,
        }))
    }

    /// hyper has parsed the head of a request. `body_bytes` is `None` for a chunked body.
    pub(super) fn begin_body(&self, body_bytes: Option<u64>) {
        self.0.borrow_mut().framing.begin_body(body_bytes);
    }

    /// The request has been read completely.
    pub(super) fn end_body(&self) {
        self.0.borrow_mut().framing = Framing::Idle;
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

    /// Closes the connection. If the client is still sending a request that was rejected, the rest
    /// is discarded first: closing with unread input is a reset, which may destroy the response.
    pub(super) async fn close(self) {
        let state = self.0.into_inner();
        let is_idle = state.framing == Framing::Idle && state.unread.is_empty();
        if !is_idle && state.is_shut_down {
            discard_input(state.io.into_stream(), DISCARD_TIME_MAX).await;
        }
    }
}

impl State {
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
        let capacity = into.remaining();
        let mut pass = |input: &[u8]| state.framing.pass(input, capacity, |at| into.put_slice(at));
        if state.unread.is_empty() {
            return state.io.poll_receive(context, usize::MAX, |received| {
                state.unread = received[pass(received)..].to_vec();
            });
        }
        state.unread_from += pass(&state.unread[state.unread_from..]);
        if state.unread_from == state.unread.len() {
            (state.unread, state.unread_from) = (Vec::new(), 0);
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
