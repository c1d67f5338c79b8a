//! Listening sockets. A node listens on all addresses of its host name, since a client may use any
//! of them. For example, `localhost` is `::1` and `127.0.0.1` on most machines.

use std::io::{Error, ErrorKind, Result};
use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::error::NodeError;
use super::settings::NodeSettings;
use crate::server::Listeners;

/// How long to wait for a port that is in use.
///
/// The kernel tears down an io_uring after its process has ended, and only then closes the sockets
/// that the ring was waiting on. So a node that restarts right after being killed finds its own
/// port in use for some milliseconds.
const PORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Listens on all addresses of `HOST:PORT`. If the port is 0, the system chooses one for all of
/// them.
pub(super) fn listen(address: &str) -> std::result::Result<Vec<TcpListener>, NodeError> {
    let deadline = Instant::now() + PORT_TIMEOUT;
    loop {
        let addresses = address.to_socket_addrs().map(Vec::from_iter);
        match addresses.and_then(|addresses| listen_at_all(&addresses)) {
            Ok(listeners) => return Ok(listeners),
            Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(5));
            }
            Err(source) => {
                return Err(NodeError::Listen {
                    address: address.to_owned(),
                    source,
                });
            }
        }
    }
}

/// If the port in the address is 0, listens now, and replaces the 0 with the port that the system
/// has chosen.
pub(super) fn listen_at_any_port(
    listen_at: &mut Option<String>,
) -> std::result::Result<Option<Vec<TcpListener>>, NodeError> {
    let Some(address) = listen_at.take_if(|address| address.ends_with(":0")) else {
        return Ok(None);
    };
    let listeners = listen(&address)?;
    match listeners[0].local_addr() {
        Ok(chosen) => {
            let host = address.trim_end_matches('0');
            *listen_at = Some(format!("{host}{}", chosen.port()));
            Ok(Some(listeners))
        }
        Err(source) => Err(NodeError::Listen { address, source }),
    }
}

impl NodeSettings {
    /// Listens on all addresses of the node. `chosen` are the existing listeners on a port that the
    /// system has chosen.
    pub(super) fn listeners(
        &mut self,
        chosen: Option<Vec<TcpListener>>,
    ) -> std::result::Result<Listeners, NodeError> {
        let listen_if_set = |address: Option<&str>| address.map_or(Ok(Vec::new()), listen);
        let all = match (chosen, self.listener.take()) {
            (Some(listeners), _) => listeners,
            (None, Some(socket)) => {
                vec![take_over(&socket).map_err(|source| NodeError::Listen {
                    address: "the application's socket".to_owned(),
                    source,
                })?]
            }
            (None, None) => listen_if_set(self.listen.as_deref())?,
        };
        let http = listen_if_set(self.http.as_deref())?;
        Ok(Listeners { all, http })
    }
}

/// Duplicates the application's socket, which may also be a Unix socket.
fn take_over(socket: &OwnedFd) -> Result<TcpListener> {
    if rustix::net::sockopt::socket_acceptconn(socket)? {
        Ok(socket.try_clone()?.into())
    } else {
        Err(Error::new(ErrorKind::InvalidInput, "it does not listen"))
    }
}

/// Listens on each of the addresses that this machine has.
fn listen_at_all(addresses: &[SocketAddr]) -> Result<Vec<TcpListener>> {
    let mut listeners: Vec<TcpListener> = Vec::new();
    let mut places = Vec::new();
    let mut missing = Error::new(ErrorKind::NotFound, "the name resolves to no address");
    for address in addresses {
        let port = places.first().map_or(address.port(), SocketAddr::port);
        let place = SocketAddr::new(address.ip(), port);
        // A name may appear twice in the hosts file.
        if places.contains(&place) {
            continue;
        }
        match TcpListener::bind(place) {
            Ok(listener) => {
                places.push(listener.local_addr()?);
                listeners.push(listener);
            }
            Err(error) if is_unavailable(&error) => missing = error,
            Err(error) => return Err(error),
        }
    }
    if listeners.is_empty() {
        Err(missing)
    } else {
        Ok(listeners)
    }
}

/// Whether the error means that this machine lacks the address, most likely because it has no IPv6.
fn is_unavailable(error: &Error) -> bool {
    error.kind() == ErrorKind::AddrNotAvailable
        || Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses<const N: usize>(all: [&str; N]) -> [SocketAddr; N] {
        all.map(|address| address.parse().unwrap())
    }

    #[test]
    fn it_listens_at_each_address_that_the_machine_has() {
        // 192.0.2.1 is reserved for documentation, so no machine has it.
        let all = addresses(["127.0.0.1:0", "192.0.2.1:0", "127.0.0.2:0", "127.0.0.1:0"]);
        let listeners = listen_at_all(&all).unwrap();
        let places = listeners.iter().map(|it| it.local_addr().unwrap());
        let places: Vec<_> = places.collect();
        let port = places[0].port();
        assert_eq!(
            places,
            addresses(["127.0.0.1:0", "127.0.0.2:0"]).map(|it| SocketAddr::new(it.ip(), port))
        );
    }

    #[test]
    fn one_address_in_use_fails_all() {
        let taken = TcpListener::bind("127.0.0.2:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let all = ["127.0.0.1", "127.0.0.2"].map(|ip| SocketAddr::new(ip.parse().unwrap(), port));
        let error = listen_at_all(&all).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
    }

    #[test]
    fn an_address_of_another_machine_is_rejected() {
        let error = listen_at_all(&addresses(["192.0.2.1:0"])).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrNotAvailable);
    }
}
