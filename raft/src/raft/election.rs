//! Terms, votes and timers (Raft paper, 5.2; pre-vote and check-quorum: thesis, 9.6 and 6.2).

use bytes::Bytes;

use super::Raft;
use super::lease::Lease;
use crate::config::HardState;
use crate::effect::TransferOutcome;
use crate::entry::EntryKind;
use crate::message::Message;
use crate::status::Role;
use crate::{EntryId, NodeId, Term, quorum};

/// The range of ticks between two pre-votes of a follower whose connection to the leader was reset.
const LOST_RETRY_TICKS: (u32, u32) = (2, 4);
/// The range of ticks for which such a candidate waits for votes before it retries. It is longer,
/// because votes need a durable write and pre-votes do not.
const LOST_CANDIDACY_TICKS: (u32, u32) = (5, 10);

/// The number of consecutive election attempts that use short timeouts.
const FAST_ATTEMPTS_MAX: u32 = 8;

/// The number of election timeouts for which an unfit node lets the others go first.
const UNFIT_TIMEOUTS: u32 = 2;

/// Counters of ticks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timers {
    /// Since the election timer was last restarted.
    pub(crate) election: u32,
    /// The value of `election` at which the timer fires.
    pub(crate) election_timeout: u32,
    /// Since the last message from the leader. It determines when leader stickiness ends.
    pub(crate) leader_silent: u32,
    /// The remaining time for which this node uses short timeouts, because its connection to the
    /// leader was reset.
    pub(crate) lost_leader: u32,
    /// Since a leader's last heartbeat.
    pub(crate) heartbeat: u32,
    /// The number of consecutive election attempts without a result.
    pub(crate) attempts: u32,
}

impl Raft {
    pub(super) fn tick(&mut self) {
        self.io.tick();
        if self.role == Role::Leader {
            self.tick_leader();
            return;
        }
        self.timers.lost_leader = self.timers.lost_leader.saturating_sub(1);
        self.timers.leader_silent = self.timers.leader_silent.saturating_add(1);
        self.timers.election += 1;
        if self.timers.election < self.campaign_ticks() {
            return;
        }
        if !self.may_campaign() {
            self.become_follower(self.hard_state.term, None);
            self.restart_election_timer();
            if !self.is_electable() && !self.is_removed() {
                self.probe_membership();
            }
        } else if self.is_sole_voter() && self.role == Role::Candidate {
            // It is only waiting for its own disk.
            self.restart_election_timer();
        } else {
            self.pre_campaign();
        }
    }

    /// The ticks without a leader after which this node campaigns. An unfit follower waits longer.
    pub(super) fn campaign_ticks(&self) -> u32 {
        let waits = self.is_unfit && self.role == Role::Follower && !self.is_sole_voter();
        let delay = UNFIT_TIMEOUTS * self.config.election_timeout_ticks_max;
        self.timers.election_timeout + if waits { delay } else { 0 }
    }

    pub(super) fn set_unfit(&mut self, is_unfit: bool) {
        if std::mem::replace(&mut self.is_unfit, is_unfit) && !is_unfit {
            self.timers.election = (self.timers.election).min(self.timers.election_timeout - 1);
        }
    }

    /// Whether this node could lead if it were elected. It could not if its log may be incomplete,
    /// or if it would have to step down again soon.
    pub(super) fn may_campaign(&self) -> bool {
        self.is_electable()
            && !self.is_removed()
            && !self.is_retiring
            && self.installing.is_none()
            && !self.stalls_others()
            && (self.debt.is_none() || mutation!(DebtorStands))
    }

    pub(super) fn retire(&mut self) {
        self.is_retiring = true;
        if matches!(self.role, Role::PreCandidate | Role::Candidate) {
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Whether a disk operation has been in flight for too long.
    pub(super) fn disk_stalled(&self) -> bool {
        let limit = u64::from(self.config.disk_stall_ticks);
        limit > 0 && self.io.oldest_age_ticks() >= limit
    }

    /// Whether the others should continue without this node, because its disk is stalled
    /// (hashicorp/raft #503: a leader that sends heartbeats but cannot write blocks its cluster
    /// forever). A sole voter just waits.
    pub(super) fn stalls_others(&self) -> bool {
        self.disk_stalled() && !self.is_sole_voter()
    }

    /// Chooses a new random timeout and restarts the timer.
    pub(super) fn restart_election_timer(&mut self) {
        let (min, max) = match (self.timers.lost_leader, self.role) {
            (0, role) => self.election_timeouts(role),
            (_, Role::Candidate) => LOST_CANDIDACY_TICKS,
            _ => LOST_RETRY_TICKS,
        };
        // A node that campaigned in a leadership transfer may still be bound by the leader's lease.
        let promised = if self.has_leases() {
            self.config.election_timeout_ticks_min
        } else {
            0
        };
        let promised = promised.saturating_sub(self.timers.leader_silent);
        self.timers.election = 0;
        self.timers.election_timeout = self.random.between(min, max).max(promised);
    }

    /// The range from which a timeout is chosen. It lets two connected nodes elect a leader within
    /// twice the shortest election timeout.
    fn election_timeouts(&self, role: Role) -> (u32, u32) {
        let min = self.config.election_timeout_ticks_min;
        let max = self.config.election_timeout_ticks_max;
        match role {
            Role::Follower | Role::Leader => (min, min + (max - min) / 2),
            // There may be no quorum, or votes are slow because of the network or the disk.
            _ if self.timers.attempts > FAST_ATTEMPTS_MAX => (min, max),
            // The others most likely received the leader's last message slightly later, and reject
            // pre-votes until their own timeouts expire.
            Role::PreCandidate => ((min / 8).max(1), (min / 4).max(2)),
            // Two nodes campaigned at the same time.
            Role::Candidate => ((min / 4).max(1), (min / 2).max(2)),
        }
    }

    /// Leader stickiness: whether this node has a current leader, and rejects other candidates
    /// (thesis, 4.2.3).
    ///
    /// With leases this is a promise, which holds even if the node no longer knows its leader. A
    /// node that has just started may have made it before the restart.
    fn is_sticky(&self) -> bool {
        let has_recent_leader = self.timers.leader_silent < self.config.election_timeout_ticks_min;
        let promised = self.leader.is_some() || self.has_leases();
        self.role == Role::Leader || (promised && has_recent_leader)
    }

    /// Whether this node, which has just started as the sole voter, may still be bound by the lease
    /// of a leader that was a voter in the previous configuration.
    pub(super) fn may_have_promised(&self) -> bool {
        let (since, _) = self.log.configuration();
        self.has_leases() && since > self.log.commit()
    }

    fn has_leases(&self) -> bool {
        self.config.lease_ticks > 0
    }

    /// Whether a candidate whose log ends at `end` may get this node's vote. Its log must be at
    /// least as up to date as this one (Raft paper, 5.4.1), and as this one was before any
    /// corruption.
    fn may_lead(&self, end: EntryId) -> bool {
        self.log.is_up_to_date(end) && !self.has_debt_beyond(end)
    }

    /// Handles a reset of the connection to a peer, whose process has most likely ended.
    ///
    /// If the peer was the leader, a follower need not wait for its timeout. The remaining voters
    /// campaign in order of rank, to avoid split votes. They retry quickly for one election
    /// timeout, because the others may detect the loss slightly later and reject pre-votes until
    /// then. With leases, a follower waits for the lease to expire instead.
    pub(super) fn peer_lost(&mut self, peer: NodeId) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.lost();
        }
        if self.role == Role::Leader || self.leader != Some(peer) || self.has_leases() {
            return;
        }
        self.leader = None;
        self.timers.lost_leader = self.config.election_timeout_ticks_max;
        let remaining = self.configuration().voters();
        let before = remaining.filter(|&voter| voter != peer && voter < self.config.id);
        let rank = before.count() as u32;
        self.timers.election = 0;
        self.timers.election_timeout = 1 + 2 * rank;
        self.announce();
    }

    /// Starts a pre-vote, which changes neither the term nor the vote.
    fn pre_campaign(&mut self) {
        self.role = Role::PreCandidate;
        self.leader = None;
        self.votes = [self.config.id].into();
        self.timers.attempts = self.timers.attempts.saturating_add(1);
        self.restart_election_timer();
        self.announce();
        let term = self.hard_state.term.next();
        let last = self.log.end();
        for voter in self.other_voters() {
            self.send(voter, Message::PreVote { term, last });
        }
        if self.has_vote_quorum() {
            self.campaign(false);
        }
    }

    /// Starts an election in a new term. `by_transfer` is set if the leader requested it.
    ///
    /// The requests wait until the candidate's own vote is durable. Otherwise a crash could lose
    /// the vote and the end of the log. The node would campaign again in the same term, and votes
    /// for its longer log would elect it with the shorter one.
    pub(super) fn campaign(&mut self, by_transfer: bool) {
        assert!(self.is_electable(), "this node cannot lead");
        assert!(
            by_transfer || self.is_sole_voter() || !self.has_leases() || !self.is_sticky(),
            "a candidate breaks its promise to its leader"
        );
        self.role = Role::Candidate;
        self.leader = None;
        self.votes = [self.config.id].into();
        let term = self.hard_state.term.next();
        self.save_hard_state(HardState {
            term,
            vote: Some(self.config.id),
        });
        self.restart_election_timer();
        self.announce();
        let last = self.log.end();
        for voter in self.other_voters() {
            self.send_after_hard_state(
                voter,
                Message::Vote {
                    term,
                    last,
                    by_transfer,
                },
            );
        }
    }

    /// Becomes a follower in `term`, whose leader may not be known yet.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(
            term >= self.hard_state.term,
            "the term would fall to {term}"
        );
        let was_leading = self.role == Role::Leader;
        let newer = term > self.hard_state.term;
        if newer {
            self.save_hard_state(HardState { term, vote: None });
        }
        if leader.is_some() {
            self.timers.lost_leader = 0;
            self.timers.leader_silent = 0;
            self.timers.attempts = 0;
        }
        if newer || was_leading || self.role != Role::Follower || leader.is_some() {
            self.role = Role::Follower;
            self.restart_election_timer();
        }
        self.leader = leader;
        self.votes.clear();
        self.peers.clear();
        self.reads.clear();
        self.heartbeat_due = false;
        self.lease = Lease::default();
        self.announce();
        self.end_transfer(TransferOutcome::SteppedDown);
    }

    /// Becomes the leader of the current term, and appends a no-op whose commit also commits the
    /// entries of earlier terms.
    fn become_leader(&mut self) {
        assert_eq!(
            self.role,
            Role::Candidate,
            "only a candidate can win an election"
        );
        assert!(
            self.io.after_hard_state().is_none() || mutation!(VoteBeforeSync),
            "a leader's vote for itself is durable"
        );
        self.role = Role::Leader;
        self.leader = Some(self.config.id);
        self.votes.clear();
        self.timers.lost_leader = 0;
        self.timers.attempts = 0;
        self.timers.heartbeat = 0;
        self.lease = Lease::new(self.config.lease_ticks);
        self.configuration_may_have_changed();
        self.announce();
        // The followers learn of the leader from the append of the no-op, in this same iteration.
        self.noop = self.append_own(EntryKind::Noop, Bytes::new());
    }

    pub(super) fn pre_vote_requested(&mut self, from: NodeId, term: Term, last: EntryId) {
        let granted = !self.is_sticky()
            && !self.stalls_others()
            && term > self.hard_state.term
            && self.may_lead(last);
        if granted && self.timers.lost_leader > 0 && self.role == Role::Follower {
            // Let the node that started first proceed, instead of competing with it.
            self.restart_election_timer();
        } else if granted && self.role == Role::PreCandidate && from < self.config.id {
            // Both started a pre-vote at the same time. The lower id proceeds, and this node
            // retries if no leader is elected.
            let (min, max) = self.election_timeouts(Role::Candidate);
            self.role = Role::Follower;
            self.votes.clear();
            self.timers.election = 0;
            self.timers.election_timeout = self.random.between(min, max);
            self.announce();
        }
        // A rejection carries our term, so that a node with a stale term can catch up and be
        // elected.
        let term = if granted { term } else { self.hard_state.term };
        let term = if mutation!(RefusalWithoutTerm) {
            Term(0)
        } else {
            term
        };
        self.send_after_hard_state(from, Message::PreVoteReply { term, granted });
    }

    pub(super) fn pre_vote_replied(&mut self, from: NodeId, term: Term, granted: bool) {
        if !granted {
            if term > self.hard_state.term {
                self.become_follower(term, None);
            }
            return;
        }
        if self.role == Role::PreCandidate && term == self.hard_state.term.next() {
            self.votes.insert(from);
            if self.has_vote_quorum() {
                self.campaign(false);
            }
        }
    }

    pub(super) fn vote_requested(
        &mut self,
        from: NodeId,
        term: Term,
        last: EntryId,
        by_transfer: bool,
    ) {
        if self.stalls_others() {
            // A vote could not be saved, and a new term would only disrupt the others.
            return;
        }
        // With leases, the promise to a leader also holds in a newer term in which this node has
        // not voted. It may have adopted that term from a rejected pre-vote.
        let is_new_election = term > self.hard_state.term
            || self.has_leases() && term == self.hard_state.term && self.hard_state.vote.is_none();
        if is_new_election && self.is_sticky() && !by_transfer {
            // Neither respond nor adopt the term: a disconnected node must not depose a leader that
            // still reaches the others (thesis, 4.2.3).
            return;
        }
        if term > self.hard_state.term {
            self.become_follower(term, None);
        }
        let current = self.hard_state.term;
        let may_vote = match self.hard_state.vote {
            Some(vote) => vote == from,
            None => self.leader.is_none(),
        } || mutation!(TwoVotesInATerm);
        let granted = term == current && may_vote && self.may_lead(last);
        if granted {
            if self.hard_state.vote.is_none() {
                self.save_hard_state(HardState {
                    term,
                    vote: Some(from),
                });
            }
            self.restart_election_timer();
        }
        self.send_after_hard_state(
            from,
            Message::VoteReply {
                term: current,
                granted,
            },
        );
    }

    pub(super) fn vote_replied(&mut self, from: NodeId, term: Term, granted: bool) {
        if term > self.hard_state.term {
            self.become_follower(term, None);
        } else if term == self.hard_state.term && granted && self.role == Role::Candidate {
            self.votes.insert(from);
            self.count_votes();
        }
    }

    /// Becomes the leader if a quorum voted for this candidate and its own vote is durable.
    pub(super) fn count_votes(&mut self) {
        if self.has_vote_quorum() && self.io.after_hard_state().is_none() {
            self.become_leader();
        }
    }

    /// Whether a quorum of the voters in this candidate's configuration voted for it.
    fn has_vote_quorum(&self) -> bool {
        let configuration = self.configuration();
        let votes = configuration
            .voters()
            .filter(|voter| self.votes.contains(voter));
        votes.count() >= quorum::majority(configuration.voter_count())
    }

    fn save_hard_state(&mut self, hard_state: HardState) {
        assert!(
            hard_state.term >= self.hard_state.term,
            "the term would fall"
        );
        self.hard_state = hard_state;
        let mut saved = hard_state;
        if mutation!(VoteNotSaved) {
            saved.vote = None;
        }
        self.io.save(saved);
    }
}
