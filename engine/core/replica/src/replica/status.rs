//! Read-only queries about a replica.

use std::collections::BTreeSet;

use ringlite_entries::{ClusterSettings, Member, SnapshotHead, SnapshotId};
use ringlite_raft::{FormatLevel, LogIndex, NodeId, Role};
use ringlite_types::{DatabaseId, Error, LogPosition, NodeAddress, RequestId, SessionId};

use super::Replica;
use crate::deltas::DeltaCounts;
use crate::members::check_newcomer;
use crate::{DatabaseStatus, FormatLevels, Guidance, GuidanceStamp, Status};

impl Replica {
    /// Whether any request waits for a write lock.
    pub fn has_waiting_writers(&self) -> bool {
        self.clients.has_waiting_writers()
    }

    /// How many requests wait for a write lock.
    pub fn waiting_writers(&self) -> usize {
        self.clients.waiting_writers()
    }

    /// The replica's status.
    pub fn status(&self) -> Status {
        let names = self.databases.catalogue.names();
        Status {
            databases: names.map(str::to_owned).collect(),
            ..self.summary()
        }
    }

    /// The status without the names of the databases, of which there may be thousands.
    pub fn summary(&self) -> Status {
        let raft = self.context.raft.status();
        Status {
            id: raft.id,
            role: raft.role,
            term: raft.term.0,
            leader: self.context.leader(),
            commit: raft.commit,
            applied: self.context.applied,
            last: raft.last,
            durable: raft.durable,
            debt: raft.debt,
            lease: raft.lease,
            removed: self.context.is_removed(),
            members: self.context.member_statuses(),
            members_committed: raft.configuration_index <= raft.commit,
            databases: Vec::new(),
            sessions: self.clients.session_count(),
        }
    }

    /// The leader priority of a member.
    pub fn leader_priority_of(&self, id: ringlite_raft::NodeId) -> u64 {
        self.context.leader_priority_of(id)
    }

    /// Raft's status. It is cheaper than [`Replica::status`], which also describes the members.
    pub fn consensus(&self) -> ringlite_raft::Status {
        self.context.raft.status()
    }

    /// The log position that the tags of this node's writes must carry.
    pub fn log_position(&self) -> LogPosition {
        let raft = self.context.raft.status();
        LogPosition {
            term: raft.term,
            committed: raft.commit.max(self.reported_commit),
        }
    }

    /// Whether this leader can fence no further writers, whose retries it then does not admit.
    pub fn has_too_many_fences(&self) -> bool {
        self.clients.has_too_many_fences()
    }

    /// The last durable entry of the log, if it is not applied yet.
    pub fn last_unapplied(&self) -> Option<LogIndex> {
        Some(self.context.raft.status().durable).filter(|durable| *durable > self.context.applied)
    }

    /// The applied index, and whether this node is the serving leader.
    pub fn serves_at(&self) -> (LogIndex, bool) {
        (self.context.applied, self.context.serving)
    }

    /// For how many more ticks no other node can commit anything: `u64::MAX` without a limit, 0 if
    /// a quorum has to confirm that.
    pub fn leads_alone_for(&self) -> u64 {
        if self.context.serving {
            self.context.raft.leads_alone_for()
        } else {
            0
        }
    }

    /// The interval between a leader's heartbeats.
    pub fn heartbeat_ticks(&self) -> u32 {
        self.context.config.raft.heartbeat_ticks
    }

    /// With leases: for how many ticks after a leader's message this node declines to elect another
    /// leader. It is longer than any lease.
    pub fn lease_promise_ticks(&self) -> Option<u32> {
        let raft = &self.context.config.raft;
        (raft.lease_ticks > 0).then_some(raft.election_timeout_ticks_min)
    }

    /// Whether a session has a database open, or has yet to be notified of why it was closed.
    pub fn has_session(&self, session: SessionId) -> bool {
        self.clients.has_session(session)
    }

    /// This node's Raft role.
    pub fn role(&self) -> Role {
        self.context.raft.role()
    }

    /// The leader of the current term, if this node knows it.
    pub fn leader_id(&self) -> Option<ringlite_raft::NodeId> {
        self.context.raft.leader()
    }

    /// A leader's view of the other members; empty on other nodes.
    pub fn peer_statuses(&self) -> impl Iterator<Item = ringlite_raft::PeerStatus> + '_ {
        self.context.raft.peers()
    }

    /// This node's entry in the configuration.
    pub fn own_member(&self) -> Option<Member> {
        let configuration = self.context.raft.configuration();
        let member = configuration.member(self.context.raft.id())?;
        Some(self.context.described(member))
    }

    /// The nodes whose vote this shard may need: the voters of the committed configuration and of
    /// the newest one.
    pub fn needed_voters(&self) -> BTreeSet<NodeId> {
        let committed = self
            .context
            .raft
            .configuration_at(self.context.raft.commit());
        let both = committed
            .into_iter()
            .chain([self.context.raft.configuration()]);
        both.flat_map(ringlite_raft::Configuration::voters)
            .collect()
    }

    /// The decisions that the other shards of this node must follow.
    pub fn guidance(&self) -> Guidance {
        let raft = self.context.raft.status();
        let mut members = self.context.members();
        let mut leader = raft.leader;
        let is_removed = self.context.is_removed();
        if is_removed {
            members.retain(|member| member.id != raft.id);
            leader = None;
        }
        Guidance {
            members,
            leader,
            leader_has_priority: leader.is_some_and(|id| self.context.leader_priority_of(id) > 0),
            is_removed,
            format_level: self.context.format_level(),
        }
    }

    /// Whether a log operation has been pending on the disk for too long. Other voters then take
    /// over from this node, if there are any.
    pub fn disk_hangs(&self) -> bool {
        self.context.raft.status().disk_stalled
    }

    /// How often this node, as the leader, has found its disk slower than those of a quorum for
    /// some seconds.
    pub fn slow_disk_episodes(&self) -> u64 {
        self.members.disk_lag.episodes()
    }

    /// The term of a log entry, unless it was compacted or does not exist yet.
    pub fn term_at(&self, index: LogIndex) -> Option<u64> {
        self.context.raft.entry_id(index).map(|entry| entry.term.0)
    }

    /// Whether a database with this id exists, even if it cannot be read yet.
    pub fn has_database(&self, id: DatabaseId) -> bool {
        self.databases.catalogue.get(id).is_some()
    }

    /// Whether a session is restoring a file, or has yet to be notified of why its restore ended.
    pub fn has_restore(&self, session: SessionId) -> bool {
        self.databases.restores.has_upload(session) || self.clients.has_close_reason(session)
    }

    /// A value that changes whenever [`Replica::guidance`] does. `None` while the newest membership
    /// change is uncommitted, since no shard may follow that.
    pub fn guidance_stamp(&self) -> Option<GuidanceStamp> {
        (!self.context.is_change_in_flight()).then(|| GuidanceStamp::of(&self.context))
    }

    /// Whether replies wait for a round of heartbeats, and none wait for a commit.
    pub fn awaits_round(&self) -> bool {
        self.clients.awaits_round()
    }

    /// Whether a checkpoint holds back the writers of one of a session's databases.
    pub fn waits_for_checkpoint(&self, session: ringlite_types::SessionId) -> bool {
        let mut databases = self.clients.databases_of(session).iter();
        databases.any(|id| self.databases.waits_for_checkpoint(&self.context, *id))
    }

    /// Whether the WAL of a database takes so much memory that a checkpoint is overdue.
    pub fn is_checkpoint_behind(&self, database: DatabaseId) -> bool {
        self.databases.is_checkpoint_behind(&self.context, database)
    }

    /// How fast the running checkpoint of a database should write.
    pub fn checkpoint_pace(&self, database: DatabaseId) -> crate::CheckpointPace {
        self.databases.checkpoint_pace(&self.context, database)
    }

    /// Whether a large transaction of a database is being checkpointed in the background.
    pub fn is_checkpointing_large(&self, database: DatabaseId) -> bool {
        self.databases.checkpoints.is_checkpointing_large(database)
    }

    /// Whether the database files hold everything that has been applied here, after
    /// [`crate::Input::Flush`].
    pub fn is_flushed(&self) -> bool {
        self.databases.is_flushed(&self.context, &self.speculation)
    }

    /// How many bytes of a database's large transaction are in the log, or being read for it.
    pub fn bytes_sent(&self, database: DatabaseId) -> Option<u64> {
        self.databases.large.bytes_sent(database)
    }

    /// The sessions that hold write locks, or have reserved them.
    pub fn lock_holders(&self) -> BTreeSet<SessionId> {
        self.clients.lock_holders().collect()
    }

    /// Those of them for which other writers or a checkpoint wait.
    pub fn awaited_lock_holders(&self) -> BTreeSet<SessionId> {
        let admission = self.admission();
        (self.clients.awaited_lock_holders(&self.context, &admission)).collect()
    }

    /// In how many ticks a member will have been silent for an election timeout, unless it sends a
    /// message. Only a leader counts silence.
    pub fn ticks_until_silent(&self, member: NodeId) -> u32 {
        self.context.ticks_until_silent(member)
    }

    /// Whether a request that is about to run has waited for the write lock.
    pub fn has_waited_for_lock(&self, request: RequestId) -> bool {
        self.clients.has_waited_for_lock(request)
    }

    /// The databases of this node at its applied index, by name. Call it only between iterations.
    pub fn databases(&self) -> Vec<DatabaseStatus> {
        self.databases.databases()
    }

    /// At least the databases that entries after `index` have created or changed, in any order.
    /// `None` if any database cannot be read yet. Call it only between iterations.
    pub fn databases_changed_since(&self, index: LogIndex) -> Option<Vec<DatabaseStatus>> {
        self.databases.changed_since(index)
    }

    /// The number of databases.
    pub fn database_count(&self) -> usize {
        self.databases.catalogue.count()
    }

    /// The database of this name at this node's applied index, if there is one. Call it only
    /// between iterations.
    pub fn database(&self, name: &str) -> Option<DatabaseStatus> {
        self.databases.database(name)
    }

    /// The same for the database of this id.
    pub fn database_of(&self, id: DatabaseId) -> Option<DatabaseStatus> {
        self.databases.database_of(id)
    }

    /// The committed database of this name, if it can be read.
    pub fn find_database(&self, name: &str) -> Option<DatabaseId> {
        self.databases.find_database(name)
    }

    /// Checks that a database can be read at the applied index.
    ///
    /// # Errors
    /// Its file may hold parts of entries that are not applied yet, because it came with a snapshot
    /// or the log was corrupt below them. The leader will send those entries. Or the file is wrong,
    /// and awaits its repair.
    pub fn check_whole(&self, name: &str) -> Result<(), Error> {
        self.databases.check_whole(name)
    }

    /// The first entry of the oldest restore in progress. Its received chunks are durable only in
    /// the log, which must not be compacted from there on.
    pub fn oldest_restore(&self) -> Option<LogIndex> {
        self.databases.restores.oldest_restore()
    }

    /// The current targets of a snapshot's files, in the order of its head. Bytes that were read
    /// earlier hold nothing newer. `None` if the snapshot is no longer wanted, because this node
    /// has lost the leadership in which it began to send it, or the log has grown too long.
    pub fn snapshot_targets(&self, id: SnapshotId) -> Option<Vec<LogIndex>> {
        self.databases
            .snapshots
            .snapshot_targets(&self.context, &self.databases.catalogue, id)
    }

    /// Whether [`Replica::snapshot_targets`] would return any.
    pub fn is_sending_snapshot(&self, id: SnapshotId) -> bool {
        self.databases.snapshots.is_sending(id)
    }

    /// Whether an offered snapshot would be installed.
    pub fn wants_snapshot(&self, head: &SnapshotHead) -> bool {
        self.databases.snapshots.wants_snapshot(&self.context, head)
    }

    /// This replica's delta counters.
    pub fn delta_counts(&self) -> DeltaCounts {
        self.deltas.delta_counts()
    }

    /// The members that lack capture, provided that another member has it.
    pub fn members_without_capture(&self) -> Vec<NodeId> {
        self.members.capture.members_without_capture(&self.context)
    }

    /// Checks that a node which is not a member may join.
    ///
    /// # Errors
    /// It was removed, or allows fewer databases than this shard has.
    pub fn check_newcomer(
        &self,
        was_member: bool,
        databases_max: Option<u16>,
    ) -> Result<(), Error> {
        check_newcomer(
            &self.context,
            &self.databases.catalogue,
            was_member,
            databases_max,
        )
    }

    /// Checks that a transaction may begin to write.
    ///
    /// # Errors
    /// The logs are exhausted, or this node is [superseded](Replica::check_not_superseded).
    pub fn check_writes(&self) -> Result<(), Error> {
        self.members.check_writes(&self.context)
    }

    /// Describes the writes that are rejected because of full disks.
    pub fn write_limit(&self) -> Option<String> {
        self.members.disks.write_limit()
    }

    /// Whether a leadership transfer is in progress, or has just completed.
    pub fn is_transferring_leadership(&self) -> bool {
        self.members.transfer.is_transferring_leadership()
    }

    /// The format levels as this node knows them.
    pub fn format_levels(&self) -> FormatLevels {
        self.members.levels.format_levels(&self.context)
    }

    /// The settings that are in effect on this node.
    pub fn settings(&self) -> ClusterSettings {
        self.members.settings.settings(&self.context)
    }

    /// Whether this node was started with options that the cluster has yet to record.
    pub fn has_unrecorded_options(&self) -> bool {
        self.members.settings.has_unrecorded_options(&self.context)
    }

    /// The members whose data directories have become clusters of their own.
    pub fn recovered_members(&self) -> Vec<NodeId> {
        self.members.recovered.recovered_members(&self.context)
    }

    /// Checks that this node may change its databases.
    ///
    /// # Errors
    /// It is the sole voter, and one of its members was recovered.
    pub fn check_not_superseded(&self) -> Result<(), Error> {
        self.members.recovered.check_not_superseded(&self.context)
    }

    /// The format level that applies to new entries of this shard.
    pub fn format_level(&self) -> FormatLevel {
        self.context.format_level()
    }

    /// All members in the newest configuration in this node's log. A node that has just joined has
    /// those that were reported to it.
    pub fn members(&self) -> Vec<Member> {
        self.context.members()
    }

    /// The same in order of addition if the cluster is managed, and otherwise by id.
    pub fn ordered_members(&self) -> Vec<Member> {
        let mut members = self.context.members();
        members.sort_by_key(|member| member.position);
        members
    }

    /// The term of the last entry in the log.
    pub fn last_term(&self) -> ringlite_raft::Term {
        let raft = &self.context.raft;
        raft.entry_id(raft.last()).unwrap_or_default().term
    }

    /// Whether this node was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        self.context.is_removed()
    }

    /// Whether this node is the only voter.
    pub fn is_sole_voter(&self) -> bool {
        self.context.is_sole_voter()
    }

    /// The leader that serves requests, as far as this node knows.
    pub fn serving_leader(&self) -> Option<ringlite_raft::NodeId> {
        self.context.serving_leader()
    }

    /// The serving leader with its address, if that is known.
    pub fn leader(&self) -> Option<NodeAddress> {
        self.context.leader()
    }
}
