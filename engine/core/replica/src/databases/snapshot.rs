//! Snapshots: copies of all databases of a shard, for a member that needs compacted entries.
//!
//! **Sending.** The files are copied while checkpoints write to them, so a copy corresponds to no
//! single index. That is safe for the same reason as crash recovery: every page that may have been
//! written during the copy is in the log, which is held from the snapshot's base on, and a file
//! holds nothing newer than its *target* at the end of the copy. The hold outlives the copy until
//! the member is within the log window. It ends earlier if the member stops catching up, or if the
//! log grows too long. The member then starts over.
//!
//! **Installing.** The runtime has collected the files, and replaces the node's whole state with
//! one save of the manifest. Until that is done, nothing is appended or applied. Each database is
//! then at its `applied`, and stays invisible until its target is applied.
//!
//! **Omitted files.** A snapshot omits the leader's wrong files, or all files if the member has no
//! space for a second copy. The member keeps its own, marks them as incomplete, and repairs those
//! that fail their [check](super::content). See `docs/internals/replication.md`.
//!
//! The target of a file that the leader has repaired is at least the index of that repair, whose
//! pages may still be in the WAL.

use std::collections::{BTreeMap, BTreeSet};

use ringlite_entries::writes::WriteTable;
use ringlite_entries::{DatabaseFile, SnapshotHead, SnapshotId, SnapshotOutcome};
use ringlite_raft::{InstallError, LogIndex, NodeId, SnapshotResult};
use ringlite_types::DatabaseId;

use super::content::FileStatus;
use super::staged_pages::StagedPages;
use super::{Catalogue, DatabaseState, Databases};
use crate::context::Context;
use crate::{DiskSpace, Effect};

/// How long a received snapshot may wait to be installed, in ticks.
const INSTALL_WAIT_TICKS: u64 = 1_000;
/// After a snapshot, the log is no longer held for a member whose lag has not shrunk for this many
/// ticks.
const CATCH_UP_IDLE_TICKS: u64 = 3_000;

/// A snapshot that this leader sends.
#[derive(Debug)]
struct Sending {
    id: SnapshotId,
    databases: Vec<DatabaseId>,
    /// The log is held after this index.
    hold: LogIndex,
    /// The size of the databases when the copy began.
    bytes: u64,
    /// Whether the member may overwrite its files.
    overwrites: bool,
    omits_wrong_file: bool,
    /// Set once the member has installed it.
    catch_up: Option<CatchUp>,
}

/// A member's progress after a snapshot.
#[derive(Debug)]
struct CatchUp {
    /// Its smallest lag so far, in bytes of log.
    least_bytes: u64,
    /// The tick at which it reached that lag.
    since: u64,
}

/// A snapshot that this node has received.
#[derive(Debug)]
enum Arrived {
    /// It waits until no checkpoint is in progress.
    Waiting { head: SnapshotHead, deadline: u64 },
    /// The runtime is replacing this node's state with it.
    Installing { head: SnapshotHead },
}

/// All snapshots in progress.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// Members that need one, until the end of the iteration.
    wanted: BTreeSet<NodeId>,
    /// On the leader, by member.
    sending: BTreeMap<NodeId, Sending>,
    /// The members that have needed one, until their logs reach its base. That outlasts failed
    /// transfers.
    behind: BTreeMap<NodeId, LogIndex>,
    serial: u64,
    /// Before this tick, a member may be overwriting its files without having reported that.
    next_overwrite_at: u64,
    arrived: Option<Arrived>,
}

impl Snapshots {
    /// Forgets the outgoing snapshots after a loss of leadership. The next leader sends its own.
    pub(super) fn stop_sending(&mut self) {
        self.wanted.clear();
        self.sending.clear();
        self.behind.clear();
    }

    /// Whether a member cannot acknowledge entries before it has installed a snapshot.
    pub(crate) fn is_needed_by(&self, member: NodeId) -> bool {
        self.behind.contains_key(&member)
    }

    /// The index after which outgoing snapshots need the log.
    pub(super) fn hold(&self) -> Option<LogIndex> {
        if mutation!(NoHoldForSnapshots) {
            return None;
        }
        self.sending.values().map(|sending| sending.hold).min()
    }

    /// Whether a snapshot is replacing this node's state.
    pub(crate) fn is_switching(&self) -> bool {
        matches!(self.arrived, Some(Arrived::Installing { .. }))
    }

    /// Whether a snapshot is replacing this node's state, or is about to.
    pub(super) fn is_installing(&self) -> bool {
        self.arrived.is_some()
    }

    /// Records that a member needs entries which are compacted.
    pub(crate) fn snapshot_wanted(&mut self, peer: NodeId) {
        self.wanted.insert(peer);
    }

    pub(crate) fn is_sending(&self, id: SnapshotId) -> bool {
        self.sending.values().any(|sending| sending.id == id)
    }

    pub(crate) fn snapshot_targets(
        &self,
        context: &Context,
        catalogue: &Catalogue,
        id: SnapshotId,
    ) -> Option<Vec<LogIndex>> {
        let mut sending = self.sending.values();
        let sending = sending.find(|sending| sending.id == id)?;
        let target = |id: &DatabaseId| match catalogue.get(*id) {
            Some(state) => {
                let shared = catalogue.listing.shared_index_of(*id);
                if mutation!(CopyTakenForItsBeginning) {
                    shared.unwrap_or(state.file.applied)
                } else {
                    shared.unwrap_or(state.file.target).max(state.repaired_at)
                }
            }
            // Its copy must stay invisible until the entry that drops it is applied.
            None => context.applied,
        };
        Some(sending.databases.iter().map(target).collect())
    }

    /// Records that a member has installed a snapshot, or that it was abandoned.
    pub(crate) fn snapshot_sent(
        &mut self,
        context: &mut Context,
        to: NodeId,
        id: SnapshotId,
        is_installed: bool,
    ) {
        let now = context.now;
        let ours = |sending: &&mut Sending| sending.id == id;
        let Some(sending) = self.sending.get_mut(&to).filter(ours) else {
            return;
        };
        let result = if is_installed {
            sending.catch_up = Some(CatchUp {
                least_bytes: u64::MAX,
                since: now,
            });
            SnapshotResult::Installed { base: sending.hold }
        } else {
            self.sending.remove(&to);
            SnapshotResult::Failed
        };
        context
            .raft
            .step(ringlite_raft::Input::SnapshotSent { peer: to, result });
    }

    /// Replaces a snapshot that does not fit with one that lets the member overwrite its files.
    pub(crate) fn overwrite(&mut self, to: NodeId, id: SnapshotId) {
        if let Some(sending) = self.sending.get_mut(&to).filter(|it| it.id == id) {
            sending.overwrites = true;
            self.wanted.insert(to);
        }
    }

    fn is_overwriting(&self) -> bool {
        self.sending.values().any(|sending| sending.overwrites)
    }

    pub(crate) fn wants_snapshot(&self, context: &Context, head: &SnapshotHead) -> bool {
        let is_held = context.raft.entry_id(head.base.index) == Some(head.base);
        !is_held && head.base.index > context.raft.commit() && self.arrived.is_none()
    }

    /// Records a snapshot that has arrived and is durable.
    pub(crate) fn snapshot_arrived(&mut self, context: &Context, head: SnapshotHead) {
        assert!(!self.is_installing(), "one snapshot at a time");
        let deadline = context.now + INSTALL_WAIT_TICKS;
        self.arrived = Some(Arrived::Waiting { head, deadline });
    }
}

impl Databases {
    /// Whether this leader could supply all files to a member that overwrites its own, and has not
    /// let another one do that.
    pub(crate) fn can_supply_overwrite(&self, context: &Context) -> bool {
        let mut states = self.catalogue.active().map(|(_, state)| state);
        context.now >= self.snapshots.next_overwrite_at
            && !self.snapshots.is_overwriting()
            && states.all(|it| it.status == FileStatus::Right && it.has_digest_in_file())
    }

    /// Whether this node's own files can take the place of those that a snapshot omits. Unless it
    /// overwrites them, they must be right already: the leader's are wrong, and could not repair
    /// them.
    pub(crate) fn has_omitted_files(&self, head: &SnapshotHead) -> bool {
        let has_file = |omitted: &DatabaseFile| {
            self.catalogue.get(omitted.id).is_some_and(|own| {
                own.status == FileStatus::Right
                    && own.file.target <= own.file.applied
                    && own.digests.at(own.file.applied) == omitted.digest
            })
        };
        let mut omitted = head.databases.iter().filter(|file| file.is_incomplete);
        head.overwrites || omitted.all(has_file)
    }

    /// Starts to send the wanted snapshots. The catalogue must reflect all applied entries.
    pub(crate) fn begin_snapshots(&mut self, context: &mut Context, writes: &mut WriteTable) {
        while !self.snapshots.wanted.is_empty()
            && self.can_send_snapshot(context)
            && let Some(to) = self.snapshots.wanted.pop_first()
        {
            let replaced = self.snapshots.sending.get(&to);
            let overwrites = replaced.is_some_and(|it| it.overwrites && it.catch_up.is_none())
                && !self.catalogue.has_wrong_file();
            let head = self.new_head(context, writes, overwrites);
            let sending = Sending {
                id: head.id,
                databases: head.databases.iter().map(|file| file.id).collect(),
                hold: head.base.index,
                bytes: self.catalogue.all().map(|(_, state)| state.bytes()).sum(),
                overwrites,
                omits_wrong_file: self.catalogue.has_wrong_file(),
                catch_up: None,
            };
            self.snapshots.sending.insert(to, sending);
            self.snapshots.behind.insert(to, head.base.index);
            context.effects.push_back(Effect::SendSnapshot { to, head });
        }
    }

    /// A wrong file must not replace a member's copy. It can be omitted only if a digest lets the
    /// member check its own.
    fn can_send_snapshot(&self, context: &Context) -> bool {
        let mut states = self.catalogue.active().map(|(_, state)| state);
        !self.catalogue.has_check_up_to(context.raft.commit())
            && !self.has_dispute(context)
            && states.all(|it| !(it.is_wrong() || it.is_incomplete) || it.has_digest_in_file())
    }

    fn new_head(
        &mut self,
        context: &Context,
        writes: &mut WriteTable,
        overwrites: bool,
    ) -> SnapshotHead {
        let (base, databases) = self.files(context);
        let mut databases = databases.to_vec();
        let (Some(base), Some(configuration)) = (
            context.raft.entry_id(base),
            context.raft.configuration_at(base).cloned(),
        ) else {
            unreachable!("the log reaches from {base} on");
        };
        let mut bytes = 0;
        for file in &mut databases {
            let right = self.catalogue.get(file.id).filter(|it| !it.is_wrong());
            bytes += right.map_or(0, DatabaseState::bytes);
            file.is_incomplete |= overwrites || right.is_none();
        }
        self.snapshots.serial += 1;
        SnapshotHead {
            id: SnapshotId {
                term: context.raft.status().term,
                serial: self.snapshots.serial,
            },
            base,
            configuration,
            databases,
            writes: writes.save(base.index),
            bytes,
            overwrites,
        }
    }

    /// Releases the log that members no longer need after their snapshots.
    pub(crate) fn release_holds(&mut self, context: &mut Context) {
        self.snapshots.behind.retain(|id, base| {
            let mut peers = context.raft.peers();
            peers.any(|peer| peer.id == *id && peer.role.replicates() && peer.matched < *base)
        });
        if self.snapshots.sending.is_empty() {
            return;
        }
        // A member may be rejecting a snapshot for a file that is now repaired or dropped.
        for (to, sending) in &self.snapshots.sending {
            let is_in_flight = sending.catch_up.is_none();
            if is_in_flight && sending.omits_wrong_file && !self.catalogue.has_wrong_file() {
                self.snapshots.wanted.insert(*to);
            }
        }
        if self.snapshots.is_overwriting() {
            self.snapshots.next_overwrite_at = context.now + 2 * context.election_ticks();
        }
        let peers: BTreeMap<NodeId, LogIndex> = context
            .raft
            .peers()
            .map(|peer| (peer.id, peer.matched))
            .collect();
        let (now, log) = (context.now, &context.log_window);
        // Log that is held for a restore or a large transaction anyway does not count against the
        // copy.
        let held = [self.restores.oldest_restore(), self.oldest_large()];
        let held_anyway = held.into_iter().flatten().min();
        let is_exhausted = context.disk_space == DiskSpace::Exhausted;
        let mut given_up = Vec::new();
        self.snapshots.sending.retain(|to, sending| {
            let Some(&matched) = peers.get(to) else {
                return false;
            };
            if sending.catch_up.is_some() {
                sending.hold = sending.hold.max(matched);
            }
            let is_too_long = (is_exhausted || log.is_held_too_long(sending.hold, sending.bytes))
                && held_anyway.is_none_or(|first| sending.hold < first.prev());
            let Some(catch_up) = &mut sending.catch_up else {
                given_up.extend(is_too_long.then_some(*to));
                return !is_too_long;
            };
            // Progress alone is not enough: a member that is slower than the load lags more and
            // more.
            let lacks_bytes = log.bytes_after(sending.hold);
            if lacks_bytes < catch_up.least_bytes {
                *catch_up = CatchUp {
                    least_bytes: lacks_bytes,
                    since: now,
                };
            }
            let is_catching_up = catch_up.since + CATCH_UP_IDLE_TICKS > now;
            sending.hold < log.start() && is_catching_up && !is_too_long
        });
        for peer in given_up {
            let result = SnapshotResult::Failed;
            context
                .raft
                .step(ringlite_raft::Input::SnapshotSent { peer, result });
        }
    }

    /// Starts to install the received snapshot, once no checkpoint is in progress.
    pub(crate) fn drive_installation(&mut self, context: &mut Context) {
        let Some(Arrived::Waiting { head, deadline }) = &self.snapshots.arrived else {
            return;
        };
        let is_late = context.now >= *deadline;
        if !self.checkpoints.is_idle() {
            return;
        }
        let has_files = self.has_omitted_files(head);
        let outcome = match has_files.then(|| context.raft.begin_install(head.base)) {
            Some(Ok(())) => {
                let head = head.clone();
                self.snapshots.arrived = Some(Arrived::Installing { head: head.clone() });
                self.restores.discard_restores(context);
                context.effects.push_back(Effect::InstallSnapshot { head });
                return;
            }
            Some(Err(InstallError::TermNotDurable { .. })) if !is_late => return,
            Some(Err(InstallError::NotNeeded { .. })) => SnapshotOutcome::NotNeeded,
            Some(Err(_)) | None => SnapshotOutcome::Rejected,
        };
        self.snapshots.arrived = None;
        context.effects.push_back(Effect::SnapshotEnded { outcome });
    }

    /// Resets the databases once the manifest lists the snapshot's files, and the old ones are
    /// gone.
    pub(crate) fn snapshot_installed(&mut self, context: &mut Context, writes: &mut WriteTable) {
        let Some(Arrived::Installing { head }) = self.snapshots.arrived.take() else {
            unreachable!("no snapshot was being installed");
        };
        let base = head.base.index;
        context.raft.step(ringlite_raft::Input::Installed {
            base: head.base,
            configuration: head.configuration,
        });
        (context.applied, context.last_write) = (base, base);
        *writes = WriteTable::restore(&head.writes);
        self.parts.clear();
        self.parts_first = None;
        self.staged = StagedPages::default();
        self.catalogue = Catalogue::default();

        self.checkpoints.installed(base);
        context.log_window.replaced(base);
        self.catalogue.open_databases(context, &head.databases);
        context.effects.push_back(Effect::SnapshotEnded {
            outcome: SnapshotOutcome::Installed,
        });
    }
}
