//! A caller that drives the real client machine over a simulated link.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use ringlite::internals::machine::{
    Action, Call, ClientMachine, Delivery, Destination, Dispatch, Failure, Retry,
    TransactionStatus, WriteId,
};
use ringlite::{Error, Result};
use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{
    LogPosition, Reply, RequestId, SessionId, SessionOptions, TransactionState, WriteIds,
};

use super::link::{Link, Pipe, Surroundings, duration_of, units_of};
use super::program::{self, DATABASE, Statement};
use crate::sim::invariants::atomic_transactions::{Round, Seen};
use crate::sim::random::Random;
use crate::sim::tally::{Kind, Tally};

const OPTIONS: SessionOptions = SessionOptions {
    repeats_reads: true,
    ..SessionOptions::HANDLE
};
/// How long a call waits for a leader, and for a silent one, in units of time.
const TIMEOUT_UNITS: u64 = 400;

/// What callers share, and what they see of the cluster in one unit of time.
pub(super) struct World {
    pub(super) random: Random,
    pub(super) tally: Tally,
    pub(super) now: u64,
    /// The leader, and the position of its log.
    pub(super) leader: Option<(usize, LogPosition)>,
    pub(super) idle_timeout_units: u64,
    pub(super) sessions: u64,
    pub(super) ids: i64,
    pub(super) rounds: Vec<Round>,
    /// The links that their callers have left.
    pub(super) closing: Vec<Link>,
}

/// A call whose future exists.
struct Future {
    call: Call,
    statement: Statement,
    state: State,
    /// Its last request.
    request: Option<RequestId>,
}

enum State {
    /// Until this time, or until the machine wakes it.
    Sleeping(u64),
    InFlight {
        to: Destination,
        since: u64,
    },
    /// It has not been polled since its request ended.
    Delivered(Destination, Delivery),
}

pub(super) struct Caller {
    number: usize,
    machine: ClientMachine,
    start: Instant,
    write_ids: WriteIds,
    pub(super) link: Option<Link>,
    pub(super) replies: Pipe<(RequestId, Result<Reply>, TransactionState)>,
    futures: BTreeMap<u64, Future>,
    /// The statements of its round that it has yet to issue.
    statements: VecDeque<Statement>,
    round: usize,
    /// Whether it issues a statement without waiting for the earlier ones.
    pipelines: bool,
    issues_at: u64,
}

impl Caller {
    pub(super) fn new(number: usize, random: &mut Random) -> Self {
        Self {
            number,
            machine: ClientMachine::default(),
            start: Instant::now(),
            write_ids: WriteIds::new(random.number()),
            link: None,
            replies: Pipe::default(),
            futures: BTreeMap::new(),
            statements: VecDeque::new(),
            round: 0,
            pipelines: false,
            issues_at: 0,
        }
    }

    /// One unit of time.
    pub(super) fn step(&mut self, world: &mut World) {
        while let Some((request, reply, transaction)) = self.replies.receive(world.now) {
            let delivery = Delivery::of_reply(reply, Some(transaction), None);
            self.deliver(request, delivery, world);
        }
        let is_silent = |future: &Future| match future.state {
            State::InFlight { since, .. } => since + TIMEOUT_UNITS < world.now,
            _ => false,
        };
        if self.futures.values().any(is_silent) {
            self.break_link(world);
        }
        for number in Vec::from_iter(self.futures.keys().copied()) {
            match world.random.below(200) {
                0 => self.drop_future(number, world),
                1..50 => {}
                _ => self.poll(number, world),
            }
        }
        while self.issues_at <= world.now && (self.pipelines || self.futures.is_empty()) {
            let Some(statement) = self.next_statement(world) else {
                break;
            };
            self.issue(statement, world);
        }
    }

    fn next_statement(&mut self, world: &mut World) -> Option<Statement> {
        if self.statements.is_empty() && self.futures.is_empty() {
            if self.machine.transaction() != TransactionStatus::None {
                return Some(Statement::Rollback);
            }
            self.statements = program::draw(&mut world.random, &mut world.ids);
            self.pipelines = world.random.per_mille(600);
            self.round = world.rounds.len();
            let is_transaction = matches!(self.statements[0], Statement::Begin(_));
            world.rounds.push(Round {
                caller: self.number,
                writes: BTreeMap::new(),
                commit: is_transaction.then_some(Seen::Failure),
            });
        }
        self.statements.pop_front()
    }

    fn issue(&mut self, statement: Statement, world: &mut World) {
        let retry = Retry::new(duration_of(TIMEOUT_UNITS), WriteId::Automatic);
        let mut call = Call::new(&statement.work(), true).with_retry(retry);
        self.machine.issue(&mut call);
        self.note(statement, Seen::Nothing, world);
        let (number, state) = (call.number(), State::Sleeping(0));
        let future = Future {
            call,
            statement,
            state,
            request: None,
        };
        self.futures.insert(number, future);
        self.poll(number, world);
        self.issues_at = world.now
            + if world.random.per_mille(20) {
                world.idle_timeout_units + 10
            } else {
                world.random.one_of(&[0, 0, 1, 1, 3, 8])
            };
    }

    fn note(&self, statement: Statement, seen: Seen, world: &mut World) {
        let round = &mut world.rounds[self.round];
        match statement {
            Statement::Write(id) | Statement::SlowWrite(id) => drop(round.writes.insert(id, seen)),
            Statement::Commit => round.commit = Some(seen),
            _ => {}
        }
    }

    /// Performs the machine's actions for a call, until it has to wait.
    fn poll(&mut self, number: u64, world: &mut World) {
        let mut future = self.futures.remove(&number).expect("a future");
        loop {
            match std::mem::replace(&mut future.state, State::Sleeping(0)) {
                State::Delivered(to, delivery) => {
                    self.machine.delivered(&mut future.call, to, delivery);
                }
                State::Sleeping(until) if until <= world.now => {}
                state => break future.state = state,
            }
            let mut surroundings = Surroundings {
                session: self.link.as_ref().map(Link::destination),
                start: self.start,
                now: world.now,
            };
            match self.machine.next(&mut future.call, &mut surroundings) {
                Action::Send(dispatch) => future.state = self.send(&mut future, &dispatch, world),
                Action::Connect => {
                    let connected = self.connect(world).ok_or(Failure::NotExecuted);
                    self.machine.connected(&mut future.call, connected);
                }
                Action::Pause(time) | Action::Wait(time) => {
                    future.state = State::Sleeping(world.now + units_of(time));
                }
                Action::Return(result) => {
                    return self.take_result(future.statement, &result, world);
                }
            }
        }
        self.futures.insert(number, future);
        self.wake();
    }

    fn wake(&mut self) {
        for number in self.machine.take_woken() {
            if let Some(State::Sleeping(until)) =
                self.futures.get_mut(&number).map(|it| &mut it.state)
            {
                *until = 0;
            }
        }
    }

    /// After an error it issues no more of its transaction, since that may be over.
    fn take_result(&mut self, statement: Statement, result: &Result<Reply>, world: &mut World) {
        let seen = match result {
            Ok(_) => Seen::Success,
            Err(Error::OutcomeUnknown) => Seen::Nothing,
            Err(_) => Seen::Failure,
        };
        self.note(statement, seen, world);
        if result.is_err() {
            self.statements.clear();
        }
        let is_committed = statement == Statement::Commit && result.is_ok();
        (world.tally).add(Kind::SessionCommitted, is_committed.into());
        let is_rejected = result
            .as_ref()
            .is_err_and(|it| *it == Error::rolled_back_earlier());
        (world.tally).add(Kind::RestRejected, is_rejected.into());
        self.wake();
    }

    fn connect(&mut self, world: &mut World) -> Option<()> {
        let (node, position) = world.leader?;
        self.write_ids.publish(position);
        world.sessions += 1;
        let link = self.link.insert(Link::new(node, SessionId(world.sessions)));
        let open = Input::Request {
            id: link.new_request(),
            options: OPTIONS,
            request: Request::Open {
                database: DATABASE.to_owned(),
                create: false,
            },
        };
        link.to_leader.send(open, world.now, &mut world.random);
        Some(())
    }

    fn send(&mut self, future: &mut Future, dispatch: &Dispatch, world: &mut World) -> State {
        let to = dispatch.to;
        let Some(link) = self.link.as_mut().filter(|link| link.destination() == to) else {
            return State::Delivered(to, Delivery::Unsent);
        };
        let work = (dispatch.instead.clone()).unwrap_or_else(|| future.statement.work());
        let tag = future.call.tag(dispatch, Some(&self.write_ids));
        let request = link.new_request();
        let input = Input::Request {
            id: request,
            options: OPTIONS,
            request: Request::run(work, tag, dispatch.is_marked),
        };
        link.to_leader.send(input, world.now, &mut world.random);
        self.machine.sent(&future.call, to);
        future.request = Some(request);
        let since = world.now;
        State::InFlight { to, since }
    }

    fn deliver(&mut self, id: RequestId, delivery: Delivery, world: &mut World) {
        let is_current = self
            .link
            .as_ref()
            .is_some_and(|it| it.session == id.session);
        if is_current && !matches!(delivery, Delivery::Replied { .. }) {
            self.close_link(world);
        }
        for future in self.futures.values_mut() {
            if let State::InFlight { to, .. } = future.state
                && future.request == Some(id)
            {
                future.state = State::Delivered(to, delivery);
                return;
            }
        }
    }

    /// Drops a future, as a timeout does. A dropped BEGIN is the end of its transaction.
    fn drop_future(&mut self, number: u64, world: &mut World) {
        let mut future = self.futures.remove(&number).expect("a future");
        if let State::InFlight { to, .. } | State::Delivered(to, _) = future.state
            && let Some(link) = self.link.as_mut().filter(|link| link.destination() == to)
            && let Some(request) = future.request
        {
            let input = match future.statement {
                Statement::Read => Input::ReadCancelled { request },
                _ => Input::Abandoned { request },
            };
            link.to_leader.send(input, world.now, &mut world.random);
        }
        if matches!(future.statement, Statement::Begin(_)) {
            self.statements.clear();
        }
        self.machine.abandon(&mut future.call);
        world.tally.count(Kind::CallDropped);
        self.wake();
    }

    pub(super) fn interrupt(&mut self, world: &mut World) {
        self.machine.interrupt();
        if let Some(link) = &mut self.link {
            let session = link.session;
            (link.to_leader).send(Input::Interrupted { session }, world.now, &mut world.random);
        }
    }

    /// The requests in flight get no replies.
    pub(super) fn break_link(&mut self, world: &mut World) {
        if let Some(link) = &mut self.link {
            link.lose_tail(&mut world.random);
            world.tally.count(Kind::SessionLinkBroken);
        }
        self.close_link(world);
        for future in self.futures.values_mut() {
            if let State::InFlight { to, .. } = future.state {
                future.state = State::Delivered(to, Delivery::Lost);
            }
        }
    }

    fn close_link(&mut self, world: &mut World) {
        if let Some(mut link) = self.link.take() {
            let session = link.session;
            (link.to_leader).send(
                Input::SessionClosed { session },
                world.now,
                &mut world.random,
            );
            world.closing.push(link);
        }
    }
}
