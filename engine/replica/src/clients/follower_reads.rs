//! Lets reads on a follower wait until its copy is current.
//!
//! One request for the leader's read index serves all reads that wait. A read is released when that
//! index is applied. If that takes long it fails with "not leader", and its caller forwards it.

use ringlite_raft::{FormatLevel, LogIndex};

use crate::Replica;
use crate::request::{Reply, RequestId, Until};

/// How long a read waits for its index to be applied. A WAL restart suspends applying.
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
pub(super) struct FollowerReads {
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
    /// Forgets the reads, and returns their requests.
    pub(super) fn withdraw(&mut self) -> impl Iterator<Item = RequestId> {
        self.waiting.drain(..).map(|read| read.id)
    }
}

impl Replica {
    /// Takes a [`Request::CatchUp`](crate::request::Request::CatchUp) while this node does not
    /// serve as the leader.
    pub(super) fn catch_up_as_follower(&mut self, id: RequestId, index: Option<LogIndex>) {
        let reads = &self.clients.follower_reads;
        if reads.is_closed || self.applied < reads.missed || reads.waiting.len() >= WAITING_MAX {
            return self.refuse(id, self.not_leader());
        }
        let in_flight = reads.waiting.iter().find_map(|read| match read.stage {
            Stage::Requested(_) if mutation!(ReadJoinsEarlierRequest) => Some(read.stage),
            _ => None,
        });
        self.clients.follower_reads.waiting.push(WaitingRead {
            id,
            stage: in_flight.unwrap_or(Stage::Arrived),
            index: index.unwrap_or(LogIndex::MAX),
            deadline: self.now + u64::from(self.config.raft.election_timeout_ticks_max),
        });
    }

    /// Whether reads wait for a request that should be sent now.
    pub(crate) fn needs_read_index(&self) -> bool {
        let reads = &self.clients.follower_reads;
        let mut stages = reads.waiting.iter().map(|read| read.stage);
        match stages.clone().any(|at| matches!(at, Stage::Requested(_))) {
            true => reads.is_request_slow,
            false => stages.any(|stage| stage == Stage::Arrived),
        }
    }

    /// At the end of an iteration: sends that request, or rejects the reads.
    pub(crate) fn request_read_index(&mut self) {
        if !self.needs_read_index() {
            return;
        }
        let level = (self.raft.leader()).and_then(|leader| self.format_level_max_of(leader));
        let is_supported =
            level.min(Some(self.config.raft.format_level_max)) >= Some(FormatLevel::FOLLOWER_READS);
        let request = is_supported.then(|| self.raft.request_read_index());
        let Some(request) = request.flatten() else {
            return self.refuse_reads(|read| read.stage != Stage::Applying);
        };
        let reads = &mut self.clients.follower_reads;
        reads.is_request_slow = false;
        for read in &mut reads.waiting {
            if read.stage == Stage::Arrived {
                read.stage = Stage::Requested(request);
            }
        }
    }

    pub(crate) fn read_index_received(&mut self, request: u64, index: LogIndex) {
        for read in &mut self.clients.follower_reads.waiting {
            if matches!(read.stage, Stage::Requested(first) if first <= request) {
                read.stage = Stage::Applying;
                read.index = read.index.min(index);
                read.deadline = self.now + APPLY_TICKS_MAX;
            }
        }
    }

    /// Releases the reads whose index is applied. Their replies follow the effects that apply it.
    pub(crate) fn release_follower_reads(&mut self) {
        let waiting = &mut self.clients.follower_reads.waiting;
        let is_ready = |read: &mut WaitingRead| {
            read.index <= self.applied
                || read.stage == Stage::Applying && mutation!(FollowerReadBeforeApply)
        };
        for read in waiting.extract_if(.., is_ready).collect::<Vec<_>>() {
            self.answer(read.id, Ok(Reply::Done), Until::Now);
        }
    }

    /// With each tick.
    pub(crate) fn expire_follower_reads(&mut self) {
        let (now, reads) = (self.now, &mut self.clients.follower_reads);
        reads.is_request_slow = true;
        for read in &reads.waiting {
            if read.stage == Stage::Applying && read.deadline <= now {
                reads.missed = reads.missed.max(read.index);
            }
        }
        self.refuse_reads(|read| read.deadline <= now);
    }

    /// The node is stopping: all reads go to the leader from now on.
    pub(crate) fn close_follower_reads(&mut self) {
        self.clients.follower_reads.is_closed = true;
        self.refuse_reads(|_| true);
    }

    fn refuse_reads(&mut self, is_meant: impl Fn(&WaitingRead) -> bool) {
        let waiting = &mut self.clients.follower_reads.waiting;
        let refused = waiting.extract_if(.., |read| is_meant(read));
        for read in refused.collect::<Vec<_>>() {
            self.refuse(read.id, self.not_leader());
        }
    }
}
