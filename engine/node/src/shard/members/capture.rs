//! Reports the members that were built without change capture.

use ringlite_raft::NodeId;
use ringlite_replica::{ClusterNews, Input, Replica};

use crate::shard::Shard;

impl Shard {
    /// Passes the peers' reports to the replica, and updates the warnings. Called with each tick.
    pub(in crate::shard) fn compare_capture(&self) {
        let own = (NodeId(self.peers.identity().node), cfg!(capture));
        let mut reports = self.peers.take_capture_reports();
        if !reports.is_empty() {
            reports.push(own);
            self.answer(Input::Cluster(ClusterNews::Capture(reports)));
        }
        let lacking = self.with_replica(Replica::members_without_capture);
        if !self.place().is_first() || *self.members_without_capture.borrow() == lacking {
            return;
        }
        let warnings = lacking.iter().map(|NodeId(member)| {
            format!(
                "node {member} was built without change capture, so it is avoided as leader: build \
                 it with the Cargo feature `capture`"
            )
        });
        self.shards.set_warnings("capture", warnings.collect());
        self.members_without_capture.replace(lacking);
    }
}
