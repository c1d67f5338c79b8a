//! The options of a link's socket.

use std::io::Result;
use std::os::fd::AsFd;
use std::time::Duration;

use ringlite_os::transport::ignore_unless_tcp;
use socket2::{SockRef, TcpKeepalive};

/// The kernel takes little more than it can send, so that new messages overtake large ones.
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// All forwarded requests depend on this connection, so a silent one is replaced soon.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Lets new messages overtake large ones. Both ends of a link set this.
///
/// # Errors
/// The kernel rejects the option.
pub fn limit_unsent_bytes(socket: &impl AsFd) -> Result<()> {
    ignore_unless_tcp(SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX))
}

/// Ends the connection if its other end is silent, or reads nothing, for 10 s. A leader does not
/// set this for a client, which may leave a batch of rows unread for long.
///
/// # Errors
/// The kernel rejects an option.
pub fn limit_silence(socket: &impl AsFd) -> Result<()> {
    let socket = SockRef::from(socket);
    let configure = || {
        socket.set_tcp_user_timeout(Some(SILENCE_TIME_MAX))?;
        let probes = TcpKeepalive::new().with_time(PROBE_INTERVAL);
        socket.set_tcp_keepalive(&probes.with_interval(PROBE_INTERVAL))
    };
    ignore_unless_tcp(configure())
}
