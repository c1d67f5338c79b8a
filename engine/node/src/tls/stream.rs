//! A connection of an executor, plain or encrypted.

use std::cell::RefCell;
use std::io::{ErrorKind, Result};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use rustls::{ClientConnection, ServerConnection};

use super::error::broken;
use super::files::{Tls, server_name};
use super::host_of;
use super::session::{READ_BYTES, SEALED_BYTES, Session};
use super::subject::Subject;
use crate::executor::{self, TcpStream};

/// Connects to another node, which has `time` to accept that, and again to shake hands.
pub async fn connect(address: &str, time: Duration, tls: Option<&Arc<Tls>>) -> Result<Stream> {
    connect_as(address, host_of(address), time, tls).await
}

/// The same with a node whose certificate is for `host`.
pub(crate) async fn connect_as(
    address: &str,
    host: &str,
    time: Duration,
    tls: Option<&Arc<Tls>>,
) -> Result<Stream> {
    let socket = connect_socket(address, time).await?;
    let Some(tls) = tls else {
        return Ok(Stream::plain(socket));
    };
    let secured = Stream::connect(socket, host, tls);
    match executor::in_time(time, secured).await {
        // It may be of a version that has no TLS, or not be told yet.
        Err(error) if tls.allows_plain() => {
            debug!("connecting to {address} without TLS: {error}");
            Ok(Stream::plain(connect_socket(address, time).await?))
        }
        secured => secured,
    }
}

async fn connect_socket(address: &str, time: Duration) -> Result<TcpStream> {
    let socket = executor::connect(address, time).await?;
    socket.set_nodelay()?;
    Ok(socket)
}

/// A connection. One task may read it while another one writes.
pub struct Stream {
    pub(super) socket: TcpStream,
    pub(super) session: Option<Box<RefCell<Session>>>,
    subject: Option<Arc<Subject>>,
}

/// A connection on its way to another executor, with what has arrived.
pub struct Detached {
    socket: OwnedFd,
    session: Option<Box<RefCell<Session>>>,
    subject: Option<Arc<Subject>>,
}

impl Stream {
    pub(crate) fn plain(socket: TcpStream) -> Self {
        Self {
            socket,
            session: None,
            subject: None,
        }
    }

    /// Whom the certificate is of that the other end has shown.
    pub fn subject(&self) -> Option<&Arc<Subject>> {
        self.subject.as_ref()
    }

    /// Where the other end is.
    pub(crate) fn peer_address(&self) -> Result<SocketAddr> {
        self.socket.peer_address()
    }

    /// Whether it is encrypted.
    pub fn is_protected(&self) -> bool {
        self.session.is_some()
    }

    /// Takes a connection that has begun with the bytes `first` of TLS.
    pub(crate) async fn accept(socket: TcpStream, first: &[u8], tls: &Arc<Tls>) -> Result<Self> {
        let (tls, first) = (Arc::clone(tls), first.to_vec());
        let begun = executor::unblock(move || {
            let server = tls.current().server.clone();
            let server =
                server.ok_or_else(|| std::io::Error::other("no certificate is configured"))?;
            let connection = ServerConnection::new(server).map_err(|error| broken(&error))?;
            let mut session = Session::new(connection);
            session.arrive(first);
            Result::Ok(session)
        });
        Self::shake_hands(socket, begun.await?).await
    }

    /// Has a connection encrypted that is made to the node at `host`, which has to show that it is
    /// one.
    async fn connect(socket: TcpStream, host: &str, tls: &Arc<Tls>) -> Result<Self> {
        let (tls, name) = (Arc::clone(tls), server_name(host)?);
        let begun = executor::unblock(move || {
            let client = Arc::clone(&tls.current().client);
            ClientConnection::new(client, name).map_err(|error| broken(&error))
        });
        Self::shake_hands(socket, Session::new(begun.await?)).await
    }

    async fn shake_hands(socket: TcpStream, mut session: Session) -> Result<Self> {
        loop {
            // Signatures take long.
            let (heard, subject);
            (session, heard, subject) = executor::unblock(move || {
                let heard = session.shake_hands();
                let subject = session.subject();
                (session, heard, subject)
            })
            .await;
            // Also if that has failed: the other end shall know why.
            (&socket).write_all(&session.seal(&[])?).await?;
            heard?;
            if !session.connection().is_handshaking() {
                return Ok(Self {
                    socket,
                    session: Some(Box::new(RefCell::new(session))),
                    subject: subject.map(Arc::new),
                });
            }
            let mut bytes = vec![0; READ_BYTES];
            let read = (&socket).read(&mut bytes).await?;
            if read == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            bytes.truncate(read);
            session.arrive(bytes);
        }
    }

    /// Whether the other end has shown the certificate of a node that is reached at `address`. Of a
    /// plain connection nobody knows.
    pub(crate) async fn check_node(&self, address: &str, tls: &Arc<Tls>) -> Result<()> {
        let Some(session) = &self.session else {
            return Ok(());
        };
        let shown = session
            .borrow()
            .connection()
            .peer_certificates()
            .map(<[_]>::to_vec);
        let (tls, host) = (Arc::clone(tls), host_of(address).to_owned());
        executor::unblock(move || tls.current().check_node(shown.as_deref(), &host)).await
    }

    /// Bounds each wait for something to read; `None`: without a limit.
    pub(crate) fn set_read_timeout(&self, time: Option<Duration>) {
        self.socket.set_read_timeout(time);
    }

    /// Bounds each wait for room to write, and for the end of each MiB that is sent; `None`:
    /// without a limit.
    pub fn set_write_timeout(&self, time: Option<Duration>) {
        self.socket.set_write_timeout(time);
    }

    /// Sends all of `bytes`, and gives them back. If this is dropped before, some of them have been
    /// sent, and nothing more can be.
    pub async fn send(&self, bytes: Vec<u8>) -> Result<Vec<u8>> {
        match &self.session {
            None => self.socket.send(bytes).await,
            Some(session) => {
                self.send_sealed(session, &bytes).await?;
                Ok(bytes)
            }
        }
    }

    /// Sends all of `bytes`.
    pub async fn write_all(&self, bytes: &[u8]) -> Result<()> {
        match &self.session {
            None => (&self.socket).write_all(bytes).await,
            Some(session) => self.send_sealed(session, bytes).await,
        }
    }

    async fn send_sealed(&self, session: &RefCell<Session>, bytes: &[u8]) -> Result<()> {
        for piece in bytes.chunks(SEALED_BYTES) {
            let sealed = session.borrow_mut().seal(piece)?;
            self.socket.send(sealed).await?;
        }
        Ok(())
    }

    /// Tells the other end that nothing more will come.
    pub(crate) async fn end_writing(&self) -> Result<()> {
        if let Some(session) = &self.session {
            let sealed = session.borrow_mut().seal_end()?;
            self.socket.send(sealed).await?;
        }
        self.socket.end_writing()
    }

    /// Lets go of the connection, for another executor.
    pub fn detach(self) -> Result<Detached> {
        Ok(Detached {
            socket: self.socket.detach()?,
            session: self.session,
            subject: self.subject,
        })
    }

    /// Makes a connection one of this executor.
    pub fn attach(detached: Detached) -> Result<Self> {
        Ok(Self {
            socket: TcpStream::new(detached.socket)?,
            session: detached.session,
            subject: detached.subject,
        })
    }

    fn poll_read(&self, context: &mut Context<'_>, into: &mut [u8]) -> Poll<Result<usize>> {
        let mut socket = &self.socket;
        let Some(session) = &self.session else {
            return Pin::new(&mut socket).poll_read(context, into);
        };
        let mut session = session.borrow_mut();
        loop {
            if let Some(read) = session.open(into)? {
                return Poll::Ready(Ok(read));
            }
            let mut bytes = vec![0; READ_BYTES];
            let read = ready!(Pin::new(&mut socket).poll_read(context, &mut bytes))?;
            if read == 0 {
                return Poll::Ready(Ok(0));
            }
            bytes.truncate(read);
            session.arrive(bytes);
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// As a value, and as a reference, so that one task may read while another one writes.
macro_rules! read {
    ($($stream:ty),*) => {$(
        impl AsyncRead for $stream {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                into: &mut [u8],
            ) -> Poll<Result<usize>> {
                Stream::poll_read(&self, context, into)
            }
        }
    )*};
}
read!(Stream, &Stream);
