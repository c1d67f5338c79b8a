//! A follower's handling of appends and heartbeats (Raft paper, figure 2).

use super::Raft;
use crate::entry::{Entry, EntryKind};
use crate::log::{self, Offer};
use crate::membership::Configuration;
use crate::message::{AppendResult, Message};
use crate::status::Role;
use crate::{EntryId, LogIndex, NodeId, Term};

impl Raft {
    /// Follows the sender of an append or heartbeat, if it leads the current or a newer term.
    ///
    /// A deposed leader is sent the newer term. Otherwise it would continue for as long as its
    /// other followers are silent. The response has round 0, for which no read waits. Echoing the
    /// deposed leader's round under the newer term would be unsafe: if that node restarts, counts
    /// rounds from zero again and wins the newer term, the late echo would confirm a round that no
    /// follower has received, and a stale read could be served.
    pub(super) fn follow(&mut self, from: NodeId, term: Term) -> bool {
        let current = self.hard_state.term;
        if term < current {
            self.send_heartbeat_reply(from, 0);
            return false;
        }
        let other = self.leader.filter(|&leader| leader != from);
        if term == current && other.is_some() {
            // A term cannot have two leaders, so no correct peer sent this message.
            self.dropped += 1;
            return false;
        }
        self.become_follower(term, Some(from));
        true
    }

    pub(super) fn append_offered(
        &mut self,
        from: NodeId,
        prev: EntryId,
        commit: LogIndex,
        entries: Vec<Entry>,
    ) {
        assert_eq!(self.role, Role::Follower);
        if !log::is_contiguous(prev, self.hard_state.term, &entries) {
            self.dropped += 1;
            return;
        }
        let mut configurations = entries
            .iter()
            .filter(|entry| entry.kind == EntryKind::Configuration);
        // The entries after a configuration of a higher format level may use unknown features.
        let is_supported = |entry: &Entry| {
            let read = Configuration::decode(entry.payload.clone());
            read.is_ok_and(|read| read.format_level() <= self.config.format_level_max)
        };
        if !configurations.all(is_supported) {
            self.dropped += 1;
            return;
        }
        // A leader's window bounds what waits for the disk, but each new leader has a new window.
        if self.disk_stalled() && self.has_window_of_undurable_entries() {
            return;
        }
        if commit > self.io.durable() && self.debt.is_none() {
            self.committed_by_others = self.committed_by_others.max(commit);
        }
        let mut verified = entries.last().map_or(prev.index, |entry| entry.index);
        match self.log.offer(prev, entries) {
            Offer::Accepted { truncate, new } => {
                self.io.append(truncate, new);
                if mutation!(UnverifiedCommits) {
                    verified = self.log.last();
                }
                self.configuration_may_have_changed();
                // Entries after the verified ones may still be from another leader.
                self.commit_to(commit.min(verified));
                self.commit_read_index();
                self.send_acceptance(from, verified);
            }
            Offer::Conflict(conflict) => {
                let term = self.hard_state.term;
                let prev_index = prev.index;
                let result = if self.debt.is_some() && !mutation!(LossNotTold) {
                    AppendResult::Damaged {
                        prev_index,
                        conflict,
                    }
                } else {
                    AppendResult::Rejected {
                        prev_index,
                        conflict,
                    }
                };
                self.send_after_hard_state(from, Message::AppendReply { term, result });
            }
            Offer::ContradictsCommitted => {
                self.dropped += 1;
                self.contradicted_by = Some(from);
            }
        }
    }

    fn has_window_of_undurable_entries(&self) -> bool {
        let indexes = (self.io.durable().next().0..=self.log.last().0).map(LogIndex);
        let entries = indexes.filter_map(|index| self.log.entry(index));
        entries.map(log::entry_bytes).sum::<usize>() >= self.config.window_bytes_max
    }

    /// A leader whose log conflicts with entries that this node knows to be committed. That is
    /// impossible unless a voter has forgotten what it had acknowledged.
    pub fn contradicted_by(&self) -> Option<NodeId> {
        self.contradicted_by
    }

    /// Records the index up to which, according to the leader, all voters and standbys have a
    /// durable log.
    pub(super) fn matched_by_all_received(&mut self, index: LogIndex) {
        // This node may be neither a voter nor a standby, or its commit index may lag.
        self.matched_by_all = index.min(self.log.commit()).min(self.io.durable());
        self.evict();
    }

    pub(super) fn heartbeat_received(&mut self, from: NodeId, commit: LogIndex, round: u64) {
        assert_eq!(self.role, Role::Follower);
        // The leader sends no higher index than this node acknowledged in this term, so the log
        // matches up to it. Even so, the index is limited to the end of the log.
        if self.installing.is_none() {
            self.commit_to(commit.min(self.log.last()));
        }
        if self.stalls_others() {
            // A response would be safe, but this node would count as available, and remain a voter
            // although it can neither acknowledge nor vote.
            return;
        }
        self.send_heartbeat_reply(from, round);
    }

    pub(super) fn send_heartbeat_reply(&mut self, to: NodeId, round: u64) {
        let message = Message::HeartbeatReply {
            term: self.hard_state.term,
            round,
            room_bytes: self.room_bytes,
        };
        self.send_after_hard_state(to, message);
    }
}
