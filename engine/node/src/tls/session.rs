//! The TLS state of one connection, without IO.

use std::io::{ErrorKind, Read as _, Result, Write as _};

use rustls::Connection;

use super::error::broken;
use super::subject::Subject;

/// So much is read from a socket at once.
pub(super) const READ_BYTES: usize = 16 << 10;
/// So much is encrypted at once, which takes some 20 µs.
pub(super) const SEALED_BYTES: usize = 64 << 10;

pub(super) struct Session {
    connection: Connection,
    /// What has arrived, of which the connection has taken the first `taken` bytes.
    arrived: Vec<u8>,
    taken: usize,
}

impl Session {
    pub(super) fn new(connection: impl Into<Connection>) -> Self {
        let mut connection = connection.into();
        connection.set_buffer_limit(None);
        Self {
            connection,
            arrived: Vec::new(),
            taken: 0,
        }
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Whom the certificate is of that the other end has shown, once hands are shaken.
    pub(super) fn subject(&self) -> Option<Subject> {
        match self.connection.is_handshaking() {
            true => None,
            false => Subject::of(self.connection.peer_certificates()?.first()?),
        }
    }

    /// Takes what a socket has given, once all before is taken.
    pub(super) fn arrive(&mut self, bytes: Vec<u8>) {
        debug_assert_eq!(self.taken, self.arrived.len());
        (self.arrived, self.taken) = (bytes, 0);
    }

    /// Gives the connection the next records. Returns whether there were any.
    fn take_arrived(&mut self) -> Result<bool> {
        let mut rest = &self.arrived[self.taken..];
        if rest.is_empty() {
            (self.arrived, self.taken) = (Vec::new(), 0);
            return Ok(false);
        }
        self.taken += self.connection.read_tls(&mut rest)?;
        let processed = self.connection.process_new_packets();
        processed.map(|_| true).map_err(|error| broken(&error))
    }

    /// Goes on with the handshake as far as what has arrived allows. This may take milliseconds.
    pub(super) fn shake_hands(&mut self) -> Result<()> {
        while self.connection.is_handshaking() && self.take_arrived()? {}
        Ok(())
    }

    /// Plain bytes that have arrived, 0 at their end; `None` if more has to arrive first.
    pub(super) fn open(&mut self, into: &mut [u8]) -> Result<Option<usize>> {
        loop {
            match self.connection.reader().read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // What is behind it was cut off, which the length of each message tells, too.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(Some(0)),
                read => return read.map(Some),
            }
            if !self.take_arrived()? {
                return Ok(None);
            }
        }
    }

    /// What is to be sent for `bytes`, with what the connection has to say by itself.
    pub(super) fn seal(&mut self, bytes: &[u8]) -> Result<Vec<u8>> {
        self.connection.writer().write_all(bytes)?;
        let mut sealed = Vec::with_capacity(bytes.len() + bytes.len() / 64 + 256);
        while self.connection.wants_write() {
            self.connection.write_tls(&mut sealed)?;
        }
        Ok(sealed)
    }

    /// The last that is to be sent.
    pub(super) fn seal_end(&mut self) -> Result<Vec<u8>> {
        self.connection.send_close_notify();
        self.seal(&[])
    }
}
