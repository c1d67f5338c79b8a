//! When a node starts a [branch](ringlite_log::branch) of its cluster, and when it enters one.

use ringlite_log::StorageError;
use ringlite_log::cluster_id::{are_other_branches, have_common_origin};

use super::Peers;
use super::handshake::Hello;

impl Peers {
    /// The current id of this node's cluster.
    pub fn cluster(&self) -> u128 {
        (self.branch.cluster().or(self.identity.cluster)).unwrap_or(0)
    }

    /// Whether this node has bootstrapped its cluster or was recovered, and has had no other member
    /// since. No other node then depends on its cluster id.
    pub fn has_always_been_alone(&self) -> bool {
        let peers = self.peers.borrow();
        let mut members = peers.values().filter(|peer| peer.is_member);
        self.is_first_node()
            && members.all(|member| member.incarnation == 0)
            && self.homes.borrow().is_empty()
            && !mutation!(BranchNotStarted)
    }

    /// The identity of a node that has joined lists the other members too, unless it is managed.
    fn is_first_node(&self) -> bool {
        self.identity.members.len() == 1 && !self.identity.is_managed
    }

    /// Whether the sender of a hello takes this node for one of its members, but has joined a copy
    /// of this node's directory, or a later state of it. That copy has this node's id if it has
    /// started no branch, as under an older version.
    pub fn is_taken_for_a_copy(&self, request: &Hello) -> bool {
        self.is_first_node()
            && have_common_origin(request.cluster, self.cluster())
            && (request.cluster != self.cluster() || self.has_always_been_alone())
            && request.target_incarnation != 0
    }

    /// Starts a branch, if the node that is about to join would be the first.
    ///
    /// # Errors
    /// The new id cannot be saved.
    pub async fn prepare_for_newcomer(&self) -> Result<(), StorageError> {
        if self.place().is_first() && self.has_always_been_alone() {
            self.branch.start(&self.identity).await
        } else {
            Ok(())
        }
    }

    /// Enters the branch of a member that has responded to this node's hello, if the identity file
    /// is from before the branch and the log is not.
    pub(super) async fn follow_branch(&self, cluster: u128, response: &Hello) {
        if self.is_first_node()
            && self.identity.has_first_cluster_id()
            && are_other_branches(response.cluster, cluster)
            && let Err(error) = self.branch.enter(&self.identity, response.cluster).await
        {
            warn!("{error}");
        }
    }
}
