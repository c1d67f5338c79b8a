//! Recognises members whose data directories have become clusters of their own.
//!
//! `ringlite recover` changes a directory's cluster id and keeps its incarnation. Only a response
//! to this node's own hello counts as evidence, since an incoming connection can claim anything.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::handshake::Hello;
use ringlite_log::cluster_id::are_other_branches;
use ringlite_runtime::executor::Signal;

/// The incarnations of recovered members. They are remembered while such a member is down.
#[derive(Default)]
pub struct RecoveredMembers {
    incarnations: RefCell<BTreeSet<u64>>,
    changed: Signal,
}

impl RecoveredMembers {
    /// The incarnations of the recovered members.
    pub fn incarnations(&self) -> BTreeSet<u64> {
        self.incarnations.borrow().clone()
    }

    /// Restores the incarnations that an earlier run has saved.
    pub(super) fn restore(&self, incarnations: BTreeSet<u64>) {
        self.incarnations.replace(incarnations);
    }

    /// Examines the response to a hello of this node, which is in `cluster`. It must come from the
    /// data directory of a member.
    pub(super) fn observe(&self, cluster: u128, response: &Hello) {
        if response.cluster == 0 || are_other_branches(response.cluster, cluster) {
            return;
        }
        let mut incarnations = self.incarnations.borrow_mut();
        let has_changed = if response.cluster == cluster {
            // An operator has put the original directory back.
            incarnations.remove(&response.incarnation)
        } else {
            incarnations.insert(response.incarnation)
        };
        if has_changed {
            self.changed.raise();
        }
    }

    /// The members or their roles have changed, and with them the consequences of a recovery.
    pub(super) fn members_changed(&self) {
        if !self.incarnations.borrow().is_empty() {
            self.changed.raise();
        }
    }

    /// Waits for a change. Only one task may wait.
    pub async fn changed(&self) {
        self.changed.wait().await;
    }
}
