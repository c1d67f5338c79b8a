//! Leadership transfer, on request or when this node should no longer lead.

use super::Raft;
use crate::effect::{Effect, TransferOutcome};
use crate::error::{NotLeader, TransferError};
use crate::message::Message;
use crate::status::Role;
use crate::{LogIndex, NodeId, Term};

/// A leadership transfer in progress (thesis, 3.10).
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Transfer {
    to: NodeId,
    /// Ticks since it began.
    ticks: u32,
    /// The target has all entries, and was sent `TimeoutNow`.
    timeout_now_sent: bool,
}

impl Raft {
    /// Starts a leadership transfer to a voter, or with `None` to the most up-to-date one.
    /// Proposals are rejected from now on. The target is brought up to date, and then instructed to
    /// campaign immediately. [`Effect::TransferEnded`] reports the outcome within one election
    /// timeout.
    ///
    /// # Errors
    /// Fails if the target is not another voter, is unreachable, or lags too far behind. Nothing
    /// changes.
    pub fn transfer(&mut self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        if self.role != Role::Leader {
            let leader = self.leader;
            return Err(NotLeader { leader }.into());
        }
        if let Some(to) = self.transferring_to() {
            return Err(TransferError::Transferring { to });
        }
        let to = match to {
            None => self.most_up_to_date_voter().ok_or(TransferError::Nobody)?,
            Some(to) => {
                if to == self.config.id || !self.configuration().is_voter(to) {
                    return Err(TransferError::NotAVoter { to });
                }
                self.check_eligible(to)?;
                to
            }
        };
        self.transfer = Some(Transfer {
            to,
            ticks: 0,
            timeout_now_sent: false,
        });
        Ok(to)
    }

    pub(super) fn transferring_to(&self) -> Option<NodeId> {
        self.transfer.map(|transfer| transfer.to)
    }

    /// The eligible voter with the highest match index. The lowest id wins a tie.
    fn most_up_to_date_voter(&self) -> Option<NodeId> {
        let voters = self.other_voters();
        let eligible = voters
            .iter()
            .filter(|&&voter| self.check_eligible(voter).is_ok());
        let matched = |id: &NodeId| self.peers.get(id).map(|progress| progress.match_index);
        eligible.copied().reduce(|best, other| {
            if matched(&other) > matched(&best) {
                other
            } else {
                best
            }
        })
    }

    /// Sends `TimeoutNow` as soon as the target has all entries. Runs at the end of each iteration.
    pub(super) fn drive_transfer(&mut self) {
        let Some(transfer) = self.transfer.filter(|transfer| !transfer.timeout_now_sent) else {
            return;
        };
        let matched = self.peers.get(&transfer.to);
        let matched = matched.map_or(LogIndex::ZERO, |progress| progress.match_index);
        if matched == self.log.last() {
            self.send_timeout_now(transfer.to);
            self.transfer = Some(Transfer {
                timeout_now_sent: true,
                ..transfer
            });
        }
    }

    /// Abandons a transfer that takes too long, or whose target is no longer a voter.
    pub(super) fn tick_transfer(&mut self) {
        let Some(transfer) = &mut self.transfer else {
            return;
        };
        transfer.ticks += 1;
        let Transfer { to, ticks, .. } = *transfer;
        if ticks >= self.config.election_timeout_ticks_max || !self.configuration().is_voter(to) {
            self.end_transfer(TransferOutcome::Abandoned);
        }
    }

    pub(super) fn end_transfer(&mut self, outcome: TransferOutcome) {
        if let Some(Transfer { to, .. }) = self.transfer.take() {
            self.events.push(Effect::TransferEnded { to, outcome });
        }
    }

    /// Steps down, and makes the most up-to-date voter campaign immediately, so that the others
    /// need not wait for their timeouts.
    pub(super) fn resign(&mut self) {
        assert_eq!(self.role, Role::Leader);
        // Send the commit index first, so that the others learn of a committed membership change.
        for peer in self.peers.keys().copied().collect::<Vec<_>>() {
            self.send_heartbeat(peer);
        }
        if let Some(successor) = self.most_up_to_date_voter() {
            self.send_timeout_now(successor);
        }
        self.become_follower(self.hard_state.term, None);
    }

    /// This revokes the lease for the rest of the term: the message may arrive at any time, and
    /// voters in that election do not wait for the lease to expire.
    fn send_timeout_now(&mut self, to: NodeId) {
        self.lease.end();
        let term = self.hard_state.term;
        self.send(to, Message::TimeoutNow { term });
    }

    /// Campaigns if the current leader requested it.
    pub(super) fn timeout_now_received(&mut self, from: NodeId, term: Term) {
        let is_leader = term == self.hard_state.term && self.leader == Some(from);
        if is_leader && self.may_campaign() && !self.is_unfit {
            self.campaign(true);
        }
    }
}
