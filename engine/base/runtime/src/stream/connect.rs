//! Opens the asynchronous connections of a [`Transport`].

use std::io;
use std::time::Duration;

use ringlite_os::tls::host_of;
use ringlite_os::transport::Transport;

use super::Stream;
use crate::executor::{self, TcpStream};

/// Connects to a node. `time` limits the TCP connect and the TLS handshake separately. A dialer
/// applies its own limit, since its call cannot be cancelled.
pub async fn connect(transport: &Transport, address: &str, time: Duration) -> io::Result<Stream> {
    connect_as(transport, address, host_of(address), time).await
}

/// Like [`connect`], but verifies the node's certificate against `host`.
pub async fn connect_as(
    transport: &Transport,
    address: &str,
    host: &str,
    time: Duration,
) -> io::Result<Stream> {
    let socket = open_socket(transport, address, time).await?;
    let Some(tls) = transport.tls() else {
        return Ok(Stream::plain(socket));
    };
    match executor::with_timeout(time, Stream::connect(socket, host, tls)).await {
        // The node may not be configured for TLS yet.
        Err(error) if tls.allows_plain() => {
            debug!("connecting to {address} without TLS: {error}");
            Ok(Stream::plain(open_socket(transport, address, time).await?))
        }
        secured => secured,
    }
}

async fn open_socket(
    transport: &Transport,
    address: &str,
    time: Duration,
) -> io::Result<TcpStream> {
    let socket = if transport.has_dialer() {
        let (transport, address) = (transport.clone(), address.to_owned());
        TcpStream::new(executor::unblock(move || transport.dial(&address)).await?)?
    } else {
        executor::connect(address, time).await?
    };
    socket.set_nodelay()?;
    Ok(socket)
}
