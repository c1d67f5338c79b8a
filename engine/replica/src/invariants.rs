//! Invariants that hold between two event-loop iterations, for tests.

use crate::Replica;

impl Replica {
    /// Checks what must hold whenever every effect has been performed and nothing is left for
    /// another turn.
    ///
    /// # Panics
    /// If it does not: a bug.
    pub fn check_invariants(&self) {
        assert!(!self.can_resume(), "a request waits for nobody");
        self.check_clients();
        self.speculation.check_invariants();
        assert!(
            self.serving || (self.speculation.is_empty() && self.databases.no_uploads()),
            "something is left of an earlier leadership"
        );
        assert!(self.applied <= self.raft.commit());
    }
}
