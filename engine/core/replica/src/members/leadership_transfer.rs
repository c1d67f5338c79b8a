//! Leadership transfer without failed writes, on request or before the node stops.
//!
//! New requests are held back until those in flight are committed and have their replies. Only then
//! is the successor asked to take over, so no outcome is unknown. The held requests get "not
//! leader" as soon as the new leader is known.
//!
//! If the transfer fails and the node stops anyway, each client gets an unknown outcome or "not
//! leader". If its connection were only closed, Go's `database/sql` would run the statement again.

use ringlite_raft::{LogIndex, NodeId, Role, TransferError, Unfit};
use ringlite_types::{BusyReason, Error, RequestId};

use super::{Impairment, Members};
use crate::context::Context;

/// A leadership transfer in progress.
#[derive(Debug)]
struct Transfer {
    /// The request that waits for it.
    request: Option<RequestId>,
    to: Option<NodeId>,
    purpose: Purpose,
    stage: Stage,
    deadline: u64,
}

/// Why leadership is transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// An operator has requested it.
    Manual,
    /// The successor has a higher priority. This is not urgent, so open transactions finish first.
    Preference,
    /// This node is stopping, or is not fit to lead.
    Other,
}

/// What a step of a transfer has achieved.
pub(crate) enum Progress {
    /// Raft is about to make this voter campaign.
    HandingOver(NodeId, Purpose),
    /// The transfer is ready to [end](LeadershipTransfer::end).
    Over(Result<(), Error>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Requests in flight are finishing.
    Draining,
    /// The successor is taking over.
    Transferring,
    /// This node has stepped down. The held requests, and the one for the transfer, wait until the
    /// new leader is known.
    Over,
}

/// The transfer in progress, if any.
#[derive(Debug, Default)]
pub(crate) struct LeadershipTransfer {
    current: Option<Transfer>,
}

impl LeadershipTransfer {
    /// Whether the transfer waits for in-flight requests.
    pub(crate) fn is_draining(&self) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| current.stage == Stage::Draining)
    }

    /// Whether the transfer also waits for open transactions, whose requests are not held back.
    pub(crate) fn awaits_transactions(&self) -> bool {
        let is_preference = |current: &Transfer| current.purpose == Purpose::Preference;
        self.is_draining() && self.current.as_ref().is_some_and(is_preference)
    }

    /// Records the start of a transfer to a voter, or to the best one.
    pub(crate) fn begin(
        &mut self,
        context: &Context,
        request: Option<RequestId>,
        to: Option<NodeId>,
        purpose: Purpose,
    ) -> Result<(), Error> {
        // This replaces a transfer for a priority, whose held requests keep waiting.
        if self.current.is_some() && !self.awaits_transactions() {
            return Err(Error::busy(BusyReason::LeadershipTransfer));
        }
        if !context.serving {
            return Err(context.not_leader());
        }
        if context.raft.configuration().voter_count() < 2 {
            return Err(cannot("there is no other voter"));
        }
        if to == Some(context.raft.id()) {
            return Err(cannot("it is already the leader"));
        }
        self.current = Some(Transfer {
            request,
            to,
            purpose,
            stage: Stage::Draining,
            deadline: context.now + u64::from(context.config.raft.election_timeout_ticks_max),
        });
        Ok(())
    }

    /// Whether a leadership transfer is in progress, or has just completed.
    pub(crate) fn is_transferring_leadership(&self) -> bool {
        self.current.is_some()
    }

    /// This node is no longer the leader.
    pub(crate) fn stepped_down(&mut self, context: &Context) {
        if let Some(current) = &mut self.current {
            let timeout = u64::from(context.config.raft.election_timeout_ticks_max);
            (current.stage, current.deadline) = (Stage::Over, context.now + timeout);
        }
    }

    /// Takes the next step. `is_drained` says that no request or entry is in flight.
    pub(crate) fn advance(&mut self, context: &mut Context, is_drained: bool) -> Option<Progress> {
        let current = self.current.as_mut()?;
        let raft = context.raft.status();
        let is_late = context.now >= current.deadline;
        match current.stage {
            Stage::Draining if raft.role == Role::Leader && is_drained => {
                match context.raft.transfer(current.to) {
                    Ok(to) => {
                        current.stage = Stage::Transferring;
                        Some(Progress::HandingOver(to, current.purpose))
                    }
                    Err(error) if awaits_first_response(&error) && !is_late => None,
                    Err(error) => Some(Progress::Over(Err(cannot(&error.to_string())))),
                }
            }
            Stage::Draining => is_late
                .then(|| Progress::Over(Err(cannot("timed out waiting for in-flight requests")))),
            // Raft reports the outcome.
            Stage::Transferring => None,
            Stage::Over => (raft.leader.is_some() || is_late).then_some(Progress::Over(Ok(()))),
        }
    }

    /// Ends the transfer. Returns the request that still waits for its result.
    pub(crate) fn end(&mut self) -> Option<RequestId> {
        self.current.take()?.request
    }
}

/// Whether the successor has not acknowledged anything to this leader yet. Just after an election,
/// that is true of any healthy voter outside the first quorum.
fn awaits_first_response(error: &TransferError) -> bool {
    matches!(
        error,
        TransferError::Unfit(Unfit::Lagging { matched, .. }) if *matched == LogIndex::ZERO
    )
}

impl Members {
    /// Checks that the target of a transfer has not reported a wrong file, and so would decline.
    pub(crate) fn check_has_files(&self, to: NodeId) -> Result<(), Error> {
        match self.reports.impairment_of(to) {
            Some(Impairment::MissingFile | Impairment::WrongFile) => Err(cannot(
                "that node has a missing or wrong database file: retry once it is repaired",
            )),
            _ => Ok(()),
        }
    }

    /// Whether another voter could win an election and serve, if only reads and deletions.
    pub(crate) fn has_voter_with_files(&self, context: &Context) -> bool {
        other_current_voters(context).any(|id| self.check_has_files(id).is_ok())
    }

    /// Another voter that could serve now, although its disk may be nearly full.
    pub(crate) fn unimpaired_voter(&self, context: &Context) -> Option<NodeId> {
        other_current_voters(context).find(|&id| {
            self.reports.impairment_of(id).is_none()
                && context.space_on(id) != crate::DiskSpace::Exhausted
        })
    }
}

/// The other voters that respond and have caught up.
fn other_current_voters(context: &Context) -> impl Iterator<Item = NodeId> {
    let voters = context.raft.configuration().voters();
    voters
        .filter(|&id| id != context.raft.id() && !context.is_silent(id) && context.is_caught_up(id))
}

/// The error of a transfer that Raft has abandoned.
pub(crate) fn successor_timed_out() -> Error {
    cannot("timed out waiting for the other node to take over")
}

fn cannot(why: &str) -> Error {
    Error::misuse(
        rusqlite::ffi::SQLITE_ERROR,
        format!("leadership transfer failed: {why}"),
    )
}
