//! Serves the connections that other nodes open to a shard.

use std::rc::Rc;

use ringlite_peers::Incoming;
use ringlite_peers::handshake::Hello;
use ringlite_raft::NodeId;
use ringlite_runtime::stream::Stream;

use super::{Shard, pages};

impl Shard {
    /// Returns the response to a peer's hello. Halts the shard if the hello shows that this node's
    /// cluster is a duplicate of an older one.
    pub(crate) fn respond_to_peer(&self, hello: &Hello) -> Hello {
        let mut response = self.duplicates.respond(hello);
        self.moves.respond(hello, &mut response);
        if self.with_replica(|replica| replica.serving_leader().is_some() && !replica.is_removed())
        {
            ringlite_peers::other_cluster::report_leader(hello, &mut response);
        }
        response
    }

    /// Registers the link of a peer whose hello was accepted.
    pub(crate) fn accept_peer(&self, hello: &Hello) -> Rc<Incoming> {
        self.members.accept(hello)
    }

    /// Receives the messages of an accepted peer until its connection ends.
    pub(crate) async fn receive_from_peer(
        &self,
        stream: Stream,
        from: NodeId,
        incoming: &Rc<Incoming>,
    ) {
        self.members.receive(stream, from, incoming).await;
    }

    /// Receives and installs a snapshot.
    pub(crate) async fn receive_snapshot(&self, stream: Stream) {
        self.snapshot_receiver.receive(stream).await;
    }

    /// Responds to a node that requests pages for a repair.
    ///
    /// # Errors
    /// The connection fails, or does not carry a page request.
    pub(crate) async fn serve_pages(&self, stream: Stream) -> std::io::Result<()> {
        pages::serve(stream, &self.replica, &self.sql).await
    }
}
