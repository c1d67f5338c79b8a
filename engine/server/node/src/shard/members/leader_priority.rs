//! Stores this node's leader priority with its membership.

use std::rc::Rc;
use std::time::Duration;

use ringlite_raft::NodeId;
use ringlite_replica::Replica;
use ringlite_replica::request::{MemberRequest, Request};
use ringlite_runtime::executor;
use ringlite_types::SessionOptions;
use ringlite_wire::{Client, ClientOptions};

use crate::shard::Shard;

const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A new cluster needs a moment to elect a leader.
const WARN_AFTER_ATTEMPTS: u32 = 100;

impl Shard {
    /// Retries until a leader has stored the priority.
    pub(crate) async fn record_leader_priority(self: Rc<Self>, priority: u64) {
        let mut attempts = 0_u32;
        while let Err(reason) = self.send_leader_priority(priority).await {
            attempts = attempts.saturating_add(1);
            if attempts == WARN_AFTER_ATTEMPTS {
                warn!("--leader-priority is not in effect yet: {reason}");
            }
            let factor = if attempts < WARN_AFTER_ATTEMPTS {
                1
            } else {
                20
            };
            executor::sleep(RETRY_AFTER * factor).await;
        }
    }

    async fn send_leader_priority(&self, priority: u64) -> Result<(), String> {
        let id = NodeId(self.peers.identity().node);
        if self.with_replica(Replica::leader_id) == Some(id) {
            let request = Request::Members(MemberRequest::Prioritize { id, priority });
            let pending = self.submit(self.new_session(), SessionOptions::default(), request);
            return (pending.reply().await.map(drop)).map_err(|error| error.to_string());
        }
        let leader = self
            .replica
            .leader(&self.peers)
            .ok_or("no leader is known")?;
        let transport = self.peers.transport().clone();
        let sent = executor::unblock(move || {
            Client::dial_to(&leader.address, ClientOptions::default(), transport)?
                .set_leader_priority(id.0, priority)
        });
        sent.await.map_err(|error| error.to_string())
    }
}
