//! The port of a node: it listens, learns from the first bytes who calls, and has the caller
//! served.
//!
//! Clients of dqlite are served by `dqlite`. Other nodes are handed to the shard that they want.

mod admission;
mod denial_log;
mod dqlite;
mod handoff;
pub mod http;
pub mod logins;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use admission::{Admission, databases_max};
use admission::{GREETING_TIME_MAX, Place};
use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _};
use handoff::MovedConnection;
pub(crate) use handoff::{Handoff, HandoffReceiver};
use logins::Logins;

use crate::executor::{self, TcpListener, TcpStream, in_time};
use crate::machine::cores::WorkerCores;
use crate::peers::discovery::Seeking;
use crate::peers::formation::{self, SharedIdentity};
use crate::peers::handshake::{HELLO_BYTES, Hello, PEER_MAGIC, Purpose, Verdict};
use crate::shard::Shard;
use crate::shard::handles::Shards;
use crate::tls::{NO_TLS_HERE, Stream, Tls, begins_tls};
use crate::users::Users;
use crate::wire::FailureCode;

/// What the connections of an executor are served with: at a first start there is no shard until
/// the cluster has formed.
pub(crate) struct Gateway {
    pub(crate) identity: SharedIdentity,
    /// The node's search for its cluster, while that goes on.
    pub(crate) seeking: Seeking,
    /// The shard of this executor.
    pub(crate) shard: RefCell<Option<Rc<Shard>>>,
    /// All shards of the node.
    pub(crate) shards: Shards,
    /// The ways by which connections get to the executors of other shards.
    pub(crate) handoff: Handoff,
    pub(crate) tls: Option<Arc<Tls>>,
    logins: Logins,
    pools: dqlite::Pools,
}

impl Gateway {
    /// Passwords are checked on `cores`.
    pub(crate) fn new(
        identity: SharedIdentity,
        shards: Shards,
        handoff: Handoff,
        tls: Option<Arc<Tls>>,
        cores: WorkerCores,
    ) -> Rc<Self> {
        Rc::new(Self {
            logins: Logins::new(Arc::clone(shards.users()), cores),
            pools: dqlite::Pools::default(),
            identity,
            seeking: Seeking::default(),
            shard: RefCell::default(),
            shards,
            handoff,
            tls,
        })
    }

    /// A connection from `address` has ended. Somebody has to mend a refusal.
    fn tell_end(&self, address: &str, error: &std::io::Error) {
        match error.kind() {
            std::io::ErrorKind::PermissionDenied => {
                let who = format!("a connection from {address}");
                self.logins.refusals.tell(&who, &error.to_string());
            }
            _ => debug!("a connection ended: {error}"),
        }
    }

    /// What a client hears while there is no shard.
    fn not_started(&self) -> &'static str {
        let identity = self.identity.borrow();
        match (identity.cluster, identity.joins) {
            (Some(_), _) => "not leader: this node is starting",
            (None, true) if self.seeking.goes_on() => {
                "not leader: this node is discovering the other nodes (--discover); see its log"
            }
            (None, true) => "not leader: this node is waiting to join its cluster",
            (None, false) => "not leader: the cluster is bootstrapping and waiting for its members",
        }
    }
}

/// The sockets where a node listens.
pub(crate) struct Listeners {
    /// For whoever calls.
    pub(crate) all: Vec<std::net::TcpListener>,
    /// For callers of HTTP alone.
    pub(crate) http: Vec<std::net::TcpListener>,
}

/// Accepts connections for ever.
pub(crate) async fn serve(listeners: Listeners, gateway: Rc<Gateway>) {
    let admission = Arc::clone(&gateway.handoff.admission);
    let for_all = listeners.all.len();
    let listeners = listeners.all.into_iter().chain(listeners.http);
    let listener = match TcpListener::new(listeners.collect()) {
        Ok(listener) => listener,
        Err(error) => return error!("cannot accept connections: {error}"),
    };
    loop {
        admission.room().await;
        match listener.accept().await {
            Ok((stream, number)) => {
                let (gateway, place) = (Rc::clone(&gateway), admission.accepted());
                let served = async move {
                    let address = stream.peer_address();
                    let address = address.map_or(String::new(), |at| at.ip().to_string());
                    if let Err(error) =
                        greet(stream, number >= for_all, Rc::clone(&gateway), place).await
                    {
                        gateway.tell_end(&address, &error);
                    }
                };
                executor::spawn(served).detach();
            }
            Err(error) => {
                // Most likely the process is out of descriptors, and some connection has to end
                // first.
                warn!("cannot accept a connection: {error}");
                executor::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Why a connection is not served.
fn refused(why: &'static str) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::PermissionDenied, why)
}

/// Learns from the first word who calls.
async fn greet(
    socket: TcpStream,
    is_for_http: bool,
    gateway: Rc<Gateway>,
    place: Place,
) -> std::io::Result<()> {
    socket.set_nodelay()?;
    admission::notice_death(&socket)?;
    let greeting = in_time(
        GREETING_TIME_MAX,
        read_greeting(socket, gateway.tls.as_ref(), gateway.shards.users()),
    );
    let (mut stream, greeting) = greeting.await?;
    match greeting {
        Greeting::Client { .. } | Greeting::Peer(_) if is_for_http => {
            let why = "this port speaks HTTP only (--http): use the port of --listen";
            dqlite::refuse(&mut stream, FailureCode::Error, why).await?;
            Err(refused("it sent a non-HTTP request to the HTTP port"))
        }
        Greeting::Peer(asks) => Box::pin(greet_peer(stream, gateway, asks, place)).await,
        Greeting::Plain { word } if http::begins(word) => {
            http::reject(stream, http::PLAIN_REFUSED).await?;
            Err(refused("it does not use TLS"))
        }
        Greeting::Http { word } => http::hand_over(stream, word, &gateway, place).await,
        Greeting::Plain { .. } => {
            let why = "this port speaks TLS only: connect with the certificate of the CA that \
                       signed this node's certificate (--tls-ca)";
            dqlite::refuse(&mut stream, FailureCode::Auth, why).await?;
            Err(refused("it does not use TLS"))
        }
        Greeting::Client { version } => match place.becomes_client() {
            Err(refusal) => dqlite::refuse(&mut stream, FailureCode::Busy, refusal).await,
            Ok(()) => dqlite::serve(stream, version, gateway, place).await,
        },
    }
}

/// What a connection begins with.
enum Greeting {
    Client {
        version: u64,
    },
    Peer(Box<Hello>),
    /// Of HTTP, by its first bytes.
    Http {
        word: [u8; 8],
    },
    /// Without TLS, where that is needed.
    Plain {
        word: [u8; 8],
    },
}

async fn read_greeting(
    mut socket: TcpStream,
    tls: Option<&Arc<Tls>>,
    users: &Users,
) -> std::io::Result<(Stream, Greeting)> {
    let mut bytes = [0; HELLO_BYTES];
    let mut word = [0; PEER_MAGIC.len()];
    socket.read_exact(&mut word).await?;
    let mut stream = match (tls, begins_tls(&word)) {
        (Some(tls), true) => {
            // In a box, so that other connections do not have room for it.
            let mut stream = Box::pin(Stream::accept(socket, &word, tls)).await?;
            stream.read_exact(&mut word).await?;
            stream
        }
        (None, true) => {
            socket.write_all(&NO_TLS_HERE).await?;
            return Err(refused("it uses TLS, but this node has no --tls-cert"));
        }
        // Whoever says that he is a node would be taken for one, and have every right.
        (Some(tls), false) if !tls.allows_plain() || users.has_any() => {
            return Ok((Stream::plain(socket), Greeting::Plain { word }));
        }
        (_, false) => Stream::plain(socket),
    };
    if word == PEER_MAGIC && !stream.is_protected() && users.has_any() {
        return Err(refused(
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
    let asks = Hello::decode(&bytes)
        .map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))?;
    if let Some(tls) = tls {
        stream.check_node(&asks.address, tls).await?;
    }
    Ok((stream, Greeting::Peer(Box::new(asks))))
}

async fn greet_peer(
    stream: Stream,
    gateway: Rc<Gateway>,
    asks: Box<Hello>,
    place: Place,
) -> std::io::Result<()> {
    let shard = gateway.shard.borrow().clone();
    let Some(shard) = shard else {
        let answer = formation::answer_while_forming(&gateway.identity.borrow(), &asks);
        let answer = gateway.seeking.complete(answer);
        return stream.write_all(&answer.encode()).await;
    };
    let wanted = u32::from(asks.shard);
    if wanted != shard.place().number && wanted < shard.place().count {
        let moved = MovedConnection::Peer {
            stream: stream.detach()?,
            asks,
            place,
        };
        // A shard that has stopped closes the connection.
        let _ = gateway.handoff.send(wanted, moved);
        return Ok(());
    }
    // A hello for a shard that does not exist is refused by this one.
    let answer = shard.answer_peer(&asks);
    // The link exists before the answer lets the peer send, so that what it says can be answered.
    let accepted = (answer.verdict == Verdict::Welcome && asks.purpose == Purpose::Link)
        .then(|| shard.accept_peer(&asks));
    stream.write_all(&answer.encode()).await?;
    if let Some(incoming) = accepted {
        shard.hear_peer(stream, asks.sender, &incoming).await;
    } else if answer.verdict == Verdict::Welcome && asks.purpose == Purpose::Snapshot {
        let understood = asks.format_level_max();
        shard.receive_snapshot(stream, understood).await;
    } else if answer.verdict == Verdict::Welcome && asks.purpose == Purpose::Pages {
        shard.give_pages(stream).await?;
    }
    Ok(())
}
