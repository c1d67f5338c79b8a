//! A blocking connection, plain or encrypted.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::ClientConnection;

use super::error::broken;
use super::files::{Tls, server_name};
use super::session::{READ_BYTES, SEALED_BYTES, Session};

/// A connection. Clones are of the same one: one thread may read while another one writes.
pub(crate) struct BlockingStream {
    socket: TcpStream,
    session: Option<Arc<Mutex<Session>>>,
}

impl std::fmt::Debug for BlockingStream {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.socket.fmt(out)
    }
}

impl BlockingStream {
    /// Takes a connection that was made to the node at `host`. With `tls` it is encrypted, and the
    /// node has to show that it is one.
    pub(crate) fn new(mut socket: TcpStream, host: &str, tls: Option<&Tls>) -> io::Result<Self> {
        let Some(tls) = tls else {
            let session = None;
            return Ok(Self { socket, session });
        };
        let client = Arc::clone(&tls.current().client);
        let connection = ClientConnection::new(client, server_name(host)?);
        let mut session = Session::new(connection.map_err(|error| broken(&error))?);
        loop {
            let heard = session.shake_hands();
            // Also if that has failed: the other end shall know why.
            socket.write_all(&session.seal(&[])?)?;
            heard?;
            if !session.connection().is_handshaking() {
                let session = Some(Arc::new(Mutex::new(session)));
                return Ok(Self { socket, session });
            }
            match read_some(&socket)? {
                bytes if bytes.is_empty() => return Err(ErrorKind::UnexpectedEof.into()),
                bytes => session.arrive(bytes),
            }
        }
    }

    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            socket: self.socket.try_clone()?,
            session: self.session.clone(),
        })
    }

    /// Whether it is encrypted.
    pub(crate) fn is_protected(&self) -> bool {
        self.session.is_some()
    }

    /// For its timeouts, and to end it.
    pub(crate) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Whether the other end has neither closed the connection nor sent anything that is not read.
    pub(crate) fn is_silent(&self) -> bool {
        if self.socket.set_nonblocking(true).is_err() {
            return false;
        }
        let looked = match self.session {
            None => self.socket.peek(&mut [0]),
            // What TLS says by itself is no answer.
            Some(_) => self.receive(&mut [0]),
        };
        let is_silent = matches!(&looked, Err(error) if error.kind() == ErrorKind::WouldBlock);
        self.socket.set_nonblocking(false).is_ok() && is_silent
    }

    fn receive(&self, into: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &self.session else {
            return (&self.socket).read(into);
        };
        loop {
            if let Some(read) = lock(session).open(into)? {
                return Ok(read);
            }
            // Others may write meanwhile.
            match read_some(&self.socket)? {
                bytes if bytes.is_empty() => return Ok(0),
                bytes => lock(session).arrive(bytes),
            }
        }
    }
}

fn read_some(mut socket: &TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; READ_BYTES];
    let read = socket.read(&mut bytes)?;
    bytes.truncate(read);
    Ok(bytes)
}

fn lock(session: &Mutex<Session>) -> MutexGuard<'_, Session> {
    session.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Read for BlockingStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.receive(into)
    }
}

impl Write for BlockingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &self.session else {
            return self.socket.write(bytes);
        };
        let piece = &bytes[..bytes.len().min(SEALED_BYTES)];
        // Held until all is sent, so that records leave in their order.
        let mut session = lock(session);
        let sealed = session.seal(piece)?;
        self.socket.write_all(&sealed)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
