//! The driver, which decides the order and the time budget of a replica's inputs in each event-loop
//! iteration (*turn*).
//!
//! Whoever runs a replica does so through this, be it the runtime of a node, the simulator or a
//! test. So there is one schedule, and it is the one that is tried. The whole contract:
//!
//! 1. **Start.** Give [`Driver::replay`] the entries that the log has as committed. Before the
//!    first of them, and after each, perform what [`Driver::next_effect`] has.
//! 2. **Inputs** go to [`Driver::push`] at any time. They are taken in the next turn.
//! 3. **A turn** is what [`Driver::next`] says, one [`Step`] after the other, until [`Step::End`].
//!    Each step is done before the next one is asked for. What has an answer at once gets it by
//!    [`Driver::answer`]; every other answer is an input.
//! 4. **Another turn** follows when something was pushed, or when the last one says so. Others get
//!    their time in between: the links to other nodes and the log have what this turn has left.
//! 5. **The disk** tells [`Driver::persisted`] how far it is. The messages that have waited for
//!    that leave at once, also between two turns.
//!
//! A turn has these stages:
//!
//! | stage | takes |
//! |---|---|
//! | round | nothing; see below |
//! | applying | nothing: a slice of what earlier turns have left is applied, then expanded |
//! | news | what clock, disk and other nodes tell |
//! | returns | what has become of SQL that has left the core |
//! | requests | what clients ask. Before each of them those go on that need wait no longer |
//! | captures | what SQL on other threads has committed |
//! | closing | what follows from all this: the batch becomes an entry, and everything leaves |
//!
//! **The round.** If clients want to read, the other nodes may have to confirm that this one leads.
//! Then they are asked before anything else, and the turn ends: their answers come while SQLite
//! runs.
//!
//! News and requests get [`STAGE_TIME_MAX_US`] each, and ticks as long as they need: leases are
//! judged by them. What is left of the others is for the next turn, so that a crowd of slow
//! statements cannot hold up the heartbeats of a leader. No step is cut in two: one that takes long
//! by itself holds up everything, and the simulator shows what comes of it.

use std::collections::{BTreeSet, VecDeque};

use ringlite_raft::{Entry, IoId, Message, NodeId};

use crate::interface::{Effect, Input};
use crate::request::{Admin, BatchUse, Reply, Request, RequestId, Work};
use crate::{DatabaseId, Replica, Result, deltas};

/// For how long a turn takes news, and for how long it takes requests, in µs; one of each at least.
pub const STAGE_TIME_MAX_US: u64 = 5_000;

/// What is to be done next in a turn.
#[derive(Debug)]
pub enum Step {
    /// Do this.
    Perform(Effect),
    /// Take back one run of SQL that has left the core and was told of by [`Driver::push_return`],
    /// and give what has become of it to [`Driver::answer`].
    TakeReturn,
    /// Give what SQL has committed and no run has brought to [`Driver::answer`], as
    /// [`Input::Captured`], and then the large transactions that have begun to wait before it, as
    /// [`Input::Offered`].
    Capture,
    /// Let everything leave that was sent and written in this turn, which is over: first to the
    /// other nodes, then to the disk.
    End {
        /// Whether there is work for another turn at once.
        goes_on: bool,
        /// The commit index that the leader has reported in this turn; 0 if it sends this node no
        /// log.
        heard_leader: Option<u64>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Between two turns.
    Resting,
    Applying,
    News,
    Returns,
    Requests,
    Captures,
    Closing,
}

/// A replica with what it has not been told yet, and with what may not leave yet.
pub struct Driver {
    replica: Replica,
    /// Of clock, disk and other nodes. It comes first: an election is due where it has to wait, and
    /// writers wait for the disk.
    news: VecDeque<Input>,
    /// Of clients, whose statements take time. A stop comes behind what was asked before it.
    requests: VecDeque<Input>,
    /// How many runs have something to tell that have left the core.
    returns: usize,
    /// Messages that may not leave before the disk has what they tell of, oldest first.
    unsent: VecDeque<(IoId, NodeId, Message)>,
    persisted: IoId,
    stage: Stage,
    /// When the stage began.
    since_us: u64,
    /// The last turn has asked the others whether this node leads, and done nothing else.
    has_sent_round: bool,
    /// How many of the requests had come by then.
    before_round: usize,
    heard_leader: Option<u64>,
}

impl Driver {
    /// Drives a replica that has just been made.
    pub fn new(replica: Replica) -> Self {
        Self {
            replica,
            news: VecDeque::new(),
            requests: VecDeque::new(),
            returns: 0,
            unsent: VecDeque::new(),
            persisted: IoId(0),
            stage: Stage::Resting,
            since_us: 0,
            has_sent_round: false,
            before_round: 0,
            heard_leader: None,
        }
    }

    /// The replica, to be asked where it stands.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The entries that are about to be replayed end these databases: their pages need no room on
    /// the way.
    pub fn skip(&mut self, ended: BTreeSet<DatabaseId>) {
        self.replica.skip(ended);
    }

    /// Applies a committed entry that storage has recovered; in order, from the log's first.
    pub fn replay(&mut self, entry: &Entry) {
        self.replica.replay(entry);
    }

    /// What is to be done before the next entry is replayed, and before the first turn.
    pub fn next_effect(&mut self) -> Option<Effect> {
        assert_eq!(self.stage, Stage::Resting, "a turn has steps");
        self.replica.next_effect()
    }

    /// Takes an input, for the next turn.
    pub fn push(&mut self, input: Input) {
        let queue = match input {
            Input::Asked { .. }
            | Input::Interrupted { .. }
            | Input::SessionClosed { .. }
            | Input::RightsRevoked { .. }
            | Input::Unheard { .. }
            | Input::DigestAsked { .. }
            | Input::Flush => &mut self.requests,
            _ => &mut self.news,
        };
        queue.push_back(input);
    }

    /// Ticks have passed, which come before all other news of the next turn.
    ///
    /// Leases need that. The requests of the turn have arrived before, so that an answer whose turn
    /// began with a valid lease is right, however long the process stands still before it leaves.
    pub fn push_ticks_first(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.news.push_front(Input::Tick);
        }
    }

    /// A run that has left the core has something to tell: the next turn takes it by
    /// [`Step::TakeReturn`].
    pub fn push_return(&mut self) {
        self.returns += 1;
    }

    /// Other threads are writing pieces of a large transaction or a restore, or have caught up. A
    /// follower applies nothing in between, so that it never has to wait for them within a step.
    /// Another turn has to follow when they have caught up.
    pub fn set_writers_busy(&mut self, are_busy: bool) {
        self.replica.set_writers_busy(are_busy);
    }

    /// Whether something waits for a turn.
    pub fn has_inputs(&self) -> bool {
        !self.news.is_empty() || !self.requests.is_empty() || self.returns > 0
    }

    /// The disk has everything up to `io`. Returns the messages that have waited for that.
    pub fn persisted(&mut self, io: IoId) -> impl Iterator<Item = (NodeId, Message)> {
        self.persisted = io;
        self.push(Input::Persisted { io });
        let due = self.unsent.iter().take_while(|(after, ..)| *after <= io);
        let due = due.count();
        let due = self.unsent.drain(..due);
        due.map(|(_, to, message)| (to, message))
    }

    /// What the last step has come to, if that is known at once. Between two turns it also takes
    /// any input that must count at once; what follows from it comes with the next turn.
    pub fn answer(&mut self, input: Input) {
        self.replica.step(input);
    }

    /// The next step of the turn; the first one of another turn after [`Step::End`]. `now_us` reads
    /// a clock that never goes back.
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
                Stage::Resting => self.begin(),
                Stage::Applying => {
                    self.replica.expand_left();
                    self.enter(Stage::News, now_us());
                }
                Stage::News => self.take_news(now_us()),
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
                Stage::Closing if self.replica.close_turn() => {}
                Stage::Closing => {
                    self.stage = Stage::Resting;
                    return Step::End {
                        goes_on: self.has_inputs() || self.replica.has_work(),
                        heard_leader: std::mem::take(&mut self.heard_leader),
                    };
                }
            }
        }
    }

    /// The node ends, and takes no more turns. Returns an answer for each request that has none.
    pub fn stop(&mut self) -> Vec<(RequestId, Result<Reply>)> {
        self.replica.step(Input::Stopped);
        let effects = std::iter::from_fn(|| self.replica.next_effect());
        let replies = effects.filter_map(|effect| match effect {
            Effect::Reply { request, reply, .. } => Some((request, reply)),
            _ => None,
        });
        replies.collect()
    }

    fn enter(&mut self, stage: Stage, now_us: u64) {
        self.stage = stage;
        self.since_us = now_us;
    }

    /// Whether the stage has taken as long as it may.
    fn is_late(&self, now_us: u64) -> bool {
        now_us.saturating_sub(self.since_us) > STAGE_TIME_MAX_US
    }

    fn begin(&mut self) {
        let sends_round = !std::mem::take(&mut self.has_sent_round)
            && self.is_read_asked()
            && self.replica.begin_round();
        if sends_round {
            self.has_sent_round = true;
            self.before_round = self.requests.len();
            self.stage = Stage::Closing;
            return;
        }
        self.replica.apply_left();
        self.stage = Stage::Applying;
    }

    /// Whether a client wants to read, for which leadership has to be confirmed.
    fn is_read_asked(&self) -> bool {
        let mut requests = self.requests.iter();
        requests.any(|input| match input {
            Input::Asked { id, request, .. } => match request {
                Request::Sql(work) | Request::Write { work, .. } => match work {
                    Work::Query { .. } => !self.replica.is_confirmed(id.session),
                    Work::Batch(batch) => batch.usage == BatchUse::Query,
                    _ => false,
                },
                Request::Admin(Admin::Confirm) | Request::CatchUp { index: None } => true,
                _ => false,
            },
            _ => false,
        })
    }

    fn take_news(&mut self, now_us: u64) {
        let is_tick = matches!(self.news.front(), Some(Input::Tick));
        let news = match self.is_late(now_us) && !is_tick {
            true => None,
            false => self.news.pop_front(),
        };
        let Some(news) = news else {
            return self.enter(Stage::Returns, now_us);
        };
        let report = match &news {
            Input::Receive { from, message } => reported_commit(message).map(|at| (*from, at)),
            _ => None,
        };
        self.replica.step(news);
        if let Some((from, commit)) = report
            && self.replica.leader_id() == Some(from)
        {
            self.heard_leader = self.heard_leader.max(Some(commit));
        }
    }

    fn take_request(&mut self, now_us: u64) {
        if self.is_late(now_us) {
            return self.enter(Stage::Captures, now_us);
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
            None => self.enter(Stage::Captures, now_us),
        }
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
    use super::*;
    use crate::request::{SessionId, SessionOptions};
    use ringlite_raft::{HardState, LogIndex, RestoredLog};
    use std::cell::Cell;

    fn driver() -> Driver {
        let raft = ringlite_raft::Config::new(NodeId(1), vec![NodeId(1), NodeId(2)], 1);
        let config = crate::Config::new(raft, Vec::new());
        let replica = Replica::new(config, HardState::default(), RestoredLog::default(), &[]);
        Driver::new(replica.unwrap())
    }

    fn asked(serial: u64) -> Input {
        let session = SessionId(serial);
        Input::Asked {
            id: RequestId { session, serial },
            options: SessionOptions::default(),
            request: Request::Sql(Work::Continue),
        }
    }

    /// Runs a turn in which each look at the clock finds that so much time has passed. Returns how
    /// many replies there were, and whether it goes on.
    fn turn(driver: &mut Driver, look_us: u64) -> (usize, bool) {
        let now = Cell::new(0);
        let mut replies = 0;
        loop {
            match driver.next(|| now.replace(now.get() + look_us)) {
                Step::Perform(Effect::Reply { .. }) => replies += 1,
                Step::End { goes_on, .. } => return (replies, goes_on),
                _ => {}
            }
        }
    }

    /// Writers are parked until a WAL is begun anew, which is when the disk has done both.
    #[test]
    fn what_the_disk_has_done_does_not_wait_behind_clients() {
        let mut driver = driver();
        driver.push(asked(1));
        driver.push(Input::ManifestSaved);
        driver.push(Input::DiskSpace(crate::DiskSpace::Reserve(0)));
        assert_eq!((driver.requests.len(), driver.news.len()), (1, 2));
    }

    #[test]
    fn a_crowd_that_takes_long_is_taken_in_several_turns() {
        let mut driver = driver();
        (0..10).for_each(|serial| driver.push(asked(serial)));
        assert_eq!(turn(&mut driver, 0), (10, false));
        (0..3).for_each(|serial| driver.push(asked(serial)));
        // One in each turn, however long it takes.
        let turns = [(); 3].map(|()| turn(&mut driver, STAGE_TIME_MAX_US));
        assert_eq!(turns, [(1, true), (1, true), (1, false)]);
        assert_eq!(turn(&mut driver, STAGE_TIME_MAX_US), (0, false));
    }

    /// A leader that has stood still would else take its lease for valid.
    #[test]
    fn all_ticks_come_before_the_first_request() {
        let mut driver = driver();
        driver.push(asked(1));
        driver.push(Input::DiskSpace(crate::DiskSpace::Reserve(0)));
        driver.push_ticks_first(25);
        assert_eq!(turn(&mut driver, STAGE_TIME_MAX_US), (1, true));
        assert_eq!(driver.news.len(), 1);
        assert!(matches!(driver.news[0], Input::DiskSpace(_)));
    }

    #[test]
    fn a_message_waits_for_the_disk_and_leaves_at_once() {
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
