//! Hands connections from the listener to the executor of the shard that serves them.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use event_listener::Event;
use ringlite_peers::handshake::Hello;
use ringlite_runtime::executor::{self, Closed, Receiver, Sender};
use ringlite_runtime::stream::{Detached, Stream};

use super::admission::{Admission, Place};
use super::http::HttpFactory;
use super::{Gateway, dqlite, greet_peer};

/// A connection on its way to another executor.
pub(super) enum MovedConnection {
    /// The connection of another node, after its hello.
    Peer {
        stream: Detached,
        hello: Box<Hello>,
        place: Place,
    },
    /// A dqlite client's connection, with a request for the receiving shard.
    Client(Box<dqlite::MovedClient>),
}

/// The channels to the executors of a node's shards, which exist once their number is known. Clones
/// share them.
#[derive(Clone, Default)]
pub(crate) struct Handoff {
    shards: Arc<OnceLock<Box<[Sender<MovedConnection>]>>>,
    /// Set when HTTP is enabled, which notifies the event.
    http: Arc<(OnceLock<HttpFactory>, Event)>,
    pub(super) admission: Arc<Admission>,
}

/// The receiving end of one shard's channel.
pub(crate) struct HandoffReceiver(Receiver<MovedConnection>);

impl Handoff {
    /// Creates a channel for each shard, in order. To be called once.
    pub(crate) fn make(&self, shards: u32) -> Vec<HandoffReceiver> {
        let (outer, inner): (Vec<_>, Vec<_>) = (0..shards).map(|_| executor::channel()).unzip();
        let made = self.shards.set(outer.into());
        debug_assert!(made.is_ok(), "the number of shards never changes");
        inner.into_iter().map(HandoffReceiver).collect()
    }

    /// Enables HTTP. To be called once.
    pub(crate) fn open_http(&self, factory: HttpFactory) {
        let made = self.http.0.set(factory);
        debug_assert!(made.is_ok(), "HTTP is served once");
        self.http.1.notify(usize::MAX);
    }

    /// The node's connection counts and limits.
    pub(crate) fn admission(&self) -> Arc<Admission> {
        Arc::clone(&self.admission)
    }

    /// Waits until HTTP is enabled.
    pub(super) async fn http_factory(&self) -> &HttpFactory {
        loop {
            let enabled = self.http.1.listen();
            if let Some(factory) = self.http.0.get() {
                return factory;
            }
            enabled.await;
        }
    }

    /// Sends a connection to another shard. A shard that has stopped closes it.
    pub(super) fn send(&self, shard: u32, moved: MovedConnection) -> Result<(), Closed> {
        let all = self.shards.get().map(AsRef::as_ref).unwrap_or_default();
        all.get(shard as usize).ok_or(Closed)?.send(moved)
    }
}

impl HandoffReceiver {
    /// Serves arriving connections until the executor ends.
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
            hello,
            place,
        } => match Stream::attach(stream) {
            Ok(stream) => greet_peer(stream, gateway, hello, place).await,
            Err(error) => Err(error),
        },
        MovedConnection::Client(moved) => dqlite::resume(moved, gateway).await,
    };
    if let Err(error) = ended {
        debug!("a connection ended: {error}");
    }
}
