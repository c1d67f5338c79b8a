//! Keeps leadership away from members that were built without change capture.
//!
//! Such a leader has to reject writes to a database with capture on. It still votes and can be
//! elected, so that a failover does not depend on it, but then transfers leadership immediately.

use std::collections::BTreeMap;

use ringlite_raft::NodeId;

use super::Members;
use crate::context::Context;

/// Whether each node was built with change capture, if that is known.
#[derive(Debug, Default)]
pub(crate) struct CaptureSupport {
    by_node: BTreeMap<NodeId, bool>,
}

impl CaptureSupport {
    pub(crate) fn record(&mut self, reports: Vec<(NodeId, bool)>) {
        self.by_node.extend(reports);
    }

    pub(crate) fn members_without_capture(&self, context: &Context) -> Vec<NodeId> {
        let members = context.raft.configuration().members().iter();
        let ids = members.map(|member| member.id);
        ids.filter(|id| self.lacks_capture(context, *id)).collect()
    }

    /// Whether a node lacks capture although a member has it.
    pub(super) fn lacks_capture(&self, context: &Context, id: NodeId) -> bool {
        let mut members = context.raft.configuration().members().iter();
        self.by_node.get(&id) == Some(&false) && members.any(|member| self.has_capture(member.id))
    }

    fn has_capture(&self, id: NodeId) -> bool {
        self.by_node.get(&id) == Some(&true)
    }
}

impl Members {
    /// The voter with capture to which this leader should transfer leadership, if it lacks capture.
    pub(crate) fn successor_with_capture(&self, context: &Context) -> Option<NodeId> {
        if !context.serving
            || self.transfer.is_transferring_leadership()
            || !self.capture.lacks_capture(context, context.raft.id())
        {
            return None;
        }
        let voters = context.raft.configuration().voters();
        let to = self.best_of(context, voters.filter(|id| self.capture.has_capture(*id)));
        to.filter(|_| !context.is_flushing)
    }
}
