//! Decides which peers need a snapshot, and resets the log of a node that installs one.

use super::Raft;
use crate::effect::{Effect, SnapshotResult};
use crate::error::InstallError;
use crate::membership::Configuration;
use crate::progress::{Mode, Progress};
use crate::status::Role;
use crate::{EntryId, LogIndex, NodeId};

impl Raft {
    /// Starts the installation of a snapshot that ends at `base`. If it succeeds, this node accepts
    /// no entries and does not campaign until [`Input::Installed`](crate::Input::Installed). Call
    /// it when the files are complete and only the switch to them remains. A failed switch cannot
    /// be undone: stop the node.
    ///
    /// Discarding the existing log is safe. The entry at `base` is committed, so a log that lacks
    /// it has no later entry that can ever be committed.
    ///
    /// # Errors
    /// Fails if the snapshot is not needed, or cannot be installed now. Nothing changes.
    pub fn begin_install(&mut self, base: EntryId) -> Result<(), InstallError> {
        if let Some(EntryId { index: base, .. }) = self.installing {
            return Err(InstallError::Installing { base });
        }
        if self.role == Role::Leader || self.role == Role::Candidate {
            return Err(InstallError::NotAFollower);
        }
        if self.log.holds(base) || base.index <= self.log.commit() {
            return Err(InstallError::NotNeeded { base: base.index });
        }
        if base.term > self.hard_state.term || self.io.after_hard_state().is_some() {
            return Err(InstallError::TermNotDurable {
                snapshot: base.term,
            });
        }
        if self.role == Role::PreCandidate {
            self.become_follower(self.hard_state.term, None);
        }
        self.installing = Some(base);
        Ok(())
    }

    pub(super) fn installed(&mut self, base: EntryId, configuration: Configuration) {
        assert_eq!(
            self.installing.take(),
            Some(base),
            "another snapshot was installed than the one that was begun"
        );
        assert!(
            !configuration.members().is_empty(),
            "a snapshot without members"
        );
        self.log.replace(base, configuration);
        // Pending appends, and acknowledgements that wait for them, refer to the discarded log.
        self.io.replaced(base.index);
        self.matched_by_all = LogIndex::ZERO;
        self.clear_settled_debt();
        self.configuration_may_have_changed();
    }

    /// Whether the peer needs entries from before the start of the log. If so, requests a snapshot.
    pub(super) fn needs_snapshot(&mut self, peer: NodeId, progress: &mut Progress) -> bool {
        if progress.mode != Mode::Snapshot && progress.next <= self.log.base() {
            progress.await_snapshot(self.log.base());
        }
        if progress.mode == Mode::Snapshot
            && !progress.snapshot_requested
            && self.is_reachable(progress)
        {
            progress.snapshot_requested = true;
            self.events.push(Effect::SendSnapshot { peer });
        }
        progress.mode == Mode::Snapshot
    }

    fn is_reachable(&self, progress: &Progress) -> bool {
        progress.silent_ticks < self.config.heartbeat_ticks.saturating_mul(2)
    }

    pub(super) fn snapshot_sent(&mut self, peer: NodeId, result: SnapshotResult) {
        let waits = |progress: &&mut Progress| progress.mode == Mode::Snapshot;
        let Some(progress) = self.peers.get_mut(&peer).filter(waits) else {
            return;
        };
        match result {
            // Only the peer's own acknowledgement advances its match index.
            SnapshotResult::Installed { base } => {
                let next = base.min(self.log.last()).next();
                progress.probe_from(next);
            }
            // A probe with the next heartbeat determines again what the peer needs.
            SnapshotResult::Failed => {
                progress.probe_from(self.log.last().next());
                progress.probe_sent = true;
            }
        }
    }
}
