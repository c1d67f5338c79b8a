//! [`Replica`], which owns the parts, routes inputs to them, and coordinates the work that spans
//! several. The parts know nothing of it, and get their dependencies as parameters.

mod admin;
mod apply;
mod files;
mod health;
mod membership;
mod proposals;
mod requests;
mod status;
mod verification;

use std::collections::BTreeSet;

use ringlite_entries::DatabaseFile;
use ringlite_entries::writes::{SavedWrites, WriteTable};
use ringlite_raft::{
    ConfigError, Entry, HardState, Input as ToRaft, LogIndex, Message, NodeId, Raft, RestoredLog,
    Role,
};
use ringlite_types::{DatabaseId, Error, Reply, RequestId, SessionId};
pub use verification::RepairSource;

use crate::clients::{Clients, INTERNAL_SERIAL};
use crate::context::Context;
use crate::databases::Databases;
use crate::deltas::Deltas;
use crate::members::{Hold, MemberReport, Members};
use crate::request::{MayWrite, Until};
use crate::speculation::Speculation;
use crate::{Config, DigestReport, Effect, Input};

/// A replica of a shard.
pub struct Replica {
    context: Context,
    /// Whether committed entries are left for the start of the next iteration to apply.
    applies_later: bool,
    /// Whether this node is the leader.
    leading: bool,
    /// Whether the runtime was last told to capture bases.
    logs_patches: bool,
    speculation: Speculation,
    clients: Clients,
    databases: Databases,
    deltas: Deltas,
    members: Members,
    writes: WriteTable,
    /// The highest committed index that a heartbeat has reported. A spare has no other source.
    reported_commit: LogIndex,
}

impl Replica {
    /// Creates a replica from the state that storage has recovered. Its first effects open the
    /// manifest's `databases`. After them, pass the log's entries up to `log.commit` to
    /// [`Driver::replay`](crate::Driver::replay).
    ///
    /// # Errors
    /// The members or the limits in `config` are invalid.
    pub fn new(
        config: Config,
        hard_state: HardState,
        log: RestoredLog,
        databases: &[DatabaseFile],
    ) -> std::result::Result<Self, ConfigError> {
        let base = log.base.index;
        let raft = Raft::new(config.raft.clone(), hard_state, log)?;
        let mut replica = Self {
            context: Context::new(config, raft, base),
            applies_later: false,
            leading: false,
            logs_patches: false,
            speculation: Speculation::default(),
            clients: Clients::default(),
            databases: Databases::new(base),
            deltas: Deltas::default(),
            members: Members::default(),
            writes: WriteTable::default(),
            reported_commit: LogIndex::ZERO,
        };
        replica
            .databases
            .catalogue
            .open_databases(&mut replica.context, databases);
        if !replica.context.raft.configuration().members().is_empty() {
            replica.publish_members();
        }
        Ok(replica)
    }

    /// Starts from the manifest's table of writes.
    #[must_use]
    pub fn with_writes(mut self, writes: &SavedWrites) -> Self {
        self.writes = WriteTable::restore(writes);
        self
    }

    /// Skips the pages of these databases, which the entries about to be replayed drop or replace.
    pub(crate) fn skip(&mut self, ended: BTreeSet<DatabaseId>) {
        self.databases.skip(ended);
    }

    /// Applies a committed entry that storage has recovered. Entries come in order, from the first.
    pub(crate) fn replay(&mut self, entry: &Entry) {
        assert_eq!(
            entry.index,
            self.context.applied.next(),
            "replay is in order"
        );
        self.context.log_window.appended(entry);
        self.apply_entry(entry);
        self.context.applied = entry.index;
        self.start_write_table();
        self.context.raft.applied(entry.index);
    }

    /// Handles one input.
    pub(crate) fn step(&mut self, input: Input) {
        match input {
            Input::Tick => self.tick(),
            Input::Receive { from, message } => self.receive_message(from, message),
            Input::PeerConnected {
                peer,
                format_level_max,
            } => self.members.levels.connected(peer, format_level_max),
            Input::FastLinks(peers) => self.deltas.set_fast_links(peers),
            Input::PeerLost { peer } => self.peer_lost(peer),
            Input::Persisted { io } => self.context.raft.step(ToRaft::Persisted { io }),
            Input::EntriesRead { peer, entries } => self.entries_read(peer, entries),
            Input::Request {
                id,
                options,
                request,
            } => self.handle_request(id, options, request),
            Input::SessionClosed { session } => self.close_session(session),
            Input::PermissionsRevoked { session } => {
                self.clients.permissions_revoked(&mut self.context, session);
            }
            Input::HolderCancelled { session } => {
                self.clients.stop_holder(&mut self.context, session);
            }
            Input::Abandoned { request } => self.abandon(request),
            Input::ReadCancelled { request } => {
                self.clients.cancel_read(&mut self.context, request);
            }
            Input::Forwarded { request, by, term } => {
                self.clients.forwarded(&self.context, request, by, term);
            }
            Input::Ran(ran) => self.ran(ran),
            Input::Interrupted { session } => self.clients.interrupt(&mut self.context, session),
            Input::MovedToWorker { request, writes } => {
                self.clients.moved_to_worker(&self.context, request, writes);
            }
            Input::Captured { captures } => self.all_captured(captures, None),
            Input::Offered(offer) => {
                self.databases
                    .large
                    .offered(&mut self.context, &self.databases.catalogue, offer);
            }
            Input::FramesRead { offer, pages } => {
                self.databases
                    .large
                    .frames_read(&mut self.context, offer, pages);
            }
            Input::BasesRead(bases) => {
                self.deltas
                    .bases_read(&mut self.context, &self.databases, bases);
            }
            Input::TransferLeadership => {
                self.transfer_leadership(None, self.members.successor(&self.context));
            }
            Input::Cluster(event) => self.take_cluster_event(event),
            Input::Guided(guidance) => self.members.following.guided(guidance),
            Input::Flush => {
                let reads = self.clients.follower_reads.close_reads();
                self.forward_reads(reads);
                self.flush();
            }
            Input::DiskSpace(space) => self.disk_measured(space),
            Input::SpaceForDatabases(count) => self.space_for_databases_measured(count),
            Input::Stopped => drop(self.forget_clients(&Error::Stopped)),
            other => self.step_databases(other),
        }
    }

    /// Handles an input about the state and the files of databases.
    fn step_databases(&mut self, input: Input) {
        match input {
            Input::RestoreFailed { restore } => self.abort_failed_restore(restore),
            Input::RolledBack { database, to } => self.databases.rolled_back(database, to),
            Input::Opened {
                database,
                page_size,
                commit_point,
            } => self.databases.opened(database, page_size, commit_point),
            Input::DigestComputed {
                database,
                survey,
                digest,
                has_rebuilt_checksums,
            } => self.digest_computed(database, survey, digest, has_rebuilt_checksums),
            Input::Repaired { database } => self.databases.catalogue.schedule_check(database),
            Input::PinWaits(begins) => self.databases.pin_waits(begins),
            Input::FilesVerified => self.files_verified(),
            Input::FileScanned { database } => self.databases.set_scanned(database),
            Input::Applied {
                database,
                index,
                commit_point,
            } => self
                .databases
                .entry_applied(&mut self.context, database, index, commit_point),
            Input::ManifestSaved => {
                self.step_checkpoint(|databases, context, _| databases.manifest_saved(context));
            }
            Input::WalPruned {
                database,
                retention,
            } => self.databases.catalogue.wal_pruned(database, retention),
            Input::Checkpointed {
                database,
                end,
                obstacle,
                has_unverified_pages,
            } => self.step_checkpoint(|databases, context, inputs| {
                databases.note_unverified_pages(database, has_unverified_pages);
                databases.checkpointed(context, inputs, database, end, obstacle)
            }),
            Input::PagesVerified { database } => {
                self.databases.note_unverified_pages(database, false);
            }
            Input::WalRestarted {
                database,
                is_restarted,
                is_hindered,
            } => (self.databases).wal_restarted(database, is_restarted, is_hindered),
            Input::SnapshotSent {
                to,
                id,
                is_installed,
            } => (self.databases.snapshots).snapshot_sent(&mut self.context, to, id, is_installed),
            Input::SnapshotDoesNotFit { to, id } => self.snapshot_does_not_fit(to, id),
            Input::SnapshotArrived { head } => {
                (self.databases.snapshots).snapshot_arrived(&self.context, head);
            }
            Input::SnapshotInstalled => self.install_snapshot(),
            Input::DigestRequested {
                id,
                database,
                index_min,
            } => self.request_digest(id, database, index_min),
            other => unreachable!("{other:?} is handled by `step`"),
        }
    }

    fn entries_read(&mut self, peer: NodeId, entries: Vec<Entry>) {
        self.context
            .raft
            .step(ToRaft::EntriesRead { peer, entries });
    }

    /// The next effect. Effects must be performed in order, and before the next input.
    pub(crate) fn next_effect(&mut self) -> Option<Effect> {
        self.start_check();
        let mut effect = match self.context.effects.pop_front()? {
            // Deltas are substituted only now, since their bases were read after this was queued.
            Effect::Send { to, message, after } => {
                let message = self.deltas.with_deltas(&self.context, to, message);
                Effect::Send { to, message, after }
            }
            effect => effect,
        };
        if let Effect::Run {
            request, may_write, ..
        } = &mut effect
            && request.serial != INTERNAL_SERIAL
            // Checked only now, since a run that was queued earlier may have taken the lock.
            && !self.clients.may_write(&self.context, &self.admission(), request.session)
        {
            *may_write = MayWrite::No;
        }
        Some(effect)
    }

    /// Begins an iteration, and applies the committed entries that the last one has deferred.
    pub(crate) fn begin_iteration(&mut self) {
        self.speculation.group.begin_iteration();
        if std::mem::take(&mut self.applies_later) {
            self.commit(self.context.raft.commit());
        }
    }

    /// Whether another iteration has work even without new inputs: requests to resume, a batch to
    /// propose, deltas to expand, or committed entries to apply. A follower defers applying so that
    /// it overlaps with writing this iteration's entries, for which the leader waits.
    pub(crate) fn has_work(&self) -> bool {
        let may_append = || !self.databases.are_appends_throttled(&self.context);
        let may_apply =
            || self.context.serving || !self.databases.is_apply_throttled(&self.context);
        self.applies_later && may_apply()
            || self.can_resume()
            || self.is_batch_growing()
            || self.deltas.has_deltas_to_expand() && may_append()
    }

    /// Ends an iteration: the batch becomes an entry if the log is ready for one, new reads get
    /// their round of heartbeats, and Raft's effects join the queue. Call it until it returns
    /// false.
    pub(crate) fn close_iteration(&mut self) -> bool {
        // Only now have the effects been performed that apply the committed entries.
        self.start_digests();
        self.databases
            .begin_snapshots(&mut self.context, &mut self.writes);
        self.propose_batch();
        self.databases
            .large
            .drive_large(&mut self.context, &mut self.speculation, |session| {
                self.clients.has_long_run(session)
            });
        self.restart_wals();
        self.drive_transfer();
        if self.clients.need_round() {
            self.clients.send_round(&mut self.context);
        }
        let unserved = self
            .clients
            .follower_reads
            .request_read_index(&mut self.context);
        self.forward_reads(unserved);
        let effects = self.context.raft.take_effects();
        self.context.note_creations(&effects);
        let mut commits = commits_to_record(&effects, self.context.replayable_commit());
        let follows = !self.leading && self.context.raft.role() == Role::Follower;
        self.applies_later |= follows && appends_entries(&effects);
        let applied = self.context.applied;
        for effect in effects {
            self.raft_effect(effect, &mut commits);
        }
        // These replies follow the effects that apply their index.
        for read in self.clients.follower_reads.take_ready_reads(&self.context) {
            self.respond(read, Ok(Reply::Done), Until::Now);
        }
        // This must follow all the writes that Raft has requested so far.
        self.databases.drive_installation(&mut self.context);
        // Newly committed entries may have replies that need a round of their own, or may allow the
        // next chunk of a large transaction.
        let has_next_chunk = self.context.applied > applied && !self.databases.large.is_empty();
        !self.context.effects.is_empty()
            || self.clients.need_round()
            || self.clients.follower_reads.needs_read_index()
            || has_next_chunk
    }

    fn tick(&mut self) {
        self.context.now += 1;
        self.speculation.group.tick();
        self.context.raft.step(ToRaft::Tick);
        self.react_to_full_disks();
        self.react_to_slow_disk();
        self.yield_without_capture();
        self.yield_to_preferred_voter();
        self.check_health();
        self.expire_clients();
        self.abort_expired_uploads();
        self.clients
            .expire_snapshots(&mut self.context, &self.databases.catalogue);
        self.expire_digests();
        self.deltas
            .expire_deltas(&mut self.context, &self.databases);
        let expired = self
            .clients
            .follower_reads
            .take_expired_reads(&self.context);
        self.forward_reads(expired);
        self.watch_files();
        self.choose_page_format();
        self.databases.watch_unverified_pages(&mut self.context);
        self.databases.release_holds(&mut self.context);
        self.databases.share_wal_memory(&mut self.context);
        self.drive_checkpoints();
        self.databases.renew_throttles(&self.context);
        self.databases.catalogue.deactivate_quiet(&self.context);
        self.drive_transfer();
        self.drive_members();
        if self.context.config.shard.is_first() {
            self.members.keep_roles(&mut self.context);
        } else {
            self.follow_first_shard();
        }
        self.members.raise_format_level(&mut self.context);
    }

    fn raft_effect(&mut self, effect: ringlite_raft::Effect, commits: &mut Vec<LogIndex>) {
        use ringlite_raft::Effect as Raft;
        match effect {
            Raft::SaveHardState { io, hard_state } => {
                self.context
                    .effects
                    .push_back(Effect::SaveHardState { io, hard_state });
            }
            Raft::Append {
                io,
                truncate_from,
                entries,
            } => {
                for entry in &entries {
                    self.context.log_window.appended(entry);
                }
                self.context.effects.push_back(Effect::Append {
                    io,
                    truncate_from,
                    entries,
                    commit: commits.pop().unwrap_or(LogIndex::ZERO),
                });
            }
            Raft::Send { to, message, after } => {
                self.context
                    .effects
                    .push_back(Effect::Send { to, message, after });
            }
            Raft::Committed { up_to } if !self.applies_later => self.commit(up_to),
            Raft::Committed { .. } => {}
            // Raft's read index is not needed: with speculative execution, a read snapshot already
            // contains every committed entry.
            Raft::ReadReady { id, .. } => self.clients.round_confirmed(&mut self.context, id),
            Raft::LeaderIndex { request, index } => self
                .clients
                .follower_reads
                .read_index_received(&self.context, request, index),
            Raft::ReadEntries {
                peer,
                from,
                up_to,
                bytes_max,
            } => self.context.effects.push_back(Effect::ReadEntries {
                peer,
                from,
                up_to,
                bytes_max,
            }),
            Raft::RoleChanged { role, .. } => self.role_changed(role),
            Raft::SendSnapshot { peer } => self.databases.snapshots.snapshot_wanted(peer),
            Raft::ConfigurationChanged { .. } => self.publish_members(),
            Raft::TransferEnded { outcome, .. } => self.transfer_ended(outcome),
        }
    }

    fn receive_message(&mut self, from: NodeId, message: Message) {
        match &message {
            Message::Heartbeat { matched_by_all, .. } => {
                self.reported_commit = self.reported_commit.max(*matched_by_all);
                self.databases.note_heartbeat(&self.context);
            }
            Message::Application { term, body } => {
                if let Some(hold) = Hold::decode(body) {
                    return (self.members.preference).receive(&self.context, from, *term, hold);
                }
                if let Some(report) = MemberReport::decode(body) {
                    return self
                        .members
                        .reports
                        .receive(&mut self.context, from, report);
                }
                if let Some(report) = DigestReport::decode(body) {
                    return self.databases.surveys.receive(from, report);
                }
            }
            Message::PreVoteReply { .. } => {
                self.members.reports.probe_answered(&self.context, from);
            }
            // This node is stopping. The leader gives the transfer up, and keeps its role.
            Message::TimeoutNow { .. } if self.context.is_flushing => return,
            _ => {}
        }
        self.deltas
            .receive(&mut self.context, &self.databases, from, message);
    }

    /// Checks the invariants that hold when all effects are performed and no work is deferred.
    ///
    /// # Panics
    /// If one is violated, which is a bug.
    pub fn check_invariants(&self) {
        assert!(!self.can_resume(), "a waiting request could resume");
        self.clients.check_clients(&self.context);
        self.speculation.check_invariants();
        self.databases.catalogue.check_invariants();
        assert!(
            self.context.serving || (self.speculation.is_empty() && self.databases.no_uploads()),
            "state of an earlier leadership is left"
        );
        assert!(self.context.applied <= self.context.raft.commit());
    }

    /// Records how long the requests of this iteration have taken.
    pub(crate) fn requests_took(&mut self, time_us: u64) {
        self.speculation.group.worked(time_us);
    }

    pub(crate) fn begin_round(&mut self) -> bool {
        self.clients.begin_round(&mut self.context)
    }

    pub(crate) fn end_round(&mut self) {
        self.clients.end_round();
    }

    pub(crate) fn is_confirmed_by_sender(&self, request: RequestId) -> bool {
        self.clients.is_confirmed_by_sender(request)
    }

    pub(crate) fn is_confirmed(&self, session: SessionId) -> bool {
        self.clients.is_confirmed(session)
    }

    pub(crate) fn expand_deferred(&mut self) {
        self.deltas
            .expand_deferred(&mut self.context, &self.databases);
    }
}

fn appends_entries(effects: &[ringlite_raft::Effect]) -> bool {
    effects.iter().any(|effect| match effect {
        ringlite_raft::Effect::Append { entries, .. } => !entries.is_empty(),
        _ => false,
    })
}

/// The commit index that each append of an iteration may record, the last append first.
///
/// `commit` is the index at the end of the iteration. If a later append truncates the records of an
/// earlier one, they are not the entries that are committed at their indexes. A crash between the
/// two writes would leave them in the log, and a restart must not apply them.
fn commits_to_record(effects: &[ringlite_raft::Effect], commit: LogIndex) -> Vec<LogIndex> {
    let mut commit = commit;
    let mut commits = Vec::new();
    for effect in effects.iter().rev() {
        if let ringlite_raft::Effect::Append { truncate_from, .. } = effect {
            commits.push(commit);
            if mutation!(CommitOfTheTurnsEnd) {
                continue;
            }
            commit = truncate_from.map_or(commit, |from| commit.min(from.prev()));
        }
    }
    commits
}
