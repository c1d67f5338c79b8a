//! How a node or a client opens connections: over TCP or through the application's dialer, and
//! with or without TLS.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use rustix::io::Errno;

use crate::deadline;
use crate::tls::{BlockingStream, Tls, host_of};

type Dial = dyn Fn(&str) -> io::Result<OwnedFd> + Send + Sync;

/// An application's function that returns a connected stream socket for an address. It may block.
#[derive(Clone)]
pub struct Dialer(Arc<Dial>);

impl Dialer {
    /// Wraps the function.
    pub fn new(dial: impl Fn(&str) -> io::Result<OwnedFd> + Send + Sync + 'static) -> Self {
        Self(Arc::new(dial))
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Dialer").finish_non_exhaustive()
    }
}

/// Opens all outgoing connections of one node or client. The default is plain TCP.
#[derive(Clone, Debug, Default)]
pub struct Transport {
    tls: Option<Arc<Tls>>,
    /// Each call holds the read lock. [`Transport::close`] takes the dialer out.
    dialer: Option<Arc<RwLock<Option<Dialer>>>>,
}

impl Transport {
    /// Without a dialer, addresses are `HOST:PORT` and connections use TCP.
    pub fn new(tls: Option<Arc<Tls>>, dialer: Option<Dialer>) -> Self {
        let dialer = dialer.map(|dialer| Arc::new(RwLock::new(Some(dialer))));
        Self { tls, dialer }
    }

    /// The TLS configuration, if TLS is enabled.
    pub fn tls(&self) -> Option<&Arc<Tls>> {
        self.tls.as_ref()
    }

    /// Whether the application opens the connections, and interprets the addresses.
    pub fn has_dialer(&self) -> bool {
        self.dialer.is_some()
    }

    /// Waits for the running calls of the dialer, and prevents further ones.
    pub fn close(&self) {
        if let Some(dialer) = &self.dialer {
            *dialer.write().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }

    /// Calls the application's dialer, which may block.
    pub fn dial(&self, address: &str) -> io::Result<OwnedFd> {
        let dialer = self.dialer.as_ref().expect("the transport has a dialer");
        match &*dialer.read().unwrap_or_else(PoisonError::into_inner) {
            Some(Dialer(dial)) => dial(address),
            None => Err(io::Error::other("the node has stopped")),
        }
    }

    /// Opens a blocking connection. `time` limits the attempts for all addresses of a name
    /// together, and then becomes the timeout of reads and writes.
    ///
    /// # Errors
    /// The action that has failed, as a verb, and the reason.
    pub fn connect_blocking(
        &self,
        address: &str,
        time: Duration,
    ) -> Result<BlockingStream, (&'static str, io::Error)> {
        let resolved = match &self.dialer {
            Some(_) => Vec::new(),
            None => Vec::from_iter(address.to_socket_addrs().map_err(|it| ("resolve", it))?),
        };
        let connect = |tls| {
            let socket = match &self.dialer {
                Some(_) => self.dial(address)?.into(),
                None => connect_to_any(&resolved, time)?,
            };
            socket.set_nonblocking(false)?;
            set_timeout(&socket, time)?;
            ignore_unless_tcp(socket.set_nodelay(true))?;
            BlockingStream::new(socket, host_of(address), tls)
        };
        let tls = self.tls.as_deref();
        let connected = match connect(tls) {
            // The node may not be configured for TLS yet.
            Err(_) if tls.is_some_and(Tls::allows_plain) => connect(None),
            connected => connected,
        };
        connected.map_err(|error| ("connect to", error))
    }
}

/// Takes the result of setting a TCP option, and ignores that a Unix socket has no such options.
pub fn ignore_unless_tcp(result: Result<(), impl Into<io::Error>>) -> io::Result<()> {
    match result.map_err(Into::into) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::OPNOTSUPP) => Ok(()),
        result => result,
    }
}

/// Sets the timeout of a blocking socket's reads and writes.
pub fn set_timeout(socket: &std::net::TcpStream, time: Duration) -> io::Result<()> {
    // The system would take zero to mean no timeout.
    let time = Some(time.max(Duration::from_millis(1)));
    socket.set_read_timeout(time)?;
    socket.set_write_timeout(time)
}

/// Tries the addresses of a name in order, and blocks meanwhile.
pub fn connect_to_any(addresses: &[SocketAddr], time: Duration) -> io::Result<std::net::TcpStream> {
    let mut failure = io::Error::new(ErrorKind::NotFound, "the name resolves to no address");
    for (address, time) in deadline::attempts(addresses, time) {
        // A timeout of zero is invalid.
        match std::net::TcpStream::connect_timeout(address, time.max(Duration::from_millis(1))) {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use rustix::net::{AddressFamily, SocketType};

    use std::net::TcpStream;
    use std::time::Instant;

    use super::*;

    /// The first address never responds, because its accept queue is full.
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
        assert!(
            begun.elapsed() < time,
            "the silent address used all the time"
        );
    }
}
