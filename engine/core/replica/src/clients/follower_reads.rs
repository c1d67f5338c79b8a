//! Lets reads on a follower wait until its copy is current.
//!
//! One request for the leader's read index serves all reads that wait. A read is released when that
//! index is applied. If that takes long it fails with "not leader", and its caller forwards it.

use ringlite_raft::LogIndex;
use ringlite_types::RequestId;

use crate::context::Context;

/// How long a read waits for its index to be applied.
const APPLY_TICKS_MAX: u64 = 2;
/// Further reads are forwarded.
const WAITING_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Arrived,
    /// This request was the first to be sent after its arrival.
    Requested(u64),
    Applying,
}

#[derive(Debug)]
struct WaitingRead {
    id: RequestId,
    stage: Stage,
    /// The lowest index that is known to be sufficient.
    index: LogIndex,
    deadline: u64,
}

#[derive(Debug, Default)]
pub(crate) struct FollowerReads {
    waiting: Vec<WaitingRead>,
    /// Whether a tick has passed since the last request. It may be lost, or the leader far away, so
    /// another one does not wait for its response.
    is_request_slow: bool,
    /// An index that was not applied in time. Until it is, reads do not wait: this node lags, or is
    /// a spare.
    missed: LogIndex,
    /// Whether the node is about to stop, so that no read may wait.
    is_closed: bool,
}

impl FollowerReads {
    /// Removes all reads, and returns their requests.
    pub(super) fn withdraw(&mut self) -> impl Iterator<Item = RequestId> {
        self.waiting.drain(..).map(|read| read.id)
    }

    /// Queues a [`Request::CatchUp`](crate::request::Request::CatchUp) on a node that does not
    /// serve as the leader. Returns false if the read has to be forwarded instead.
    pub(crate) fn add_read(
        &mut self,
        context: &Context,
        id: RequestId,
        index: Option<LogIndex>,
    ) -> bool {
        if self.is_closed || context.applied < self.missed || self.waiting.len() >= WAITING_MAX {
            return false;
        }
        let in_flight = self.waiting.iter().find_map(|read| match read.stage {
            Stage::Requested(_) if mutation!(ReadJoinsEarlierRequest) => Some(read.stage),
            _ => None,
        });
        self.waiting.push(WaitingRead {
            id,
            stage: in_flight.unwrap_or(Stage::Arrived),
            index: index.unwrap_or(LogIndex::MAX),
            deadline: context.now + u64::from(context.config.raft.election_timeout_ticks_max),
        });
        true
    }

    /// Whether reads wait for a request that should be sent now.
    pub(crate) fn needs_read_index(&self) -> bool {
        let mut stages = self.waiting.iter().map(|read| read.stage);
        if stages.clone().any(|at| matches!(at, Stage::Requested(_))) {
            self.is_request_slow
        } else {
            stages.any(|stage| stage == Stage::Arrived)
        }
    }

    /// Sends that request at the end of an iteration. If it cannot, it returns the reads to
    /// forward.
    pub(crate) fn request_read_index(&mut self, context: &mut Context) -> Vec<RequestId> {
        if !self.needs_read_index() {
            return Vec::new();
        }
        let Some(request) = context.raft.request_read_index() else {
            return self.take_reads(|read| read.stage != Stage::Applying);
        };

        self.is_request_slow = false;
        for read in &mut self.waiting {
            if read.stage == Stage::Arrived {
                read.stage = Stage::Requested(request);
            }
        }
        Vec::new()
    }

    pub(crate) fn read_index_received(&mut self, context: &Context, request: u64, index: LogIndex) {
        for read in &mut self.waiting {
            if matches!(read.stage, Stage::Requested(first) if first <= request) {
                read.stage = Stage::Applying;
                read.index = read.index.min(index);
                read.deadline = context.now + APPLY_TICKS_MAX;
            }
        }
    }

    /// Removes the reads whose index is applied.
    pub(crate) fn take_ready_reads(&mut self, context: &Context) -> Vec<RequestId> {
        let applied = context.applied;
        self.take_reads(|read| {
            read.index <= applied
                || read.stage == Stage::Applying && mutation!(FollowerReadBeforeApply)
        })
    }

    /// On each tick: removes the reads that have timed out.
    pub(crate) fn take_expired_reads(&mut self, context: &Context) -> Vec<RequestId> {
        let now = context.now;
        self.is_request_slow = true;
        for read in &self.waiting {
            if read.stage == Stage::Applying && read.deadline <= now {
                self.missed = self.missed.max(read.index);
            }
        }
        self.take_reads(|read| read.deadline <= now)
    }

    /// Removes all reads, and accepts no more, because the node is stopping.
    pub(crate) fn close_reads(&mut self) -> Vec<RequestId> {
        self.is_closed = true;
        self.take_reads(|_| true)
    }

    fn take_reads(&mut self, matches: impl Fn(&WaitingRead) -> bool) -> Vec<RequestId> {
        let taken = self.waiting.extract_if(.., |read| matches(read));
        taken.map(|read| read.id).collect()
    }
}
