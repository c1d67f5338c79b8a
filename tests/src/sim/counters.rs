//! Clients that increment counters with tagged writes, and retry as the session layer does.
//!
//! No statement is idempotent, and each increment has a row of its own, so the final value of a row
//! is the number of times that its increment was applied. Attempts can be delayed beyond their
//! retries, as in a socket buffer.

mod writes;

use std::collections::BTreeMap;

use ringlite::{Error, Result, Value};
use ringlite_raft::FormatLevel;
use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{
    Attempt, PendingWrite, Reply, RequestId, SessionId, SessionOptions, Work, WriteIds,
};
use writes::{DATABASES, SCHEMA, Shape, Write};

use super::cluster::Cluster;
use super::operation::{query, rows_of, text};
use super::random::Random;
use super::settings::{Mode, Settings};
use super::tally::Kind;

/// The sessions of these clients.
pub(super) const SESSIONS: std::ops::Range<u64> = 1 << 31..1 << 32;

const CLIENTS: usize = 3;
const OPEN: u64 = 1;
const PRELUDE: u64 = 2;
const TAGGED: u64 = 3;

pub(super) struct Counters {
    random: Random,
    clients: Vec<Client>,
    /// Inputs on their way to a node, with their time of arrival.
    in_flight: Vec<(u64, usize, Input)>,
    sessions: u64,
    writes: i64,
    /// The last write with an idempotency key, which other clients send too.
    keyed: Option<Write>,
    /// The value that each counter must have. Any other must not exceed 1.
    expected: BTreeMap<i64, i64>,
}

struct Client {
    /// The node whose process it runs in.
    home: usize,
    ids: WriteIds,
    call: Option<Call>,
}

/// A write from its first attempt to its final response.
struct Call {
    write: Write,
    pending: PendingWrite,
    /// Whether its node knew at the start of a committed entry from which the log records ids.
    is_recorded: bool,
    is_in_doubt: bool,
    deadline: u64,
    connection: Option<Connection>,
    /// When it gives up on the connection, or opens the next one.
    acts_at: u64,
}

#[derive(Clone, Copy)]
struct Connection {
    node: usize,
    session: SessionId,
    /// When the last thing arrives that was sent on it.
    arrives_at: u64,
    has_sent_tag: bool,
}

impl Counters {
    pub(super) fn new(seed: u64, settings: &Settings) -> Self {
        // Independent of the cluster's generator, so that it does not shift the other draws.
        let mut random = Random::new(!seed);
        let is_on = settings.mode == Mode::Recoverable
            && settings.scheme.is_none()
            && random.per_mille(600);
        let clients = (0..CLIENTS * usize::from(is_on)).map(|_| Client {
            home: random.below(settings.size as u64) as usize,
            ids: WriteIds::new(random.number()),
            call: None,
        });
        Self {
            clients: clients.collect(),
            random,
            in_flight: Vec::new(),
            sessions: SESSIONS.start,
            writes: 0,
            keyed: None,
            expected: BTreeMap::new(),
        }
    }

    fn send(&mut self, connection: &mut Connection, now: u64, input: Input) {
        connection.arrives_at = connection.arrives_at.max(now);
        (self.in_flight).push((connection.arrives_at, connection.node, input));
    }

    fn ask(&mut self, connection: &mut Connection, now: u64, serial: u64, request: Request) {
        let session = connection.session;
        let asked = Input::Request {
            id: RequestId { session, serial },
            options: SessionOptions::HANDLE,
            request,
        };
        self.send(connection, now, asked);
    }

    fn disconnect(&mut self, call: &mut Call, now: u64) {
        if let Some(mut connection) = call.connection.take() {
            let session = connection.session;
            let late = now + self.random.one_of(&[0, 0, 0, 10, 100]);
            self.send(&mut connection, late, Input::SessionClosed { session });
        }
        call.acts_at = now + self.random.between(1, 15);
    }

    fn expect(&mut self, write: &Write, value: i64) {
        self.expected.extend(write.counters().map(|at| (at, value)));
    }
}

impl Cluster {
    pub(super) fn create_counters(&mut self) {
        for name in &DATABASES[..DATABASES.len().min(self.counters.clients.len())] {
            self.ask_until_answered(name, &Request::Sql(Work::Execute(text(SCHEMA))));
        }
    }

    /// One unit of time for these clients.
    pub(super) fn step_counters(&mut self) {
        let now = self.now;
        for client in 0..self.counters.clients.len() {
            let call = self.counters.clients[client].call.take();
            let call = call.or_else(|| self.begin_call(client));
            let call = call.and_then(|call| self.continue_call(client, call));
            self.counters.clients[client].call = call;
        }
        let arrived = (self.counters.in_flight).extract_if(.., |(due, ..)| *due <= now);
        for (_, node, input) in arrived {
            if let Some(process) = &mut self.nodes[node].process {
                if let Input::Request { id, .. } = &input {
                    process.pending.insert(*id);
                }
                process.inbox.push_back(input);
            }
        }
    }

    /// The process of a node has ended, and with it the calls and connections that it had.
    pub(super) fn counters_lose(&mut self, node: usize) {
        let counters = &mut self.counters;
        counters.in_flight.retain(|(_, to, _)| *to != node);
        for client in &mut counters.clients {
            let Some(call) = &mut client.call else {
                continue;
            };
            if client.home == node {
                call.deadline = 0;
            } else if call.connection.is_some_and(|at| at.node == node) {
                call.acts_at = 0;
            }
        }
    }

    fn begin_call(&mut self, client: usize) -> Option<Call> {
        let (deadline, counters) = (self.now + self.patience() / 2, &mut self.counters);
        if !self.is_stormy || !counters.random.per_mille(300) {
            return None;
        }
        let Client { home, ids, .. } = &mut counters.clients[client];
        if self.nodes[*home].process.is_none() || counters.random.per_mille(100) {
            *home = counters.random.below(self.nodes.len() as u64) as usize;
            *ids = WriteIds::new(counters.random.number());
        }
        let replica = self.nodes[*home].process.as_ref()?.replica();
        let duplicate = counters.keyed.filter(|_| counters.random.per_mille(250));
        counters.writes += 1;
        let leads = replica.serves_at().1;
        let write =
            duplicate.unwrap_or_else(|| Write::drawn(counters.writes, leads, &mut counters.random));
        if write.key().is_some() {
            counters.keyed = Some(write);
        }
        Some(Call {
            write,
            pending: (write.key()).map_or_else(|| ids.begin(), |key| ids.begin_with_key(key)),
            is_recorded: replica.format_level() >= FormatLevel::WRITE_IDS
                && replica.consensus().configuration_index <= replica.consensus().commit,
            is_in_doubt: false,
            deadline,
            connection: None,
            acts_at: self.now,
        })
    }

    fn continue_call(&mut self, client: usize, mut call: Call) -> Option<Call> {
        let now = self.now;
        if call.deadline <= now {
            self.counters.disconnect(&mut call, now);
            return None;
        }
        match call.connection {
            _ if now < call.acts_at => {}
            Some(connection) => {
                call.is_in_doubt |= connection.has_sent_tag;
                self.counters.disconnect(&mut call, now);
            }
            None => self.connect(client, &mut call),
        }
        Some(call)
    }

    fn connect(&mut self, client: usize, call: &mut Call) {
        let (now, leader) = (self.now, self.leader());
        let counters = &mut self.counters;
        let random = &mut counters.random;
        let any = random.below(self.nodes.len() as u64) as usize;
        let node = if call.write.shape == Shape::Closure && !call.is_in_doubt {
            counters.clients[client].home
        } else {
            leader.filter(|_| random.per_mille(850)).unwrap_or(any)
        };
        call.acts_at = now + random.one_of(&[5, 40, 150]);
        counters.sessions += 1;
        let mut connection = Connection {
            node,
            session: SessionId(counters.sessions),
            arrives_at: now,
            has_sent_tag: false,
        };
        let prelude = call.write.prelude(call.is_in_doubt);
        if prelude.is_none() && call.write.shape != Shape::Closure {
            // As over HTTP, where a late request opens its own session.
            connection.arrives_at += random.one_of(&[0, 0, 0, 0, 0, 2, 60, 250]);
        }
        let open = Request::Open {
            database: DATABASES[0].into(),
            create: false,
        };
        counters.ask(&mut connection, now, OPEN, open);
        match prelude {
            Some(sql) => {
                let prelude = Request::Sql(Work::Execute(text(sql)));
                counters.ask(&mut connection, now, PRELUDE, prelude);
                call.connection = Some(connection);
            }
            None => self.send_attempt(client, call, connection, now),
        }
    }

    fn send_attempt(&mut self, client: usize, call: &mut Call, mut to: Connection, due: u64) {
        let Client { home, ids, .. } = &self.counters.clients[client];
        let Some(process) = &mut self.nodes[*home].process else {
            call.connection = Some(to);
            return;
        };
        ids.publish(process.replica().log_position());
        let attempt = match call.is_in_doubt {
            false => Attempt::First,
            true if call.write.is_transaction() => Attempt::ResumeOnly,
            true => Attempt::Retry,
        };
        let (work, tag) = (call.write.work(), call.pending.tag(attempt));
        let request = match (call.write.shape, attempt) {
            (Shape::Closure, Attempt::First) => {
                let id = RequestId {
                    session: to.session,
                    serial: TAGGED,
                };
                // A caller does not give up on its own thread.
                call.acts_at = u64::MAX;
                process.program.lend_tagged(id, call.write.sql(), tag)
            }
            _ => Request::Write { work, tag },
        };
        self.tally
            .add(Kind::WriteRetried, u64::from(call.is_in_doubt));
        to.has_sent_tag = true;
        self.counters.ask(&mut to, due, TAGGED, request);
        call.connection = Some(to);
    }

    pub(super) fn counter_answered(&mut self, id: RequestId, reply: Result<Reply>) {
        let connection_of = |client: &Client| client.call.as_ref()?.connection;
        let mut connections = self.counters.clients.iter().map(connection_of).enumerate();
        let found = connections.find(|(_, at)| at.is_some_and(|at| at.session == id.session));
        let Some((client, Some(connection))) = found.filter(|_| id.serial != OPEN) else {
            return;
        };
        let mut call = self.counters.clients[client].call.take().expect("a call");
        if id.serial == PRELUDE && reply.is_ok() && call.deadline > self.now {
            let due = self.now + self.counters.random.one_of(&[0, 0, 0, 2, 60]);
            self.send_attempt(client, &mut call, connection, due);
        } else {
            self.counters.disconnect(&mut call, self.now);
            if id.serial == TAGGED && self.is_final(&mut call, reply) {
                return call.pending.finish();
            }
        }
        self.counters.clients[client].call = Some(call);
    }

    /// Checks the response to an attempt. Returns whether the call ends with it.
    fn is_final(&mut self, call: &mut Call, reply: Result<Reply>) -> bool {
        let write = call.write;
        match reply {
            Err(Error::OutcomeUnknown | Error::Stopped) => {
                call.is_in_doubt = true;
                return false;
            }
            Err(
                Error::NotLeader { .. }
                | Error::Busy { .. }
                | Error::NoDatabaseOpened
                | Error::Removed,
            ) if call.is_in_doubt || !write.is_transaction() => return false,
            Ok(Reply::NotCommitted)
            | Err(Error::NotLeader { .. } | Error::NoDatabaseOpened | Error::Removed) => {
                self.counters.expect(&write, 0);
            }
            Ok(Reply::Expired) => assert!(
                !call.is_recorded || write.shape == Shape::ChangesSession,
                "{write:?} has an unknown outcome although the cluster records it"
            ),
            reply => {
                if write.is_acknowledged_by(&reply) {
                    self.counters.expect(&write, 1);
                    self.tally.count(Kind::Incremented);
                }
            }
        }
        true
    }

    /// Each acknowledged increment counts exactly once, and no other more than once.
    pub(super) fn check_counters(&mut self) {
        if self.counters.clients.is_empty() {
            return;
        }
        self.settle("the increments", |cluster| {
            let counters = &cluster.counters;
            counters.in_flight.is_empty() && counters.clients.iter().all(|at| at.call.is_none())
        });
        let mut expected = self.counters.expected.clone();
        for name in DATABASES {
            let all = self.ask_until_answered(name, &query("SELECT id, n FROM counter"));
            for row in rows_of(all).rows {
                let [Value::Integer(id), Value::Integer(value)] = row[..] else {
                    panic!("a counter was expected: {row:?}");
                };
                let wanted = expected.remove(&id).unwrap_or(1);
                assert_eq!(value, wanted, "increment {id} was applied {value} times");
            }
        }
        expected.retain(|_, value| *value > 0);
        assert!(expected.is_empty(), "increments are lost: {expected:?}");
    }
}
