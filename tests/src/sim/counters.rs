//! Clients that increment counters with tagged writes, and retry as the session layer does.
//!
//! No statement is idempotent, and each increment has a row of its own, so the final value of a row
//! is the number of times that its increment was applied. Attempts can be delayed beyond their
//! retries, as in a socket buffer. Some clients share one session for their procedures and atomic
//! batches, like the clones of a handle.

mod one_trip;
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
/// In some seeds, this many further clients send only procedures and atomic batches.
const HANDLE_CLIENTS: usize = 3;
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
    /// The outputs that callers have received, by the id of the row that must store them.
    outputs: BTreeMap<i64, Vec<u8>>,
    /// The session of the procedures and atomic batches, with its last request.
    shared: Option<Connection>,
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
    /// The same for an entry that enables procedures and atomic batches.
    has_procedures: bool,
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
    /// The serial of the tagged request.
    serial: u64,
    has_sent_tag: bool,
}

impl Counters {
    pub(super) fn new(seed: u64, settings: &Settings) -> Self {
        // Independent of the cluster's generator, so that it does not shift the other draws.
        let mut random = Random::new(!seed);
        let is_on = settings.mode == Mode::Recoverable
            && settings.scheme.is_none()
            && random.per_mille(600);
        let has_handle =
            settings.first_format_level_max >= FormatLevel::PROCEDURES || random.per_mille(600);
        let count = CLIENTS + HANDLE_CLIENTS * usize::from(has_handle);
        let clients = (0..count * usize::from(is_on)).map(|_| Client {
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
            outputs: BTreeMap::new(),
            shared: None,
        }
    }

    fn send(&mut self, connection: &mut Connection, now: u64, input: Input) {
        connection.arrives_at = connection.arrives_at.max(now);
        if let Some(shared) = (self.shared.as_mut()).filter(|it| it.session == connection.session) {
            shared.arrives_at = shared.arrives_at.max(connection.arrives_at);
            connection.arrives_at = shared.arrives_at;
        }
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
        if let Some(connection) = call.connection.take() {
            self.close(connection, now);
        }
        call.acts_at = now + self.random.between(1, 15);
    }

    /// Closes a session. The other calls in it get no response.
    fn close(&mut self, mut connection: Connection, now: u64) {
        let session = connection.session;
        let late = now + self.random.one_of(&[0, 0, 0, 10, 100]);
        self.send(&mut connection, late, Input::SessionClosed { session });
        self.shared.take_if(|shared| shared.session == session);
        for call in self.clients.iter_mut().filter_map(|it| it.call.as_mut()) {
            if call
                .connection
                .take_if(|it| it.session == session)
                .is_some()
            {
                (call.is_in_doubt, call.acts_at) = (true, now + self.random.between(1, 15));
            }
        }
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
        if !self.is_stormy
            && self.counters.clients.iter().all(|it| it.call.is_none())
            && let Some(shared) = self.counters.shared
        {
            self.counters.close(shared, now);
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
        counters.shared.take_if(|shared| shared.node == node);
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
        // A rejection takes no commit, so these calls would otherwise outnumber all others.
        let is_futile = client >= CLIENTS && replica.format_level() < FormatLevel::PROCEDURES;
        if is_futile && !counters.random.per_mille(20) {
            return None;
        }
        let duplicate = counters.keyed.filter(|_| counters.random.per_mille(250));
        counters.writes += 1;
        let leads = replica.serves_at().1;
        let write = if client >= CLIENTS {
            Write::drawn_one_trip(counters.writes, &mut counters.random)
        } else {
            duplicate.unwrap_or_else(|| Write::drawn(counters.writes, leads, &mut counters.random))
        };
        let has_committed = |level| {
            let consensus = replica.consensus();
            replica.format_level() >= level && consensus.configuration_index <= consensus.commit
        };
        if write.key().is_some() {
            counters.keyed = Some(write);
        }
        Some(Call {
            write,
            pending: (write.key()).map_or_else(|| ids.begin(), |key| ids.begin_with_key(key)),
            is_recorded: has_committed(FormatLevel::WRITE_IDS),
            has_procedures: has_committed(FormatLevel::PROCEDURES),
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
        // A timeout ends all calls in a shared session, so it is rarely short there.
        let is_patient = call.write.is_one_trip() && random.per_mille(600);
        call.acts_at = now
            + if is_patient {
                150
            } else {
                random.one_of(&[5, 40, 150])
            };
        if let Some(shared) = (counters.shared.as_mut()).filter(|_| call.write.is_one_trip()) {
            shared.serial += 1;
            let connection = *shared;
            let mut others =
                (counters.clients.iter()).filter_map(|it| it.call.as_ref()?.connection);
            let is_concurrent = others.any(|other| other.session == connection.session);
            self.tally.add(Kind::SessionShared, is_concurrent.into());
            return self.send_attempt(client, call, connection, now);
        }
        counters.sessions += 1;
        let mut connection = Connection {
            node,
            session: SessionId(counters.sessions),
            arrives_at: now,
            serial: TAGGED,
            has_sent_tag: false,
        };
        let prelude = call.write.prelude(call.is_in_doubt);
        if prelude.is_none() && call.write.shape != Shape::Closure {
            // As over HTTP, where a late request opens its own session.
            connection.arrives_at += random.one_of(&[0, 0, 0, 0, 0, 2, 60, 250]);
        }
        if call.write.is_one_trip() {
            // A session that opens late would delay all these clients for most of a seed.
            connection.arrives_at = connection.arrives_at.min(now + 60);
            counters.shared = Some(connection);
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
        let serial = to.serial;
        self.counters.ask(&mut to, due, serial, request);
        call.connection = Some(to);
    }

    pub(super) fn counter_answered(&mut self, id: RequestId, reply: Result<Reply>) {
        let connection_of = |client: &Client| client.call.as_ref()?.connection;
        let mut connections = self.counters.clients.iter().map(connection_of).enumerate();
        let is_asker = |at: Connection| {
            at.session == id.session && (id.serial < TAGGED || id.serial == at.serial)
        };
        let found = connections.find(|(_, at)| at.is_some_and(is_asker));
        let Some((client, Some(connection))) = found.filter(|_| id.serial != OPEN) else {
            return;
        };
        let mut call = self.counters.clients[client].call.take().expect("a call");
        if id.serial == PRELUDE && reply.is_ok() && call.deadline > self.now {
            let due = self.now + self.counters.random.one_of(&[0, 0, 0, 2, 60]);
            self.send_attempt(client, &mut call, connection, due);
        } else {
            let keeps_session =
                call.write.is_one_trip() && !reply.as_ref().is_err_and(Error::ends_session);
            call.connection.take_if(|_| keeps_session);
            self.counters.disconnect(&mut call, self.now);
            if id.serial == connection.serial && self.is_final(&mut call, reply) {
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
            reply if write.is_one_trip() => self.check_one_trip(call, reply),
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
            counters.in_flight.is_empty()
                && counters.shared.is_none()
                && counters.clients.iter().all(|at| at.call.is_none())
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
        self.check_outputs();
    }
}
