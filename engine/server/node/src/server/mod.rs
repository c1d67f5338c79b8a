//! A node's port: accepts connections, and recognises their protocol by the first bytes.
//!
//! `dqlite` serves clients of that protocol, `http` passes on HTTP connections, and `link` serves
//! followers. A peer's connection moves to the shard that it names.

mod admission;
mod denial_log;
mod dqlite;
mod handoff;
pub mod http;
mod large_messages;
mod link;
pub mod logins;
mod managed;

use std::cell::{OnceCell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use admission::GREETING_TIME_MAX;
pub use admission::Place;
pub(crate) use admission::{Admission, database_files_max};
use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _};
use handoff::MovedConnection;
pub(crate) use handoff::{Handoff, HandoffReceiver};
use http::Restriction;
use logins::Logins;
pub(crate) use managed::ManagedNode;
use ringlite_os::tls::{NO_TLS_ALERT, is_tls_handshake};
use ringlite_os::transport::Transport;
use ringlite_peers::discovery::Seeking;
use ringlite_peers::formation::{self, SharedIdentity};
use ringlite_peers::handshake::{HELLO_BYTES, Hello, PEER_MAGIC, Purpose, Verdict};
use ringlite_protocol::FailureCode;
use ringlite_runtime::executor::{self, Task, TcpListener, TcpStream, with_timeout};
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_runtime::stream::Stream;
use ringlite_types::{Account, Error};

use crate::shard::Shard;
use crate::shard::handles::Shards;

/// The state that the connections of one executor share. At a node's first start, there is no shard
/// until the cluster has formed.
pub(crate) struct Gateway {
    pub(crate) identity: SharedIdentity,
    /// The node's discovery of its cluster, while that is in progress.
    pub(crate) seeking: Seeking,
    /// Set if the application manages the members.
    pub(crate) managed: Option<ManagedNode>,
    /// The shard of this executor.
    pub(crate) shard: RefCell<Option<Rc<Shard>>>,
    /// All shards of the node.
    pub(crate) shards: Shards,
    /// Moves connections to the executors of other shards.
    pub(crate) handoff: Handoff,
    pub(crate) transport: Transport,
    cores: WorkerCores,
    logins: Logins,
    pub(crate) links: link::Links,
    http: OnceCell<Rc<dyn http::HttpService>>,
}

impl Gateway {
    /// Logs and counts an error, if it denies a user's request.
    pub(super) fn log_denial(&self, account: Account, address: IpAddr, error: &Error) {
        let users = self.shards.users();
        if let Error::Sqlite {
            code: rusqlite::ffi::SQLITE_AUTH,
            message,
        } = error
            && users.has_any()
        {
            let who = format!("{} from {address}", users.name(account));
            self.logins.denials.record(&who, message);
        }
    }

    /// Passwords are checked on `cores`.
    pub(crate) fn new(
        identity: SharedIdentity,
        managed: Option<ManagedNode>,
        shards: Shards,
        handoff: Handoff,
        transport: Transport,
        cores: WorkerCores,
    ) -> Rc<Self> {
        Rc::new(Self {
            logins: Logins::new(Arc::clone(shards.users()), cores.clone()),
            cores,
            links: link::Links::default(),
            http: OnceCell::new(),
            identity,
            managed,
            seeking: Seeking::default(),
            shard: RefCell::default(),
            shards,
            handoff,
            transport,
        })
    }

    /// Logs the end of a connection from `address`. A denial is logged for the operator, who may
    /// have to correct it.
    fn log_end(&self, address: &str, error: &std::io::Error) {
        match error.kind() {
            std::io::ErrorKind::PermissionDenied => {
                let who = format!("a connection from {address}");
                self.logins.denials.record(&who, &error.to_string());
            }
            _ => debug!("a connection ended: {error}"),
        }
    }

    /// The error for clients while there is no shard.
    fn not_started(&self) -> &'static str {
        let identity = self.identity.borrow();
        match (identity.cluster, identity.joins) {
            (Some(_), _) => "not leader: this node is starting",
            (None, true) if self.seeking.is_active() => {
                "not leader: this node is discovering the other nodes (--discover); see its log"
            }
            (None, true) => "not leader: this node is waiting to join its cluster",
            (None, false) => "not leader: the cluster is bootstrapping and waiting for its members",
        }
    }
}

/// The sockets where a node listens.
pub(crate) struct Listeners {
    /// For all protocols.
    pub(crate) all: Vec<std::net::TcpListener>,
    /// For HTTP only.
    pub(crate) http: Vec<std::net::TcpListener>,
}

/// Accepts connections until the executor ends.
pub(crate) async fn serve(listeners: Listeners, gateway: Rc<Gateway>) {
    let admission = Arc::clone(&gateway.handoff.admission);
    let for_all = listeners.all.len();
    let listeners = listeners.all.into_iter().chain(listeners.http);
    let listener = match TcpListener::new(listeners.collect()) {
        Ok(listener) => listener,
        Err(error) => return error!("cannot accept connections: {error}"),
    };
    let mut warning = None;
    loop {
        admission.until_capacity().await;
        match listener.accept().await {
            Ok((stream, number)) => {
                if admission.has_all_clients() && warning.as_ref().is_none_or(Task::is_finished) {
                    let (admission, shards) = (Arc::clone(&admission), gateway.shards.clone());
                    let warns = async move { admission.warn_while_full(&shards).await };
                    warning = Some(executor::spawn(warns));
                }
                let (gateway, place) = (Rc::clone(&gateway), admission.accepted());
                let served = async move {
                    let address = stream.peer_address();
                    let address = address.map_or(String::new(), |at| at.ip().to_string());
                    if let Err(error) =
                        greet(stream, number >= for_all, Rc::clone(&gateway), place).await
                    {
                        gateway.log_end(&address, &error);
                    }
                };
                executor::spawn(served).detach();
            }
            Err(error) => {
                // The process is probably out of file descriptors, until some connection ends.
                warn!("cannot accept a connection: {error}");
                executor::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// The error for a connection that is denied.
fn denied(why: &'static str) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::PermissionDenied, why)
}

/// Recognises the protocol of a new connection, and serves it.
async fn greet(
    socket: TcpStream,
    is_for_http: bool,
    gateway: Rc<Gateway>,
    place: Place,
) -> std::io::Result<()> {
    socket.set_nodelay()?;
    admission::enable_keepalive(&socket)?;
    let greeting = with_timeout(
        GREETING_TIME_MAX,
        read_greeting(socket, is_for_http, &gateway),
    );
    let (mut stream, greeting) =
        futures_lite::future::or(greeting, place.until_in_the_way()).await?;
    match greeting {
        Greeting::Client { .. } | Greeting::Peer(_) if is_for_http => {
            let why = "this port speaks HTTP only (--http): use the port of --listen";
            dqlite::reject(&mut stream, FailureCode::Error, why).await?;
            Err(denied("it sent a non-HTTP request to the HTTP port"))
        }
        Greeting::Peer(hello) => Box::pin(greet_peer(stream, gateway, hello, place)).await,
        Greeting::Plain { word } if http::begins(word) => {
            http::reject(stream, http::PLAIN_REFUSED).await?;
            Err(denied("it does not use TLS"))
        }
        Greeting::Http { word } => {
            let excess = place.count_as_client().err();
            let restriction = excess.map(Restriction::TooManyClients);
            http::hand_over(stream, word, &gateway, place, restriction).await
        }
        Greeting::Uncertified { word } if http::begins(word) => {
            let restriction = Some(Restriction::NoCertificate);
            http::hand_over(stream, word, &gateway, place, restriction).await
        }
        Greeting::Uncertified { .. } => Err(denied("it has no client certificate")),
        Greeting::Plain { .. } => {
            let why = "this port speaks TLS only: connect with the certificate of the CA that \
                       signed this node's certificate (--tls-ca)";
            dqlite::reject(&mut stream, FailureCode::Auth, why).await?;
            Err(denied("it does not use TLS"))
        }
        Greeting::Client { version } => dqlite::serve(stream, version, gateway, place).await,
    }
}

/// The start of a connection.
enum Greeting {
    Client {
        version: u64,
    },
    Peer(Box<Hello>),
    /// HTTP, with its first bytes.
    Http {
        word: [u8; 8],
    },
    /// At the HTTP port, without the required client certificate.
    Uncertified {
        word: [u8; 8],
    },
    /// Plaintext, although TLS is required.
    Plain {
        word: [u8; 8],
    },
}

/// Reads the start of a connection. A silent one is closed if it keeps others from being accepted.
async fn read_first(
    mut socket: &TcpStream,
    word: &mut [u8],
    admission: &Admission,
) -> std::io::Result<()> {
    let is_in_the_way = async {
        admission.until_crowded().await;
        Err(std::io::ErrorKind::TimedOut.into())
    };
    futures_lite::future::or(socket.read_exact(word), is_in_the_way).await
}

async fn read_greeting(
    mut socket: TcpStream,
    is_for_http: bool,
    gateway: &Gateway,
) -> std::io::Result<(Stream, Greeting)> {
    let (tls, users) = (gateway.transport.tls(), gateway.shards.users());
    let mut bytes = [0; HELLO_BYTES];
    let mut word = [0; PEER_MAGIC.len()];
    read_first(&socket, &mut word, &gateway.handoff.admission).await?;
    let mut stream = match (tls, is_tls_handshake(&word)) {
        (Some(tls), true) => {
            // Boxed, so that the tasks of plaintext connections stay small.
            let mut stream = Box::pin(Stream::accept(socket, &word, tls, is_for_http)).await?;
            stream.read_exact(&mut word).await?;
            if tls.requires_client_certificate() && !stream.has_certificate() {
                return Ok((stream, Greeting::Uncertified { word }));
            }
            stream
        }
        (None, true) => {
            socket.write_all(&NO_TLS_ALERT).await?;
            return Err(denied("it uses TLS, but this node has no --tls-cert"));
        }
        // Without TLS any client could claim to be a node, and would get all permissions.
        (Some(tls), false) if !tls.allows_plain() || users.has_any() => {
            return Ok((Stream::plain(socket), Greeting::Plain { word }));
        }
        (_, false) => Stream::plain(socket),
    };
    if word == PEER_MAGIC && !stream.is_protected() && users.has_any() {
        return Err(denied(
            "the cluster has users, but this node has no --tls-cert",
        ));
    }
    if http::begins(word) {
        return Ok((stream, Greeting::Http { word }));
    }
    if word != PEER_MAGIC {
        let version = u64::from_le_bytes(word);
        return Ok((stream, Greeting::Client { version }));
    }
    bytes[..word.len()].copy_from_slice(&word);
    stream.read_exact(&mut bytes[word.len()..]).await?;
    let hello = Hello::decode(&bytes)
        .map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))?;
    if let Some(tls) = tls {
        stream.check_node(&hello.address, tls).await?;
    }
    Ok((stream, Greeting::Peer(Box::new(hello))))
}

async fn greet_peer(
    stream: Stream,
    gateway: Rc<Gateway>,
    hello: Box<Hello>,
    place: Place,
) -> std::io::Result<()> {
    let managed = gateway.managed.as_ref();
    if let Some(response) = managed.and_then(|node| node.greet(&gateway.identity.borrow(), &hello))
    {
        return stream.write_all(&response.encode()).await;
    }
    let shard = gateway.shard.borrow().clone();
    let Some(shard) = shard else {
        let response = formation::respond_while_forming(&gateway.identity.borrow(), &hello);
        let response = gateway.seeking.complete(response);
        return stream.write_all(&response.encode()).await;
    };
    let wanted = u32::from(hello.shard);
    if wanted != shard.place().number && wanted < shard.place().count {
        let moved = MovedConnection::Peer {
            stream: stream.detach()?,
            hello,
            place,
        };
        // A shard that has stopped closes the connection.
        let _ = gateway.handoff.send(wanted, moved);
        return Ok(());
    }
    // This shard rejects a hello for one that does not exist.
    let response = shard.respond_to_peer(&hello);
    // The link is created before the response lets the peer send, so that its messages can be
    // answered.
    let accepted = (response.verdict == Verdict::Accepted && hello.purpose == Purpose::Link)
        .then(|| shard.accept_peer(&hello));
    stream.write_all(&response.encode()).await?;
    if let Some(incoming) = accepted {
        shard
            .receive_from_peer(stream, hello.sender, &incoming)
            .await;
    } else if response.verdict == Verdict::Accepted && hello.purpose == Purpose::Snapshot {
        shard.receive_snapshot(stream).await;
    } else if response.verdict == Verdict::Accepted && hello.purpose == Purpose::Pages {
        shard.serve_pages(stream).await?;
    }
    Ok(())
}
