//! State changes when this node gains or loses leadership.

use ringlite_raft::Role;

use crate::{DatabaseEffect, Replica};

impl Replica {
    /// This node begins to lead, or leads no longer, or neither.
    pub(crate) fn role_changed(&mut self, role: Role) {
        let leads = role == Role::Leader;
        if self.leading && !leads {
            self.step_down();
            self.handover_leaves_leadership();
        }
        if leads && !self.leading {
            self.settle_as_leader();
        }
        self.leading = leads;
    }

    /// Its no-op is committed and applied, so that this node knows of all commits before it.
    pub(crate) fn start_serving(&mut self) {
        self.serving = true;
        self.effects
            .push_back(DatabaseEffect::SetWritable(true).into());
    }

    /// Leadership is lost: nothing of this node's speculative state may be told, and it is undone.
    fn step_down(&mut self) {
        self.serving = false;
        let changed = self.forget_clients(&self.not_leader());
        self.effects
            .push_back(DatabaseEffect::SetWritable(false).into());
        self.end_all_sessions();
        self.undo_speculation(changed);
    }
}
