//! Checks database files against the log, and keeps a node with a wrong file from serving as the
//! leader.

use ringlite_entries::payload::DatabaseAct;
use ringlite_raft::{Input as ToRaft, LogIndex, NodeId};
use ringlite_types::DatabaseId;
use ringlite_vfs::{CommitPoint, ContentDigest};

use super::Replica;
use crate::databases::{FileStatus, propose_acts};
use crate::{DatabaseEffect, DigestReport, Effect, WrongFile};

/// The state of a database from which a node supplies pages and checksums to another one.
#[derive(Clone, Copy, Debug)]
pub struct RepairSource {
    /// The commit.
    pub at: CommitPoint,
    /// The newest entry that it contains.
    pub applied: LogIndex,
    /// A wrong file is a source only if its checksums have the logged digest. A page that fails
    /// its checksum is not sent, so members with different bad pages can repair each other.
    pub required_digest: Option<ContentDigest>,
}

impl Replica {
    /// The databases whose files are missing or differ from the log.
    pub fn wrong_files(&self) -> Vec<WrongFile> {
        self.databases.catalogue.wrong_files().collect()
    }

    /// One of those, if its repair can proceed now. Call it only between iterations.
    pub fn wrong_file(&self, id: DatabaseId) -> Option<WrongFile> {
        self.databases.file_to_repair(id)
    }

    /// On a leader: the names of the databases whose copies differ, without a majority for any.
    pub fn disputed_databases(&self) -> Vec<String> {
        let disputed = self.databases.surveys.disputed();
        let states = disputed.filter_map(|id| self.databases.catalogue.get(id));
        states.map(|state| state.name().to_owned()).collect()
    }

    /// The databases without a digest that await an
    /// [`Input::FileScanned`](crate::Input::FileScanned), in the order in which to scan them.
    pub fn files_to_scan(&self) -> Vec<DatabaseId> {
        self.databases.files_to_scan(&self.context)
    }

    /// The members that a repair should ask first. Without a digest, the others may have a wrong
    /// file.
    pub fn preferred_sources(&self, id: DatabaseId) -> Vec<NodeId> {
        let agreeing = self.databases.surveys.agreeing_members(id).iter().copied();
        agreeing.chain(self.context.raft.leader()).collect()
    }

    /// The entry that another member must have applied in order to supply pages of a database. One
    /// that lags still has those of an idle database.
    pub fn source_index_min(&self, id: DatabaseId) -> LogIndex {
        (self.databases.catalogue).unchanged_since(id, self.serves_at().0)
    }

    /// What this node can supply for the repair of another node's file.
    pub fn repair_source(&self, id: DatabaseId) -> Option<RepairSource> {
        let (at, required_digest) = match self.database_of(id) {
            Some(status) => (status.commit_point, None),
            None => {
                let (file, logged) = (self.wrong_file(id)?, self.logged_digest(id));
                // An outvoted leader may have the only intact checksum of a page.
                let is_complete = !self.databases.catalogue.get(id)?.is_incomplete();
                let is_usable = logged.is_some() || file.is_outvoted && is_complete;
                (file.commit_point.filter(|_| is_usable)?, logged)
            }
        };
        Some(RepairSource {
            at,
            applied: self.serves_at().0,
            required_digest,
        })
    }

    /// The digest that the log has for a database at the applied index.
    pub fn logged_digest(&self, id: DatabaseId) -> Option<ContentDigest> {
        let state = self.databases.catalogue.get(id)?;
        state.digest_at(self.context.applied)
    }

    /// Starts the next check that is due. Only when no effect is pending do the databases hold
    /// exactly the applied entries.
    pub(super) fn start_check(&mut self) {
        while self.context.effects.is_empty()
            && !self.databases.snapshots.is_switching()
            && let Some(database) = (self.databases.catalogue).take_due_check(self.context.applied)
        {
            let state = self.databases.catalogue.get(database);
            let at = state.and_then(|state| state.applied());
            if at.is_some() && self.logged_digest(database).is_some() {
                let survey = None;
                let effect = DatabaseEffect::ComputeDigest {
                    database,
                    at,
                    survey,
                };
                self.context.effects.push_back(effect.into());
            } else {
                let is_trusted = state.is_some_and(|state| !state.is_incomplete());
                self.checked(database, at.is_some() && is_trusted, false);
            }
        }
    }

    /// Handles an [`Input::DigestComputed`](crate::Input::DigestComputed).
    pub(super) fn digest_computed(
        &mut self,
        database: DatabaseId,
        survey: Option<LogIndex>,
        digest: Option<ContentDigest>,
        has_rebuilt_checksums: bool,
    ) {
        let Some(index) = survey else {
            let is_right = digest == self.logged_digest(database) || mutation!(FileNotChecked);
            return self.checked(database, is_right, has_rebuilt_checksums);
        };
        let (Some(digest), Some(leader)) = (digest, self.context.raft.leader()) else {
            return;
        };
        let report = DigestReport {
            index,
            database,
            digest,
        };
        if leader == self.context.raft.id() {
            return self.databases.surveys.receive(leader, report);
        }
        self.context.effects.push_back(Effect::Send {
            to: leader,
            message: report.encode(),
            after: None,
        });
    }

    fn checked(&mut self, database: DatabaseId, is_right: bool, is_vouched_for: bool) {
        let status = if is_right {
            FileStatus::Right
        } else {
            FileStatus::Wrong {
                is_vouched_for,
                checked_at: self.context.applied,
            }
        };
        self.databases
            .set_checked(database, status, self.context.applied);
        let effect = DatabaseEffect::FileChecked { database, is_right };
        self.context.effects.push_back(effect.into());
        if !is_right && !mutation!(WrongFileLeads) {
            self.context.raft.step(ToRaft::Unfit(true));
        }
        self.serve_if_ready();
    }

    /// On each tick.
    pub(super) fn watch_files(&mut self) {
        let catalogue = &mut self.databases.catalogue;
        if let Some(outvoted) = self.databases.surveys.tick(&mut self.context, catalogue) {
            let status = FileStatus::Wrong {
                is_vouched_for: false,
                checked_at: self.context.applied,
            };
            self.databases
                .set_checked(outvoted, status, self.context.applied);
            self.context.raft.step(ToRaft::Resign);
        }
        let is_unfit = self.databases.catalogue.has_wrong_file() && !mutation!(WrongFileLeads)
            || self.context.waits_for_space();
        self.context.raft.step(ToRaft::Unfit(is_unfit));
        self.serve_if_ready();
    }

    /// Starts to serve once this leader has applied its no-op entry, and so has all earlier
    /// commits, and all its files match the log.
    pub(super) fn serve_if_ready(&mut self) {
        if !self.leading || self.context.serving {
            return;
        }
        let (raft, catalogue) = (self.context.raft.status(), &self.databases.catalogue);
        if !raft.serving || raft.transferring_to.is_some() {
            return;
        }
        if self.context.waits_for_space() {
            return self.lead_without_space();
        }
        if self.context.applied < raft.commit || catalogue.has_scheduled_checks() {
            return;
        }
        if !catalogue.has_wrong_file() || mutation!(WrongFileLeads) {
            self.start_serving();
        } else if self.context.applied == raft.last {
            self.lead_with_wrong_files();
        }
    }

    /// Transfers leadership to a voter that can serve. Without one it tries to create the database,
    /// since only a serving leader lets clients free space. The files may well exist already.
    fn lead_without_space(&mut self) {
        let (context, members) = (&mut self.context, &self.members);
        // Until then it may not know which of the others wait too.
        let has_settled = members.following.has_settled(context);
        let nearly_full = || members.unimpaired_voter(context).filter(|_| has_settled);
        match members.best_successor(context).or_else(nearly_full) {
            // If that is not possible now, the next tick tries again.
            Some(to) => drop(context.raft.transfer(Some(to))),
            None if has_settled => self.set_space_for_databases(1),
            None => {}
        }
    }

    /// Transfers leadership if possible. Meanwhile the node replicates its log, so that the others
    /// can take over, or can supply the files.
    fn lead_with_wrong_files(&mut self) {
        let (context, catalogue) = (&mut self.context, &mut self.databases.catalogue);
        catalogue.recheck_wrong_files(context.applied);
        if catalogue.has_scheduled_checks() {
            return;
        }
        if !context.is_sole_voter() {
            if let Some(to) = self.members.best_successor(context) {
                // If that is not possible now, the next tick tries again.
                let _ = context.raft.transfer(Some(to));
            } else if self.members.has_voter_with_files(context) {
                context.raft.step(ToRaft::Resign);
            }
            return;
        }
        let has_standby = context.has_other_copies();
        let files = catalogue.wrong_files();
        let lost = Vec::from_iter(files.filter(|file| !(has_standby && file.has_digest)));
        // Pending changes would mix with the pages of another state.
        if (lost.iter()).any(|file| !file.is_vouched_for || file.has_pending_changes) {
            // All at once, because the checksums that this start has rebuilt vouch for nothing.
            let mut reason = Vec::from_iter(lost.iter().map(refusal)).join("; and ");
            if lost
                .iter()
                .any(|file| file.name == ringlite_types::USERS_DATABASE)
            {
                reason += ". The users cannot be restored, so add them again";
            }
            if has_standby {
                reason += ". But if a standby has the data, drop nothing, and recover that node";
            }
            return context.effects.push_back(Effect::Halt { reason });
        }
        // Without a digest the files are right, and the next survey logs their own.
        let acts = lost.iter().map(|file| DatabaseAct::SetDigest {
            database: file.id,
            digest: None,
        });
        propose_acts(context, acts);
    }
}

/// Why a node stops that cannot get a file from another one.
fn refusal(file: &WrongFile) -> String {
    let name = &file.name;
    match file.commit_point {
        None => format!(
            "the file of database {name:?} is gone from this node's directory, and cannot be \
             rebuilt from the log: put the file back if it was only moved, after removing any \
             other file of that name. Otherwise drop the database with `ringlite recover`, and \
             load its backup with `ringlite restore`"
        ),
        Some(_) => {
            let remedy = if file.has_pending_changes {
                format!(
                    "If only the checksums are wrong, remove {name}.sum; this error returns if \
                     {name} itself is wrong"
                )
            } else {
                format!(
                    "If {name} is in WAL mode, has pages of {} bytes and passes integrity_check, \
                     and you accept the loss of the changes that it lacks, remove {name}.sum",
                    file.page_size.bytes()
                )
            };
            format!(
                "the files of database {name:?} do not match this node's log, so they are \
                 truncated, an older copy, another database's, or corrupt where they were last \
                 written: put the right {name} and {name}.sum back. {remedy}. Otherwise move \
                 {name} out of the directory, drop the database with `ringlite recover`, and load \
                 that file or a backup with `ringlite restore`"
            )
        }
    }
}
