//! Keeps leadership away from members that were built without change capture.
//!
//! Such a leader has to reject writes to a database with capture on. It still votes and can be
//! elected, so that a failover does not depend on it, but then transfers leadership immediately.

use ringlite_raft::NodeId;

use crate::Replica;

impl Replica {
    /// The members that lack capture, provided that another member has it.
    pub fn members_without_capture(&self) -> Vec<NodeId> {
        let members = self.raft.configuration().members().iter();
        let ids = members.map(|member| member.id);
        ids.filter(|id| self.lacks_capture(*id)).collect()
    }

    /// Whether a node lacks capture although a member has it.
    pub(super) fn lacks_capture(&self, id: NodeId) -> bool {
        let mut members = self.raft.configuration().members().iter();
        self.members.has_capture.get(&id) == Some(&false)
            && members.any(|member| self.has_capture(member.id))
    }

    fn has_capture(&self, id: NodeId) -> bool {
        self.members.has_capture.get(&id) == Some(&true)
    }

    /// With each tick: transfers leadership to a voter with capture, if this leader lacks it.
    pub(crate) fn yield_without_capture(&mut self) {
        if !self.serving || self.is_handing_over() || !self.lacks_capture(self.raft.id()) {
            return;
        }
        let mut voters = self.raft.configuration().voters();
        let to = voters.find(|id| self.has_capture(*id) && self.can_take_over(*id));
        drop(voters);
        if to.is_some() && !self.is_flushing() {
            self.move_leadership(to);
        }
    }
}
