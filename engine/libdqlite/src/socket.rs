//! dqlite's socket addresses: an IP address with an optional port, or `@NAME`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixStream};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{SocketAddrAny, SocketAddrUnix, SocketFlags, SocketType, sockopt};

use crate::{Error, Result};

const PORT_DEFAULT: u16 = 8080;
/// The kernel reduces this to its own limit.
const LISTEN_BACKLOG: i32 = 4096;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The kernel closes the sockets of a killed node only after it has torn down its io_uring.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(1);
const IN_USE_POLL_INTERVAL: Duration = Duration::from_millis(5);

fn ip_address(address: &str) -> Option<SocketAddr> {
    let without_port = address.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let without_port = without_port.map(|ip| SocketAddr::new(ip, PORT_DEFAULT));
    address.parse().ok().or(without_port)
}

/// A socket that does not listen yet.
pub(crate) struct Bound {
    socket: OwnedFd,
    /// With the name that the kernel has chosen, if it has.
    pub(crate) address: String,
}

impl Bound {
    pub(crate) fn listen(self) -> Result<OwnedFd> {
        let listening = rustix::net::listen(&self.socket, LISTEN_BACKLOG);
        listening.map_err(|error| Error::new(format!("cannot listen: {error}")))?;
        Ok(self.socket)
    }
}

pub(crate) fn bind(address: &str) -> Result<Bound> {
    let place: Option<SocketAddrAny> = match address.strip_prefix('@') {
        Some("") => Some(SocketAddrUnix::new_unnamed().into()),
        Some(name) => SocketAddrUnix::new_abstract_name(name.as_bytes())
            .ok()
            .map(Into::into),
        None => ip_address(address).map(Into::into),
    };
    let place = place.ok_or_else(|| {
        Error::misuse(format!("cannot bind {address:?}: use IP:PORT, @NAME or @"))
    })?;
    let bound = bind_to(&place).and_then(|socket| {
        let chosen = SocketAddrUnix::try_from(rustix::net::getsockname(&socket)?).ok();
        let name = chosen.as_ref().and_then(SocketAddrUnix::abstract_name);
        let name = name.map(|name| format!("@{}", String::from_utf8_lossy(name)));
        let address = name.unwrap_or_else(|| address.to_owned());
        Ok(Bound { socket, address })
    });
    bound.map_err(|error| Error::new(format!("cannot bind {address}: {error}")))
}

fn bind_to(place: &SocketAddrAny) -> io::Result<OwnedFd> {
    let (family, flags) = (place.address_family(), SocketFlags::CLOEXEC);
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    let deadline = Instant::now() + IN_USE_TIMEOUT;
    loop {
        match rustix::net::bind(&socket, place) {
            Err(Errno::ADDRINUSE) if Instant::now() < deadline => {
                std::thread::sleep(IN_USE_POLL_INTERVAL);
            }
            bound => return Ok(bound.map(|()| socket)?),
        }
    }
}

/// Connects for an application that has set no function of its own.
pub(crate) fn connect(address: &str) -> io::Result<OwnedFd> {
    if let Some(name) = address.strip_prefix('@') {
        return UnixStream::connect_addr(&unix::SocketAddr::from_abstract_name(name)?)
            .map(Into::into);
    }
    let place = ip_address(address).ok_or_else(|| {
        io::Error::other("its address is neither IP:PORT nor @NAME, and no connect function is set")
    })?;
    std::net::TcpStream::connect_timeout(&place, CONNECT_TIMEOUT).map(Into::into)
}
