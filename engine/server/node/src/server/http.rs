//! Recognises HTTP connections on the node's port, and passes them to the HTTP service.
//!
//! That service is in a crate above this one. It registers an [`HttpFactory`], with which each
//! shard's executor creates its own [`HttpService`].

use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::BoxedLocal;
use futures_lite::{AsyncRead, AsyncReadExt as _};
use ringlite_protocol::link::Call;
use ringlite_runtime::executor::with_timeout;
use ringlite_runtime::stream::Stream;

use super::Gateway;
use super::admission::Place;
pub use super::link::receive as receive_request;
use crate::shard::Shard;

/// The response to a plaintext request at a port that requires TLS.
pub(super) const PLAIN_REFUSED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\
Content-Type: text/plain; charset=utf-8\r\nContent-Length: 47\r\n\r\n\
this port speaks TLS only: use an https:// URL\n";
const NOT_SERVED: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\
Content-Type: text/plain; charset=utf-8\r\nContent-Length: 46\r\n\r\n\
this node is starting, or does not serve HTTP\n";

/// How long a connection waits for HTTP to be enabled, which follows the start of the node.
const SERVED_WITHIN: Duration = Duration::from_secs(2);

/// How long a rejected connection stays open while the client finishes sending.
const REJECTED_TIME_MAX: Duration = Duration::from_secs(2);
const DISCARD_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The host names and web origins that HTTP accepts in addition to the node's own, and whether it
/// serves the console.
#[derive(Clone, Debug, Default)]
pub struct HttpAccess {
    /// Host names, or `*.DOMAIN`.
    pub hosts: Vec<String>,
    /// Origins that may use CORS, or `*`.
    pub origins: Vec<String>,
    /// Whether the web console is disabled.
    pub hides_console: bool,
}

impl HttpAccess {
    /// Validates the entries.
    ///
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

/// A new HTTP connection, after its TLS handshake.
pub struct HttpCaller {
    /// The connection.
    pub stream: Stream,
    /// The bytes that were read to recognise the protocol.
    pub first: Vec<u8>,
    /// The client's IP address.
    pub address: IpAddr,
    /// Counts the connection towards the node's limit.
    pub place: Place,
}

/// Why a connection gets only one response, from a few endpoints.
pub enum Restriction {
    /// It lacks the required client certificate, as a kubelet does.
    NoCertificate,
    /// It is beyond the limit on clients, which this message describes.
    TooManyClients(String),
}

/// The HTTP service on the executor of one shard.
pub trait HttpService {
    /// Serves a new connection. The shard may not have started yet.
    fn accept(&self, caller: HttpCaller, restriction: Option<Restriction>);

    /// Serves a request that a follower has relayed on its link.
    ///
    /// # Errors
    /// Returns the call if the service has not started.
    fn serve_call(&self, follower: &Stream, address: IpAddr, call: Call) -> Result<(), Call>;

    /// Called once, when the shard has replayed its log and takes requests.
    fn start(&self, shard: &Rc<Shard>);

    /// Called when the shard has stopped. Its executor ends when the future completes.
    fn close(self: Rc<Self>) -> BoxedLocal<()>;
}

/// Creates the service of the executor that calls it.
pub type HttpFactory = Box<dyn Fn() -> Rc<dyn HttpService> + Send + Sync>;

impl Gateway {
    /// The HTTP service of this executor. Waits until HTTP is enabled, which may be never.
    pub(crate) async fn http_service(&self) -> &Rc<dyn HttpService> {
        let factory = self.handoff.http_factory().await;
        self.http.get_or_init(factory)
    }

    /// Lets the HTTP service use the shard of this executor.
    pub(crate) async fn start_http(self: Rc<Self>, shard: Rc<Shard>) {
        self.http_service().await.start(&shard);
    }

    /// Waits until the HTTP service no longer needs this executor.
    pub(crate) async fn close_http(&self) {
        if let Some(service) = self.http.get() {
            Rc::clone(service).close().await;
        }
    }
}

/// Whether the first bytes of a connection are an HTTP method, even one that no endpoint has.
pub(super) fn begins(word: [u8; 8]) -> bool {
    let letters = word.iter().take_while(|it| it.is_ascii_uppercase()).count();
    letters >= "GET".len() && word.get(letters) == Some(&b' ')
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
        while with_timeout(DISCARD_PAUSE_MAX, stream.read(&mut buffer)).await? > 0 {}
        Ok(())
    };
    // However it ends, the connection is closed.
    let _ = with_timeout(time_max, discards).await;
}

/// Whether the next read of a request's head has the `Accept` header for Server-Sent Events.
async fn accepts_events(stream: &mut Stream) -> bool {
    let mut head = vec![0; 16 << 10];
    let read = with_timeout(DISCARD_PAUSE_MAX, stream.read(&mut head)).await;
    head.make_ascii_lowercase();
    read.is_ok() && memchr::memmem::find(&head, b"\naccept: text/event-stream\r").is_some()
}

/// Passes a connection to this executor's HTTP service, or rejects it.
pub(super) async fn hand_over(
    mut stream: Stream,
    word: [u8; 8],
    gateway: &Rc<Gateway>,
    place: Place,
    restriction: Option<Restriction>,
) -> std::io::Result<()> {
    let address = stream.peer_address();
    let address = address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
    let service = with_timeout(SERVED_WITHIN, async { Ok(gateway.http_service().await) }).await;
    let Ok(service) = service else {
        // An `EventSource` gives up after a 503, but reconnects after a closed connection.
        let is_event_source = word == *b"GET /db/" && accepts_events(&mut stream).await;
        return reject(stream, if is_event_source { b"" } else { NOT_SERVED }).await;
    };
    let caller = HttpCaller {
        stream,
        first: word.to_vec(),
        address,
        place,
    };
    service.accept(caller, restriction);
    Ok(())
}
