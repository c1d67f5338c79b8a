//! The driver, which decides the order and the time budget of a replica's inputs in each event-loop
//! iteration.
//!
//! The node, the simulator and the tests all run a replica through it, so the schedule that is
//! tested is the one that runs in production. The contract:
//!
//! 1. **Start.** Pass the log's committed entries to [`Driver::replay`]. Before the first and after
//!    each, perform the effects of [`Driver::next_effect`].
//! 2. **Inputs** go to [`Driver::push`] at any time. The next iteration handles them.
//! 3. **An iteration** consists of the [`Step`]s that [`Driver::next`] returns, up to
//!    [`Step::End`]. Complete each step before getting the next. Pass an immediate result to
//!    [`Driver::answer`], and push a later one as an input.
//! 4. **Another iteration** follows when an input was pushed, or when the last one reports more
//!    work. Other tasks run in between, so that the peer links and the log can process its output.
//! 5. **The disk** reports its progress to [`Driver::persisted`]. Messages that have waited for it
//!    are sent immediately, even between iterations.
//!
//! An iteration has these stages:
//!
//! | stage | handles |
//! |---|---|
//! | round | no input; see below |
//! | applying | no input: applies a slice of the deferred entries, then expands deferred deltas |
//! | events | clock, disk and peer events |
//! | returns | results of SQL that has moved to another thread |
//! | requests | client requests. Waiting requests that can resume go before each of them |
//! | captures | commits of SQL on other threads |
//! | closing | the consequences: the batch becomes an entry, and all output is released |
//!
//! **The round.** Reads may need a quorum to confirm that this node is the leader. In that case the
//! iteration only sends heartbeats and ends, so that their responses travel while SQLite runs.
//!
//! Events and requests get [`STAGE_TIME_MAX_US`] each, and the rest waits for the next iteration,
//! so that many slow statements cannot delay a leader's heartbeats. Ticks are exempt, because
//! leases depend on them. A step is never split: a single slow one delays everything, and the
//! simulator tests the consequences.

use std::collections::{BTreeSet, VecDeque};

use ringlite_raft::{Entry, IoId, Message, NodeId};
use ringlite_types::{BatchUse, DatabaseId, Reply, RequestId, Result, Work};

use crate::interface::{Effect, Input};
use crate::request::{Admin, Request};
use crate::{Replica, deltas};

/// An iteration's time budget for events, and again for requests, in µs. It handles at least one of
/// each.
pub const STAGE_TIME_MAX_US: u64 = 5_000;

/// The next step of an iteration.
#[derive(Debug)]
pub enum Step {
    /// Perform this effect.
    Perform(Effect),
    /// Take back one run from another thread, as announced by [`Driver::push_return`], and pass its
    /// result to [`Driver::answer`].
    TakeReturn,
    /// Pass the commits that no run has returned to [`Driver::answer`], as [`Input::Captured`].
    /// Then pass the large transactions that began to wait before this step, as [`Input::Offered`].
    Capture,
    /// The iteration is over. Submit its messages to the other nodes, and then its writes to the
    /// disk.
    End {
        /// Whether another iteration should follow immediately.
        continues: bool,
        /// The commit index that the leader has reported in this iteration; 0 if it sends this node
        /// no log.
        leader_commit: Option<u64>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Between two iterations.
    Idle,
    Applying,
    Events,
    Returns,
    Requests,
    Captures,
    Closing,
}

/// A replica with its queued inputs, and the messages that wait for the disk.
pub struct Driver {
    replica: Replica,
    /// Clock, disk and peer events. They come first: delaying them can cause an election, and
    /// writers wait for the disk.
    events: VecDeque<Input>,
    /// Inputs from clients, whose statements take time. A flush is queued here too, so that it
    /// follows the requests that arrived before it.
    requests: VecDeque<Input>,
    /// The number of runs on other threads that have a result to report.
    returns: usize,
    /// Messages that must not be sent before the state that they report is durable, oldest first.
    unsent: VecDeque<(IoId, NodeId, Message)>,
    persisted: IoId,
    stage: Stage,
    /// When the stage began.
    since_us: u64,
    /// Whether the last iteration only sent a round of heartbeats.
    has_sent_round: bool,
    /// How many of the queued requests arrived before that round.
    before_round: usize,
    leader_commit: Option<u64>,
}

impl Driver {
    /// Drives a new replica.
    pub fn new(replica: Replica) -> Self {
        Self {
            replica,
            events: VecDeque::new(),
            requests: VecDeque::new(),
            returns: 0,
            unsent: VecDeque::new(),
            persisted: IoId(0),
            stage: Stage::Idle,
            since_us: 0,
            has_sent_round: false,
            before_round: 0,
            leader_commit: None,
        }
    }

    /// The replica, for read-only queries.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Skips the pages of these databases, which the entries about to be replayed drop or replace.
    /// They then take no space during the replay.
    pub fn skip(&mut self, ended: BTreeSet<DatabaseId>) {
        self.replica.skip(ended);
    }

    /// Applies a committed entry that storage has recovered. Entries come in order, from the first.
    pub fn replay(&mut self, entry: &Entry) {
        self.replica.replay(entry);
    }

    /// The next effect to perform before another entry is replayed, or before the first iteration.
    pub fn next_effect(&mut self) -> Option<Effect> {
        assert_eq!(
            self.stage,
            Stage::Idle,
            "within an iteration, effects come as steps"
        );
        self.replica.next_effect()
    }

    /// Queues an input for the next iteration.
    pub fn push(&mut self, input: Input) {
        let queue = match input {
            Input::Request { .. }
            | Input::Interrupted { .. }
            | Input::SessionClosed { .. }
            | Input::Abandoned { .. }
            | Input::ReadCancelled { .. }
            | Input::DigestRequested { .. }
            | Input::Flush => &mut self.requests,
            _ => &mut self.events,
        };
        queue.push_back(input);
    }

    /// Queues ticks ahead of all other events of the next iteration.
    ///
    /// Leases depend on that. The iteration's requests arrived before it began, so if the lease was
    /// valid at its start, their replies are correct however long the process then stalls.
    pub fn push_ticks_first(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.events.push_front(Input::Tick);
        }
    }

    /// Announces that a run on another thread has a result. The next iteration collects it with
    /// [`Step::TakeReturn`].
    pub fn push_return(&mut self) {
        self.returns += 1;
    }

    /// Reports whether other threads are still writing chunks of a large transaction or a restore.
    /// A follower applies nothing meanwhile, so that it never waits for them within a step. Run
    /// another iteration when they have caught up.
    pub fn set_writers_busy(&mut self, are_busy: bool) {
        self.replica.set_writers_busy(are_busy);
    }

    /// Whether any input is queued.
    pub fn has_inputs(&self) -> bool {
        !self.events.is_empty() || !self.requests.is_empty() || self.returns > 0
    }

    /// Reports that all writes up to `io` are durable. Returns the messages that have waited for
    /// that.
    pub fn persisted(&mut self, io: IoId) -> impl Iterator<Item = (NodeId, Message)> {
        self.persisted = io;
        self.push(Input::Persisted { io });
        let due = self.unsent.iter().take_while(|(after, ..)| *after <= io);
        let due = due.count();
        let due = self.unsent.drain(..due);
        due.map(|(_, to, message)| (to, message))
    }

    /// Passes the immediate result of the last step. Between iterations it also accepts any input
    /// that must take effect immediately, whose effects then come with the next iteration.
    pub fn answer(&mut self, input: Input) {
        self.replica.step(input);
    }

    /// The next step of the iteration, or the first of a new one after [`Step::End`]. `now_us`
    /// reads a monotonic clock.
    pub fn next(&mut self, now_us: impl Fn() -> u64) -> Step {
        loop {
            match self.replica.next_effect() {
                Some(Effect::Send {
                    to,
                    message,
                    after: Some(io),
                }) if io > self.persisted => {
                    self.unsent.push_back((io, to, message));
                    continue;
                }
                Some(effect) => return Step::Perform(effect),
                None => {}
            }
            match self.stage {
                Stage::Idle => self.begin(),
                Stage::Applying => {
                    self.replica.expand_deferred();
                    self.enter(Stage::Events, now_us());
                }
                Stage::Events => self.take_event(now_us()),
                Stage::Returns if self.returns > 0 => {
                    self.returns -= 1;
                    return Step::TakeReturn;
                }
                Stage::Returns => self.enter(Stage::Requests, now_us()),
                Stage::Requests => self.take_request(now_us()),
                Stage::Captures => {
                    self.stage = Stage::Closing;
                    return Step::Capture;
                }
                Stage::Closing if self.replica.close_iteration() => {}
                Stage::Closing => {
                    self.stage = Stage::Idle;
                    return Step::End {
                        continues: self.has_inputs() || self.replica.has_work(),
                        leader_commit: std::mem::take(&mut self.leader_commit),
                    };
                }
            }
        }
    }

    /// Stops the replica, which runs no more iterations. Returns a reply for each pending request.
    pub fn stop(&mut self) -> Vec<(RequestId, Result<Reply>)> {
        self.replica.step(Input::Stopped);
        let effects = std::iter::from_fn(|| self.replica.next_effect());
        let replies = effects.filter_map(|effect| match effect {
            Effect::Reply { request, replied } => Some((request, replied.reply)),
            _ => None,
        });
        replies.collect()
    }

    fn enter(&mut self, stage: Stage, now_us: u64) {
        self.stage = stage;
        self.since_us = now_us;
    }

    /// Whether the stage has used up its time budget.
    fn is_late(&self, now_us: u64) -> bool {
        now_us.saturating_sub(self.since_us) > STAGE_TIME_MAX_US
    }

    fn begin(&mut self) {
        let sends_round = !std::mem::take(&mut self.has_sent_round)
            && self.has_read_request()
            && self.replica.begin_round();
        if sends_round {
            self.has_sent_round = true;
            self.before_round = self.requests.len();
            self.stage = Stage::Closing;
            return;
        }
        self.replica.begin_iteration();
        self.stage = Stage::Applying;
    }

    /// Whether a queued read needs leadership to be confirmed.
    fn has_read_request(&self) -> bool {
        let mut requests = self.requests.iter();
        requests.any(|input| match input {
            Input::Request { id, .. } if self.replica.is_confirmed_by_sender(*id) => false,
            Input::Request { id, request, .. } => match request {
                Request::Sql(work)
                | Request::Write { work, .. }
                | Request::InTransaction { work, .. } => match work {
                    Work::Query { .. } => !self.replica.is_confirmed(id.session),
                    Work::Batch(batch) => {
                        batch.usage == BatchUse::Query && !self.replica.is_confirmed(id.session)
                    }
                    _ => false,
                },
                Request::Admin(Admin::Confirm) | Request::CatchUp { index: None } => true,
                _ => false,
            },
            _ => false,
        })
    }

    fn take_event(&mut self, now_us: u64) {
        let is_tick = matches!(self.events.front(), Some(Input::Tick));
        let event = if self.is_late(now_us) && !is_tick {
            None
        } else {
            self.events.pop_front()
        };
        let Some(event) = event else {
            return self.enter(Stage::Returns, now_us);
        };
        let report = match &event {
            Input::Receive { from, message } => reported_commit(message).map(|at| (*from, at)),
            _ => None,
        };
        self.replica.step(event);
        if let Some((from, commit)) = report
            && self.replica.leader_id() == Some(from)
        {
            self.leader_commit = self.leader_commit.max(Some(commit));
        }
    }

    fn take_request(&mut self, now_us: u64) {
        if self.is_late(now_us) {
            return self.end_requests(now_us);
        }
        if self.replica.resume() {
            return;
        }
        match self.before_round {
            0 => self.replica.end_round(),
            _ => self.before_round -= 1,
        }
        match self.requests.pop_front() {
            Some(request) => self.replica.step(request),
            None => self.end_requests(now_us),
        }
    }

    fn end_requests(&mut self, now_us: u64) {
        (self.replica).requests_took(now_us.saturating_sub(self.since_us));
        self.enter(Stage::Captures, now_us);
    }
}

/// The index that a follower must apply to be up to date, according to a leader's message.
fn reported_commit(message: &Message) -> Option<u64> {
    match message {
        Message::Append { commit, .. } => Some(commit.0),
        Message::Application { body, .. } => deltas::commit_of(body).map(|commit| commit.0),
        Message::Heartbeat { commit, .. } if commit.0 == 0 => Some(0),
        // Its commit index is capped at what this node has received.
        Message::Heartbeat {
            commit,
            matched_by_all,
            ..
        } => Some(commit.0.max(matched_by_all.0)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use ringlite_raft::{HardState, LogIndex, RestoredLog};
    use ringlite_types::{SessionId, SessionOptions};

    use super::*;

    fn driver() -> Driver {
        let raft = ringlite_raft::Config::new(NodeId(1), vec![NodeId(1), NodeId(2)], 1);
        let config = crate::Config::new(raft, Vec::new());
        let replica = Replica::new(config, HardState::default(), RestoredLog::default(), &[]);
        Driver::new(replica.unwrap())
    }

    fn request(serial: u64) -> Input {
        let session = SessionId(serial);
        Input::Request {
            id: RequestId { session, serial },
            options: SessionOptions::default(),
            request: Request::Sql(Work::Continue),
        }
    }

    /// Runs an iteration in which the clock advances by `step_us` each time it is read. Returns the
    /// number of replies, and whether more work remains.
    fn iterate(driver: &mut Driver, step_us: u64) -> (usize, bool) {
        let now = Cell::new(0);
        let mut replies = 0;
        loop {
            match driver.next(|| now.replace(now.get() + step_us)) {
                Step::Perform(Effect::Reply { .. }) => replies += 1,
                Step::End { continues, .. } => return (replies, continues),
                _ => {}
            }
        }
    }

    /// Writers may be waiting for a checkpoint, which depends on both of these disk events.
    #[test]
    fn disk_events_do_not_queue_with_client_requests() {
        let mut driver = driver();
        driver.push(request(1));
        driver.push(Input::ManifestSaved);
        driver.push(Input::DiskSpace(crate::DiskSpace::Reserve(0)));
        assert_eq!((driver.requests.len(), driver.events.len()), (1, 2));
    }

    #[test]
    fn slow_requests_are_spread_over_several_iterations() {
        let mut driver = driver();
        (0..10).for_each(|serial| driver.push(request(serial)));
        assert_eq!(iterate(&mut driver, 0), (10, false));
        (0..3).for_each(|serial| driver.push(request(serial)));
        // Each iteration handles one request, however long that takes.
        let iterations = [(); 3].map(|()| iterate(&mut driver, STAGE_TIME_MAX_US));
        assert_eq!(iterations, [(1, true), (1, true), (1, false)]);
        assert_eq!(iterate(&mut driver, STAGE_TIME_MAX_US), (0, false));
    }

    /// Otherwise a leader that has stalled would consider its lease valid.
    #[test]
    fn all_ticks_come_before_the_first_request() {
        let mut driver = driver();
        driver.push(request(1));
        driver.push(Input::DiskSpace(crate::DiskSpace::Reserve(0)));
        driver.push_ticks_first(25);
        assert_eq!(iterate(&mut driver, STAGE_TIME_MAX_US), (1, true));
        assert_eq!(driver.events.len(), 1);
        assert!(matches!(driver.events[0], Input::DiskSpace(_)));
    }

    #[test]
    fn a_message_is_released_as_soon_as_its_write_is_durable() {
        let mut driver = driver();
        let message = Message::TimeoutNow {
            term: ringlite_raft::Term(1),
        };
        for io in [3, 3, 5] {
            let waits = (IoId(io), NodeId(2), message.clone());
            driver.unsent.push_back(waits);
        }
        assert_eq!(driver.persisted(IoId(2)).count(), 0);
        assert_eq!(driver.persisted(IoId(4)).count(), 2);
        assert_eq!(driver.persisted(IoId(5)).count(), 1);
        assert_eq!(driver.replica().status().last, LogIndex::ZERO);
    }
}
