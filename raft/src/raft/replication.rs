//! Log replication: appends, heartbeats, and detection of lost messages.
//!
//! Appends are built once per iteration and peer, so that all proposals of an iteration share a
//! message. The commit index is sent with the next append, or else with a heartbeat at the next
//! tick. A commit thus needs no extra message, and a follower of an idle log lags by at most one
//! tick.

use super::Raft;
use crate::effect::Effect;
use crate::entry::Entry;
use crate::log::entry_bytes;
use crate::message::Message;
use crate::progress::{Mode, Progress};
use crate::{LogIndex, MemberRole, NodeId};

impl Raft {
    /// Starts a new round of heartbeats, if a tick or a read needs one.
    pub(super) fn start_round_if_due(&mut self) {
        if self.is_serving() && self.lease.is_valid() {
            for reader in self.reads.take_arrivals() {
                self.release_read(reader, self.log.commit());
            }
        }
        // Until its no-op is committed, a leader does not know what earlier leaders committed, so
        // the reads wait (thesis, 6.4).
        let reads_wait = self.is_serving() && self.reads.has_arrivals();
        let is_heartbeat = std::mem::take(&mut self.heartbeat_due);
        if !(is_heartbeat || reads_wait && self.reads.need_round()) {
            return;
        }
        if !mutation!(ReadRoundReused) || !reads_wait {
            self.round += 1;
        }
        if reads_wait {
            self.reads.start_round(self.round, self.log.commit());
        }
        self.lease.sent(self.round);
        // Only voters can confirm a read.
        let peers = self.peers.iter();
        let peers = peers.filter(|(_, peer)| is_heartbeat || peer.role == MemberRole::Voter);
        for peer in peers.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.send_heartbeat(peer);
        }
        // A sole voter needs no echo.
        self.release_confirmed_reads();
    }

    pub(super) fn send_heartbeat(&mut self, to: NodeId) {
        let term = self.hard_state.term;
        let round = self.round;
        let Some(progress) = self.peers.get_mut(&to) else {
            return;
        };
        let commit = self.log.commit().min(progress.match_index);
        progress.sent_commit = progress.sent_commit.max(commit);
        // A peer that gets no entries learns from 0 that its data is not current.
        let commit = if progress.role.replicates() && progress.mode != Mode::Snapshot {
            commit
        } else {
            LogIndex::ZERO
        };
        let matched_by_all = self.matched_by_all;
        self.send(
            to,
            Message::Heartbeat {
                term,
                commit,
                matched_by_all,
                round,
            },
        );
    }

    /// Sends the commit index to the peers that no append has carried it to since the last tick.
    pub(super) fn send_commit_index(&mut self) {
        if self.heartbeat_due {
            return;
        }
        let commit = self.log.commit();
        let is_behind =
            |progress: &Progress| commit.min(progress.match_index) > progress.sent_commit;
        let peers: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, peer)| is_behind(peer))
            .map(|(&id, _)| id)
            .collect();
        for peer in peers {
            self.send_heartbeat(peer);
        }
    }

    /// Detects lost messages. It runs at each heartbeat, for peers whose response is overdue.
    ///
    /// A probe is retried without entries. In replicate mode, an empty append after all sent
    /// entries is either accepted (the peer is just slow) or rejected (a message was lost).
    pub(super) fn detect_lost_messages(&mut self) {
        let last = self.log.last();
        for progress in self.peers.values_mut() {
            let stalled = match progress.mode {
                Mode::Probe => true,
                Mode::Snapshot => false,
                Mode::Replicate => progress.match_index < last && !progress.acked_since_heartbeat,
            };
            progress.acked_since_heartbeat = false;
            if stalled {
                progress.probe_sent = false;
                progress.nudge = true;
            }
        }
    }

    /// Sends each peer the entries that it lacks, as far as its mode and window allow.
    pub(super) fn replicate(&mut self) {
        // The map is moved out, so that `self` can be borrowed to build messages.
        let mut peers = std::mem::take(&mut self.peers);
        for (&peer, progress) in &mut peers {
            if !progress.role.replicates() || self.needs_snapshot(peer, progress) {
                continue;
            }
            match progress.mode {
                Mode::Probe => self.probe(peer, progress),
                Mode::Replicate => self.fill_window(peer, progress),
                Mode::Snapshot => {}
            }
        }
        self.peers = peers;
    }

    fn probe(&mut self, peer: NodeId, progress: &mut Progress) {
        if progress.probe_sent {
            return;
        }
        // The first probe carries entries, because the logs usually agree.
        let entries = if progress.nudge {
            Vec::new()
        } else {
            self.log.slice(progress.next, self.config.append_bytes_max)
        };
        progress.probe_sent = true;
        progress.nudge = false;
        self.send_append(peer, progress, entries);
    }

    fn fill_window(&mut self, peer: NodeId, progress: &mut Progress) {
        let nudge = std::mem::take(&mut progress.nudge);
        let mut sent = false;
        while progress.next <= self.log.last()
            && progress.has_capacity(self.config.window_bytes_max)
        {
            let entries = self.entries_for(progress);
            let Some(last) = entries.last().map(|entry| entry.index) else {
                self.request_entries(peer, progress);
                break;
            };
            let bytes = entries.iter().map(entry_bytes).sum();
            self.send_append(peer, progress, entries);
            progress.sent(last, bytes);
            sent = true;
        }
        if nudge && !sent {
            self.send_append(peer, progress, Vec::new());
        }
    }

    /// The entries for the next message: those that storage has read for the peer, or else from the
    /// cache.
    fn entries_for(&self, progress: &mut Progress) -> Vec<Entry> {
        let bytes_max = self.config.append_bytes_max;
        let staged = progress.take_staged(bytes_max);
        if staged.is_empty() {
            self.log.slice(progress.next, bytes_max)
        } else {
            staged
        }
    }

    /// Requests entries for a peer that are no longer in the cache.
    fn request_entries(&mut self, peer: NodeId, progress: &mut Progress) {
        assert!(
            progress.next < self.log.cache_first(),
            "the cache has what it claims to lack"
        );
        if progress.reading {
            return;
        }
        progress.reading = true;
        self.events.push(Effect::ReadEntries {
            peer,
            from: progress.next,
            up_to: self.log.cache_first().prev(),
            bytes_max: self.config.append_bytes_max,
        });
    }

    fn send_append(&mut self, to: NodeId, progress: &mut Progress, entries: Vec<Entry>) {
        let Some(prev) = self.log.id(progress.next.prev()) else {
            unreachable!(
                "{} is next for {to}, but the log ends before it",
                progress.next
            );
        };
        let commit = self.log.commit();
        let verified = entries.last().map_or(prev.index, |entry| entry.index);
        if progress.mode == Mode::Replicate {
            progress.sent_commit = progress.sent_commit.max(commit.min(verified));
        }
        let term = self.hard_state.term;
        // This does not wait for the leader's own disk, which writes concurrently (thesis, 10.2.1).
        self.send(
            to,
            Message::Append {
                term,
                prev,
                commit,
                matched_by_all: self.matched_by_all,
                entries,
            },
        );
    }
}
