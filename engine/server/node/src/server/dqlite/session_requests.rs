//! Starts the links of followers and clients, and takes the write ids of clients.

use std::rc::Rc;
use std::time::Instant;

use ringlite_protocol::{FailureCode, Response, SessionRequest, Trailer};
use ringlite_raft::NodeId;
use ringlite_replica::Replica;

use super::{ClientConnection, Ended, reject};
use crate::server::link::{self, Follower};

impl ClientConnection {
    /// Serves a SESSION request. A rejection closes the connection, because the client may already
    /// have sent the statement that a write id was meant for.
    pub(super) async fn serve_session_request(
        &mut self,
        request: SessionRequest,
    ) -> std::io::Result<Option<Ended>> {
        use FailureCode::{NotLeader, Protocol};
        let (code, message) = match request {
            SessionRequest::LogPosition => {
                return self.write(self.log_position()).await.map(|()| None);
            }
            // A key could reveal the result of another user's write. Other ids are random.
            SessionRequest::Tag(tag) if tag.id().is_key() || self.forwarding.is_some() => {
                (Protocol, "the session does not take this write id")
            }
            SessionRequest::Tag(tag) => {
                self.tag = Some(tag);
                return Ok(None);
            }
            _ if self.is_open || self.home.is_some() || self.restores.is_some() => {
                (Protocol, "the connection already has a session")
            }
            _ if self.gateway.links.is_draining() => {
                (NotLeader, "not leader: this node is stopping")
            }
            SessionRequest::OpenClientLink { .. } => return self.serve_client_link().await,
            _ if !self.caller.may_link_as_member(self.gateway.shards.users()) => {
                (Protocol, "only cluster members may open a follower's link")
            }
            SessionRequest::OpenLink { node, .. } => {
                return self.serve_link(Some(NodeId(node)), Response::Empty).await;
            }
        };
        reject(&mut self.stream, code, message).await?;
        Ok(Some(Ended::Left))
    }

    /// A client has no log, so the response gives it what its write ids and positions need.
    async fn serve_client_link(&mut self) -> std::io::Result<Option<Ended>> {
        match self.log_position() {
            response @ Response::Result {
                changes: committed, ..
            } => {
                self.trailer = Some(Trailer {
                    position: self.shard.handle().positions.at(committed),
                    has_state: false,
                });
                self.serve_link(None, response).await
            }
            failure => self.write(failure).await.map(|()| None),
        }
    }

    fn log_position(&self) -> Response {
        let raft = self.shard.with_replica(Replica::consensus);
        if raft.serving {
            Response::Result {
                last_insert_rowid: raft.term.0.cast_signed(),
                changes: raft.commit.0,
            }
        } else {
            Response::failure(FailureCode::NotLeader, "not leader")
        }
    }

    /// Turns the connection into a link.
    async fn serve_link(
        &mut self,
        id: Option<NodeId>,
        response: Response,
    ) -> std::io::Result<Option<Ended>> {
        self.write(response).await?;
        let follower = Follower {
            gateway: Rc::clone(&self.gateway),
            shard: Rc::clone(&self.shard),
            address: self.address(),
            id,
            term: self.shard.with_replica(Replica::consensus).term,
            account: self.caller.own_account(),
            active_at: Instant::now().into(),
            own_place: Rc::default(),
        };
        link::serve(follower, &self.stream, self.incoming.rest()).await?;
        Ok(Some(Ended::Left))
    }
}
