//! Buffers the requests that a client has sent until they are served.

use std::cell::RefCell;
use std::io::{ErrorKind, Result};
use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use futures_lite::{AsyncRead as _, AsyncReadExt as _, future};
use ringlite_protocol::{BODY_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader, Request, WireError};
use ringlite_runtime::executor::with_timeout;
use ringlite_runtime::stream::Stream;
use ringlite_sql::memory::idle_buffer_bytes_max;

use crate::server::admission::Place;
use crate::server::large_messages::{Body, Rejection};

const READ_BYTES: usize = 16 << 10;
/// A body of this size is not kept in the inbox, and is read in chunks of this size.
const LARGE_BYTES: usize = 64 << 10;
/// The client's time limit applies to each part of this length.
const TIMED_BYTES: usize = 1 << 20;
/// The most input that is read ahead while the client's statement runs.
const EARLY_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// The connections of a thread share it, so that an idle one has no buffer.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// The bytes that have arrived on a connection.
pub(super) struct Inbox {
    bytes: Vec<u8>,
    /// How much of `bytes` has been handled.
    handled: usize,
    /// The longest request that is accepted.
    body_bytes_max: u64,
    /// Whether a request has announced typed errors.
    pub(super) has_typed_errors: bool,
}

impl Inbox {
    /// An inbox that starts with the bytes that another shard has received.
    pub(super) fn new(unread: Vec<u8>) -> Self {
        Self {
            bytes: unread,
            handled: 0,
            body_bytes_max: BODY_BYTES_MAX,
            has_typed_errors: false,
        }
    }

    /// Sets the limit for the bodies of further requests.
    pub(super) fn set_body_limit(&mut self, body_bytes_max: u64) {
        self.body_bytes_max = body_bytes_max;
    }

    /// The input that has not been handled.
    pub(super) fn rest(&self) -> &[u8] {
        &self.bytes[self.handled..]
    }

    /// Waits for a whole request. Returns `None` if the client has disconnected. A client may be
    /// idle between requests indefinitely, but has only `time` for each MiB of a request, since
    /// that occupies memory.
    pub(super) async fn next_request(
        &mut self,
        stream: &Stream,
        place: &Place,
        time: Duration,
    ) -> Result<Option<std::result::Result<Request, Rejection>>> {
        let mut begun: Option<Instant> = None;
        loop {
            if let Some(header) = self.rest().get(..FRAME_HEADER_BYTES) {
                self.has_typed_errors |= FrameHeader::announces_typed_errors(header);
            }
            if let Some(request) = self.take_request() {
                return Ok(Some(request.map_err(Rejection::Malformed)));
            }
            if let Some((header, Ok(bytes @ LARGE_BYTES..))) = self.first_header() {
                self.handled += FRAME_HEADER_BYTES;
                // Boxed, so that the task of each connection stays small.
                let large = Box::pin(self.large_request(stream, header, bytes, place, time));
                return large.await;
            }
            let read = if self.rest().is_empty() {
                self.read_some(stream).await?
            } else {
                let left = time.saturating_sub(begun.get_or_insert_with(Instant::now).elapsed());
                with_timeout(left, self.read_some(stream)).await?
            };
            if read == 0 {
                return Ok(None);
            }
        }
    }

    /// Reads the body that follows a handled header. If the request is rejected meanwhile, the rest
    /// of its body is read and discarded.
    async fn large_request(
        &mut self,
        mut stream: &Stream,
        header: FrameHeader,
        bytes: usize,
        place: &Place,
        time: Duration,
    ) -> Result<Option<std::result::Result<Request, Rejection>>> {
        let mut arrived = self.rest().len();
        let mut body = match Body::new(header, bytes) {
            Ok(body) => body.admitted(bytes).await.push(self.rest()),
            rejected => rejected,
        };
        self.clear();
        let mut chunk = vec![0; LARGE_BYTES];
        let mut piece = (Instant::now(), arrived + TIMED_BYTES);
        while arrived < bytes {
            if arrived >= piece.1 {
                piece = (Instant::now(), arrived + TIMED_BYTES);
            }
            let chunk = &mut chunk[..LARGE_BYTES.min(bytes - arrived)];
            let left = time.saturating_sub(piece.0.elapsed());
            match with_timeout(left, stream.read_exact(chunk)).await {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
                read => read?,
            }
            arrived += chunk.len();
            body = body.and_then(|body| body.push(chunk));
            // Touching new memory can be slow, and a heartbeat passes through several tasks.
            future::yield_now().await;
        }
        Ok(Some(match body {
            Ok(body) => {
                let (request, reservation) = body.decode().await;
                place.hold(reservation);
                request.map_err(Rejection::Malformed)
            }
            Err(error) => Err(Rejection::Skipped(error)),
        }))
    }

    /// Waits for more input while a request is served, unless much is buffered already. It is safe
    /// to cancel.
    ///
    /// # Errors
    /// The read has failed, or the client has disconnected.
    pub(super) async fn read_early(&mut self, stream: &Stream) -> Result<()> {
        if self.rest().len() >= EARLY_BYTES_MAX {
            return future::pending().await;
        }
        match self.read_some(stream).await? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Reads at least one byte. It is safe to cancel.
    async fn read_some(&mut self, mut stream: &Stream) -> Result<usize> {
        future::poll_fn(|context| {
            READ_BUFFER.with_borrow_mut(|buffer| {
                let bytes = ready!(Pin::new(&mut stream).poll_read(context, buffer))?;
                self.bytes.drain(..self.handled);
                self.handled = 0;
                self.bytes.extend_from_slice(&buffer[..bytes]);
                Poll::Ready(Ok(bytes))
            })
        })
        .await
    }

    /// Removes the first request, if all of it has arrived.
    fn take_request(&mut self) -> Option<std::result::Result<Request, WireError>> {
        let (request, frame_bytes) = self.first_request()?;
        self.handled += frame_bytes;
        if self.handled == self.bytes.len() {
            self.clear();
        }
        Some(request)
    }

    fn clear(&mut self) {
        self.handled = 0;
        self.bytes.clear();
        self.bytes.shrink_to(idle_buffer_bytes_max());
    }

    /// The header of the first request, and the length of its body.
    fn first_header(&self) -> Option<(FrameHeader, std::result::Result<usize, WireError>)> {
        let header = FrameHeader::parse(*self.rest().first_chunk::<FRAME_HEADER_BYTES>()?);
        Some((header, header.body_bytes(self.body_bytes_max)))
    }

    /// The first request and its length, if all of it has arrived. The length of an oversized
    /// request is 0, since nothing after it can be read.
    fn first_request(&self) -> Option<(std::result::Result<Request, WireError>, usize)> {
        let (header, body_bytes) = self.first_header()?;
        let body_bytes = match body_bytes {
            Ok(body_bytes) => body_bytes,
            Err(error) => return Some((Err(error), 0)),
        };
        let frame_bytes = FRAME_HEADER_BYTES + body_bytes;
        let body = self.rest().get(FRAME_HEADER_BYTES..frame_bytes)?;
        Some((
            Request::decode(header.kind, header.schema, body),
            frame_bytes,
        ))
    }

    /// Whether any part of another request has arrived. The next read reports an error.
    pub(super) async fn has_input(&mut self, stream: &Stream) -> bool {
        if self.rest().is_empty() {
            drop(future::poll_once(self.read_some(stream)).await);
        }
        !self.rest().is_empty()
    }

    /// Whether an INTERRUPT has arrived. That is removed; any other request stays.
    pub(super) async fn is_interrupted(&mut self, stream: &Stream) -> Result<bool> {
        while self.first_request().is_none()
            && let Some(arrived) = future::poll_once(self.read_early(stream)).await
        {
            arrived?;
        }
        Ok(self.take_interrupt())
    }

    /// Removes the next request if it is an INTERRUPT.
    pub(super) fn take_interrupt(&mut self) -> bool {
        let first = self.first_request();
        let is_interrupt = matches!(first, Some((Ok(Request::Interrupt { .. }), _)));
        if is_interrupt {
            self.take_request();
        }
        is_interrupt
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{Ipv4Addr, TcpListener};
    use std::sync::Arc;

    use ringlite_runtime::executor::{self, run_for_test};

    use super::*;
    use crate::server::admission::Admission;

    /// Only a hung node exceeds this.
    const LONG: Duration = Duration::from_secs(20);
    const SHORT: Duration = Duration::from_millis(20);

    /// The node's end of a connection, and the client's.
    async fn connection() -> (Stream, std::net::TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let node = executor::TcpStream::connect(address, LONG).await;
        let node = Stream::plain(node.unwrap());
        let client = listener.accept().unwrap().0;
        client.set_nodelay(true).unwrap();
        (node, client)
    }

    fn interrupt() -> Vec<u8> {
        let mut frame = Vec::new();
        Request::Interrupt { database: 0 }
            .encode(&mut frame)
            .unwrap();
        frame
    }

    #[test]
    fn a_client_may_idle_between_requests_but_not_within_one() {
        run_for_test(async {
            let (node, mut client) = connection().await;
            let mut incoming = Inbox::new(Vec::new());
            let place = Arc::new(Admission::default()).accepted();
            let frame = interrupt();
            let idle = incoming.next_request(&node, &place, SHORT);
            let late = async {
                executor::sleep(5 * SHORT).await;
                client.write_all(&frame).unwrap();
                future::pending().await
            };
            let request = future::or(idle, late).await.unwrap();
            assert_eq!(request, Some(Ok(Request::Interrupt { database: 0 })));
            // Occasional bytes do not extend the limit.
            let drip = executor::spawn(async move {
                for byte in frame.chunks(1) {
                    client.write_all(byte).unwrap();
                    executor::sleep(SHORT / 2).await;
                }
                client
            });
            let rest = async { Ok(incoming.next_request(&node, &place, SHORT).await) };
            let error = with_timeout(LONG, rest).await.unwrap().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::TimedOut);
            drop(drip);
        });
    }

    /// dqlite's Go driver sends the header and the body separately.
    #[test]
    fn an_interrupt_in_two_writes_is_detected() {
        run_for_test(async {
            let (node, mut client) = connection().await;
            let mut incoming = Inbox::new(Vec::new());
            let frame = interrupt();
            let (header, body) = frame.split_at(FRAME_HEADER_BYTES);
            client.write_all(header).unwrap();
            while incoming.rest().is_empty() {
                assert!(!incoming.is_interrupted(&node).await.unwrap());
                future::yield_now().await;
            }
            client.write_all(body).unwrap();
            let noticed = async {
                while !incoming.is_interrupted(&node).await? {
                    future::yield_now().await;
                }
                Ok(())
            };
            with_timeout(LONG, noticed).await.unwrap();
        });
    }
}
