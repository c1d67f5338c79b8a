//! An asynchronous connection, plain or encrypted.

mod async_io;
mod connect;

use std::cell::RefCell;
use std::io::{ErrorKind, Result};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use ringlite_os::tls::{ENCRYPT_CHUNK_BYTES, READ_BYTES, Subject, Tls, TlsState, host_of};

pub use self::async_io::AsyncStream;
pub use self::connect::{connect, connect_as};
use crate::executor::{self, TcpStream};

/// A connection on this thread's executor. One task can read while another writes.
pub struct Stream {
    socket: TcpStream,
    session: Option<Box<RefCell<TlsState>>>,
    subject: Option<Arc<Subject>>,
}

/// A connection that is moving to another executor, with its buffered input.
pub struct Detached {
    socket: OwnedFd,
    session: Option<Box<RefCell<TlsState>>>,
    subject: Option<Arc<Subject>>,
}

impl Stream {
    /// Wraps a socket without encryption.
    pub fn plain(socket: TcpStream) -> Self {
        Self {
            socket,
            session: None,
            subject: None,
        }
    }

    /// The subject of the peer's certificate.
    pub fn subject(&self) -> Option<&Arc<Subject>> {
        self.subject.as_ref()
    }

    /// The address of the peer.
    pub fn peer_address(&self) -> Result<SocketAddr> {
        self.socket.peer_address()
    }

    /// Whether it is encrypted.
    pub fn is_protected(&self) -> bool {
        self.session.is_some()
    }

    /// Whether the peer has presented a certificate, which the handshake has verified.
    pub fn has_certificate(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|it| it.borrow().connection().peer_certificates().is_some())
    }

    /// Performs the server's handshake. The bytes `first` have already been read from the socket.
    /// With `allows_anonymous`, it is the caller who has to require a client certificate.
    pub async fn accept(
        socket: TcpStream,
        first: &[u8],
        tls: &Arc<Tls>,
        allows_anonymous: bool,
    ) -> Result<Self> {
        let (tls, first) = (Arc::clone(tls), first.to_vec());
        let begun = executor::unblock(move || {
            let mut session = TlsState::server(&tls, allows_anonymous)?;
            session.receive(first);
            Result::Ok(session)
        });
        Self::handshake(socket, begun.await?).await
    }

    /// Performs the client's handshake, and verifies that the certificate is valid for `host`.
    async fn connect(socket: TcpStream, host: &str, tls: &Arc<Tls>) -> Result<Self> {
        let (tls, host) = (Arc::clone(tls), host.to_owned());
        let begun = executor::unblock(move || TlsState::client(&tls, &host));
        Self::handshake(socket, begun.await?).await
    }

    async fn handshake(socket: TcpStream, mut session: TlsState) -> Result<Self> {
        loop {
            // Signatures are too slow for the event loop.
            let (result, subject);
            (session, result, subject) = executor::unblock(move || {
                let result = session.handshake();
                let subject = session.subject();
                (session, result, subject)
            })
            .await;
            // Send even after a failure, so that the peer gets the alert.
            (&socket).write_all(&session.encrypt(&[])?).await?;
            result?;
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
            session.receive(bytes);
        }
    }

    /// Verifies that the peer's certificate is valid for a node at `address`. An unencrypted
    /// connection cannot be verified, and passes.
    pub async fn check_node(&self, address: &str, tls: &Arc<Tls>) -> Result<()> {
        let Some(session) = &self.session else {
            return Ok(());
        };
        let presented = session
            .borrow()
            .connection()
            .peer_certificates()
            .map(<[_]>::to_vec);
        let (tls, host) = (Arc::clone(tls), host_of(address).to_owned());
        executor::unblock(move || tls.check_node(presented.as_deref(), &host)).await
    }

    /// Limits each wait for data. `None` means no limit.
    pub fn set_read_timeout(&self, time: Option<Duration>) {
        self.socket.set_read_timeout(time);
    }

    /// Limits each wait for buffer space, and the time to send each MiB. `None` means no limit.
    pub fn set_write_timeout(&self, time: Option<Duration>) {
        self.socket.set_write_timeout(time);
    }

    /// Sends all of `bytes`, and returns the buffer for reuse. If the future is dropped early, a
    /// part may have been sent, and nothing more can be.
    pub async fn send(&self, bytes: Vec<u8>) -> Result<Vec<u8>> {
        match &self.session {
            None => self.socket.send(bytes).await,
            Some(session) => {
                self.send_encrypted(session, &bytes).await?;
                Ok(bytes)
            }
        }
    }

    /// Sends all of `bytes`.
    pub async fn write_all(&self, bytes: &[u8]) -> Result<()> {
        match &self.session {
            None => (&self.socket).write_all(bytes).await,
            Some(session) => self.send_encrypted(session, bytes).await,
        }
    }

    async fn send_encrypted(&self, session: &RefCell<TlsState>, bytes: &[u8]) -> Result<()> {
        for chunk in bytes.chunks(ENCRYPT_CHUNK_BYTES) {
            let encrypted = session.borrow_mut().encrypt(chunk)?;
            self.socket.send(encrypted).await?;
        }
        Ok(())
    }

    /// Shuts down the sending half of the connection.
    pub async fn end_writing(&self) -> Result<()> {
        if let Some(session) = &self.session {
            let encrypted = session.borrow_mut().encrypt_close_notify()?;
            self.socket.send(encrypted).await?;
        }
        self.socket.end_writing()
    }

    /// Removes the connection from this executor, so that another one can attach it.
    pub fn detach(self) -> Result<Detached> {
        Ok(Detached {
            socket: self.socket.detach()?,
            session: self.session,
            subject: self.subject,
        })
    }

    /// Registers a detached connection with this thread's executor.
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
            if let Some(read) = session.decrypt(into)? {
                return Poll::Ready(Ok(read));
            }
            let mut bytes = vec![0; READ_BYTES];
            let read = ready!(Pin::new(&mut socket).poll_read(context, &mut bytes))?;
            if read == 0 {
                return Poll::Ready(Ok(0));
            }
            bytes.truncate(read);
            session.receive(bytes);
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Implemented for values and references, so that one task can read while another writes.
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
