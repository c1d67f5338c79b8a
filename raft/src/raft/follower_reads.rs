//! Linearizable reads on followers: the leader supplies the read index (thesis, 6.4).
//!
//! A request proves what a heartbeat's response proves: its sender was still in the leader's term
//! after the reads had arrived. If the sender and the leader are a quorum, as any two of three
//! voters are, the leader therefore responds immediately. Otherwise the request waits for a round.

use std::ops::Range;

use super::Raft;
use crate::effect::Effect;
use crate::message::Message;
use crate::progress::Progress;
use crate::random::SplitMix64;
use crate::reads::Reader;
use crate::status::Role;
use crate::{EntryId, MemberRole, NodeId, Term, quorum};

#[derive(Clone, Debug)]
pub(super) struct FollowerReads {
    /// The requests since this node started. They begin at a random number, because a late response
    /// to a request from before a restart must confirm nothing.
    requests: Range<u64>,
    /// The newest entry that a response has reported as committed.
    committed: EntryId,
}

impl FollowerReads {
    pub(super) fn new(seed: u64) -> Self {
        let first = SplitMix64::new(seed).next() / 2;
        Self {
            requests: first..first,
            committed: EntryId::default(),
        }
    }
}

impl Raft {
    /// Requests the read index from the leader. Returns the request's number, which exceeds all
    /// earlier ones, or `None` if this node follows no leader.
    ///
    /// The response is an [`Effect::LeaderIndex`], unless a message is lost or the leader fails.
    pub fn request_read_index(&mut self) -> Option<u64> {
        let leader = self.leader.filter(|_| self.role == Role::Follower)?;
        let (term, request) = (self.hard_state.term, self.follower_reads.requests.end);
        self.follower_reads.requests.end += 1;
        self.send_after_hard_state(leader, Message::ReadIndex { term, request });
        Some(request)
    }

    /// Whether a message that `from` sent in `term` confirms this node's leadership for all calls
    /// that began before it was sent, so that they need no round of heartbeats.
    pub fn is_confirmed_by(&self, from: NodeId, term: Term) -> bool {
        let Some(peer) = self.peer_in_term(from, term) else {
            return false;
        };
        let votes = usize::from(self.is_voter()) + usize::from(peer.role == MemberRole::Voter);
        let is_quorum = votes >= quorum::majority(self.configuration().voter_count());
        self.is_serving() && (is_quorum || mutation!(ReadIndexWithoutQuorum))
    }

    /// Only a leader has peers.
    fn peer_in_term(&self, id: NodeId, term: Term) -> Option<&Progress> {
        self.peers.get(&id).filter(|_| term == self.hard_state.term)
    }

    pub(super) fn read_index_requested(&mut self, from: NodeId, term: Term, request: u64) {
        let reader = Reader::Follower { from, request };
        if self.is_confirmed_by(from, term) {
            self.release_read(reader, self.log.commit());
        } else if self.peer_in_term(from, term).is_some() {
            self.reads.push(reader);
        }
    }

    /// A response stays true, whichever node leads by the time it arrives.
    pub(super) fn read_index_received(&mut self, request: u64, committed: EntryId) {
        let reads = &mut self.follower_reads;
        if !reads.requests.contains(&request) {
            return;
        }
        if committed.index > reads.committed.index {
            reads.committed = committed;
        }
        self.commit_read_index();
        let index = committed.index;
        self.events.push(Effect::LeaderIndex { request, index });
    }

    /// Commits up to the reported entry once the log has it. A response can overtake that entry's
    /// append, which carries an older commit index.
    pub(super) fn commit_read_index(&mut self) {
        let committed = self.follower_reads.committed;
        if committed.index > self.log.commit()
            && self.role == Role::Follower
            && self.installing.is_none()
            && self.log.holds(committed)
        {
            self.commit_to(committed.index);
        }
    }
}
