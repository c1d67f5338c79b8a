//! Moves the bytes of a link to and from its socket, on either end.

use std::io::{Error, ErrorKind, Result};

use futures_lite::{AsyncReadExt as _, FutureExt as _};
use ringlite_protocol::link::{Call, Link};
use ringlite_runtime::stream::Stream;
use ringlite_wire::link::limit_unsent_bytes;

/// Larger than a frame.
const READ_BYTES: usize = 64 << 10;

/// Runs until the link has drained or the connection ends. `unread` has already been received.
/// `accept` gets the calls of the other end.
pub(crate) async fn exchange(
    link: &Link,
    stream: &Stream,
    unread: &[u8],
    accept: impl FnMut(Call),
) -> Result<()> {
    limit_unsent_bytes(stream)?;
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
