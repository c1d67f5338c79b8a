//! The replica: a node's decisions, without IO.
//!
//! It is a state machine: it takes an [`Input`], changes state, and returns [`Effect`]s, which must
//! be performed in order before the next input. SQL is an effect too ([`Effect::Run`], answered by
//! [`Input::Ran`]), so the same replica runs in a node and in the simulator. Both use a [`Driver`],
//! which documents the contract.
//!
//! | module | responsibility |
//! |---|---|
//! | [`driver`] | the order and time budget of inputs; effects that wait for the disk |
//! | `clients/` | sessions, write locks, and the gate that releases responses |
//! | `databases/` | the catalogue, creating and dropping, restores, checkpoints, snapshots |
//! | [`deltas`] | entries on the wire as differences to earlier page images |
//! | `members/` | membership, roles, leadership transfer, free disk space |
//! | `speculation.rs` | transactions that SQLite has committed on the leader, and Raft has not |
//! | [`writes`] | write ids, and the replicated table that makes retries safe |
//! | [`request`], [`payload`] | client requests; the contents of log entries |
//!
//! The fields of each folder's state are private to it. Types that several folders share are in
//! the top-level files, which import none of the folders.
//!
//! Invariants: nothing here does IO, reads a clock or uses an executor, and only `gate.rs` releases
//! responses to clients.

/// Whether a bug is switched on: never, except in builds that test the tests.
#[cfg(not(feature = "mutations"))]
macro_rules! mutation {
    ($name:ident) => {
        false
    };
}
#[cfg(feature = "mutations")]
macro_rules! mutation {
    ($name:ident) => {
        ringlite_raft::mutation::is_on(stringify!($name))
    };
}

mod bases;
mod batch;
mod clients;
mod cluster_settings;
mod config;
mod database_id;
mod databases;
pub mod deltas;
mod disk_space;
pub mod driver;
mod error;
pub mod file_header;
mod files;
mod interface;
mod invariants;
mod leadership;
mod log_window;
pub mod member;
mod members;
pub mod payload;
mod positions;
pub mod request;
pub mod rows;
mod shard_place;
mod speculation;
pub mod varint;
pub mod writes;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use ringlite_raft::{
    ConfigError, Entry, EntryKind, FormatLevel, HardState, Input as ToRaft, LogIndex, NodeId, Raft,
    RestoredLog, Role,
};

use batch::SealedBatch;
use clients::{Clients, INTERNAL_SERIAL};
pub use cluster_settings::{ClusterSettings, RoleTargets};
pub use config::{Config, LOG_WINDOW_BYTES_DEFAULT, WAL_BYTES_DEFAULT};
pub use database_id::DatabaseId;
use databases::Databases;
pub use databases::{DIGESTS_WAITING_MAX, DatabaseStatus, RESTORE_CHUNK_BYTES_MAX};
use deltas::Deltas;
pub use disk_space::DiskSpace;
pub use driver::{Driver, Step};
pub use error::{BusyReason, CODE_NOT_LEADER, CODE_OUTCOME_UNKNOWN, Error, ErrorKind, Result};
pub use files::{DatabaseFile, SnapshotHead, SnapshotId, SnapshotOutcome};
pub use interface::{
    ClusterNews, DatabaseEffect, Effect, Guidance, Input, MemberStatus, Offer, Status,
};
use log_window::LogWindow;
use member::Member;
pub use member::NodeAddress;
use members::Members;
pub use members::{
    Caller, FormatLevels, GuidanceStamp, OwnCluster, discovery, follows, gives_way, is_young,
};
pub use positions::Positions;
use request::{MayWrite, SessionId};
pub use shard_place::{SHARDS_MAX, ShardPlace, shard_of};
use speculation::Speculation;
use writes::{LogPosition, Records, SavedWrites, WriteTable};

/// The format level from which on large transactions go into the log in pieces.
const PIECES_LEVEL: FormatLevel = FormatLevel(2);

/// A replica of a shard.
pub struct Replica {
    config: Config,
    raft: Raft,
    now: u64,
    applied: LogIndex,
    /// Whether what is committed is applied at the beginning of the next turn only.
    applies_later: bool,
    /// Whether this node leads and its no-op is committed and applied.
    serving: bool,
    /// Whether this node leads.
    leading: bool,
    speculation: Speculation,
    clients: Clients,
    databases: Databases,
    deltas: Deltas,
    members: Members,
    log_window: LogWindow,
    writes: WriteTable,
    /// The highest committed index in a heartbeat. A spare has no other.
    reported_commit: LogIndex,
    effects: VecDeque<Effect>,
}

impl Replica {
    /// A replica that starts from what storage recovered. The manifest's `databases` are opened
    /// first, by the effects that this leaves; then the log's entries up to `log.commit` must be
    /// given to [`Driver::replay`].
    ///
    /// # Errors
    /// If the members or the bounds do not make sense.
    pub fn new(
        config: Config,
        hard_state: HardState,
        log: RestoredLog,
        databases: &[DatabaseFile],
    ) -> std::result::Result<Self, ConfigError> {
        let base = log.base.index;
        let raft = Raft::new(config.raft.clone(), hard_state, log)?;
        let mut replica = Self {
            log_window: LogWindow::new(config.log_window_bytes, config.log_held_bytes_max),
            config,
            raft,
            now: 0,
            applied: base,
            applies_later: false,
            serving: false,
            leading: false,
            speculation: Speculation::default(),
            clients: Clients::default(),
            databases: Databases::new(base),
            deltas: Deltas::default(),
            members: Members::default(),
            writes: WriteTable::default(),
            reported_commit: LogIndex::ZERO,
            effects: VecDeque::new(),
        };
        replica.open_databases(databases);
        if !replica.raft.configuration().members().is_empty() {
            replica.tell_members();
        }
        Ok(replica)
    }

    /// Starts from the manifest's table of writes.
    #[must_use]
    pub fn with_writes(mut self, writes: &SavedWrites) -> Self {
        self.writes = WriteTable::restore(writes);
        self
    }

    /// The entries that are about to be replayed end these databases.
    pub(crate) fn skip(&mut self, ended: BTreeSet<DatabaseId>) {
        self.databases.skip(ended);
    }

    /// Applies a committed entry that storage recovered; in order, from the log's first.
    pub(crate) fn replay(&mut self, entry: &Entry) {
        assert_eq!(entry.index, self.applied.next(), "replay is in order");
        self.log_window.appended(entry);
        self.apply_entry(entry.index, entry.kind, &entry.payload);
        self.applied = entry.index;
        self.start_write_table();
        self.raft.applied(entry.index);
    }

    /// Takes one input.
    pub(crate) fn step(&mut self, input: Input) {
        match input {
            Input::Tick => self.tick(),
            Input::Receive { from, message } => self.receive(from, message),
            Input::PeerConnected {
                peer,
                format_level_max,
            } => self.members.connected(peer, format_level_max),
            Input::PeerLost { peer } => self.peer_lost(peer),
            Input::Persisted { io } => self.raft.step(ToRaft::Persisted { io }),
            Input::EntriesRead { peer, entries } => self.entries_read(peer, entries),
            Input::Asked {
                id,
                options,
                request,
            } => self.asked(id, options, request),
            Input::SessionClosed { session } => self.close_session(session),
            Input::RightsRevoked { session } => self.rights_revoked(session),
            Input::Unheard { request } => self.unheard(request),
            Input::Ran(ran) => self.ran(ran),
            Input::Interrupted { session } => self.interrupt(session),
            Input::Left { request, writes } => self.left(request, writes),
            Input::Captured { captures } => self.all_captured(captures, None),
            Input::Offered(offer) => self.offered(offer),
            Input::FramesRead { offer, pages } => self.frames_read(offer, pages),
            Input::BasesRead(bases) => self.bases_read(bases),
            Input::RestoreFailed { restore } => self.restore_failed(restore),
            Input::RolledBack { database, to } => self.databases.rolled_back(database, to),
            Input::Opened {
                database,
                page_size,
                commit_point,
            } => self.databases.opened(database, page_size, commit_point),
            Input::Applied {
                database,
                index,
                commit_point,
            } => self.entry_applied(database, index, commit_point),
            Input::HandOver => self.hand_over(None, self.successor()),
            Input::Cluster(news) => self.take_news(news),
            Input::Guided(guidance) => self.guided(guidance),
            Input::Flush => {
                self.close_follower_reads();
                self.flush();
            }
            Input::DiskSpace(space) => self.disk_measured(space),
            Input::Stopped => drop(self.forget_clients(&Error::Stopped)),
            of_files => self.step_of_files(of_files),
        }
    }

    /// Takes an input about checkpoints, snapshots or digests.
    fn step_of_files(&mut self, input: Input) {
        match input {
            Input::ManifestSaved => self.manifest_saved(),
            Input::WalPruned { database, pruned } => self.wal_pruned(database, pruned),
            Input::Backfilled {
                database,
                end,
                is_hindered,
            } => self.backfilled(database, end, is_hindered),
            Input::WalRestarted {
                database,
                end,
                commit_point,
                is_hindered,
            } => self.wal_restarted(database, end, commit_point, is_hindered),
            Input::SnapshotSent {
                to,
                id,
                is_installed,
            } => self.snapshot_sent(to, id, is_installed),
            Input::SnapshotArrived { head } => self.snapshot_arrived(head),
            Input::SnapshotInstalled => self.snapshot_installed(),
            Input::DigestAsked {
                id,
                database,
                index_min,
            } => self.ask_digest(id, database, index_min),
            other => unreachable!("{other:?} is taken by `step`"),
        }
    }

    fn entries_read(&mut self, peer: NodeId, entries: Vec<Entry>) {
        self.raft.step(ToRaft::EntriesRead { peer, entries });
    }

    /// The next thing to do, in order, and before the next input.
    pub(crate) fn next_effect(&mut self) -> Option<Effect> {
        let mut effect = match self.effects.pop_front()? {
            // Not when it was queued: the bases of its entries have been read only since.
            Effect::Send { to, message, after } => {
                let message = self.with_deltas(to, message);
                Effect::Send { to, message, after }
            }
            effect => effect,
        };
        if let Effect::Run {
            request, may_write, ..
        } = &mut effect
            && request.serial != INTERNAL_SERIAL
            // Not when it was queued: one that was queued before it may hold the write lock by now.
            && !self.may_write(request.session)
        {
            *may_write = MayWrite::No;
        }
        Some(effect)
    }

    /// Applies what the last turn has left.
    pub(crate) fn apply_left(&mut self) {
        if std::mem::take(&mut self.applies_later) {
            self.commit(self.raft.commit());
        }
    }

    /// Whether another turn has something to do, whatever comes: to apply what is committed, while
    /// the disk has the entries of this turn under way, which a leader waits for; or to let a
    /// request go on.
    pub(crate) fn has_work(&self) -> bool {
        self.applies_later || self.can_resume() || self.has_deltas_to_expand()
    }

    /// Closes a turn: the batch becomes an entry if the log is ready for one, the turn's reads get
    /// their round, and the core's effects join the queue. To be called until it returns false.
    pub(crate) fn close_turn(&mut self) -> bool {
        // Not before the effects that apply what was committed have been performed.
        self.answer_digests();
        self.begin_snapshots();
        self.propose_batch();
        self.drive_large();
        if self.is_any_parked() {
            self.drive_backfill();
        }
        self.drive_handover();
        if self.clients.need_round() {
            self.send_round();
        }
        self.request_read_index();
        let effects = self.raft.take_effects();
        let mut commits = commits_to_record(&effects, self.raft.commit());
        let follows = !self.leading && self.raft.role() == Role::Follower;
        self.applies_later |= follows && appends_entries(&effects);
        let applied = self.applied;
        for effect in effects {
            self.raft_effect(effect, &mut commits);
        }
        self.release_follower_reads();
        // Behind everything that the core wanted written before.
        self.drive_installation();
        // What was committed may have answers that need a round of their own, or make room for the
        // next piece.
        let sends_on = self.applied > applied && !self.databases.large.is_empty();
        !self.effects.is_empty() || self.clients.need_round() || self.needs_read_index() || sends_on
    }

    /// Where the replica stands.
    pub fn status(&self) -> Status {
        let raft = self.raft.status();
        Status {
            id: raft.id,
            role: raft.role,
            term: raft.term.0,
            leader: self.leader(),
            commit: raft.commit,
            applied: self.applied,
            last: raft.last,
            durable: raft.durable,
            debt: raft.debt,
            lease: raft.lease,
            removed: self.is_removed(),
            members: self.member_statuses(),
            members_committed: raft.configuration_index <= raft.commit,
            databases: {
                let names = self.databases.catalogue().names();
                names.map(str::to_owned).collect()
            },
            sessions: self.clients.session_count(),
        }
    }

    /// What the consensus of this node knows. Unlike [`Replica::status`], it describes no members,
    /// which takes time.
    pub fn consensus(&self) -> ringlite_raft::Status {
        self.raft.status()
    }

    /// What the tags of this node's writes have to carry.
    pub fn log_position(&self) -> LogPosition {
        let raft = self.raft.status();
        LogPosition {
            term: raft.term,
            committed: raft.commit.max(self.reported_commit),
            is_recorded: self
                .writes
                .start_index()
                .is_some_and(|at| at <= raft.commit),
        }
    }

    /// The last entry of the log that is on disk, if it is not applied yet.
    pub fn last_unapplied(&self) -> Option<LogIndex> {
        Some(self.raft.status().durable).filter(|durable| *durable > self.applied)
    }

    /// What is applied, and whether this node leads and serves.
    pub fn serves_at(&self) -> (LogIndex, bool) {
        (self.applied, self.serving)
    }

    /// For how many ticks from now on what is committed here is all that is committed anywhere:
    /// `u64::MAX` for ever, 0 if the others have to be asked.
    pub fn leads_alone_for(&self) -> u64 {
        match self.serving {
            true => self.raft.leads_alone_for(),
            false => 0,
        }
    }

    /// How often a leader speaks.
    pub fn heartbeat_ticks(&self) -> u32 {
        self.config.raft.heartbeat_ticks
    }

    /// With leases: for how many ticks this node refuses to elect another leader after it has heard
    /// of one. Longer than any lease.
    pub fn lease_promise_ticks(&self) -> Option<u32> {
        let raft = &self.config.raft;
        (raft.lease_ticks > 0).then_some(raft.election_timeout_ticks_min)
    }

    /// Whether a session has a database open, or has still to be told why it has none any more.
    pub fn has_session(&self, session: SessionId) -> bool {
        self.clients.has_session(session)
    }

    /// What this node is in its term.
    pub fn role(&self) -> Role {
        self.raft.role()
    }

    /// Who leads in this term, as far as this node knows.
    pub fn leader_id(&self) -> Option<ringlite_raft::NodeId> {
        self.raft.leader()
    }

    /// The node that leads and serves, as far as this one knows; itself only once it serves.
    pub fn serving_leader(&self) -> Option<ringlite_raft::NodeId> {
        let leader = self.raft.leader()?;
        (leader != self.raft.id() || self.serving).then_some(leader)
    }

    /// The same with its address, as far as the log tells.
    pub fn leader(&self) -> Option<NodeAddress> {
        self.address_of(self.serving_leader()?)
    }

    /// Where a node is reached, as far as this one knows.
    fn address_of(&self, id: ringlite_raft::NodeId) -> Option<NodeAddress> {
        let members = self.members();
        let member = members.iter().find(|member| member.id == id);
        let known = || self.config.members.iter().find(|known| known.id == id);
        member
            .map(Member::node_address)
            .or_else(|| known().cloned())
    }

    fn not_leader(&self) -> Error {
        if self.is_removed() {
            return Error::Removed;
        }
        Error::NotLeader {
            leader: self.leader(),
        }
    }

    fn tick(&mut self) {
        self.now += 1;
        self.raft.step(ToRaft::Tick);
        self.react_to_full_disks();
        self.yield_without_capture();
        self.expire();
        self.expire_uploads();
        self.expire_snapshots();
        self.expire_digests();
        self.expire_deltas();
        self.expire_follower_reads();
        self.require_files();
        self.release_holds();
        self.drive_backfill();
        self.drive_handover();
        self.drive_members();
        match self.config.shard.is_first() {
            true => self.keep_roles(),
            false => self.follow_first_shard(),
        }
        self.raise_format_level();
    }

    fn propose_batch(&mut self) {
        let durable = self.raft.durable();
        let in_flight = self.speculation.runs_behind(durable);
        if in_flight < self.config.batches_in_flight_max {
            let part_bytes = self.config.part_bytes;
            self.propose_sealed(|speculation, is_in_pieces| match is_in_pieces {
                true => speculation.seal_next(part_bytes),
                false => speculation.seal_all(part_bytes),
            });
        }
    }

    /// Makes all of the batch entries now, whatever is in flight.
    fn seal_batch(&mut self) {
        let part_bytes = self.config.part_bytes;
        self.propose_sealed(|speculation, _| speculation.seal_all(part_bytes));
    }

    /// Whether the log takes entries of this node now. The core may have stepped down in this turn
    /// already; its effects will tell, and what waits is then abandoned.
    fn takes_proposals(&self) -> bool {
        let raft = self.raft.status();
        self.serving && raft.role == Role::Leader && raft.transferring_to.is_none()
    }

    /// Proposes what `seal` takes out of the batch. It is told whether a large transaction may go
    /// into the log in pieces.
    fn propose_sealed(&mut self, seal: impl FnOnce(&mut Speculation, bool) -> SealedBatch) {
        if self.speculation.batch().is_empty() || !self.takes_proposals() {
            return;
        }
        self.propose_void();
        let first = self.raft.last().next();
        let is_in_pieces = self.format_level() >= PIECES_LEVEL;
        let mut sealed = seal(&mut self.speculation, is_in_pieces);
        let mut parts = std::mem::take(&mut sealed.parts);
        let Some((kind, payload)) = parts.pop() else {
            return;
        };
        let records = std::mem::take(&mut sealed.records);
        let index = LogIndex(first.0 + parts.len() as u64);
        parts.push((kind, self.with_records(index, payload, records)));
        let Some(last) = self.propose_all(parts) else {
            unreachable!("a leader takes proposals");
        };
        self.request_bases(first, sealed.page_bytes);
        let mut ends = Positions::default();
        for (database, end) in &sealed.ends {
            self.databases.large.assert_no_pieces(*database);
            self.databases.proposed(*database, last, *end);
            ends.raise(*database, end.position);
        }
        self.speculation.proposed(first, last, sealed);
        self.batch_sealed(&ends);
    }

    /// Adds write records to the payload that is about to be proposed as the entry `index`.
    fn with_records(&mut self, index: LogIndex, payload: Bytes, records: Records) -> Bytes {
        if records.is_empty() {
            return payload;
        }
        let is_in_flight = |owner| self.speculation.has_proposed_record(owner);
        let section = self.writes.encode_section(index, &records, is_in_flight);
        let payload = payload::append_writes(payload, &section);
        self.speculation.records_proposed(index, records, section);
        payload
    }

    fn propose_all(&mut self, parts: Vec<(EntryKind, Bytes)>) -> Option<LogIndex> {
        let mut last = None;
        for (kind, payload) in parts {
            last = Some(self.raft.propose(kind, payload).ok()?);
        }
        last
    }

    fn raft_effect(&mut self, effect: ringlite_raft::Effect, commits: &mut Vec<LogIndex>) {
        use ringlite_raft::Effect as Raft;
        match effect {
            Raft::SaveHardState { io, hard_state } => {
                self.effects
                    .push_back(Effect::SaveHardState { io, hard_state });
            }
            Raft::Append {
                io,
                truncate_from,
                entries,
            } => {
                for entry in &entries {
                    self.log_window.appended(entry);
                }
                self.effects.push_back(Effect::Append {
                    io,
                    truncate_from,
                    entries,
                    commit: commits.pop().unwrap_or(LogIndex::ZERO),
                });
            }
            Raft::Send { to, message, after } => {
                self.effects.push_back(Effect::Send { to, message, after });
            }
            Raft::Committed { up_to } if !self.applies_later => self.commit(up_to),
            Raft::Committed { .. } => {}
            // Speculative execution: a snapshot holds everything committed by itself.
            Raft::ReadReady { id, .. } => self.round_confirmed(id),
            Raft::LeaderIndex { request, index } => self.read_index_received(request, index),
            Raft::ReadEntries {
                peer,
                from,
                up_to,
                bytes_max,
            } => self.effects.push_back(Effect::ReadEntries {
                peer,
                from,
                up_to,
                bytes_max,
            }),
            Raft::RoleChanged { role, .. } => self.role_changed(role),
            Raft::SendSnapshot { peer } => self.snapshot_wanted(peer),
            Raft::ConfigurationChanged { .. } => self.tell_members(),
            Raft::TransferEnded { outcome, .. } => self.transfer_ended(outcome),
        }
    }
}

fn appends_entries(effects: &[ringlite_raft::Effect]) -> bool {
    effects.iter().any(|effect| match effect {
        ringlite_raft::Effect::Append { entries, .. } => !entries.is_empty(),
        _ => false,
    })
}

/// What the records of each append of a turn may say of the commit index, the last append first.
///
/// The commit index is that of the turn's end. Records that a later append of the turn voids are
/// not what is committed at their indexes: a crash between the two writes would leave them, and a
/// restart would apply them.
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
