//! One TCP connection: whole messages out and in.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream, ToSocketAddrs},
    time::{Duration, Instant},
};

use ringlite_replica::{request::TransactionState, rows::Value};

use super::{error::ClientError, success, typed_error::TypedFailure};
use crate::deadline;
use crate::tls::{BlockingStream, Tls, host_of};
use crate::wire::{
    Dialect, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader, PROTOCOL_VERSION, Password,
    Principal, Request, Response, Trailer, WireError, is_text_with_nul, told_transaction,
};

/// The buffer for responses: what most of them fit, and the step in which it starts to grow.
const RECEIVE_BYTES_MIN: usize = 16 << 10;

/// How long a server may take to answer a login.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(20);

/// `SQLITE_AUTH`, with which a server refuses who asks.
const NOT_AUTHORIZED: u64 = 23;

/// A buffer that one large message has blown up beyond this is given back after it.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

/// A connection, and bytes that have arrived but are not read yet: `received[start..end]`.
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
    patience: Option<Patience>,
    at_work: Option<AtWork>,
    told: Option<TransactionState>,
    /// The dialect that the server has confirmed.
    dialect: Dialect,
    /// The last trailer.
    pub(super) trailer: Option<Trailer>,
    /// The last response, if it was a typed FAILURE.
    pub(super) failure: Option<TypedFailure>,
}

/// Tells whether a server that has been silent for all its time has a reason.
struct AtWork(Box<dyn FnMut() -> bool + Send>);

impl std::fmt::Debug for AtWork {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("AtWork").finish_non_exhaustive()
    }
}

/// How often a silent server is asked about, and whether it is worth while to wait on.
struct Patience {
    server_timeout: Duration,
    is_lost: Box<dyn FnMut() -> bool + Send>,
    /// Is called when a request was sent as a whole: another handle may send an INTERRUPT then.
    sent: Option<OnSent>,
}

/// Is called when a request was sent.
pub(super) type OnSent = Box<dyn FnMut() + Send>;

impl std::fmt::Debug for Patience {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Patience").finish_non_exhaustive()
    }
}

impl Connection {
    /// Connects, trying each address that the name stands for. `timeout` is for all of it, and
    /// stays the timeout of reads and writes.
    pub(super) fn dial(
        address: &str,
        timeout: Duration,
        tls: Option<&Tls>,
    ) -> Result<Self, ClientError> {
        let error = |action, source| ClientError::Io {
            address: address.to_owned(),
            action,
            source,
        };
        let resolved = address
            .to_socket_addrs()
            .map_err(|source| error("resolve", source))?;
        let addresses: Vec<_> = resolved.collect();
        let connect = |tls| {
            let socket = connect_to_any(&addresses, timeout)?;
            set_timeout(&socket, timeout)?;
            socket.set_nodelay(true)?;
            BlockingStream::new(socket, host_of(address), tls)
        };
        let stream = match connect(tls) {
            // It may be of a version that has no TLS, or not be told yet.
            Err(_) if tls.is_some_and(Tls::allows_plain) => connect(None),
            connected => connected,
        };
        let mut connection = Self {
            stream: stream.map_err(|source| error("connect to", source))?,
            address: address.to_owned(),
            is_new: true,
            outgoing: Vec::new(),
            received: vec![0; RECEIVE_BYTES_MIN],
            start: 0,
            end: 0,
            patience: None,
            at_work: None,
            told: None,
            dialect: Dialect::Dqlite,
            trailer: None,
            failure: None,
        };
        if let Some(tls) = tls {
            connection.introduce(tls, timeout)?;
        }
        Ok(connection)
    }

    /// Tells the server who asks, if there is more to say than the certificate does.
    fn introduce(&mut self, tls: &Tls, timeout: Duration) -> Result<(), ClientError> {
        let introduction = match tls.login() {
            _ if tls.is_node() && self.stream.is_protected() => Request::ActFor {
                principal: Principal::Node,
            },
            Some(login) if !tls.is_node() && self.stream.is_protected() => Request::LogIn {
                user: login.user.clone(),
                password: Password(login.password.clone()),
            },
            _ => return Ok(()),
        };
        // Who has tried wrong passwords waits for a while.
        self.set_timeout(LOGIN_TIME_MAX.max(timeout))?;
        self.send(|out| introduction.encode(out))?;
        let admitted = match self.receive_admitted() {
            // It is starting.
            Err(error) if error.is_not_leader() => Err(error),
            // To ask again would not help: one has to wait.
            Err(ClientError::Failure { message, .. }) => Err(self.refused(message)),
            admitted => admitted.map(drop),
        };
        admitted.and_then(|()| self.set_timeout(timeout))
    }

    fn refused(&self, reason: String) -> ClientError {
        ClientError::Refused {
            address: self.address.clone(),
            reason,
        }
    }

    /// Waits for the first answer, which may be that the server does not serve who asks.
    pub(super) fn receive_admitted(&mut self) -> Result<Response, ClientError> {
        match self.receive()? {
            Response::Failure {
                code: NOT_AUTHORIZED,
                message,
            } => Err(self.refused(message)),
            answer => success(answer),
        }
    }

    /// Sets how long the server may be silent, or refuse to take bytes.
    pub(super) fn set_timeout(&self, timeout: Duration) -> Result<(), ClientError> {
        set_timeout(self.stream.socket(), timeout)
            .map_err(|source| self.error("set the timeout of", source))
    }

    /// The same connection, for writing beside this one.
    pub(super) fn second_handle(&self) -> io::Result<BlockingStream> {
        self.stream.try_clone()
    }

    /// From now on, while the server is silent, `is_lost` is asked every `slice` whether to give it
    /// up before `server_timeout` has passed.
    pub(super) fn set_patience(
        &mut self,
        server_timeout: Duration,
        slice: Duration,
        is_lost: Box<dyn FnMut() -> bool + Send>,
    ) -> Result<(), ClientError> {
        self.patience = Some(Patience {
            server_timeout,
            is_lost,
            sent: None,
        });
        // A large request may take longer than a look at the leader.
        self.set_timeout(server_timeout)?;
        let socket = self.stream.socket();
        socket
            .set_read_timeout(Some(slice))
            .map_err(|source| self.error("set the timeout of", source))
    }

    /// From now on a server whose time is over gets it once more whenever `is_at_work` says so.
    pub(super) fn set_at_work(&mut self, is_at_work: Box<dyn FnMut() -> bool + Send>) {
        self.at_work = Some(AtWork(is_at_work));
    }

    /// Whether to wait on for a server that a read has waited for in vain.
    fn waits_on(&mut self, silent_since: &mut Instant) -> bool {
        if let Some(patience) = &mut self.patience
            && silent_since.elapsed() < patience.server_timeout
        {
            return !(patience.is_lost)();
        }
        *silent_since = Instant::now();
        self.at_work.as_mut().is_some_and(|at_work| at_work.0())
    }

    /// From now on the server may be silent for `timeout`.
    pub(super) fn end_patience(&mut self, timeout: Duration) -> Result<(), ClientError> {
        self.patience = None;
        self.set_timeout(timeout)
    }

    /// From now on `sent` is called whenever a request was sent as a whole, if there is patience.
    /// Returns what was called before.
    pub(super) fn on_sent(&mut self, sent: Option<OnSent>) -> Option<OnSent> {
        let patience = self.patience.as_mut()?;
        std::mem::replace(&mut patience.sent, sent)
    }

    /// What the last message has told of the session's transaction, if its server tells.
    pub(super) fn told_transaction(&self) -> Option<TransactionState> {
        self.told
    }

    /// Rejects parameters that this server would truncate.
    pub(super) fn check_parameters(&self, parameters: &[Value]) -> Result<(), ClientError> {
        match self.dialect == Dialect::Dqlite && parameters.iter().any(is_text_with_nul) {
            true => Err(ClientError::Request(WireError::NulUnsupported)),
            false => Ok(()),
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Whether the server has not closed the connection, nor sent what nobody has asked for.
    pub(super) fn is_open(&self) -> bool {
        self.start == self.end && self.stream.is_silent()
    }

    /// Sends what `encode` appends, with one system call unless the socket is full.
    pub(super) fn send(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<(), ClientError> {
        self.outgoing.clear();
        if self.is_new {
            // The server does not answer it.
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
        if let Some(sent) = self
            .patience
            .as_mut()
            .and_then(|patience| patience.sent.as_mut())
        {
            sent();
        }
        Ok(())
    }

    /// Waits for the next message. A typed FAILURE is returned as a plain one.
    pub(super) fn receive(&mut self) -> Result<Response, ClientError> {
        self.fill(FRAME_HEADER_BYTES)?;
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes.copy_from_slice(&self.received[self.start..self.start + FRAME_HEADER_BYTES]);
        self.told = told_transaction(bytes);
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

    /// Reads until `needed` bytes are there.
    ///
    /// The buffer grows with what has arrived, not with what a header announces.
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
                        && self.waits_on(&mut silent_since) => {}
                Err(source) => return Err(self.error("read from", named(source))),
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

/// How long the other end may be silent, or refuse to take bytes.
fn set_timeout(socket: &TcpStream, timeout: Duration) -> io::Result<()> {
    // Zero would mean no timeout at all to the system.
    let timeout = Some(timeout.max(Duration::from_millis(1)));
    socket.set_read_timeout(timeout)?;
    socket.set_write_timeout(timeout)
}

/// Tries the addresses of a name in turn.
fn connect_to_any(addresses: &[SocketAddr], time: Duration) -> io::Result<TcpStream> {
    let mut refused = io::Error::new(io::ErrorKind::NotFound, "the name resolves to no address");
    for (address, time) in deadline::attempts(addresses, time) {
        // Zero is no time that the system takes.
        match TcpStream::connect_timeout(address, time.max(Duration::from_millis(1))) {
            Ok(stream) => return Ok(stream),
            Err(error) => refused = error,
        }
    }
    Err(refused)
}

/// Says "timeout" where the system says "resource temporarily unavailable".
fn named(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response")
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::{AddressFamily, SocketType};

    use super::*;

    /// Its queue is full, so that it answers nobody.
    #[test]
    fn a_silent_address_leaves_time_for_the_next_one() {
        let silent = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        rustix::net::bind(&silent, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        rustix::net::listen(&silent, 0).unwrap();
        let silent_address = rustix::net::getsockname(&silent).unwrap();
        let silent_address = SocketAddr::try_from(silent_address).unwrap();
        let mut queued = Vec::new();
        let short = Duration::from_millis(200);
        while let Ok(stream) = TcpStream::connect_timeout(&silent_address, short) {
            queued.push(stream);
        }
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (begun, time) = (Instant::now(), 10 * short);
        let reached = connect_to_any(&[silent_address, address], time).unwrap();
        assert_eq!(reached.peer_addr().unwrap(), address);
        assert!(begun.elapsed() < time, "the silent one had all of it");
    }
}
