//! TCP on the executor's ring.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};
use rustix::event::PollFlags;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use super::ring::{Transfer, Watched};
use super::timer::{Sleep, in_time, sleep};
use super::{current, current_if_any, take_turns};

/// So much is sent by one operation at the most. The kernel gives one that has to wait for room
/// more than a hundred times to a thread, which it then blocks.
const PIECE_BYTES_MAX: usize = 1 << 20;

/// A descriptor that is watched, unless this is dropped.
#[derive(Default)]
struct SocketWatch(Rc<Watched>);

impl SocketWatch {
    /// Watches it again and again.
    fn always(file: BorrowedFd<'_>, events: PollFlags) -> Self {
        let watch = Self::default();
        current().ring.watch(&watch.0, file, events, true);
        watch
    }

    /// Watches it until it is ready for once.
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

/// A connection. It can be read and written at the same time, each by one task, through references.
pub struct TcpStream {
    stream: std::net::TcpStream,
    /// For as long as there is the connection.
    readable: SocketWatch,
    /// Since it has taken no more for the first time.
    writable: SocketWatch,
    read_limit: Limit,
    write_limit: Limit,
}

/// How long something may take that has to be waited for.
#[derive(Default)]
struct Limit {
    time: Cell<Option<Duration>>,
    end: RefCell<Option<Sleep>>,
}

impl Limit {
    fn set(&self, time: Option<Duration>) {
        self.time.set(time);
        self.end.take();
    }

    /// An error once it has taken too long.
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

    /// It has come to its end.
    fn lift(&self) {
        if self.time.get().is_some() {
            self.end.take();
        }
    }
}

impl TcpStream {
    /// Makes a connected socket one of this executor.
    pub fn new(socket: OwnedFd) -> io::Result<Self> {
        let stream = std::net::TcpStream::from(socket);
        stream.set_nonblocking(true)?;
        Ok(Self {
            readable: SocketWatch::always(stream.as_fd(), PollFlags::IN | PollFlags::RDHUP),
            stream,
            writable: SocketWatch::default(),
            read_limit: Limit::default(),
            write_limit: Limit::default(),
        })
    }

    /// Connects.
    ///
    /// # Errors
    /// Those of the network, and [`ErrorKind::TimedOut`] after `time`.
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
        in_time(time, is_done).await?;
        Self::new(socket)
    }

    /// Who is at the other end.
    pub(crate) fn peer_address(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    /// Sends what is written at once, and not when there is more.
    pub(crate) fn set_nodelay(&self) -> io::Result<()> {
        self.stream.set_nodelay(true)
    }

    /// Bounds each wait for something to read; `None`: without a limit.
    pub(crate) fn set_read_timeout(&self, time: Option<Duration>) {
        self.read_limit.set(time);
    }

    /// Bounds each wait for room to write, and for the end of each MiB that is sent; `None`:
    /// without a limit.
    pub fn set_write_timeout(&self, time: Option<Duration>) {
        self.write_limit.set(time);
    }

    /// Tells the other end that nothing more will come.
    pub(crate) fn end_writing(&self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)
    }

    /// The same socket, to be taken to another executor. What has arrived and was not read stays in
    /// it.
    pub fn detach(&self) -> io::Result<OwnedFd> {
        self.stream.as_fd().try_clone_to_owned()
    }

    /// Sends all of `bytes` with the executor's next system call, whatever that is for, and gives
    /// them back. If this is dropped before, some of them have been sent, and nothing more can be.
    pub async fn send(&self, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        let bytes = Rc::new(bytes);
        let mut sent = 0;
        while sent < bytes.len() {
            let piece = sent..bytes.len().min(sent + PIECE_BYTES_MAX);
            let sending = Sending {
                stream: &self.stream,
                transfer: current().ring.send(self.as_fd(), Rc::clone(&bytes), piece),
            };
            let mut ended = pin!(sending.transfer.ended());
            let ended = poll_fn(|context| {
                let ended = ended.as_mut().poll(context);
                if ended.is_pending() {
                    self.write_limit.poll(context)?;
                }
                ended
            });
            let moved = ended.await?;
            self.write_limit.lift();
            match moved {
                0 => return Err(ErrorKind::WriteZero.into()),
                moved => sent += moved,
            }
        }
        Ok(Rc::try_unwrap(bytes).unwrap_or_default())
    }

    fn poll_read(&self, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        ready!(take_turns(context));
        while self.readable.poll(context).is_ready() {
            match (&self.stream).read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.readable.forget_readiness();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => {
                    // What comes later is told anew.
                    if matches!(read, Ok(bytes) if bytes < into.len()) {
                        self.readable.forget_readiness();
                    }
                    self.read_limit.lift();
                    return Poll::Ready(read);
                }
            }
        }
        self.read_limit.poll(context)?;
        Poll::Pending
    }

    fn poll_write(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(take_turns(context));
        let written = loop {
            match (&self.stream).write(bytes) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                written => break written,
            }
        };
        if !matches!(&written, Err(error) if error.kind() == ErrorKind::WouldBlock) {
            self.write_limit.lift();
            return Poll::Ready(written);
        }
        if self.writable.is_over() {
            let file = self.stream.as_fd();
            current()
                .ring
                .watch(&self.writable.0, file, PollFlags::OUT, true);
        }
        self.writable.await_news(context);
        self.write_limit.poll(context)?;
        Poll::Pending
    }
}

/// What the kernel sends, until this is dropped.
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
            // The kernel looks the descriptor up when it takes the entry; once this one is closed,
            // its number may be another socket's.
            executor.ring.submit();
        }
        // The kernel would go on to send, and keep the connection, for as long as the other end
        // does not read. An error: there is no connection any more.
        let _ = self.stream.shutdown(Shutdown::Write);
    }
}

impl AsFd for TcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// As a value, and as a reference, so that one task may read while another one writes.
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

/// Takes connections, at all addresses where a node listens.
pub(crate) struct TcpListener {
    sockets: Vec<ListeningSocket>,
    /// The one that is looked at first, so that no crowd at another one keeps it waiting for ever.
    first: Cell<usize>,
}

struct ListeningSocket {
    listener: std::net::TcpListener,
    has_more: SocketWatch,
}

impl Drop for ListeningSocket {
    fn drop(&mut self) {
        // The watch keeps the socket open until the kernel has taken a ring apart, which may be
        // after the end of the thread. An error: it does not listen any more.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Read);
    }
}

impl TcpListener {
    /// Makes listening sockets one of this executor.
    pub(crate) fn new(listeners: Vec<std::net::TcpListener>) -> io::Result<Self> {
        let sockets = listeners.into_iter().map(|listener| {
            listener.set_nonblocking(true)?;
            Ok(ListeningSocket {
                has_more: SocketWatch::always(listener.as_fd(), PollFlags::IN),
                listener,
            })
        });
        Ok(Self {
            sockets: sockets.collect::<io::Result<_>>()?,
            first: Cell::new(0),
        })
    }

    /// The next connection, and the number of the socket at which it has come.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, usize)> {
        loop {
            let number = poll_fn(|context| self.poll_sockets(context)).await;
            let socket = &self.sockets[number];
            match socket.listener.accept() {
                Ok((stream, _)) => return Ok((TcpStream::new(stream.into())?, number)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    socket.has_more.forget_readiness();
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The number of a socket that may have a connection.
    fn poll_sockets(&self, context: &mut Context<'_>) -> Poll<usize> {
        ready!(take_turns(context));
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
