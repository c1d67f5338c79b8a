//! The TLS state of one connection, without IO.

use std::io::{ErrorKind, Read as _, Result, Write as _};
use std::sync::Arc;

use rustls::{ClientConnection, Connection, ServerConnection};

use super::error::connection_error;
use super::files::{Tls, server_name};
use super::subject::Subject;

/// The size of one socket read.
pub const READ_BYTES: usize = 16 << 10;
/// The most bytes that are encrypted in one step, which takes about 20 µs.
pub const ENCRYPT_CHUNK_BYTES: usize = 64 << 10;

/// Encrypts and decrypts the bytes of one connection.
pub struct TlsState {
    connection: Connection,
    /// Received bytes, of which rustls has consumed the first `consumed`.
    received: Vec<u8>,
    consumed: usize,
}

impl TlsState {
    /// A client, which verifies that the certificate is valid for `host`. It may reload the files.
    pub fn client(tls: &Tls, host: &str) -> Result<Self> {
        let config = Arc::clone(&tls.current().client);
        let connection = ClientConnection::new(config, server_name(host)?);
        Ok(Self::new(
            connection.map_err(|error| connection_error(&error))?,
        ))
    }

    /// A server. With `allows_anonymous`, it requires no client certificate.
    pub fn server(tls: &Tls, allows_anonymous: bool) -> Result<Self> {
        let config = tls.current().server(allows_anonymous);
        let config = config.ok_or_else(|| std::io::Error::other("no certificate is configured"))?;
        let connection = ServerConnection::new(config);
        Ok(Self::new(
            connection.map_err(|error| connection_error(&error))?,
        ))
    }

    fn new(connection: impl Into<Connection>) -> Self {
        let mut connection = connection.into();
        connection.set_buffer_limit(None);
        Self {
            connection,
            received: Vec::new(),
            consumed: 0,
        }
    }

    /// The state in rustls.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// The subject of the peer's certificate, once the handshake is complete.
    pub fn subject(&self) -> Option<Subject> {
        if self.connection.is_handshaking() {
            None
        } else {
            Subject::of(self.connection.peer_certificates()?.first()?)
        }
    }

    /// Stores bytes from the socket. All earlier bytes must have been consumed.
    pub fn receive(&mut self, bytes: Vec<u8>) {
        debug_assert_eq!(self.consumed, self.received.len());
        (self.received, self.consumed) = (bytes, 0);
    }

    /// Passes the next records to rustls. Returns whether there were any.
    fn process_received(&mut self) -> Result<bool> {
        let mut rest = &self.received[self.consumed..];
        if rest.is_empty() {
            (self.received, self.consumed) = (Vec::new(), 0);
            return Ok(false);
        }
        self.consumed += self.connection.read_tls(&mut rest)?;
        let processed = self.connection.process_new_packets();
        processed
            .map(|_| true)
            .map_err(|error| connection_error(&error))
    }

    /// Advances the handshake as far as the received bytes allow. This may take milliseconds.
    pub fn handshake(&mut self) -> Result<()> {
        while self.connection.is_handshaking() && self.process_received()? {}
        Ok(())
    }

    /// Reads plaintext. Returns 0 at the end of the stream, and `None` if more input is needed.
    pub fn decrypt(&mut self, into: &mut [u8]) -> Result<Option<usize>> {
        loop {
            match self.connection.reader().read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The stream was truncated. Each message has a length, which reveals that too.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(Some(0)),
                read => return read.map(Some),
            }
            if !self.process_received()? {
                return Ok(None);
            }
        }
    }

    /// Encrypts `bytes`. The result also includes any handshake records or alerts that are pending.
    pub fn encrypt(&mut self, bytes: &[u8]) -> Result<Vec<u8>> {
        self.connection.writer().write_all(bytes)?;
        let mut encrypted = Vec::with_capacity(bytes.len() + bytes.len() / 64 + 256);
        while self.connection.wants_write() {
            self.connection.write_tls(&mut encrypted)?;
        }
        Ok(encrypted)
    }

    /// Returns the last bytes to send, which end with `close_notify`.
    pub fn encrypt_close_notify(&mut self) -> Result<Vec<u8>> {
        self.connection.send_close_notify();
        self.encrypt(&[])
    }
}
