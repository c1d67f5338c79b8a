//! Reports this node's address and options to the leader.

use ringlite_peers::joining::{self, Introduction};
use ringlite_raft::NodeId;
use ringlite_replica::Replica;
use ringlite_replica::request::Request;
use ringlite_types::{Error, SessionOptions};
use ringlite_wire::ClientError;

use crate::shard::Shard;

impl Shard {
    /// Reports changes of this node's address or options to the leader, which may be this node.
    pub(crate) async fn introduce(&self, introduction: &Introduction) -> Result<(), ClientError> {
        let identity = self.peers.identity();
        if self.with_replica(Replica::leader_id) != Some(NodeId(identity.node)) {
            return self.introduce_to_leader(introduction).await;
        }
        // The request is submitted directly, since this node's address may be what has changed.
        let request = Request::Members(introduction.member_request(identity));
        let pending = self.submit(self.new_session(), SessionOptions::default(), request);
        let rejected = |error: Error| ClientError::Failure {
            code: u64::try_from(error.code()).unwrap_or(1),
            message: error.to_string(),
        };
        pending.reply().await.map(drop).map_err(rejected)
    }

    /// The same over the network. No other member is contacted, because a recovered one is the
    /// leader of another cluster.
    pub(super) async fn introduce_to_leader(
        &self,
        introduction: &Introduction,
    ) -> Result<(), ClientError> {
        let peers = &self.peers;
        let leader = Vec::from_iter(self.leader().map(|leader| leader.address));
        joining::introduce(peers.identity(), introduction, &leader, peers.transport()).await?;
        Ok(())
    }

    /// Records this node's address in the configuration, if that has another one. The log of a
    /// clone has the original's, which a new member must not contact.
    pub(crate) async fn record_own_address(&self) -> Result<(), ClientError> {
        let own = self
            .with_replica(Replica::own_member)
            .filter(|_| !self.peers.identity().is_managed);
        let advertised = own.and_then(|own| {
            self.peers
                .address_of(own.id)
                .filter(|it| it.address != own.address)
        });
        if let Some(advertised) = advertised {
            let introduction = Introduction {
                address: advertised.address,
                ..Introduction::default()
            };
            self.introduce(&introduction).await?;
        }
        Ok(())
    }
}
