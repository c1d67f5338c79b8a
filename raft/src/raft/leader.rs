//! A leader's handling of responses: progress, commit, and confirmation of leadership.

use super::Raft;
use crate::effect::Effect;
use crate::entry::Entry;
use crate::message::{AppendResult, Conflict, Message};
use crate::progress::Mode;
use crate::reads::Reader;
use crate::status::Role;
use crate::{EntryId, LogIndex, MemberRole, NodeId, Term, log, quorum};

impl Raft {
    /// Whether a follower's reply is for this leader in its current term. A newer term ends it.
    pub(super) fn is_reply_to_this_leader(&mut self, from: NodeId, term: Term) -> bool {
        if self.role == Role::Leader && !self.peers.contains_key(&from) {
            // The sender is no longer a member, so its term is ignored.
            return false;
        }
        if term > self.hard_state.term {
            self.become_follower(term, None);
            return false;
        }
        let current = self.role == Role::Leader && term == self.hard_state.term;
        if current && let Some(progress) = self.peers.get_mut(&from) {
            progress.silent_ticks = 0;
        }
        current
    }

    pub(super) fn append_replied(&mut self, from: NodeId, result: AppendResult) {
        let last = self.log.last();
        let Some(progress) = self.peers.get_mut(&from) else {
            return;
        };
        match result {
            AppendResult::Accepted { match_index } => {
                if match_index > last {
                    self.dropped += 1;
                    return;
                }
                let grew = match_index > progress.match_index;
                progress.accepted(match_index);
                if grew {
                    self.advance_commit();
                }
            }
            AppendResult::Rejected {
                prev_index,
                conflict,
            } => {
                // A rejection below the match index is late. One at the match index is either late,
                // or the peer has lost the last entry that it acknowledged, and its recovery took
                // that for a torn write.
                if prev_index == progress.match_index {
                    progress.forget_match_above(conflict.index.min(prev_index.prev()));
                }
                if prev_index > progress.match_index {
                    self.log_differs(from, prev_index, conflict);
                }
            }
            AppendResult::Damaged {
                prev_index,
                conflict,
            } => {
                // It may have lost entries that it acknowledged. If this message is late, it only
                // costs a probe.
                progress.forget_match_above(conflict.index.min(prev_index.prev()));
                self.log_differs(from, prev_index, conflict);
            }
        }
    }

    /// Handles a rejection: the peer has a different entry at `prev_index`, or none.
    fn log_differs(&mut self, from: NodeId, prev_index: LogIndex, conflict: Conflict) {
        let Some(progress) = self.peers.get_mut(&from) else {
            return;
        };
        // A rejection of any probe but the current one is late.
        let late = match progress.mode {
            Mode::Probe => prev_index != progress.next.prev(),
            Mode::Replicate => false,
            Mode::Snapshot => true,
        };
        if late || prev_index >= progress.next {
            return;
        }
        let possible = self
            .log
            .last_possible_match(conflict)
            .min(prev_index.prev());
        progress.probe_from(possible.next());
    }

    pub(super) fn heartbeat_replied(&mut self, from: NodeId, round: u64, room_bytes: u64) {
        if round > self.round {
            self.dropped += 1;
            return;
        }
        if let Some(progress) = self.peers.get_mut(&from) {
            progress.round = progress.round.max(round);
            progress.room_bytes = room_bytes;
        }
        self.release_confirmed_reads();
    }

    /// Releases the reads whose round a quorum has echoed. The leader itself counts as being at the
    /// newest round.
    pub(super) fn release_confirmed_reads(&mut self) {
        if self.reads.is_empty() && self.config.lease_ticks == 0 {
            return;
        }
        let own = self.is_voter().then_some(self.round);
        let voters = self
            .peers
            .values()
            .filter(|peer| peer.role == MemberRole::Voter);
        let mut rounds: Vec<u64> = voters.map(|peer| peer.round).chain(own).collect();
        let confirmed = quorum::reached_by_majority(&mut rounds);
        self.lease.confirmed(confirmed);
        for (reader, index) in self.reads.confirm(confirmed) {
            self.release_read(reader, index);
        }
    }

    pub(super) fn release_read(&mut self, reader: Reader, index: LogIndex) {
        match reader {
            Reader::Own(id) => self.events.push(Effect::ReadReady { id, index }),
            Reader::Follower { from, request } => {
                let reply = Message::ReadIndexReply {
                    term: self.hard_state.term,
                    request,
                    commit: index,
                };
                self.send(from, reply);
            }
        }
    }

    /// Commits up to the highest index that is durable on a quorum, if that entry is from the
    /// current term (Raft paper, 5.4.2 and figure 8). This node counts like any other voter. The
    /// newest configuration applies, also to earlier entries.
    pub(super) fn advance_commit(&mut self) {
        assert_eq!(self.role, Role::Leader);
        let own = self.is_voter().then_some(self.io.durable().0);
        let voters = self
            .peers
            .values()
            .filter(|peer| peer.role == MemberRole::Voter);
        let mut durable: Vec<u64> = voters.map(|peer| peer.match_index.0).chain(own).collect();
        let held = LogIndex(quorum::reached_by_majority(&mut durable));
        debug_assert_eq!(held, self.held_by_majority_naive());
        let before = self.log.commit();
        let of_this_term = EntryId {
            term: self.hard_state.term,
            index: held,
        };
        if self.log.holds(of_this_term) || mutation!(OldTermsCountedAsCommitted) {
            self.commit_to(held);
        }
        self.update_matched_by_all();
        if self.log.commit() > before {
            self.configurations_committed(before);
        }
    }

    /// The same index, computed from the definition, and with the voters of the configuration
    /// instead of the roles in `peers`.
    fn held_by_majority_naive(&self) -> LogIndex {
        let configuration = self.configuration();
        let held_by = |voter: NodeId| {
            let own = voter == self.config.id;
            let peer = self.peers.get(&voter).map(|peer| peer.match_index);
            if own { Some(self.io.durable()) } else { peer }
        };
        let held: Vec<LogIndex> = configuration.voters().filter_map(held_by).collect();
        let by_majority = |index: &LogIndex| {
            let holders = held.iter().filter(|&other| other >= index).count();
            holders * 2 > configuration.voter_count()
        };
        held.iter()
            .copied()
            .filter(by_majority)
            .max()
            .unwrap_or_default()
    }

    /// Updates the index up to which all voters and standbys have the log.
    pub(super) fn update_matched_by_all(&mut self) {
        let peers = self.peers.values().filter(|peer| peer.role.replicates());
        let own = self.io.durable().min(self.log.commit());
        let least = if mutation!(CutBeyondTheSlowest) {
            LogIndex::max
        } else {
            LogIndex::min
        };
        self.matched_by_all = peers.map(|peer| peer.match_index).fold(own, least);
        self.evict();
    }

    pub(super) fn tick_leader(&mut self) {
        for progress in self.peers.values_mut() {
            progress.silent_ticks = progress.silent_ticks.saturating_add(1);
            if progress.read_failed {
                progress.read_failed = false;
                progress.reading = false;
            }
        }
        if self.lost_its_quorum() {
            self.become_follower(self.hard_state.term, None);
            return;
        }
        if self.stalls_others() {
            self.resign();
            return;
        }
        self.lease.tick();
        self.reads.tick();
        self.tick_transfer();
        self.timers.heartbeat += 1;
        if self.timers.heartbeat >= self.config.heartbeat_ticks {
            self.timers.heartbeat = 0;
            self.heartbeat_due = true;
            self.detect_lost_messages();
        }
        self.send_commit_index();
    }

    /// Check-quorum (thesis, 6.2): a leader that reaches no quorum must step down, so that its
    /// clients move on.
    fn lost_its_quorum(&self) -> bool {
        let max = self.config.election_timeout_ticks_max;
        let reachable = self
            .peers
            .values()
            .filter(|peer| peer.role == MemberRole::Voter && peer.silent_ticks < max)
            .count();
        let own = usize::from(self.is_voter());
        reachable + own < quorum::majority(self.configuration().voter_count())
    }

    /// Handles entries that storage has read for a peer. They are used only if they match the log,
    /// because the response may be from before this node lost and regained leadership.
    pub(super) fn entries_read(&mut self, peer: NodeId, entries: Vec<Entry>) {
        let term = self.hard_state.term;
        let Some(progress) = self
            .peers
            .get_mut(&peer)
            .filter(|progress| progress.reading)
        else {
            return;
        };
        if entries.is_empty() {
            if progress.record_failed_read() && progress.mode != Mode::Snapshot {
                progress.await_snapshot(progress.next);
            }
            return;
        }
        progress.reading = false;
        let Some(prev) = self.log.id(progress.next.prev()) else {
            return;
        };
        let known = entries.iter().all(|entry| self.log.holds(entry.id()));
        let fits =
            progress.mode == Mode::Replicate && known && log::is_contiguous(prev, term, &entries);
        if fits {
            progress.stage(entries);
        }
    }
}
