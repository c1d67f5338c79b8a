//! The Raft state machine: its state, inputs and effects.
//!
//! The protocol is implemented in the submodules: [`election`] (terms, votes, timers), [`follower`]
//! (incoming entries and heartbeats), [`leader`] (responses, commit, reads), [`replication`]
//! (outgoing messages), [`membership`], [`transfer`] (of leadership), [`snapshots`], [`lease`],
//! [`follower_reads`] and [`debt`] (after log corruption).

mod debt;
mod election;
mod follower;
mod follower_reads;
mod invariants;
mod leader;
mod lease;
mod membership;
#[cfg(test)]
mod model;
mod replication;
mod snapshots;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use election::Timers;
use follower_reads::FollowerReads;
use lease::Lease;
use transfer::Transfer;

use crate::config::{Config, ConfigError, HardState, RestoredLog};
use crate::effect::{Effect, Input};
use crate::entry::{Entry, EntryKind, PAYLOAD_BYTES_MAX};
use crate::error::{NotLeader, ProposeError};
use crate::io::Io;
use crate::log::Log;
use crate::message::{AppendResult, Message};
use crate::progress::Progress;
use crate::random::SplitMix64;
use crate::reads::{Reader, Reads};
use crate::status::{Role, Status};
use crate::types::IoId;
use crate::{EntryId, LogIndex, NodeId, Term};

/// One replica of one shard: Raft (Ongaro and Ousterhout 2014) with pre-vote, check-quorum,
/// pipelined replication, reads without log entries, membership changes, leadership transfer,
/// snapshots and optional leases. The leader writes its own log concurrently with the followers.
///
/// Pass inputs to [`Raft::step`] and [`Raft::propose`], and call [`Raft::take_effects`] once per
/// event-loop iteration.
#[derive(Clone, Debug)]
pub struct Raft {
    config: Config,
    random: SplitMix64,
    hard_state: HardState,
    role: Role,
    leader: Option<NodeId>,
    log: Log,
    /// The last entry that may have been acknowledged before log corruption; see [`debt`]. Cleared
    /// once the durable log ends at or above it.
    debt: Option<EntryId>,
    /// A leader whose log conflicts with this node's committed entries.
    contradicted_by: Option<NodeId>,
    io: Io,
    timers: Timers,
    /// The nodes that granted this candidate's vote or pre-vote. Its own vote is included from the
    /// start, but counts only once the hard state is durable.
    votes: BTreeSet<NodeId>,
    /// One per other member while leading, else empty.
    peers: BTreeMap<NodeId, Progress>,
    /// Outstanding reads; empty unless leading.
    reads: Reads,
    follower_reads: FollowerReads,
    /// The newest heartbeat round. It never decreases, so no round is used twice.
    round: u64,
    /// The index up to which all voters and standbys are known to have a durable log. It is a hint
    /// for cache eviction and log compaction, and never above this node's commit or durable index.
    matched_by_all: LogIndex,
    /// See [`Raft::committed_by_others`].
    committed_by_others: LogIndex,
    /// This node was a member in some configuration of its log.
    was_member: bool,
    /// A committed entry as of which this node is not a member, as reported by a peer.
    reported_removal: Option<EntryId>,
    /// This node is about to stop.
    is_retiring: bool,
    /// See [`Input::Unfit`].
    is_unfit: bool,
    /// This node's free disk space in bytes, which it reports to the leader.
    room_bytes: u64,
    transfer: Option<Transfer>,
    lease: Lease,
    /// The snapshot that is about to replace this node's state.
    installing: Option<EntryId>,
    /// This leader's no-op. Once it is committed the leader serves.
    noop: LogIndex,
    /// A heartbeat to all peers is due at the end of this iteration.
    heartbeat_due: bool,
    /// The messages of this iteration, in order.
    messages: Vec<(NodeId, Message, Option<IoId>)>,
    /// The effects of this iteration other than messages and disk operations, in order.
    events: Vec<Effect>,
    /// The role, term and leader that were last reported to the caller.
    announced: (Role, Term, Option<NodeId>),
    /// The configuration version that was last reported to the caller.
    announced_configuration: u64,
    dropped: u64,
}

impl Raft {
    /// A replica that continues from what storage recovered.
    ///
    /// Its first effects include [`Effect::Committed`] if any entry is known to be committed. A
    /// sole voter also campaigns immediately, unless leases are enabled and the change that made it
    /// the sole voter is not known to be committed.
    ///
    /// # Errors
    /// Fails if the settings are invalid, or the log and the hard state are inconsistent.
    pub fn new(
        config: Config,
        hard_state: HardState,
        log: RestoredLog,
    ) -> Result<Raft, ConfigError> {
        config.validate()?;
        let debt = log.debt;
        let log = Log::restore(log, config.bootstrap.clone(), config.log_cache_bytes_max)?;
        let reached = log.configuration().1.format_level();
        if reached > config.format_level_max {
            return Err(ConfigError::FormatLevel {
                reached,
                understood: config.format_level_max,
            });
        }
        if hard_state.term < log.end().term {
            return Err(ConfigError::HardStateBehindLog {
                log: log.end().term,
                hard_state: hard_state.term,
            });
        }
        let mut raft = Raft {
            random: SplitMix64::new(config.seed ^ config.id.0.rotate_left(32)),
            hard_state,
            role: Role::Follower,
            leader: None,
            debt,
            contradicted_by: None,
            io: Io::new(log.last()),
            timers: Timers::default(),
            votes: BTreeSet::new(),
            peers: BTreeMap::new(),
            reads: Reads::default(),
            follower_reads: FollowerReads::new(config.seed),
            round: 0,
            matched_by_all: LogIndex::ZERO,
            committed_by_others: LogIndex::ZERO,
            was_member: log.has_configuration(|known| config.own_role(known).is_some()),
            reported_removal: None,
            is_retiring: false,
            is_unfit: false,
            room_bytes: u64::MAX,
            transfer: None,
            lease: Lease::default(),
            installing: None,
            noop: LogIndex::ZERO,
            heartbeat_due: false,
            messages: Vec::new(),
            events: Vec::new(),
            announced: (Role::Follower, hard_state.term, None),
            announced_configuration: log.configuration_version(),
            dropped: 0,
            log,
            config,
        };
        if raft.log.commit() > raft.log.base() {
            let up_to = raft.log.commit();
            raft.events.push(Effect::Committed { up_to });
        }
        raft.clear_settled_debt();
        raft.schedule_first_election();
        Ok(raft)
    }

    fn schedule_first_election(&mut self) {
        self.restart_election_timer();
        if let Some(ticks) = self.config.first_timeout_ticks
            && self.hard_state.term == Term(0)
            && self.config.lease_ticks == 0
        {
            self.timers.election_timeout = ticks;
        }
        if self.is_sole_voter() && self.may_campaign() && !self.may_have_promised() {
            self.campaign(false);
        }
    }

    /// Processes an input. The next [`Raft::take_effects`] returns its effects.
    ///
    /// # Panics
    /// On a bug in the runtime, such as the completion of an operation that was never issued.
    /// Invalid messages from a peer are dropped and counted in [`Status::dropped`].
    pub fn step(&mut self, input: Input) {
        match input {
            Input::Tick => self.tick(),
            Input::Receive { from, message } => self.receive(from, message),
            Input::Persisted { io } => self.persisted(io),
            Input::ReadIndex { id } => {
                if self.role == Role::Leader {
                    self.reads.push(Reader::Own(id));
                }
            }
            Input::PeerLost { peer } => self.peer_lost(peer),
            Input::Room { bytes } => self.room_bytes = bytes,
            Input::Retire => self.retire(),
            Input::Unfit(is_unfit) => self.set_unfit(is_unfit),
            Input::Resign => {
                if self.role == Role::Leader {
                    self.resign();
                }
            }
            Input::Cut { up_to } => self.compact(up_to),
            Input::EntriesRead { peer, entries } => self.entries_read(peer, entries),
            Input::Resend { peer, from } => {
                if let Some(progress) = self.peers.get_mut(&peer) {
                    progress.rewind(from);
                }
            }
            Input::SnapshotSent { peer, result } => self.snapshot_sent(peer, result),
            Input::Installed {
                base,
                configuration,
            } => self.installed(base, configuration),
        }
    }

    /// Appends an entry to this leader's log and returns its index. The proposals of one iteration
    /// are sent together.
    ///
    /// The entry is committed when [`Effect::Committed`] reaches the index within the same term.
    /// After a change of role, its outcome is unknown until an entry at that index is committed.
    ///
    /// # Errors
    /// Fails if this replica is not the leader, or is transferring leadership. Nothing is appended.
    ///
    /// # Panics
    /// If the payload is longer than [`PAYLOAD_BYTES_MAX`], or the kind is that of a configuration,
    /// which [`Raft::change_membership`] appends.
    pub fn propose(&mut self, kind: EntryKind, payload: Bytes) -> Result<LogIndex, ProposeError> {
        assert!(
            payload.len() <= PAYLOAD_BYTES_MAX,
            "a payload of {} bytes",
            payload.len()
        );
        assert!(
            kind != EntryKind::Configuration,
            "members are not changed by a proposal"
        );
        if self.role != Role::Leader {
            let leader = self.leader;
            return Err(NotLeader { leader }.into());
        }
        if let Some(to) = self.transferring_to() {
            return Err(ProposeError::Transferring { to });
        }
        Ok(self.append_own(kind, payload))
    }

    /// Appends an entry of this leader's term.
    fn append_own(&mut self, kind: EntryKind, payload: Bytes) -> LogIndex {
        let index = self.log.last().next();
        let entry = Entry {
            term: self.hard_state.term,
            index,
            kind,
            payload,
        };
        self.log.push(entry.clone());
        self.io.append(None, vec![entry]);
        if kind == EntryKind::Configuration {
            self.configuration_may_have_changed();
        }
        index
    }

    /// Ends the iteration, and returns its effects in execution order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        if self.role == Role::Leader {
            self.start_round_if_due();
            self.replicate();
            self.drive_transfer();
        }
        if self.announced_configuration != self.log.configuration_version() {
            self.announced_configuration = self.log.configuration_version();
            let (index, _) = self.log.configuration();
            self.events.push(Effect::ConfigurationChanged { index });
        }
        let messages = std::mem::take(&mut self.messages);
        let (immediate, waiting): (Vec<_>, Vec<_>) = messages
            .into_iter()
            .partition(|(_, _, after)| after.is_none());
        let send = |(to, message, after)| Effect::Send { to, message, after };
        let mut effects: Vec<Effect> = immediate.into_iter().map(send).collect();
        effects.extend(self.io.take_pending());
        effects.extend(waiting.into_iter().map(send));
        effects.append(&mut self.events);
        effects
    }

    /// [`Status::id`].
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// [`Status::role`].
    pub fn role(&self) -> Role {
        self.role
    }

    /// [`Status::leader`].
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// [`Status::commit`].
    pub fn commit(&self) -> LogIndex {
        self.log.commit()
    }

    /// [`Status::last`].
    pub fn last(&self) -> LogIndex {
        self.log.last()
    }

    /// [`Status::durable`].
    pub fn durable(&self) -> LogIndex {
        self.io.durable()
    }

    /// An index up to which a quorum without this node is known to hold the log: a leader had
    /// committed it before this node could acknowledge it.
    pub fn committed_by_others(&self) -> LogIndex {
        self.committed_by_others
    }

    /// The current status. Most fields have to be computed, so the frequently needed ones also have
    /// their own methods.
    pub fn status(&self) -> Status {
        Status {
            id: self.config.id,
            role: self.role,
            term: self.hard_state.term,
            leader: self.leader,
            commit: self.log.commit(),
            last: self.log.last(),
            durable: self.io.durable(),
            base: self.log.base(),
            matched_by_all: self.matched_by_all,
            serving: self.is_serving(),
            debt: self.debt,
            membership: self.membership(),
            configuration_index: self.log.configuration().0,
            transferring_to: self.transferring_to(),
            disk_stalled: self.disk_stalled(),
            lease: self.lease.is_valid(),
            dropped: self.dropped,
        }
    }

    /// For how many more ticks no other node can become the leader: the rest of the lease, or
    /// `u64::MAX` if this node is the only voter. 0 if it is not the leader, or needs a quorum to
    /// confirm that.
    pub fn leads_alone_for(&self) -> u64 {
        match self.is_serving() {
            true if self.is_sole_voter() || mutation!(AloneWithOthers) => u64::MAX,
            true if mutation!(LeaseIsAFlag) && self.lease.ticks_left() > 0 => u64::MAX,
            true => self.lease.ticks_left(),
            false => 0,
        }
    }

    /// An entry, if it is still in memory. Entries above the applied index always are.
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// The id of the entry at an index; `None` below the base and beyond the end of the log.
    pub fn entry_id(&self, index: LogIndex) -> Option<EntryId> {
        self.log.id(index)
    }

    /// Reports that the entries up to `up_to` are applied. Once durable, they may be evicted from
    /// the cache.
    ///
    /// # Panics
    /// If `up_to` is not committed yet.
    pub fn applied(&mut self, up_to: LogIndex) {
        self.log.applied(up_to);
        self.evict();
    }

    fn evict(&mut self) {
        self.log.evict(self.io.durable(), self.matched_by_all);
    }

    fn compact(&mut self, up_to: LogIndex) {
        assert!(
            up_to <= self.io.durable(),
            "the log is compacted at {up_to}, but only {} is durable",
            self.io.durable()
        );
        self.log.compact(up_to);
    }

    fn accepts_entries(&self) -> bool {
        self.installing.is_none() || mutation!(EntriesWhileInstalling)
    }

    /// The sender need not be a member according to this node's log, which may be behind (thesis,
    /// 4.1). Votes and acknowledgements are counted by the receiver's configuration.
    fn receive(&mut self, from: NodeId, message: Message) {
        if from == self.config.id || message.term() > Term::MAX {
            self.dropped += 1;
            return;
        }
        match message {
            // The term of a pre-vote or its grant may never begin, so it does not advance ours.
            Message::PreVote { term, last } => {
                self.pre_vote_requested(from, term, last);
                self.notify_if_removed(from);
            }
            Message::PreVoteReply { term, granted } => self.pre_vote_replied(from, term, granted),
            Message::Vote {
                term,
                last,
                by_transfer,
            } => {
                self.vote_requested(from, term, last, by_transfer);
                self.notify_if_removed(from);
            }
            Message::VoteReply { term, granted } => self.vote_replied(from, term, granted),
            Message::Append {
                term,
                prev,
                commit,
                matched_by_all,
                entries,
            } => {
                if self.follow(from, term) && self.accepts_entries() {
                    self.append_offered(from, prev, commit, entries);
                    self.matched_by_all_received(matched_by_all);
                }
            }
            Message::Heartbeat {
                term,
                commit,
                matched_by_all,
                round,
            } => {
                if self.follow(from, term) {
                    self.heartbeat_received(from, commit, round);
                    self.matched_by_all_received(matched_by_all);
                }
            }
            Message::AppendReply { term, result } => {
                if self.is_reply_to_this_leader(from, term) {
                    self.append_replied(from, result);
                }
            }
            Message::HeartbeatReply {
                term,
                round,
                room_bytes,
            } => {
                if self.is_reply_to_this_leader(from, term) {
                    self.heartbeat_replied(from, round, room_bytes);
                }
                self.notify_if_removed(from);
            }
            Message::TimeoutNow { term } => self.timeout_now_received(from, term),
            Message::Removed { commit, .. } => self.removal_received(commit),
            Message::Application { .. } => self.dropped += 1,
            Message::ReadIndex { term, request } => self.read_index_requested(from, term, request),
            Message::ReadIndexReply {
                term,
                request,
                commit: index,
            } => self.read_index_received(request, EntryId { term, index }),
        }
    }

    fn persisted(&mut self, io: IoId) {
        let grew = self.io.persisted(io);
        self.clear_settled_debt();
        match self.role {
            Role::Candidate => self.count_votes(),
            Role::Leader if grew => self.advance_commit(),
            _ => {}
        }
        self.evict();
    }

    fn is_serving(&self) -> bool {
        self.role == Role::Leader
            && (self.log.commit() >= self.noop || mutation!(ServesBeforeItsNoop))
    }

    /// Sends a message immediately.
    fn send(&mut self, to: NodeId, message: Message) {
        self.messages.push((to, message, None));
    }

    /// Sends a message that depends on the term or the vote, once the hard state is durable.
    fn send_after_hard_state(&mut self, to: NodeId, message: Message) {
        let after = self.io.after_hard_state();
        self.messages.push((to, message, after));
    }

    /// Acknowledges entries once they are durable. Of consecutive acknowledgements to one leader in
    /// one iteration, only the highest is sent, because it implies the others.
    fn send_acceptance(&mut self, to: NodeId, match_index: LogIndex) {
        let after = self.io.after_index(match_index);
        let term = self.hard_state.term;
        let message = Message::AppendReply {
            term,
            result: AppendResult::Accepted { match_index },
        };
        if let Some((earlier_to, earlier, earlier_after)) = self.messages.last_mut()
            && let Message::AppendReply {
                term: earlier_term,
                result,
            } = earlier
            && let AppendResult::Accepted {
                match_index: earlier_match,
            } = result
            && (*earlier_to, *earlier_term) == (to, term)
        {
            if *earlier_match <= match_index {
                (*earlier, *earlier_after) = (message, after);
            }
            return;
        }
        self.messages.push((to, message, after));
    }

    /// Raises the commit index and reports it to the caller, once per iteration.
    fn commit_to(&mut self, index: LogIndex) {
        if !self.log.commit_to(index) {
            return;
        }
        if let Some(Effect::Committed { up_to }) = self.events.last_mut() {
            *up_to = index;
        } else {
            self.events.push(Effect::Committed { up_to: index });
        }
    }

    /// Reports the role, the term and the leader to the caller, if they changed.
    fn announce(&mut self) {
        let now = (self.role, self.hard_state.term, self.leader);
        if now != self.announced {
            self.announced = now;
            let (role, term, leader) = now;
            self.events.push(Effect::RoleChanged { role, term, leader });
        }
    }
}
