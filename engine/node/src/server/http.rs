//! Hands HTTP connections on the node's port to the HTTP server's threads.

use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::{AsyncRead, AsyncReadExt as _};

use super::Gateway;
use super::admission::Place;
use crate::executor::{self, in_time};
use crate::tls::{Detached, Stream};

/// What a caller hears who does not speak TLS where that is needed.
pub(super) const PLAIN_REFUSED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\
Content-Type: text/plain; charset=utf-8\r\nContent-Length: 47\r\n\r\n\
this port speaks TLS only: use an https:// URL\n";
const NOT_SERVED: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\
Content-Type: text/plain; charset=utf-8\r\nContent-Length: 55\r\n\r\n\
this node does not serve HTTP, or has too many clients\n";

/// A node that has just started serves HTTP in a moment.
const SERVED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// How long a connection that is not served keeps its place while the client finishes sending.
const REJECTED_TIME_MAX: Duration = Duration::from_secs(2);
const DISCARD_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The host names and web origins that HTTP accepts in addition to the node's own, and whether it
/// serves the console.
#[derive(Clone, Debug, Default)]
pub struct HttpAccess {
    pub hosts: Vec<String>,
    pub origins: Vec<String>,
    pub hides_console: bool,
}

impl HttpAccess {
    /// # Errors
    /// An entry could never match a request.
    pub fn check(&self) -> Result<(), String> {
        let is_host = |host: &str| {
            let name = host.strip_prefix("*.").unwrap_or(host);
            host.parse::<IpAddr>().is_ok() || !name.is_empty() && !name.contains([':', '/', '*'])
        };
        if let Some(host) = self.hosts.iter().find(|host| !is_host(host)) {
            return Err(format!(
                "--http-allow-host {host:?} is not a host name or *.DOMAIN: omit the scheme, port \
                 and path"
            ));
        }
        let is_origin = |origin: &str| {
            let parts = origin.split_once("://");
            origin == "*"
                || parts.is_some_and(|(_, host)| !host.is_empty() && !host.contains(['/', '*']))
        };
        match self.origins.iter().find(|origin| !is_origin(origin)) {
            Some(origin) => Err(format!(
                "--http-allow-origin {origin:?} is not an origin: use SCHEME://HOST[:PORT] without \
                 a path, or *"
            )),
            None => Ok(()),
        }
    }
}

/// A caller who has begun to speak.
pub struct HttpCaller {
    pub stream: Detached,
    /// What was read of him.
    pub first: Vec<u8>,
    pub address: IpAddr,
    pub place: Place,
}

/// Whether a connection begins with one of the methods of HTTP.
pub(super) fn begins(word: [u8; 8]) -> bool {
    let methods: [&[u8]; 7] = [
        b"GET ",
        b"POST ",
        b"PUT ",
        b"HEAD ",
        b"DELETE ",
        b"OPTIONS ",
        b"PATCH ",
    ];
    methods.iter().any(|method| word.starts_with(method))
}

/// Sends a response to a client whose request is not read, and closes the connection.
pub(super) async fn reject(stream: Stream, response: &[u8]) -> std::io::Result<()> {
    stream.write_all(response).await?;
    stream.end_writing().await?;
    discard_input(stream, REJECTED_TIME_MAX).await;
    Ok(())
}

/// Reads until the client closes or pauses, so that it can finish sending and read its response.
pub async fn discard_input(mut stream: impl AsyncRead + Unpin, time_max: Duration) {
    let mut buffer = vec![0; 16 << 10];
    let discards = async {
        while in_time(DISCARD_PAUSE_MAX, stream.read(&mut buffer)).await? > 0 {}
        Ok(())
    };
    // However it ends, the connection is closed.
    let _ = in_time(time_max, discards).await;
}

/// Whether the rest of a request's head, as far as it arrives at once, asks for Server-Sent Events.
async fn accepts_events(stream: &mut Stream) -> bool {
    let mut head = vec![0; 16 << 10];
    let read = in_time(DISCARD_PAUSE_MAX, stream.read(&mut head)).await;
    head.make_ascii_lowercase();
    read.is_ok() && memchr::memmem::find(&head, b"\naccept: text/event-stream\r").is_some()
}

/// Hands a caller to whoever serves HTTP.
pub(super) async fn hand_over(
    mut stream: Stream,
    word: [u8; 8],
    gateway: &Rc<Gateway>,
    place: Place,
) -> std::io::Result<()> {
    let address = stream.peer_address();
    let address = address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
    let begun = Instant::now();
    while !gateway.handoff.serves_http() && begun.elapsed() < SERVED_WITHIN {
        executor::sleep(LOOK_AGAIN_AFTER).await;
    }
    if !gateway.handoff.serves_http() || place.becomes_client().is_err() {
        // An `EventSource` gives up after a 503, but reconnects after a closed connection.
        let is_event_source = word == *b"GET /db/" && accepts_events(&mut stream).await;
        return reject(stream, if is_event_source { b"" } else { NOT_SERVED }).await;
    }
    let caller = HttpCaller {
        stream: stream.detach()?,
        first: word.to_vec(),
        address,
        place,
    };
    gateway.handoff.send_http(caller);
    Ok(())
}
