//! Leadership transfer without failed writes, on request or before the node stops.
//!
//! New requests are held until those in flight have been committed and answered. Only then is the
//! successor asked to take over, so no outcome is unknown. The held requests get "not leader" as
//! soon as the new leader is known.

use std::collections::VecDeque;

use ringlite_raft::{NodeId, Role, TransferOutcome};

use crate::error::BusyReason;
use crate::request::{Reply, Request, RequestId, SessionId, SessionOptions, Until};
use crate::{Error, Replica};

/// Leadership on its way to another node.
#[derive(Debug)]
pub(super) struct Handover {
    /// Who waits for it.
    request: Option<RequestId>,
    to: Option<NodeId>,
    stage: Stage,
    deadline: u64,
}

/// A request that waits for the end of a handover.
pub(super) type HeldBack = (RequestId, SessionOptions, Request);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// What is under way comes to its end.
    Draining,
    /// The other node takes over.
    Transferring,
    /// It is no longer this node that leads; whoever was held back waits until it is known who
    /// does.
    Over,
}

impl Replica {
    /// Begins to hand leadership over to a voter, or the best one.
    pub(crate) fn hand_over(&mut self, request: Option<RequestId>, to: Option<NodeId>) {
        let refusal = if self.members.handover.is_some() {
            Some(Error::busy(BusyReason::LeadershipTransfer))
        } else if !self.serving {
            Some(self.not_leader())
        } else if self.raft.configuration().voter_count() < 2 {
            Some(cannot("there is no other voter"))
        } else if to == Some(self.raft.id()) {
            Some(cannot("it is already the leader"))
        } else {
            None
        };
        if let Some(error) = refusal {
            self.answer_handover(request, Err(error));
            return;
        }
        self.members.handover = Some(Handover {
            request,
            to,
            stage: Stage::Draining,
            deadline: self.now + u64::from(self.config.raft.election_timeout_ticks_max),
        });
        self.drive_handover();
    }

    /// Whether leadership is on its way to another node, or has just left.
    pub fn is_handing_over(&self) -> bool {
        self.members.handover.is_some()
    }

    /// Holds a request back while leadership is on its way; gives it back otherwise.
    pub(crate) fn hold_back(
        &mut self,
        id: RequestId,
        options: SessionOptions,
        request: Request,
    ) -> Option<Request> {
        if self.members.handover.is_none() {
            return Some(request);
        }
        self.members.held_back.push_back((id, options, request));
        None
    }

    /// A session has ended: what it asked is asked no more.
    pub(crate) fn forget_held_back(&mut self, session: SessionId) -> Vec<RequestId> {
        let held_back = std::mem::take(&mut self.members.held_back).into_iter();
        let (forgotten, others) = held_back.partition(|(id, ..)| id.session == session);
        self.members.held_back = others;
        let forgotten: VecDeque<HeldBack> = forgotten;
        forgotten.into_iter().map(|(id, ..)| id).collect()
    }

    /// The next one that was held back, when there is no handover any more: it goes on, here if
    /// this node still leads.
    pub(crate) fn next_held_back(&mut self) -> Option<HeldBack> {
        match self.members.handover {
            Some(_) => None,
            None => self.members.held_back.pop_front(),
        }
    }

    /// At the end of a turn, and with each tick.
    pub(crate) fn drive_handover(&mut self) {
        let Some(handover) = &self.members.handover else {
            return;
        };
        let raft = self.raft.status();
        match handover.stage {
            Stage::Draining => {
                let is_drained = self.speculation.batch().is_empty()
                    && raft.commit == raft.last
                    && self.applied == raft.last
                    && self.clients.are_answered()
                    && !self.can_resume()
                    && (!self.may_commit_away() || mutation!(HandedOverInTheMiddle));
                if raft.role == Role::Leader && is_drained {
                    match self.raft.transfer(handover.to) {
                        Ok(_) => self.set_stage(Stage::Transferring),
                        Err(error) => self.end_handover(Err(cannot(&error.to_string()))),
                    }
                } else if self.now >= handover.deadline {
                    let what = "timed out waiting for in-flight requests";
                    self.end_handover(Err(cannot(what)));
                }
            }
            // Its end comes from the core.
            Stage::Transferring => {}
            Stage::Over => {
                if raft.leader.is_some() || self.now >= handover.deadline {
                    self.end_handover(Ok(()));
                }
            }
        }
    }

    fn set_stage(&mut self, stage: Stage) {
        if let Some(handover) = &mut self.members.handover {
            handover.stage = stage;
        }
    }

    pub(crate) fn transfer_ended(&mut self, outcome: TransferOutcome) {
        if outcome == TransferOutcome::Abandoned {
            self.end_handover(Err(cannot(
                "timed out waiting for the other node to take over",
            )));
        }
    }

    /// This node does not lead any more.
    pub(crate) fn handover_leaves_leadership(&mut self) {
        let Some(handover) = &mut self.members.handover else {
            return;
        };
        handover.stage = Stage::Over;
        handover.deadline = self.now + u64::from(self.config.raft.election_timeout_ticks_max);
        let request = handover.request.take();
        self.answer_handover(request, Ok(Reply::Done));
    }

    fn end_handover(&mut self, result: Result<(), Error>) {
        let Some(handover) = self.members.handover.take() else {
            return;
        };
        self.answer_handover(handover.request, result.map(|()| Reply::Done));
        self.abort_deserted_restores();
    }

    fn answer_handover(&mut self, request: Option<RequestId>, reply: Result<Reply, Error>) {
        if let Some(request) = request {
            self.answer(request, reply, Until::Now);
        }
    }
}

fn cannot(why: &str) -> Error {
    Error::misuse(
        rusqlite::ffi::SQLITE_ERROR,
        format!("leadership transfer failed: {why}"),
    )
}
