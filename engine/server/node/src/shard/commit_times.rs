//! Timestamps of the commits in flight, for the latency histograms and the attribution of slow
//! commits.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_raft::{Entry, EntryKind, LogIndex};
use ringlite_replica::DatabaseEffect;
use ringlite_runtime::slow_commits::{Cause, SlowCommitTracker, Trace};
use ringlite_runtime::stages::Stages;
use ringlite_types::statistics::{SlowCommits, Stage, StageTimes};

use super::replica_handle::ReplicaHandle;

/// How many of a shard's latest commits and background activities are remembered. A slower commit
/// is attributed by these alone.
const RECENT_MAX: usize = 32;

/// The latest intervals in which some activity ran.
#[derive(Default)]
pub(super) struct Intervals(RefCell<VecDeque<(Instant, Option<Instant>)>>);

impl Intervals {
    pub(super) fn begin(&self) {
        push_recent(&mut self.0.borrow_mut(), (Instant::now(), None));
    }

    /// Ends the oldest open interval.
    pub(super) fn end(&self) {
        if let Some((_, end)) = self.0.borrow_mut().iter_mut().find(|it| it.1.is_none()) {
            *end = Some(Instant::now());
        }
    }

    fn time_between(&self, from: Instant, to: Instant) -> Duration {
        let intervals = self.0.borrow();
        let newest_first = intervals.iter().rev();
        let ends = newest_first.map(|(start, end)| (*start, end.unwrap_or(to).min(to)));
        let overlapping = ends.take_while(|(_, end)| *end > from);
        (overlapping.map(|(start, end)| end.saturating_duration_since(start.max(from)))).sum()
    }
}

fn push_recent<T>(recent: &mut VecDeque<T>, item: T) {
    if recent.len() == RECENT_MAX {
        recent.pop_front();
    }
    recent.push_back(item);
}

/// An append that has committed.
#[derive(Clone, Copy)]
struct Committed {
    proposed_at: Instant,
    committed_at: Instant,
    /// The last event that it waited for.
    cause: Cause,
}

/// This node's commits in flight. The stages omit statements that have left the event loop.
pub(super) struct CommitTimes {
    stages: Rc<Stages>,
    /// The end times of the runs whose pages are not in an entry yet.
    ran: RefCell<Vec<Instant>>,
    /// Whether the pages of any run are not in an entry yet.
    has_captures: Cell<bool>,
    /// For each uncommitted append, its last index and the time at which it was proposed.
    proposed: RefCell<VecDeque<(LogIndex, Instant)>>,
    /// The latest appends that have committed, oldest first.
    committed: RefCell<VecDeque<Committed>>,
    /// Whether this node's log write has completed since the last iteration.
    is_newly_durable: Cell<bool>,
    slow: RefCell<SlowCommitTracker>,
    pub(super) checkpoint_writes: Rc<Intervals>,
    pub(super) wal_restarts: Intervals,
}

impl CommitTimes {
    pub(super) fn new(stages: Rc<Stages>) -> Self {
        Self {
            stages,
            ran: RefCell::default(),
            has_captures: Cell::new(false),
            proposed: RefCell::default(),
            committed: RefCell::default(),
            is_newly_durable: Cell::new(false),
            slow: RefCell::default(),
            checkpoint_writes: Rc::default(),
            wal_restarts: Intervals::default(),
        }
    }

    /// Records a run that has finished on the event loop with pages to commit.
    pub(super) fn ran(&self, received_at: Instant, started_at: Instant, capture: Duration) {
        let now = Instant::now();
        let stages = &self.stages;
        stages.count(
            Stage::Wait,
            started_at.saturating_duration_since(received_at),
        );
        stages.count(Stage::Execute, (now - started_at).saturating_sub(capture));
        stages.count(Stage::Capture, capture);
        self.ran.borrow_mut().push(now);
    }

    /// Records a run that has pages to commit, wherever it has run.
    pub(super) fn captured(&self) {
        self.has_captures.set(true);
    }

    /// Records whether the log has become durable since the last iteration.
    pub(super) fn set_newly_durable(&self, is_newly_durable: bool) {
        self.is_newly_durable.set(is_newly_durable);
    }

    /// Records that entries go to the log and to the other nodes.
    pub(super) fn appended(&self, entries: &[Entry]) {
        let data = entries.iter().rfind(|entry| entry.kind == EntryKind::Data);
        if let Some(last) = data
            && self.has_captures.replace(false)
        {
            let now = Instant::now();
            for ended in self.ran.borrow_mut().drain(..) {
                self.stages.count(Stage::Encode, now - ended);
            }
            self.proposed.borrow_mut().push_back((last.index, now));
        }
    }

    /// Records that everything up to `index` is committed.
    fn committed(&self, index: LogIndex) {
        let mut proposed = self.proposed.borrow_mut();
        while let Some((last, at)) = proposed.front()
            && *last <= index
        {
            let now = Instant::now();
            self.stages.count(Stage::MajorityDurable, now - *at);
            let committed = Committed {
                proposed_at: *at,
                committed_at: now,
                cause: if self.is_newly_durable.get() {
                    Cause::OwnDisk
                } else {
                    Cause::Quorum
                },
            };
            push_recent(&mut self.committed.borrow_mut(), committed);
            proposed.pop_front();
        }
    }

    /// Forgets the commits in flight, because this node has lost leadership.
    fn abandon(&self) {
        self.ran.borrow_mut().clear();
        self.has_captures.set(false);
        self.proposed.borrow_mut().clear();
    }

    /// Records the reply to a request that has committed a write on the event loop.
    pub(super) fn replied(&self, received_at: Instant) {
        let now = Instant::now();
        if let Some(newest) = self.committed.borrow().back() {
            self.stages.count(Stage::Release, now - newest.committed_at);
        }
        self.stages.count(Stage::Total, now - received_at);
    }

    /// Completes the trace of a request whose last run has committed a write, at its reply.
    pub(super) fn attribute(&self, received_at: Instant, mut trace: Trace) {
        let (ran_at, now) = (trace.since(), Instant::now());
        let committed = self.committed.borrow();
        let later = committed.iter().rev();
        if let Some(own) = later.take_while(|it| it.proposed_at >= ran_at).last() {
            // A batch waits for the previous one. Without that, only the iteration has to end.
            let previous = committed.iter().rfind(|it| it.proposed_at < ran_at);
            if let Some(previous) = previous.filter(|it| it.committed_at > ran_at) {
                trace.enter(previous.cause, ran_at);
            }
            trace.enter(own.cause, own.proposed_at);
            trace.enter(Cause::EventLoop, own.committed_at);
        }
        trace.enter(Cause::EventLoop, now);
        let shared_disk = self.checkpoint_writes.time_between(ran_at, now);
        trace.reassign(Cause::OwnDisk, Cause::Checkpoint, shared_disk);
        let mut restarts = self.wal_restarts.time_between(received_at, now);
        for cause in [Cause::EventLoop, Cause::Lock, Cause::Quorum, Cause::OwnDisk] {
            restarts = trace.reassign(cause, Cause::WalRestart, restarts);
        }
        self.slow.borrow_mut().record(&trace);
    }

    pub(super) fn slow_commits(&self) -> SlowCommits {
        self.slow.borrow().read(Instant::now())
    }

    /// Records the commits and the loss of leadership that an effect implies.
    pub(super) fn observe(&self, effect: &DatabaseEffect, replica: &ReplicaHandle) {
        match effect {
            DatabaseEffect::ShowCommitted { .. } => {
                self.committed(replica.with(|replica| replica.serves_at().0));
            }
            DatabaseEffect::SetWritable(false) => self.abandon(),
            _ => {}
        }
    }

    pub(super) fn stages(&self) -> Vec<StageTimes> {
        self.stages.read()
    }
}
