//! Reports the members that were built without change capture.

use std::cell::RefCell;

use ringlite_raft::NodeId;
use ringlite_replica::{ClusterEvent, Input, Replica};

use crate::shard::handles::Shards;
use crate::shard::replica_handle::ReplicaHandle;
use ringlite_peers::Peers;

#[derive(Default)]
pub(in crate::shard) struct CaptureSupport {
    /// The members without change capture, as last reported.
    reported: RefCell<Vec<NodeId>>,
}

impl CaptureSupport {
    /// Passes the peers' reports to the replica, and updates the warnings. Called with each tick.
    pub(in crate::shard) fn update(&self, replica: &ReplicaHandle, peers: &Peers, shards: &Shards) {
        let own = (NodeId(peers.identity().node), ringlite_sql::HAS_CAPTURE);
        let mut reports = peers.take_capture_reports();
        if !reports.is_empty() {
            reports.push(own);
            replica.step(Input::Cluster(ClusterEvent::Capture(reports)));
        }
        let lacking = replica.with(Replica::members_without_capture);
        if !peers.place().is_first() || *self.reported.borrow() == lacking {
            return;
        }
        let warnings = lacking.iter().map(|NodeId(member)| {
            format!(
                "node {member} was built without change capture, so it is avoided as leader: build \
                 it with the Cargo feature `capture`"
            )
        });
        shards.set_warnings("capture", warnings.collect());
        self.reported.replace(lacking);
    }
}
