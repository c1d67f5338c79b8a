//! Snapshots: copies of all databases of a shard, for a member that needs compacted entries.
//!
//! **Sending.** The databases' files are copied while they are written, so that a copy is of no
//! single index. That is sound for the reason that a restart is: what may have been written while
//! it was copied is in the log, which is held from the snapshot's base on, and what the file of a
//! database may hold is no newer than its *target* at the end of the copy. The hold outlives the
//! copy until the member has come near enough for the log to be kept for it anyway. It ends before
//! that if the member comes no nearer, or if the log becomes too long: then the member begins anew.
//!
//! **Installing.** The runtime has gathered the files, and puts them in the place of everything
//! that is here with one save of the manifest. Until that is over, nothing is appended or applied.
//! The databases are then at their `applied`, and nobody is shown one before its target is passed.

use std::collections::{BTreeMap, BTreeSet};

use ringlite_raft::{InstallError, LogIndex, NodeId, SnapshotResult};

use super::file::FileState;
use super::staged_pages::StagedPages;
use super::{Catalogue, DatabaseState};
use crate::files::{DatabaseFile, SnapshotHead, SnapshotId, SnapshotOutcome};
use crate::writes::WriteTable;
use crate::{DatabaseEffect, DatabaseId, DiskSpace, Effect, Replica};

/// For how long an arrived snapshot waits until it can be installed, in ticks.
const INSTALL_WAIT_TICKS: u64 = 1_000;
/// For how long a member may come no nearer to the end of the log after a snapshot, in ticks,
/// before the log is held for it no longer.
const CATCH_UP_IDLE_TICKS: u64 = 3_000;

/// A snapshot that this leader sends.
#[derive(Debug)]
struct Sending {
    id: SnapshotId,
    databases: Vec<DatabaseId>,
    /// The log is kept behind this index.
    hold: LogIndex,
    /// The size of the databases when it began.
    bytes: u64,
    /// The member has installed it; `None` while it is on its way.
    catch_up: Option<CatchUp>,
}

/// How a member catches up after a snapshot.
#[derive(Debug)]
struct CatchUp {
    /// The least that it has lacked of the log, in bytes.
    least_bytes: u64,
    /// Since when that is so.
    since: u64,
}

/// A snapshot that has arrived here.
#[derive(Debug)]
enum Arrived {
    /// It waits until nothing else is under way.
    Waiting { head: SnapshotHead, deadline: u64 },
    /// The runtime puts it in the place of what is here.
    Installing { head: SnapshotHead },
}

/// All snapshots under way.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// Members that need one, before the next turn.
    wanted: BTreeSet<NodeId>,
    /// On the leader, by member.
    sending: BTreeMap<NodeId, Sending>,
    serial: u64,
    arrived: Option<Arrived>,
}

impl Snapshots {
    /// Leadership is lost: the next leader sends its own.
    pub(super) fn stop_sending(&mut self) {
        self.wanted.clear();
        self.sending.clear();
    }

    /// The log is needed behind this index.
    pub(super) fn hold(&self) -> Option<LogIndex> {
        if mutation!(NoHoldForSnapshots) {
            return None;
        }
        self.sending.values().map(|sending| sending.hold).min()
    }

    /// Whether everything here is being replaced.
    pub(super) fn is_switching(&self) -> bool {
        matches!(self.arrived, Some(Arrived::Installing { .. }))
    }

    /// Whether everything here is being replaced, or is about to be.
    pub(super) fn is_installing(&self) -> bool {
        self.arrived.is_some()
    }
}

impl Replica {
    /// The core cannot give a member what it lacks.
    pub(crate) fn snapshot_wanted(&mut self, peer: NodeId) {
        self.databases.snapshots.wanted.insert(peer);
    }

    /// Begins to send what is wanted. Everything that was applied has been told to the catalogue.
    pub(crate) fn begin_snapshots(&mut self) {
        while let Some(to) = self.databases.snapshots.wanted.pop_first() {
            let (base, databases) = self.files();
            let status = self.raft.status();
            let (Some(base), Some(configuration)) = (
                self.raft.entry_id(base),
                self.raft.configuration_at(base).cloned(),
            ) else {
                unreachable!("the log reaches from {base} on");
            };
            self.databases.snapshots.serial += 1;
            let id = SnapshotId {
                term: status.term,
                serial: self.databases.snapshots.serial,
            };
            let sending = Sending {
                id,
                databases: databases.iter().map(|file| file.id).collect(),
                hold: base.index,
                bytes: self
                    .databases
                    .catalogue
                    .iter()
                    .map(|(_, state)| state.bytes())
                    .sum(),
                catch_up: None,
            };
            self.databases.snapshots.sending.insert(to, sending);
            let head = SnapshotHead {
                id,
                base,
                configuration,
                databases,
                writes: self.writes.save(base.index),
            };
            self.effects.push_back(Effect::SendSnapshot { to, head });
        }
    }

    /// The targets of a snapshot's files as they are now, in the order of its head; what was read
    /// of a file before holds nothing newer. `None`: it is not wanted any more, since this node has
    /// lost the leadership with which it began to send it, or the log has become too long
    /// meanwhile.
    pub fn snapshot_targets(&self, id: SnapshotId) -> Option<Vec<LogIndex>> {
        let mut sending = self.databases.snapshots.sending.values();
        let sending = sending.find(|sending| sending.id == id)?;
        let target = |id: &DatabaseId| match self.databases.catalogue.get(*id) {
            Some(state) if mutation!(CopyTakenForItsBeginning) => state.file.applied,
            Some(state) => state.file.target,
            // Nobody shall see its copy before the log has told its end.
            None => self.applied,
        };
        Some(sending.databases.iter().map(target).collect())
    }

    /// A member has installed a snapshot, or it was given up.
    pub(crate) fn snapshot_sent(&mut self, to: NodeId, id: SnapshotId, is_installed: bool) {
        let now = self.now;
        let ours = |sending: &&mut Sending| sending.id == id;
        let Some(sending) = self.databases.snapshots.sending.get_mut(&to).filter(ours) else {
            return;
        };
        let result = if is_installed {
            sending.catch_up = Some(CatchUp {
                least_bytes: u64::MAX,
                since: now,
            });
            SnapshotResult::Installed { base: sending.hold }
        } else {
            self.databases.snapshots.sending.remove(&to);
            SnapshotResult::Failed
        };
        self.raft
            .step(ringlite_raft::Input::SnapshotSent { peer: to, result });
    }

    /// Lets go of the log that members needed until now.
    pub(crate) fn release_holds(&mut self) {
        if self.databases.snapshots.sending.is_empty() {
            return;
        }
        let peers: BTreeMap<NodeId, LogIndex> = self
            .raft
            .peers()
            .map(|peer| (peer.id, peer.matched))
            .collect();
        let (now, log) = (self.now, &self.log_window);
        // What is held for a restore or a large transaction anyway is not for the copy.
        let held = [self.oldest_restore(), self.databases.oldest_large()];
        let held_anyway = held.into_iter().flatten().min();
        let is_exhausted = self.own_space() == DiskSpace::Exhausted;
        let mut given_up = Vec::new();
        self.databases.snapshots.sending.retain(|to, sending| {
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
            // One that is slower than the load gets on, too, and lacks more and more.
            let lacks_bytes = log.bytes_behind(sending.hold);
            if lacks_bytes < catch_up.least_bytes {
                *catch_up = CatchUp {
                    least_bytes: lacks_bytes,
                    since: now,
                };
            }
            let gets_nearer = catch_up.since + CATCH_UP_IDLE_TICKS > now;
            sending.hold < log.start() && gets_nearer && !is_too_long
        });
        for peer in given_up {
            let result = SnapshotResult::Failed;
            self.raft
                .step(ringlite_raft::Input::SnapshotSent { peer, result });
        }
    }

    /// Whether a snapshot that is offered would be installed.
    pub fn wants_snapshot(&self, head: &SnapshotHead) -> bool {
        let is_held = self.raft.entry_id(head.base.index) == Some(head.base);
        !is_held
            && head.base.index > self.raft.commit()
            && self.databases.snapshots.arrived.is_none()
    }

    /// A snapshot is here, and everything of it is durable.
    pub(crate) fn snapshot_arrived(&mut self, head: SnapshotHead) {
        assert!(
            !self.databases.snapshots.is_installing(),
            "one snapshot at a time"
        );
        let deadline = self.now + INSTALL_WAIT_TICKS;
        self.databases.snapshots.arrived = Some(Arrived::Waiting { head, deadline });
    }

    /// Begins the installation of what has arrived, once nothing else is under way.
    pub(crate) fn drive_installation(&mut self) {
        let Some(Arrived::Waiting { head, deadline }) = &self.databases.snapshots.arrived else {
            return;
        };
        let is_late = self.now >= *deadline;
        if !self.databases.checkpoints.is_idle() {
            return;
        }
        let outcome = match self.raft.begin_install(head.base) {
            Ok(()) => {
                let head = head.clone();
                self.databases.snapshots.arrived = Some(Arrived::Installing { head: head.clone() });
                self.discard_restores();
                self.effects.push_back(Effect::InstallSnapshot { head });
                return;
            }
            Err(InstallError::TermNotDurable { .. }) if !is_late => return,
            Err(InstallError::NotNeeded { .. }) => SnapshotOutcome::NotNeeded,
            Err(_) => SnapshotOutcome::Refused,
        };
        self.databases.snapshots.arrived = None;
        self.effects.push_back(Effect::SnapshotEnded { outcome });
    }

    /// The manifest names what the snapshot brought, and nothing of before is left.
    pub(crate) fn snapshot_installed(&mut self) {
        let Some(Arrived::Installing { head }) = self.databases.snapshots.arrived.take() else {
            unreachable!("no snapshot was being installed");
        };
        let base = head.base.index;
        self.raft.step(ringlite_raft::Input::Installed {
            base: head.base,
            configuration: head.configuration,
        });
        self.applied = base;
        self.writes = WriteTable::restore(&head.writes);
        self.databases.parts.clear();
        self.databases.parts_first = None;
        self.databases.ahead = StagedPages::default();
        self.databases.catalogue = Catalogue::default();
        self.clients.databases_replaced();
        self.databases.checkpoints.installed(base);
        self.log_window.replaced(base);
        self.open_databases(&head.databases);
        self.effects.push_back(Effect::SnapshotEnded {
            outcome: SnapshotOutcome::Installed,
        });
        self.drive_backfill();
    }

    /// Enters databases whose files are there, and has them opened.
    pub(crate) fn open_databases(&mut self, databases: &[DatabaseFile]) {
        for database in databases {
            let file = FileState::new(database.applied, database.target);
            if self.databases.catalogue.insert(
                database.id,
                &database.name,
                database.page_size,
                None,
                file,
            ) {
                self.effects.push_back(
                    DatabaseEffect::Open {
                        id: database.id,
                        name: database.name.clone(),
                        page_size: database.page_size,
                    }
                    .into(),
                );
            }
        }
    }

    /// Whether a database may be shown: its file may hold pages of entries up to its target, which
    /// a snapshot can have brought before the entries.
    pub(super) fn is_whole(&self, state: &DatabaseState) -> bool {
        state.file.target <= self.applied || mutation!(ShownBeforeItsTarget)
    }
}
