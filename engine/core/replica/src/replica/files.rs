//! Coordinates checkpoints, snapshots and digests with clients and with the applying of entries.

use ringlite_entries::{SnapshotHead, SnapshotId};
use ringlite_raft::{LogIndex, NodeId};
use ringlite_types::{BusyReason, Error, RequestId};

use super::Replica;
use crate::Effect;
use crate::context::Context;
use crate::databases::{CheckpointInputs, Databases, Next};

impl Replica {
    /// Stops accepting new work, so that the database files can catch up.
    pub(super) fn flush(&mut self) {
        self.context.is_flushing = true;
        self.context.raft.step(ringlite_raft::Input::Retire);
        self.drive_checkpoints();
    }

    /// Starts the next step of a checkpoint if one is due, and prunes the WALs.
    pub(super) fn drive_checkpoints(&mut self) {
        self.step_checkpoint(Databases::advance_checkpoint);
        self.databases.prune_wals(&mut self.context);
    }

    /// Runs one step of a checkpoint, and the action that follows from it.
    pub(super) fn step_checkpoint(
        &mut self,
        step: impl FnOnce(&mut Databases, &mut Context, &mut CheckpointInputs<'_>) -> Next,
    ) {
        let has_settled = self.members.following.has_settled(&self.context);
        let mut inputs = CheckpointInputs {
            writes: &mut self.writes,
            has_settled,
        };
        match step(&mut self.databases, &mut self.context, &mut inputs) {
            Next::Wait => {}
            Next::Advance => self.drive_checkpoints(),
        }
    }

    pub(super) fn restart_wals(&mut self) {
        let is_locked = |database| self.clients.is_writing_in(database);
        self.databases.restart_wals(&mut self.context, is_locked);
    }

    /// Whether this leader would let a member overwrite its files. Only one at a time may do so,
    /// and only while no other member reports an impairment, which could hide that it does.
    pub fn may_overwrite(&self, member: NodeId) -> bool {
        let (context, reports) = (&self.context, &self.members.reports);
        let mut others =
            (context.raft.peers()).filter(|it| it.id != member && it.role.replicates());
        self.members.following.has_settled(context)
            && others.all(|peer| reports.impairment_of(peer.id).is_none())
            && self.databases.can_supply_overwrite(context)
    }

    /// Whether a file that a snapshot has omitted is not known to be right yet.
    pub fn has_incomplete_file(&self) -> bool {
        self.databases.catalogue.has_incomplete_file()
    }

    /// Whether this node's own files can take the place of those that a snapshot omits.
    pub fn has_omitted_files(&self, head: &SnapshotHead) -> bool {
        self.databases.has_omitted_files(head)
    }

    pub(super) fn snapshot_does_not_fit(&mut self, to: NodeId, id: SnapshotId) {
        if self.may_overwrite(to) {
            self.databases.snapshots.overwrite(to, id);
        } else {
            (self.databases.snapshots).snapshot_sent(&mut self.context, to, id, false);
        }
    }

    pub(super) fn install_snapshot(&mut self) {
        self.databases
            .snapshot_installed(&mut self.context, &mut self.writes);
        self.clients.databases_replaced();
        self.drive_checkpoints();
    }

    /// Handles a request for the digest of a database, which waits until `index_min` is applied.
    pub(super) fn request_digest(
        &mut self,
        request: RequestId,
        database: String,
        index_min: LogIndex,
    ) {
        match self
            .databases
            .digests
            .add(&self.context, request, database, index_min)
        {
            Ok(()) => self.start_digests(),
            Err(error) => self.reject(request, error),
        }
    }

    /// Starts the digests whose index is applied.
    pub(super) fn start_digests(&mut self) {
        let applied = self.context.applied;
        for (request, name) in self.databases.take_ready_digests(&self.context) {
            match self.databases.database(&name) {
                Some(found) => self.context.effects.push_back(Effect::Digest {
                    request,
                    database: found.id,
                    at: found.commit_point,
                    applied,
                }),
                None => {
                    let reason = format!("there is no database named {name:?} on this node");
                    let error = Error::misuse(rusqlite::ffi::SQLITE_NOTFOUND, reason);
                    self.reject(request, error);
                }
            }
        }
    }

    /// Rejects the digest requests that have timed out.
    pub(super) fn expire_digests(&mut self) {
        for request in self.databases.digests.take_expired(self.context.now) {
            self.reject(request, Error::busy(BusyReason::IndexNotApplied));
        }
    }
}
