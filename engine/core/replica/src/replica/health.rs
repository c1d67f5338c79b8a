//! Which members could acknowledge entries and lead, and what this one has stored.

use std::collections::BTreeMap;

use ringlite_raft::{EntryId, LogIndex, NodeId};

use super::Replica;
use crate::context::Context;
use crate::databases::Catalogue;
use crate::members::succession::{self, Decision, Situation};
use crate::members::{Impairment, preferred_standby};
use crate::{DiskSpace, Effect};

impl Replica {
    /// The impaired members, as far as this node knows them. Only a leader knows about others.
    pub fn impairments(&self) -> BTreeMap<NodeId, Impairment> {
        let own = own_impairment(&self.context, &self.databases.catalogue);
        let cut_off = self.members.reports.cut_off_voters(&self.context);
        let others = self.context.raft.peers().filter_map(|peer| {
            let is_behind = self.databases.snapshots.is_needed_by(peer.id);
            let impairment = (self.members.reports.impairment_of(peer.id))
                .or(is_behind.then_some(Impairment::NeedsSnapshot))
                .or(cut_off.contains(&peer.id).then_some(Impairment::BrokenLink));
            Some((peer.id, impairment?))
        });
        others
            .chain(own.map(|it| (self.context.raft.id(), it)))
            .collect()
    }

    /// On a leader: a standby that would lead for its priority if it were a voter.
    pub fn preferred_standby(&self) -> Option<NodeId> {
        preferred_standby(&self.context)
    }

    /// What to do about a recovered cluster that has taken over this one's log up to `fork`.
    pub fn succession(&self, fork: EntryId) -> Decision {
        let (context, raft) = (&self.context, self.context.raft.status());
        let last_write = context.last_write.clamp(raft.base, raft.commit);
        succession::decide(&Situation {
            fork,
            last_write: context.raft.entry_id(last_write).unwrap_or_default(),
            unapplied: (context.raft.entry_id(raft.last)).filter(|it| it.index > context.applied),
            at_fork: (context.raft.entry_id(fork.index.min(raft.commit))).unwrap_or_default(),
            leader: self.members.leader_presence,
        })
    }

    /// Whether the shard may ever have had a database; `None` unless this node is its leader.
    pub fn has_been_used(&self) -> Option<bool> {
        (self.context.serving).then_some(self.context.last_write > LogIndex::ZERO)
    }

    /// Whether this node's log has reached a configuration that contains it.
    pub fn has_been_member(&self) -> bool {
        self.context.raft.has_been_member()
    }

    /// Whether this node's disk is nearly full, or has no space for the next new database.
    pub fn lacks_space(&self) -> bool {
        !self.context.disk_space.is_free() || self.context.waits_for_space()
    }

    pub(super) fn disk_measured(&mut self, measured: DiskSpace) {
        let space = self.databases.usable_space(&self.context, measured);
        self.databases.watch_full_disk(&self.context);
        let is_blocked = !space.is_free() || self.context.waits_for_space();
        let is_exhausted = is_blocked && self.databases.is_memory_exhausted(&self.context);
        self.context.disk_measured(if is_exhausted {
            DiskSpace::Exhausted
        } else {
            space
        });
    }

    pub(super) fn space_for_databases_measured(&mut self, count: u64) {
        self.set_space_for_databases(if self.databases.is_quota_used_up() {
            0
        } else {
            count
        });
    }

    /// On each tick.
    pub(super) fn check_health(&mut self) {
        if let Some(NodeId(leader)) = self.context.raft.contradicted_by() {
            let reason = format!(
                "this node has committed entries that its leader, node {leader}, lacks, so a \
                 member has run on an older copy of its files. If that is node {leader}, and a \
                 majority has the right files, stop it, and start this node again. Otherwise save \
                 this node's data: run `ringlite recover` on its directory, and start it at \
                 another address"
            );
            self.context.effects.push_back(Effect::Halt { reason });
        }
        // Another leader has a quorum, even if it reports that it cannot serve.
        let raft = &self.context.raft;
        let has_leader = self.context.serving || raft.leader().is_some_and(|it| it != raft.id());
        self.members.leader_presence.tick(has_leader);
        let own = |context: &Context| own_impairment(context, &self.databases.catalogue);
        self.members.reports.tick(&mut self.context, own);
    }
}

fn own_impairment(context: &Context, catalogue: &Catalogue) -> Option<Impairment> {
    let raft = context.raft.status();
    // A log without space does not complete its writes either.
    if context.disk_space == DiskSpace::Exhausted || context.waits_for_space() {
        Some(Impairment::FullDisk)
    } else if raft.disk_stalled {
        Some(Impairment::HangingDisk)
    } else if raft.debt.is_some() {
        Some(Impairment::CorruptLog)
    } else {
        let first = catalogue.wrong_files().next();
        if first.is_some_and(|file| file.commit_point.is_none()) {
            Some(Impairment::MissingFile)
        } else {
            catalogue.has_wrong_file().then_some(Impairment::WrongFile)
        }
    }
}
