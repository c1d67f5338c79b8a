//! Moves the bytes of a link to and from its socket, on either end.

use std::io::{Error, ErrorKind, Result};
use std::os::fd::AsFd;
use std::time::Duration;

use futures_lite::{AsyncReadExt as _, FutureExt as _};
use ringlite_protocol::link::{Call, Link};
use ringlite_runtime::executor::ignore_unless_tcp;
use ringlite_runtime::tls::Stream;
use socket2::{SockRef, TcpKeepalive};

/// Larger than a frame.
const READ_BYTES: usize = 64 << 10;
/// The kernel takes little more than it can send, so that new messages overtake large ones.
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// All forwarded requests depend on this connection, so a silent one is replaced soon.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Sets the options of a link's socket, on either end.
///
/// # Errors
/// The kernel rejects one.
pub fn configure_socket(socket: &impl AsFd) -> Result<()> {
    let socket = SockRef::from(socket);
    let configure = || {
        socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
        socket.set_tcp_user_timeout(Some(SILENCE_TIME_MAX))?;
        let probes = TcpKeepalive::new().with_time(PROBE_INTERVAL);
        socket.set_tcp_keepalive(&probes.with_interval(PROBE_INTERVAL))
    };
    ignore_unless_tcp(configure())
}

/// Runs until the link has drained or the connection ends. `unread` has already been received.
/// `accept` gets the calls of the other end.
pub(crate) async fn exchange(
    link: &Link,
    stream: &Stream,
    unread: &[u8],
    accept: impl FnMut(Call),
) -> Result<()> {
    configure_socket(stream)?;
    stream.set_write_timeout(None);
    let send = async {
        let mut buffer = Vec::new();
        while let Some(bytes) = link.output(buffer).await {
            buffer = stream.send(bytes).await?;
        }
        Ok(())
    };
    receive(link, stream, unread, accept).or(send).await
}

async fn receive(
    link: &Link,
    mut stream: &Stream,
    unread: &[u8],
    mut accept: impl FnMut(Call),
) -> Result<()> {
    let (mut buffer, mut filled) = (unread.to_vec(), unread.len());
    buffer.resize(filled + READ_BYTES, 0);
    let mut calls = Vec::new();
    loop {
        let used = link.receive(&buffer[..filled], &mut calls);
        let used = used.map_err(|error| Error::new(ErrorKind::InvalidData, error))?;
        calls.drain(..).for_each(&mut accept);
        buffer.copy_within(used..filled, 0);
        filled -= used;
        match stream.read(&mut buffer[filled..]).await? {
            0 => return Ok(()),
            read => filled += read,
        }
    }
}
