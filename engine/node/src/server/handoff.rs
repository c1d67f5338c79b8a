//! Hands connections from the listener to the executor of the shard that serves them.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use super::admission::{Admission, Place};
use super::http::HttpCaller;
use super::{Gateway, dqlite, greet_peer};
use crate::executor::{self, Closed, Receiver, Sender};
use crate::peers::handshake::Hello;
use crate::tls::{Detached, Stream};

/// So many callers of HTTP may wait until one of their threads takes them.
const HTTP_CALLERS_WAITING_MAX: usize = 1_024;

/// A connection on its way to another executor.
pub(super) enum MovedConnection {
    /// The connection of another node, which has said hello.
    Peer {
        stream: Detached,
        asks: Box<Hello>,
        place: Place,
    },
    /// The connection of a client, with a request for the shard there.
    Client(Box<dqlite::MovedClient>),
}

/// The doors of all shards of the node of this process, once it is known how many there are. Clones
/// are of the same node.
#[derive(Clone, Default)]
pub(crate) struct Handoff {
    shards: Arc<OnceLock<Box<[Sender<MovedConnection>]>>>,
    /// Where callers of HTTP go, if they are served.
    http: Arc<OnceLock<flume::Sender<HttpCaller>>>,
    pub(super) admission: Arc<Admission>,
}

/// Where connections come to the executor of one shard.
pub(crate) struct HandoffReceiver(Receiver<MovedConnection>);

impl Handoff {
    /// Makes the doors of so many shards, in their order. To be called once.
    pub(crate) fn make(&self, shards: u32) -> Vec<HandoffReceiver> {
        let (outer, inner): (Vec<_>, Vec<_>) = (0..shards).map(|_| executor::channel()).unzip();
        let made = self.shards.set(outer.into());
        debug_assert!(made.is_ok(), "a node has its shards for life");
        inner.into_iter().map(HandoffReceiver).collect()
    }

    /// From now on callers of HTTP come here. To be called once.
    pub(crate) fn open_http(&self) -> flume::Receiver<HttpCaller> {
        let (callers, coming) = flume::bounded(HTTP_CALLERS_WAITING_MAX);
        let made = self.http.set(callers);
        debug_assert!(made.is_ok(), "HTTP is served once");
        coming
    }

    /// What counts the connections.
    pub(crate) fn admission(&self) -> Arc<Admission> {
        Arc::clone(&self.admission)
    }

    pub(super) fn serves_http(&self) -> bool {
        self.http
            .get()
            .is_some_and(|callers| !callers.is_disconnected())
    }

    /// Sends a caller of HTTP to whoever serves him. If too many wait his connection is closed.
    pub(super) fn send_http(&self, caller: HttpCaller) {
        if let Some(callers) = self.http.get() {
            drop(callers.try_send(caller));
        }
    }

    /// Sends a connection to another shard. A shard that has stopped closes it.
    pub(super) fn send(&self, shard: u32, moved: MovedConnection) -> Result<(), Closed> {
        let all = self.shards.get().map(AsRef::as_ref).unwrap_or_default();
        all.get(shard as usize).ok_or(Closed)?.send(moved)
    }
}

impl HandoffReceiver {
    /// Serves the connections that come, for ever.
    pub(crate) async fn serve(self, gateway: Rc<Gateway>) {
        while let Some(moved) = self.0.recv().await {
            executor::spawn(arrive(moved, Rc::clone(&gateway))).detach();
        }
    }
}

async fn arrive(moved: MovedConnection, gateway: Rc<Gateway>) {
    let ended = match moved {
        MovedConnection::Peer {
            stream,
            asks,
            place,
        } => match Stream::attach(stream) {
            Ok(stream) => greet_peer(stream, gateway, asks, place).await,
            Err(error) => Err(error),
        },
        MovedConnection::Client(moved) => dqlite::go_on(moved, gateway).await,
    };
    if let Err(error) = ended {
        debug!("a connection ended: {error}");
    }
}
