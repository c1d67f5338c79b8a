//! TCP on the executor's ring. The same types also carry Unix stream sockets.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::ops::Deref;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};
use ringlite_os::transport::ignore_unless_tcp;
use rustix::event::PollFlags;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use super::ring::{Transfer, Watched};
use super::timer::{Sleep, sleep, with_timeout};
use super::{consume_budget, current, current_if_any, unix};

/// The most bytes that one operation sends. If a send has to wait for buffer space more than a
/// hundred times, the kernel moves it to a worker thread, which it then blocks.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// How much of what was written to a socket its peer has not acknowledged. A FIN counts as a byte.
pub fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: this request writes one `int`.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) } {
        ..0 => Err(io::Error::last_os_error()),
        _ => Ok(bytes as usize),
    }
}

/// A readiness watch. Dropping it cancels the watch.
#[derive(Default)]
struct SocketWatch(Rc<Watched>);

impl SocketWatch {
    /// Watches the descriptor for every event.
    fn always(file: BorrowedFd<'_>, events: PollFlags) -> Self {
        let watch = Self::default();
        current().ring.watch(&watch.0, file, events, true);
        watch
    }

    /// Watches the descriptor for one event.
    fn once(&self, file: BorrowedFd<'_>, events: PollFlags) {
        current().ring.watch(&self.0, file, events, false);
    }
}

impl Deref for SocketWatch {
    type Target = Watched;

    fn deref(&self) -> &Watched {
        &self.0
    }
}

impl Drop for SocketWatch {
    fn drop(&mut self) {
        if let Some(executor) = current_if_any() {
            executor.ring.unwatch(&self.0);
        }
    }
}

/// A TCP connection. Through shared references, one task can read while another writes.
pub struct TcpStream {
    stream: std::net::TcpStream,
    /// Active for the lifetime of the connection.
    readable: SocketWatch,
    /// Active once the send buffer has been full.
    writable: SocketWatch,
    read_timeout: Timeout,
    write_timeout: Timeout,
}

/// The timeout for each wait to read or to write.
#[derive(Default)]
struct Timeout {
    time: Cell<Option<Duration>>,
    end: RefCell<Option<Sleep>>,
}

impl Timeout {
    fn set(&self, time: Option<Duration>) {
        self.time.set(time);
        self.end.take();
    }

    /// Starts the timer if necessary. Returns an error once it has expired.
    fn poll(&self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(time) = self.time.get() else {
            return Ok(());
        };
        let mut end = self.end.borrow_mut();
        let end = end.get_or_insert_with(|| sleep(time));
        match Pin::new(end).poll(context) {
            Poll::Ready(()) => Err(ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(()),
        }
    }

    /// Stops the timer, because the wait is over.
    fn reset(&self) {
        if self.time.get().is_some() {
            self.end.take();
        }
    }
}

impl TcpStream {
    /// Registers a connected socket with this thread's executor.
    pub fn new(socket: OwnedFd) -> io::Result<Self> {
        let stream = std::net::TcpStream::from(socket);
        stream.set_nonblocking(true)?;
        Ok(Self {
            readable: SocketWatch::always(stream.as_fd(), PollFlags::IN | PollFlags::RDHUP),
            stream,
            writable: SocketWatch::default(),
            read_timeout: Timeout::default(),
            write_timeout: Timeout::default(),
        })
    }

    /// Connects to `address`.
    ///
    /// # Errors
    /// Network errors, and [`ErrorKind::TimedOut`] after `time`.
    pub async fn connect(address: SocketAddr, time: Duration) -> io::Result<Self> {
        let family = match address {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
        match rustix::net::connect(&socket, &address) {
            Ok(()) => return Self::new(socket),
            Err(rustix::io::Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let connected = SocketWatch::default();
        connected.once(socket.as_fd(), PollFlags::OUT);
        let is_done = async {
            poll_fn(|context| connected.poll(context)).await;
            sockopt::socket_error(&socket)??;
            Ok(())
        };
        with_timeout(time, is_done).await?;
        Self::new(socket)
    }

    /// The address of the peer.
    pub fn peer_address(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    /// Disables Nagle's algorithm, so that writes are sent immediately.
    pub fn set_nodelay(&self) -> io::Result<()> {
        ignore_unless_tcp(self.stream.set_nodelay(true))
    }

    /// Limits each wait for data. `None` means no limit.
    pub(crate) fn set_read_timeout(&self, time: Option<Duration>) {
        self.read_timeout.set(time);
    }

    /// Limits each wait for buffer space, and the time to send each MiB. `None` means no limit.
    pub fn set_write_timeout(&self, time: Option<Duration>) {
        self.write_timeout.set(time);
    }

    /// Shuts down the sending half of the connection.
    pub(crate) fn end_writing(&self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)
    }

    /// Duplicates the socket for another executor. Unread data stays in the socket.
    pub fn detach(&self) -> io::Result<OwnedFd> {
        self.stream.as_fd().try_clone_to_owned()
    }

    /// Sends all of `bytes` with the executor's next submission, and returns the buffer for reuse.
    /// If the future is dropped early, a part may have been sent, and the sending half is shut
    /// down.
    pub async fn send(&self, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        let bytes = Rc::new(bytes);
        let mut sent = 0;
        while sent < bytes.len() {
            let chunk = sent..bytes.len().min(sent + CHUNK_BYTES_MAX);
            let sending = Sending {
                stream: &self.stream,
                transfer: current().ring.send(self.as_fd(), Rc::clone(&bytes), chunk),
            };
            let mut ended = pin!(sending.transfer.ended());
            let ended = poll_fn(|context| {
                let ended = ended.as_mut().poll(context);
                if ended.is_pending() {
                    self.write_timeout.poll(context)?;
                }
                ended
            });
            let moved = ended.await?;
            self.write_timeout.reset();
            match moved {
                0 => return Err(ErrorKind::WriteZero.into()),
                moved => sent += moved,
            }
        }
        Ok(Rc::try_unwrap(bytes).unwrap_or_default())
    }

    fn poll_read(&self, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        ready!(consume_budget(context));
        while self.readable.poll(context).is_ready() {
            match (&self.stream).read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.readable.forget_readiness();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => {
                    // A short read has drained the socket, and later data causes a new event.
                    if matches!(read, Ok(bytes) if bytes < into.len()) {
                        self.readable.forget_readiness();
                    }
                    self.read_timeout.reset();
                    return Poll::Ready(read);
                }
            }
        }
        self.read_timeout.poll(context)?;
        Poll::Pending
    }

    fn poll_write(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(consume_budget(context));
        let written = loop {
            match (&self.stream).write(bytes) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                written => break written,
            }
        };
        if !matches!(&written, Err(error) if error.kind() == ErrorKind::WouldBlock) {
            self.write_timeout.reset();
            return Poll::Ready(written);
        }
        if self.writable.is_over() {
            let file = self.stream.as_fd();
            current()
                .ring
                .watch(&self.writable.0, file, PollFlags::OUT, true);
        }
        self.writable.await_event(context);
        self.write_timeout.poll(context)?;
        Poll::Pending
    }
}

/// A send in flight. Dropping it aborts the send.
struct Sending<'stream> {
    stream: &'stream std::net::TcpStream,
    transfer: Rc<Transfer>,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        if self.transfer.has_ended() {
            return;
        }
        if let Some(executor) = current_if_any() {
            // The kernel resolves the descriptor only when it consumes the entry. Once this socket
            // is closed, another one may get its number.
            executor.ring.submit();
        }
        // Otherwise the kernel would keep sending, and keep the connection open, for as long as the
        // peer does not read. This fails only if the connection is already gone.
        let _ = self.stream.shutdown(Shutdown::Write);
    }
}

impl AsFd for TcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// Implemented for values and references, so that one task can read while another writes.
macro_rules! read_and_write {
    ($($stream:ty),*) => {$(
        impl AsyncRead for $stream {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                into: &mut [u8],
            ) -> Poll<io::Result<usize>> {
                TcpStream::poll_read(&self, context, into)
            }
        }

        impl AsyncWrite for $stream {
            fn poll_write(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                TcpStream::poll_write(&self, context, bytes)
            }

            fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                Poll::Ready(Ok(()))
            }

            fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                Poll::Ready(self.end_writing())
            }
        }
    )*};
}
read_and_write!(TcpStream, &TcpStream);

/// Accepts connections on all of a node's listen addresses.
pub struct TcpListener {
    sockets: Vec<ListeningSocket>,
    /// The socket that is polled first. It rotates, so that a busy socket cannot starve the others.
    first: Cell<usize>,
}

struct ListeningSocket {
    listener: std::net::TcpListener,
    has_more: SocketWatch,
    /// Any local user can connect to an abstract socket, so it accepts only this process.
    is_abstract: bool,
}

impl Drop for ListeningSocket {
    fn drop(&mut self) {
        // The watch keeps the socket open until the kernel has torn the ring down, which may be
        // after the thread has exited. This fails only if the socket no longer listens.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Read);
    }
}

impl TcpListener {
    /// Registers listening sockets with this thread's executor.
    pub fn new(listeners: Vec<std::net::TcpListener>) -> io::Result<Self> {
        let sockets = listeners.into_iter().map(|listener| {
            listener.set_nonblocking(true)?;
            Ok(ListeningSocket {
                has_more: SocketWatch::always(listener.as_fd(), PollFlags::IN),
                is_abstract: unix::is_abstract(listener.as_fd())?,
                listener,
            })
        });
        Ok(Self {
            sockets: sockets.collect::<io::Result<_>>()?,
            first: Cell::new(0),
        })
    }

    /// Returns the next connection, and the index of the socket that accepted it.
    pub async fn accept(&self) -> io::Result<(TcpStream, usize)> {
        loop {
            let number = poll_fn(|context| self.poll_sockets(context)).await;
            let socket = &self.sockets[number];
            match rustix::net::accept_with(&socket.listener, SocketFlags::CLOEXEC) {
                Ok(stream) if socket.is_abstract && !unix::is_from_own_process(stream.as_fd()) => {
                    debug!("closed a connection from another process to the abstract socket");
                }
                Ok(stream) => return Ok((TcpStream::new(stream)?, number)),
                Err(rustix::io::Errno::WOULDBLOCK) => socket.has_more.forget_readiness(),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The index of a socket that may have a pending connection.
    fn poll_sockets(&self, context: &mut Context<'_>) -> Poll<usize> {
        ready!(consume_budget(context));
        let first = self.first.get();
        for number in (first..self.sockets.len()).chain(0..first) {
            if self.sockets[number].has_more.poll(context).is_ready() {
                self.first.set((number + 1) % self.sockets.len());
                return Poll::Ready(number);
            }
        }
        Poll::Pending
    }
}
