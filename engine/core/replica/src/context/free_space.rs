//! Queries about the free space on the members' disks.

use ringlite_entries::payload;
use ringlite_raft::{Entry, EntryKind, Input as ToRaft, LogIndex, NodeId, Raft};
use ringlite_types::Error;

use super::Context;
use crate::{DiskSpace, Effect};

fn creates_database(entry: &Entry) -> bool {
    entry.kind == EntryKind::Data && payload::creates_database(&entry.payload)
}

pub(super) fn last_uncommitted_creation(raft: &Raft) -> LogIndex {
    let mut uncommitted = (raft.commit().next().0..=raft.last().0).map(LogIndex);
    let last = uncommitted.rfind(|index| raft.entry(*index).is_some_and(creates_database));
    last.unwrap_or_default()
}

impl Context {
    /// See [`DiskSpace::log_budget_bytes`].
    pub(crate) fn log_budget_bytes(&self) -> u64 {
        self.disk_space.log_budget_bytes(self.config.shard.count)
    }

    /// The state of a member's disk, as far as this leader knows.
    pub(crate) fn space_on(&self, member: NodeId) -> DiskSpace {
        let mut peers = self.raft.peers();
        let peer = peers.find(|peer| peer.id == member);
        peer.map_or(self.disk_space, |peer| DiskSpace::decode(peer.room_bytes))
    }

    /// The reachable members that store the log.
    pub(crate) fn reachable_holders(&self) -> impl Iterator<Item = &ringlite_raft::Member> {
        let members = self.raft.configuration().members().iter();
        members.filter(|member| member.role.replicates() && !self.is_silent(member.id))
    }

    /// The entry up to which the log may be compacted to free space, although members lack it.
    ///
    /// Such a member then needs a snapshot, for which a disk like this one has no space. So the
    /// leader keeps the entries for those that respond and can still catch up from the log.
    pub(crate) fn compactable_for_space(&self, has_settled: bool) -> LogIndex {
        let start = match self.disk_space {
            DiskSpace::Exhausted => self.raft.last(),
            space => {
                (self.log_window).start_of_last(space.retention_bytes(self.config.shard.count))
            }
        };
        let base = self.raft.status().base;
        if start <= base {
            return LogIndex::ZERO;
        }
        let peers = self.raft.peers();
        let catching_up = peers.filter(|peer| peer.role.replicates() && !self.is_silent(peer.id));
        let matched = catching_up.map(|peer| peer.matched);
        // A new leader does not know yet how far its followers are.
        let matched = matched.filter(|matched| *matched >= base || !has_settled);
        matched.fold(start, LogIndex::min)
    }

    /// Checks that every member has space for a large transaction of `bytes`, which grows its
    /// database by `growth_bytes`. The error is a message for the client.
    pub(crate) fn check_space_for_large(
        &self,
        bytes: u64,
        growth_bytes: u64,
    ) -> Result<(), String> {
        for member in self.reachable_holders() {
            // One copy is in the log, and one in a temporary file until the checkpoint. The leader
            // already has that file.
            let copies = if member.id == self.raft.id() { 1 } else { 2 };
            let needed = copies * bytes + growth_bytes;
            let free_bytes = self.space_on(member.id).free_bytes();
            if free_bytes <= needed {
                return Err(format!(
                    "the disk of node {} has {free_bytes} bytes available, which is too little \
                     for this transaction, and it was rolled back: each node temporarily needs \
                     twice its size, plus the growth of its database. Free some space, or make it \
                     smaller",
                    member.id.0
                ));
            }
        }
        Ok(())
    }

    /// Checks that every member has `needed_bytes` of free space for restores.
    pub(crate) fn check_space_for_restores(&self, needed_bytes: u64) -> Result<(), Error> {
        let spaces = self.reachable_holders();
        let spaces = spaces.map(|member| (self.space_on(member.id).free_bytes(), member.id.0));
        match spaces.min() {
            Some((free_bytes, node)) if free_bytes < needed_bytes => Err(Error::misuse(
                rusqlite::ffi::SQLITE_FULL,
                format!(
                    "the file cannot be restored: each node needs free space of twice the file's \
                     size, and the disk of node {node} has {free_bytes} bytes available"
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Whether the next committed entry cannot be applied until there is space for its files.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.space_for_databases == 0 && self.creates_database_next()
    }

    fn creates_database_next(&self) -> bool {
        !self.serving
            && self.applied < self.raft.commit()
            && (self.raft.entry(self.applied.next())).is_some_and(creates_database)
    }

    /// Has the space for the next entry allocated on trial, once, if it creates a database: a file
    /// system may report free space to a node that has used up its quota. Returns whether the entry
    /// has to wait for that until the next iteration.
    pub(crate) fn probes_space(&mut self) -> bool {
        let is_due = self.probed <= self.applied && self.creates_database_next();
        if is_due {
            self.probed = self.applied.next();
            self.effects.push_back(Effect::ProbeSpace);
        }
        is_due
    }

    /// Notes the creations that Raft is about to write to the log.
    pub(crate) fn note_creations(&mut self, effects: &[ringlite_raft::Effect]) {
        for effect in effects {
            if let ringlite_raft::Effect::Append { entries, .. } = effect
                && let Some(entry) = entries.iter().rfind(|entry| creates_database(entry))
            {
                self.last_creation = self.last_creation.max(entry.index);
            }
        }
    }

    /// The commit index up to which the next start may replay the log. A replay cannot wait for
    /// space, so it must not reach an entry that may have to. Nor can it wait for a checkpoint,
    /// so with a memory setting it must not reach a backlog.
    pub(crate) fn replayable_commit(&self) -> LogIndex {
        if self.serving {
            self.raft.commit()
        } else if self.space_for_databases == 0
            || self.last_creation > self.applied
            || !self.disk_space.is_free()
        {
            self.applied
        } else if self.config.shared_wal_bytes.is_some() {
            self.raft.commit().min(self.applied.next())
        } else {
            self.raft.commit()
        }
    }

    /// Records the state of this node's disk, which Raft reports to the leader.
    pub(crate) fn disk_measured(&mut self, space: DiskSpace) {
        self.disk_space = space;
        let bytes = space.encode();
        self.raft.step(ToRaft::Room { bytes });
    }
}
