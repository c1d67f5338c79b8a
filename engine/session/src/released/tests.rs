//! A session against a scripted leader of an older version, which knows no pools. The script shows
//! the order of messages, which a real leader cannot be made to reveal.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_lite::future::{block_on, poll_once};
use ringlite_node::shard::handles::ShardHandle;
use ringlite_node::shard::link::Path;
use ringlite_node::shard::readers::Readers;
use ringlite_protocol::{
    BODY_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader, OPEN_EXISTING, PROTOCOL_VERSION, Response,
};
use ringlite_raft::NodeId;
use ringlite_replica::request::{Reply, RowLimit, SessionOptions, Source, TransactionState, Work};
use ringlite_replica::rows::Value;
use ringlite_replica::{Error, NodeAddress, Result};
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_runtime::transport::Transport;
use ringlite_sql::settings::Settings;

use crate::calls::{Outgoing, Transport as _};
use crate::machine::{Delivery, Destination, Dispatch};
use crate::scope::Scope;
use crate::session::Session;
use crate::session::transport::ViaNode;
use crate::shard_client::ShardClient;
use crate::workers::Mode;

const DATABASE: &str = "app";
/// Far more than the sockets between two ends hold.
const LARGE_BYTES: usize = 32 << 20;
/// What is not sent within this time is not sent.
const SILENCE: Duration = Duration::from_millis(200);

/// The leader's end of a connection.
struct Leader(TcpStream);

impl Leader {
    /// Waits for the connection, and for the first request, which opens the database.
    fn accept(listener: &TcpListener) -> Self {
        let (mut stream, _) = listener.accept().unwrap();
        let mut word = [0; 8];
        stream.read_exact(&mut word).unwrap();
        assert_eq!(u64::from_le_bytes(word), PROTOCOL_VERSION);
        Self(stream)
    }

    /// Accepts a connection, and rejects its POOL request as unknown.
    fn reject_pools(listener: &TcpListener) -> Self {
        let mut leader = Self::accept(listener);
        assert!(matches!(leader.next(), ringlite_protocol::Request::Pool(_)));
        let unknown = ringlite_protocol::WireError::UnknownRequest { kind: 0x9c };
        leader.answer(&[Response::from(&unknown)]);
        leader
    }

    fn next(&mut self) -> ringlite_protocol::Request {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.0.read_exact(&mut header).unwrap();
        let header = FrameHeader::parse(header);
        let mut body = vec![0; header.body_bytes(BODY_BYTES_MAX).unwrap()];
        self.0.read_exact(&mut body).unwrap();
        ringlite_protocol::Request::decode(header.kind, header.schema, &body).unwrap()
    }

    fn is_silent(&mut self) -> bool {
        self.0.set_read_timeout(Some(SILENCE)).unwrap();
        let peeked = self.0.peek(&mut [0]);
        self.0.set_read_timeout(None).unwrap();
        peeked.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    }

    fn answer(&mut self, responses: &[Response]) {
        self.answer_with(TransactionState::None, responses);
    }

    fn answer_with(&mut self, transaction: TransactionState, responses: &[Response]) {
        for response in responses {
            let mut bytes = Vec::new();
            response.encode(&mut bytes).unwrap();
            ringlite_protocol::set_transaction_state(&mut bytes, transaction);
            self.0.write_all(&bytes).unwrap();
        }
    }

    fn opens(&mut self, create: bool) {
        match self.next() {
            ringlite_protocol::Request::Open { name, flags, .. } => {
                assert_eq!((&*name, flags & OPEN_EXISTING == 0), (DATABASE, create));
            }
            other => panic!("{other:?} in place of OPEN"),
        }
    }

    fn expects_interrupt(&mut self) {
        let next = self.next();
        assert!(
            matches!(next, ringlite_protocol::Request::Interrupt { .. }),
            "{next:?}"
        );
    }
}

type Call<'a> = Pin<Box<dyn Future<Output = Result<Reply>> + 'a>>;

/// A session on a node whose leader is at a listener.
struct ForwardedSession {
    session: Session,
    _control: Leader,
    /// Keeps the event loop of its link running.
    _running: flume::Sender<()>,
}

impl ForwardedSession {
    fn at(listener: &TcpListener) -> Self {
        let cores = WorkerCores::excluding(None, &[0]);
        let readers = Arc::new(Readers::new(
            Default::default(),
            Duration::ZERO,
            cores.clone(),
        ));
        readers.leadership().set_leader(Some(NodeAddress {
            id: NodeId(1),
            address: listener.local_addr().unwrap().to_string(),
        }));
        let (commands, _) = ringlite_runtime::executor::channel();
        let handle = ShardHandle::new(commands, readers, 0, 0);
        let shard = Arc::new(ShardClient::new(
            handle,
            (0, Transport::default()),
            cores,
            Arc::default(),
        ));
        let (link, (running, stopped)) = (Arc::clone(&shard.handle.link), flume::bounded(0));
        ringlite_runtime::executor::spawn_thread_for_test(move || async move {
            link.start(NodeId(2), 0, Transport::default());
            assert_eq!(stopped.recv_async().await, Ok(()));
            link.path();
            assert!(stopped.recv_async().await.is_err());
        });
        running.send(()).unwrap();
        let _probed = Leader::reject_pools(listener);
        while !matches!(shard.path(), Path::Released) {
            thread::yield_now();
        }
        let control = thread::scope(|scope| {
            scope.spawn(|| assert!(shard.pool.current().unwrap().id.is_none()));
            Leader::reject_pools(listener)
        });
        let scope = Scope::new(DATABASE, SessionOptions::HANDLE);
        Self {
            session: Session::new(&shard, scope, Settings::NONE),
            _control: control,
            _running: running,
        }
    }

    fn asks(&self, work: Work) -> Call<'_> {
        started(Box::pin(self.session.run(work, Mode::Async)))
    }

    fn opens(&self) -> Call<'_> {
        started(Box::pin(async {
            self.session.create(Mode::Async).await?;
            Ok(Reply::Opened)
        }))
    }

    /// With a session of the leader's on the database.
    fn opened(listener: &TcpListener) -> (Self, Leader) {
        let session = Self::at(listener);
        let opened = session.opens();
        let mut leader = Leader::accept(listener);
        leader.opens(true);
        leader.answer(&[Response::Database { id: 0 }]);
        assert_eq!(block_on(opened), Ok(Reply::Opened));
        (session, leader)
    }

    fn interrupt(&self) {
        self.session.interrupt_handle().interrupt();
    }
}

/// Polls a call once, which submits its request.
fn started(mut call: Call<'_>) -> Call<'_> {
    match block_on(poll_once(&mut call)) {
        Some(result) => Box::pin(std::future::ready(result)),
        None => call,
    }
}

fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

fn execute(parameters: Vec<Value>) -> Work {
    Work::Execute(Source::text("INSERT INTO t VALUES (?)", parameters))
}

fn begin() -> Work {
    Work::Execute(Source::text("BEGIN", Vec::new()))
}

fn query() -> Work {
    let limit = RowLimit::Whole { bytes_max: 1 << 20 };
    let source = Source::text("SELECT 1", Vec::new());
    Work::Query { source, limit }
}

const DONE: Response = Response::Result {
    last_insert_rowid: 7,
    changes: 1,
};

fn is_done(reply: &Result<Reply>) -> bool {
    matches!(reply, Ok(Reply::Executed(executed)) if executed.last_insert_rowid == 7)
}

/// A separate check for the database would race with a concurrent drop.
#[test]
fn the_leader_is_told_in_one_request_whether_it_may_make_the_database() {
    let listener = listen();
    let session = ForwardedSession::at(&listener);
    let done = session.asks(execute(Vec::new()));
    let mut leader = Leader::accept(&listener);
    leader.opens(false);
    let none = Response::Failure {
        code: 12,
        message: "there is no database named \"app\"".into(),
    };
    leader.answer(&[none]);
    let error = block_on(done).unwrap_err();
    assert!(matches!(error, Error::Misuse { code: 12, .. }), "{error:?}");
    drop(leader);
    // It is asked again the next time.
    let opened = session.opens();
    let mut leader = Leader::accept(&listener);
    leader.opens(true);
    leader.answer(&[Response::Database { id: 0 }]);
    assert_eq!(block_on(opened), Ok(Reply::Opened));
}

/// The leader reads nothing yet, so that half of a request is on its way when it is to be
/// interrupted: what would then be sent would come into the middle of it.
#[test]
fn an_interrupt_does_not_split_its_request() {
    let listener = listen();
    let (session, mut leader) = ForwardedSession::opened(&listener);
    let done = session.asks(execute(vec![Value::Blob(vec![7; LARGE_BYTES])]));
    // Its beginning is there.
    leader.0.peek(&mut [0]).unwrap();
    thread::scope(|scope| {
        // It may wait for room in the socket, if it is sent after all.
        let interrupts = scope.spawn(|| session.interrupt());
        let begun = std::time::Instant::now();
        while !interrupts.is_finished() && begun.elapsed() < 100 * SILENCE {
            thread::sleep(Duration::from_millis(1));
        }
        match leader.next() {
            ringlite_protocol::Request::ExecuteSql { parameters, .. } => {
                assert!(parameters == [Value::Blob(vec![7; LARGE_BYTES])]);
            }
            other => panic!("{other:?} in place of EXEC_SQL"),
        }
    });
    assert!(leader.is_silent(), "an INTERRUPT was sent before its time");
    // It is sent as soon as it can be.
    wait_until_interrupted(&session, &mut leader);
    let interrupted = Response::Failure {
        code: 9,
        message: "interrupted".into(),
    };
    leader.answer(&[interrupted, Response::Empty]);
    let error = block_on(done).unwrap_err();
    assert!(matches!(error, Error::Sqlite { code: 9, .. }), "{error:?}");
}

#[test]
fn what_nobody_awaits_any_more_is_not_sent() {
    let listener = listen();
    let (session, mut leader) = ForwardedSession::opened(&listener);
    let first = session.asks(execute(Vec::new()));
    let next = leader.next();
    drop(session.asks(execute(vec![Value::Integer(2)])));
    let third = session.asks(query());
    leader.answer(&[DONE]);
    assert!(is_done(&block_on(first)), "{next:?}");
    assert!(matches!(
        leader.next(),
        ringlite_protocol::Request::QuerySql { .. }
    ));
    drop(third);
}

/// Others who share the session would go on in its transaction, and nobody would commit it.
#[test]
fn a_transaction_that_nobody_has_heard_of_ends_with_its_connection() {
    let listener = listen();
    let (session, mut leader) = ForwardedSession::opened(&listener);
    for is_there in [false, true] {
        let unheard = session.asks(begin());
        leader.next();
        if is_there {
            leader.answer_with(TransactionState::Begun, &[DONE]);
            while !session.session.remote.in_transaction() {
                thread::yield_now();
            }
            drop(unheard);
        } else {
            drop(unheard);
            leader.answer_with(TransactionState::Begun, &[DONE]);
        }
        leader = writes_on_a_new_connection(&session, &listener);
    }
}

/// It records no write ids, so a second attempt could apply the write twice.
#[test]
fn a_write_that_an_older_leader_does_not_answer_is_not_sent_again() {
    let listener = listen();
    let (session, mut leader) = ForwardedSession::opened(&listener);
    let write = session.asks(execute(Vec::new()));
    leader.next();
    drop(leader);
    assert_eq!(block_on(write), Err(Error::OutcomeUnknown));
}

#[test]
fn an_interrupt_is_sent_once_and_only_while_something_runs() {
    let listener = listen();
    let (session, mut leader) = ForwardedSession::opened(&listener);
    session.interrupt();
    assert!(leader.is_silent(), "there is nothing to interrupt");
    let done = session.asks(query());
    assert!(matches!(
        leader.next(),
        ringlite_protocol::Request::QuerySql { .. }
    ));
    wait_until_interrupted(&session, &mut leader);
    session.interrupt();
    assert!(leader.is_silent(), "one is enough");
    // In place of the rows.
    leader.answer(&[Response::Empty]);
    assert_eq!(block_on(done), Err(Error::interrupted()));
    session.interrupt();
    assert!(leader.is_silent(), "it is over");
    let done = session.asks(execute(Vec::new()));
    assert!(matches!(
        leader.next(),
        ringlite_protocol::Request::ExecuteSql { .. }
    ));
    leader.answer(&[DONE]);
    assert!(is_done(&block_on(done)));
}

/// The caller takes its transaction for rolled back.
#[test]
fn a_transaction_whose_rows_were_interrupted_ends() {
    let listener = listen();
    let (session, mut leader) = ForwardedSession::opened(&listener);
    let source = Source::text("INSERT INTO t VALUES (1) RETURNING a", Vec::new());
    let limit = RowLimit::Whole { bytes_max: 1 << 20 };
    let request = Work::Query { source, limit };
    begins(&session, &mut leader);
    let done = session.asks(request);
    assert!(matches!(
        leader.next(),
        ringlite_protocol::Request::QuerySql { .. }
    ));
    wait_until_interrupted(&session, &mut leader);
    leader.answer_with(TransactionState::Open, &[Response::Empty]);
    assert_eq!(block_on(done), Err(Error::interrupted()));
    assert_eq!(
        leader.0.read(&mut [0]).unwrap(),
        0,
        "the connection has ended"
    );
}

/// What is left of it would else be committed by itself.
#[test]
fn a_transaction_is_rolled_back_with_its_connection_and_goes_on_nowhere() {
    let listener = listen();
    let (session, mut leader) = ForwardedSession::opened(&listener);
    for is_sent in [false, true] {
        begins(&session, &mut leader);
        let lost = match is_sent {
            true => {
                let lost = session.asks(execute(Vec::new()));
                leader.next();
                drop(leader);
                block_on(lost)
            }
            false => {
                drop(leader);
                block_on(session.asks(execute(Vec::new())))
            }
        };
        assert!(matches!(lost, Err(Error::NotLeader { .. })), "{lost:?}");
        leader = writes_on_a_new_connection(&session, &listener);
    }
}

/// It tells nothing of itself.
#[test]
fn an_older_leader_is_asked_whether_a_transaction_is_open() {
    let listener = listen();
    let session = ForwardedSession::at(&listener);
    let answers = |leader: &mut Leader, response: Response| {
        let mut bytes = Vec::new();
        response.encode(&mut bytes).unwrap();
        leader.0.write_all(&bytes).unwrap();
    };
    let opened = session.opens();
    let mut leader = Leader::accept(&listener);
    leader.opens(true);
    answers(&mut leader, Response::Database { id: 0 });
    assert_eq!(block_on(opened), Ok(Reply::Opened));
    // This can have begun none.
    let inserted = session.asks(execute(Vec::new()));
    leader.next();
    answers(&mut leader, DONE);
    assert!(is_done(&block_on(inserted)));
    assert!(leader.is_silent());
    let begun = session.asks(begin());
    leader.next();
    answers(&mut leader, DONE);
    match leader.next() {
        ringlite_protocol::Request::ExecuteSql { sql, .. } => assert_eq!(sql, "BEGIN DEFERRED"),
        other => panic!("{other:?} in place of a BEGIN"),
    }
    let refusal = Response::Failure {
        code: 1,
        message: "cannot start a transaction within a transaction".into(),
    };
    answers(&mut leader, refusal);
    assert!(is_done(&block_on(begun)));
    drop(leader);
    let lost = block_on(session.asks(execute(Vec::new())));
    assert!(matches!(lost, Err(Error::NotLeader { .. })), "{lost:?}");
}

/// An INTERRUPT that comes too late has an answer of its own, behind that of the statement, which
/// counts.
#[test]
fn an_interrupt_does_not_hide_what_became_of_the_statement() {
    let listener = listen();
    let (session, mut leader) = ForwardedSession::opened(&listener);
    let failure = Response::Failure {
        code: 19,
        message: "UNIQUE constraint failed".into(),
    };
    for own in [DONE, failure, DONE] {
        let done = session.asks(execute(Vec::new()));
        assert!(matches!(
            leader.next(),
            ringlite_protocol::Request::ExecuteSql { .. }
        ));
        wait_until_interrupted(&session, &mut leader);
        let fails = matches!(own, Response::Failure { .. });
        leader.answer(&[own, Response::Empty]);
        let reply = block_on(done);
        assert!(is_done(&reply) != fails, "{reply:?}");
        if fails {
            let code = reply.unwrap_err().code();
            assert_eq!(code, 19);
        }
    }
    // The connection is the same, and in step.
    let done = session.asks(execute(Vec::new()));
    assert!(matches!(
        leader.next(),
        ringlite_protocol::Request::ExecuteSql { .. }
    ));
    leader.answer(&[DONE]);
    assert!(is_done(&block_on(done)));
}

/// The next request gets through, on another connection.
fn writes_on_a_new_connection(session: &ForwardedSession, listener: &TcpListener) -> Leader {
    let done = session.asks(execute(Vec::new()));
    let mut leader = Leader::accept(listener);
    leader.opens(false);
    leader.answer(&[Response::Database { id: 0 }]);
    leader.next();
    leader.answer(&[DONE]);
    assert!(is_done(&block_on(done)));
    leader
}

fn begins(session: &ForwardedSession, leader: &mut Leader) {
    let begun = session.asks(begin());
    leader.next();
    leader.answer_with(TransactionState::Begun, &[DONE]);
    assert!(is_done(&block_on(begun)));
}

/// The thread that sends the request may not have noted yet that it has: interrupts until one
/// arrives.
fn wait_until_interrupted(session: &ForwardedSession, leader: &mut Leader) {
    loop {
        session.interrupt();
        if !leader.is_silent() {
            return leader.expects_interrupt();
        }
    }
}

/// They would autocommit in a new session.
#[test]
fn statements_of_a_transaction_are_not_sent_after_its_connection_is_lost() {
    for is_awaited in [true, false] {
        let listener = listen();
        let (session, mut leader) = ForwardedSession::opened(&listener);
        let begun = session.asks(begin());
        leader.next();
        leader.answer_with(TransactionState::Begun, &[DONE]);
        assert!(is_done(&block_on(begun)));
        let in_flight = session.asks(execute(Vec::new()));
        leader.next();
        let in_flight = is_awaited.then_some(in_flight);
        let queued = is_awaited.then(|| session.asks(execute(Vec::new())));
        drop(leader);
        thread::sleep(SILENCE);
        let next = queued.unwrap_or_else(|| session.asks(execute(Vec::new())));
        listener.set_nonblocking(true).unwrap();
        thread::sleep(SILENCE);
        assert!(listener.accept().is_err(), "it has opened another session");
        for call in in_flight.into_iter().chain([next]) {
            assert!(matches!(block_on(call), Err(Error::NotLeader { .. })));
        }
    }
}

/// It would overtake the earlier calls, which have yet to be sent again.
#[test]
fn a_call_is_not_sent_to_a_session_that_has_replaced_its_destination() {
    let listener = listen();
    let (forwarded, mut leader) = ForwardedSession::opened(&listener);
    let (session, work) = (&forwarded.session, Work::query("SELECT 1", Vec::new()));
    let mode = Mode::Async;
    for to in [Destination::Remote(u64::MAX), Destination::Local(0)] {
        let dispatch = &Dispatch::outside_transaction(to, None);
        let (work, tag, mut transport) = (&work, None, ViaNode { session, mode });
        let sent = transport.send(Outgoing {
            dispatch,
            work,
            tag,
        });
        assert!(matches!(block_on(poll_once(sent)), Some(Delivery::Unsent)));
    }
    assert!(leader.is_silent());
}
