//! A TCP connection that sends and receives whole messages.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use ringlite_os::tls::{BlockingStream, Tls};
use ringlite_os::transport::{Transport, set_timeout};
use ringlite_protocol::{
    Dialect, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader, PROTOCOL_VERSION, Password,
    Principal, Request, Response, Trailer, WireError, is_text_with_nul,
};
use ringlite_types::Value;

use super::error::ClientError;
use super::success;
use super::typed_error::TypedFailure;

/// The initial size of the receive buffer, which is enough for most responses.
const RECEIVE_BYTES_MIN: usize = 16 << 10;

/// How long a server may take to respond to a login.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(20);

/// `SQLITE_AUTH`, with which a server denies access.
const NOT_AUTHORIZED: u64 = 23;

/// A buffer that has grown beyond this size for one message is freed afterwards.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

/// A connection. `received[start..end]` holds the bytes that have arrived but are not decoded yet.
#[derive(Debug)]
pub(super) struct Connection {
    stream: BlockingStream,
    address: String,
    /// Whether nothing was sent yet.
    is_new: bool,
    outgoing: Vec<u8>,
    received: Vec<u8>,
    start: usize,
    end: usize,
    watch: Option<ServerWatch>,
    busy_check: Option<BusyCheck>,
    /// The dialect that the server has confirmed.
    dialect: Dialect,
    /// The last trailer.
    pub(super) trailer: Option<Trailer>,
    /// The last response, if it was a typed FAILURE.
    pub(super) failure: Option<TypedFailure>,
}

/// Checks whether a server that has reached its timeout is busy with a long-running transaction.
struct BusyCheck(Box<dyn FnMut() -> bool + Send>);

impl std::fmt::Debug for BusyCheck {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("BusyCheck").finish_non_exhaustive()
    }
}

/// Decides whether to keep waiting for a silent server.
struct ServerWatch {
    server_timeout: Duration,
    is_lost: Box<dyn FnMut() -> bool + Send>,
    /// Called once a whole request has been sent, after which another handle may send an INTERRUPT.
    sent: Option<OnSent>,
}

/// Called once a request has been sent.
pub(super) type OnSent = Box<dyn FnMut() + Send>;

impl std::fmt::Debug for ServerWatch {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ServerWatch").finish_non_exhaustive()
    }
}

impl Connection {
    /// Connects, and tries each address of the name. `timeout` limits all attempts together, and
    /// then becomes the timeout of reads and writes.
    pub(super) fn dial(
        address: &str,
        timeout: Duration,
        transport: &Transport,
    ) -> Result<Self, ClientError> {
        let connected = transport.connect_blocking(address, timeout);
        let mut connection = Self {
            stream: connected.map_err(|(action, source)| ClientError::Io {
                address: address.to_owned(),
                action,
                source,
            })?,
            address: address.to_owned(),
            is_new: true,
            outgoing: Vec::new(),
            received: vec![0; RECEIVE_BYTES_MIN],
            start: 0,
            end: 0,
            watch: None,
            busy_check: None,
            dialect: Dialect::Dqlite,
            trailer: None,
            failure: None,
        };
        if let Some(tls) = transport.tls() {
            connection.authenticate(tls, timeout)?;
        }
        Ok(connection)
    }

    /// Identifies the client to the server, if its certificate alone does not.
    fn authenticate(&mut self, tls: &Tls, timeout: Duration) -> Result<(), ClientError> {
        let request = match tls.login() {
            _ if tls.is_node() && self.stream.is_protected() => Request::ActFor {
                principal: Principal::Node,
            },
            Some(login) if !tls.is_node() && self.stream.is_protected() => Request::LogIn {
                user: login.user.clone(),
                password: Password(login.password.clone()),
            },
            _ => return Ok(()),
        };
        // The server delays a login after wrong passwords.
        self.set_timeout(LOGIN_TIME_MAX.max(timeout))?;
        self.send(|out| request.encode(out))?;
        let admitted = match self.receive_admitted() {
            // The node is starting.
            Err(error) if error.is_not_leader() => Err(error),
            // An immediate retry would not help: the client has to wait.
            Err(ClientError::Failure { message, .. }) => Err(self.rejected(message)),
            admitted => admitted.map(drop),
        };
        admitted.and_then(|()| self.set_timeout(timeout))
    }

    fn rejected(&self, reason: String) -> ClientError {
        ClientError::Refused {
            address: self.address.clone(),
            reason,
        }
    }

    /// Receives the first response, which may deny access to this client.
    pub(super) fn receive_admitted(&mut self) -> Result<Response, ClientError> {
        match self.receive()? {
            Response::Failure {
                code: NOT_AUTHORIZED,
                message,
            } => Err(self.rejected(message)),
            response => success(response),
        }
    }

    /// Sets the timeout of reads and writes.
    pub(super) fn set_timeout(&self, timeout: Duration) -> Result<(), ClientError> {
        set_timeout(self.stream.socket(), timeout)
            .map_err(|source| self.error("set the timeout of", source))
    }

    /// A second handle to the connection, for writing from another thread.
    pub(super) fn second_handle(&self) -> io::Result<BlockingStream> {
        self.stream.try_clone()
    }

    /// While the server is silent, calls `is_lost` every `slice` to decide whether to give up
    /// before `server_timeout`.
    pub(super) fn start_watch(
        &mut self,
        server_timeout: Duration,
        slice: Duration,
        is_lost: Box<dyn FnMut() -> bool + Send>,
    ) -> Result<(), ClientError> {
        self.watch = Some(ServerWatch {
            server_timeout,
            is_lost,
            sent: None,
        });
        // Sending a large request may take longer than one `slice`.
        self.set_timeout(server_timeout)?;
        let socket = self.stream.socket();
        socket
            .set_read_timeout(Some(slice))
            .map_err(|source| self.error("set the timeout of", source))
    }

    /// Restarts an expired timeout whenever `is_busy` returns true.
    pub(super) fn set_busy_check(&mut self, is_busy: Box<dyn FnMut() -> bool + Send>) {
        self.busy_check = Some(BusyCheck(is_busy));
    }

    /// Whether to keep waiting after a read has timed out.
    fn keeps_waiting(&mut self, silent_since: &mut Instant) -> bool {
        if let Some(watch) = &mut self.watch
            && silent_since.elapsed() < watch.server_timeout
        {
            return !(watch.is_lost)();
        }
        *silent_since = Instant::now();
        self.busy_check
            .as_mut()
            .is_some_and(|busy_check| busy_check.0())
    }

    /// Stops watching the server, and restores a plain `timeout`.
    pub(super) fn end_watch(&mut self, timeout: Duration) -> Result<(), ClientError> {
        self.watch = None;
        self.set_timeout(timeout)
    }

    /// Sets the callback for each request that has been sent, and returns the previous one. It has
    /// an effect only while the server is watched.
    pub(super) fn on_sent(&mut self, sent: Option<OnSent>) -> Option<OnSent> {
        let watch = self.watch.as_mut()?;
        std::mem::replace(&mut watch.sent, sent)
    }

    /// Rejects parameters that this server would truncate.
    pub(super) fn check_parameters(&self, parameters: &[Value]) -> Result<(), ClientError> {
        if self.dialect == Dialect::Dqlite && parameters.iter().any(is_text_with_nul) {
            Err(ClientError::Request(WireError::NulUnsupported))
        } else {
            Ok(())
        }
    }

    /// The stream, and the bytes that have arrived but are not decoded.
    pub(super) fn into_stream(self) -> (BlockingStream, Vec<u8>) {
        (self.stream, self.received[self.start..self.end].to_vec())
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Whether the server has neither closed the connection nor sent unrequested data.
    pub(super) fn is_open(&self) -> bool {
        self.start == self.end && self.stream.is_silent()
    }

    /// Sends the bytes that `encode` appends, with one system call unless the send buffer is full.
    pub(super) fn send(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<(), ClientError> {
        self.outgoing.clear();
        if self.is_new {
            // The version gets no response.
            self.outgoing
                .extend_from_slice(&PROTOCOL_VERSION.to_le_bytes());
        }
        let start = self.outgoing.len();
        encode(&mut self.outgoing).map_err(ClientError::Request)?;
        FrameHeader::announce_typed_errors(&mut self.outgoing[start..]);
        self.is_new = false;
        let written = self.stream.write_all(&self.outgoing);
        if self.outgoing.capacity() > BUFFER_BYTES_KEPT {
            self.outgoing = Vec::new();
        }
        written.map_err(|source| self.error("write to", source))?;
        if let Some(sent) = self.watch.as_mut().and_then(|watch| watch.sent.as_mut()) {
            sent();
        }
        Ok(())
    }

    /// Waits for the next message. A typed FAILURE is returned as a plain one.
    pub(super) fn receive(&mut self) -> Result<Response, ClientError> {
        self.fill(FRAME_HEADER_BYTES)?;
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes.copy_from_slice(&self.received[self.start..self.start + FRAME_HEADER_BYTES]);
        if Dialect::of_header(bytes) == Dialect::Extended {
            self.dialect = Dialect::Extended;
        }
        let header = FrameHeader::parse(bytes);
        let body_bytes = header
            .body_bytes(FRAME_BYTES_MAX)
            .map_err(|source| self.protocol_error(source))?;
        self.fill(FRAME_HEADER_BYTES + body_bytes)?;
        let body_start = self.start + FRAME_HEADER_BYTES;
        let mut body = &self.received[body_start..body_start + body_bytes];
        self.trailer = Trailer::split_off(bytes, &mut body).or(self.trailer);
        let response = Response::decode(header.kind, header.schema, body);
        self.start = body_start + body_bytes;
        if self.start == self.end && self.received.len() > BUFFER_BYTES_KEPT {
            self.received = vec![0; RECEIVE_BYTES_MIN];
            (self.start, self.end) = (0, 0);
        }
        self.failure = None;
        match response.map_err(|source| self.protocol_error(source))? {
            Response::TypedFailure {
                code,
                message,
                error,
            } => {
                self.failure = Some(TypedFailure {
                    code,
                    message: message.clone(),
                    error: *error,
                });
                Ok(Response::Failure { code, message })
            }
            other => Ok(other),
        }
    }

    /// Reads until `needed` bytes are buffered.
    ///
    /// The buffer grows with the bytes that arrive, not with the length that a header announces.
    fn fill(&mut self, needed: usize) -> Result<(), ClientError> {
        if self.end - self.start >= needed {
            return Ok(());
        }
        self.received.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        let mut silent_since = Instant::now();
        while self.end < needed {
            if self.end == self.received.len() {
                let grown = (2 * self.received.len()).min(needed.max(RECEIVE_BYTES_MIN));
                self.received.resize(grown, 0);
            }
            match self.stream.read(&mut self.received[self.end..]) {
                Ok(0) => {
                    let message = "the server closed the connection";
                    let source = io::Error::new(io::ErrorKind::UnexpectedEof, message);
                    return Err(self.error("read from", source));
                }
                Ok(count) => {
                    self.end += count;
                    silent_since = Instant::now();
                }
                Err(source) if source.kind() == io::ErrorKind::Interrupted => {}
                Err(source)
                    if source.kind() == io::ErrorKind::WouldBlock
                        && self.keeps_waiting(&mut silent_since) => {}
                Err(source) => return Err(self.error("read from", name_timeout(source))),
            }
        }
        Ok(())
    }

    fn error(&self, action: &'static str, source: io::Error) -> ClientError {
        ClientError::Io {
            address: self.address.clone(),
            action,
            source,
        }
    }

    fn protocol_error(&self, source: WireError) -> ClientError {
        ClientError::Protocol {
            address: self.address.clone(),
            source,
        }
    }
}

/// Sets the timeout of reads and writes.
/// Replaces the system's "resource temporarily unavailable" with a message about the timeout.
fn name_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response")
        }
        _ => error,
    }
}
