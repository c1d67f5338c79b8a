//! A blocking connection, plain or encrypted.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::files::Tls;
use super::session::{ENCRYPT_CHUNK_BYTES, READ_BYTES, TlsState};
use crate::lock;

/// A blocking connection. Clones share it, so one thread can read while another writes.
pub struct BlockingStream {
    socket: TcpStream,
    session: Option<Arc<Mutex<TlsState>>>,
}

impl std::fmt::Debug for BlockingStream {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.socket.fmt(out)
    }
}

impl BlockingStream {
    /// Wraps a connection to the node at `host`. With `tls`, it performs the handshake and verifies
    /// the node's certificate.
    pub fn new(mut socket: TcpStream, host: &str, tls: Option<&Tls>) -> io::Result<Self> {
        let Some(tls) = tls else {
            let session = None;
            return Ok(Self { socket, session });
        };
        let mut session = TlsState::client(tls, host)?;
        loop {
            let result = session.handshake();
            // Send even after a failure, so that the peer gets the alert.
            socket.write_all(&session.encrypt(&[])?)?;
            result?;
            if !session.connection().is_handshaking() {
                let session = Some(Arc::new(Mutex::new(session)));
                return Ok(Self { socket, session });
            }
            match read_some(&socket)? {
                bytes if bytes.is_empty() => return Err(ErrorKind::UnexpectedEof.into()),
                bytes => session.receive(bytes),
            }
        }
    }

    /// Creates another handle to the same connection.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            socket: self.socket.try_clone()?,
            session: self.session.clone(),
        })
    }

    /// Whether it is encrypted.
    pub fn is_protected(&self) -> bool {
        self.session.is_some()
    }

    /// The underlying socket, for timeouts and shutdown.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Whether the connection is still open and has no unread data.
    pub fn is_silent(&self) -> bool {
        if self.socket.set_nonblocking(true).is_err() {
            return false;
        }
        let peeked = match self.session {
            None => self.socket.peek(&mut [0]),
            // TLS's own records, such as session tickets, do not count as data.
            Some(_) => self.receive(&mut [0]),
        };
        let is_silent = matches!(&peeked, Err(error) if error.kind() == ErrorKind::WouldBlock);
        self.socket.set_nonblocking(false).is_ok() && is_silent
    }

    /// Whether the socket has bytes or an error, or has been closed. It does not wait.
    pub fn is_readable(&self) -> bool {
        let mut socket = [PollFd::new(&self.socket, PollFlags::IN)];
        poll(&mut socket, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    fn receive(&self, into: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &self.session else {
            return (&self.socket).read(into);
        };
        loop {
            if let Some(read) = lock(session).decrypt(into)? {
                return Ok(read);
            }
            // The lock is not held here, so that another thread can write.
            match read_some(&self.socket)? {
                bytes if bytes.is_empty() => return Ok(0),
                bytes => lock(session).receive(bytes),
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

impl Read for &BlockingStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.receive(into)
    }
}

impl Write for &BlockingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &self.session else {
            return (&self.socket).write(bytes);
        };
        let chunk = &bytes[..bytes.len().min(ENCRYPT_CHUNK_BYTES)];
        // The lock is held until everything is sent, which keeps the records in order.
        let mut session = lock(session);
        let encrypted = session.encrypt(chunk)?;
        (&self.socket).write_all(&encrypted)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for BlockingStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        (&*self).read(into)
    }
}

impl Write for BlockingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
