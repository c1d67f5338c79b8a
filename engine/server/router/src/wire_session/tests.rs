//! A session against a scripted server. The script shows the order of messages, which a real leader
//! cannot be made to reveal.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use ringlite_protocol::{
    BODY_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader, Request, Response, set_transaction_state,
};
use ringlite_types::Value;

use super::*;

const INSERT: &str = "INSERT INTO t VALUES (1)";
const DONE: Response = Response::Result {
    last_insert_rowid: 7,
    changes: 1,
};
/// Far more than the sockets between two ends hold.
const LARGE_BYTES: usize = 32 << 20;
/// What is not sent within this time is not sent.
const SILENCE: Duration = Duration::from_millis(200);

/// The server's end of a connection.
struct Server {
    stream: TcpStream,
    /// What its responses report. `None` for dqlite.
    transaction: Option<TransactionState>,
    interrupter: Arc<Interrupter>,
}

impl Server {
    fn next(&mut self) -> Request {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.stream.read_exact(&mut header).unwrap();
        let header = FrameHeader::parse(header);
        let mut body = vec![0; header.body_bytes(BODY_BYTES_MAX).unwrap()];
        self.stream.read_exact(&mut body).unwrap();
        Request::decode(header.kind, header.schema, &body).unwrap()
    }

    fn is_silent(&mut self) -> bool {
        self.stream.set_read_timeout(Some(SILENCE)).unwrap();
        let peeked = self.stream.peek(&mut [0]);
        self.stream.set_read_timeout(None).unwrap();
        peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    fn respond(&mut self, responses: &[Response]) {
        for response in responses {
            let mut bytes = Vec::new();
            response.encode(&mut bytes).unwrap();
            if let Some(transaction) = self.transaction {
                set_transaction_state(&mut bytes, transaction);
            }
            self.stream.write_all(&bytes).unwrap();
        }
    }

    /// Responds to the next request.
    fn serve(&mut self, response: Response) -> Request {
        let request = self.next();
        self.respond(&[response]);
        request
    }

    /// The client may not have noted yet that its request is sent, so this tries until it has.
    fn interrupt(&mut self) {
        while !self.interrupter.interrupt() {
            thread::yield_now();
        }
        assert!(matches!(self.next(), Request::Interrupt { .. }));
    }
}

struct Pair {
    session: WireSession,
    connection: WireConnection,
    server: Server,
}

impl Pair {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = Client::connect_to(&listener.local_addr().unwrap().to_string()).unwrap();
        client.watch_server(SILENCE, || false).unwrap();
        let (interrupter, (stream, _)) = (client.interrupter(), listener.accept().unwrap());
        let mut pair = Self {
            session: WireSession::default(),
            server: Server {
                stream,
                transaction: Some(TransactionState::None),
                interrupter: Arc::clone(&interrupter),
            },
            connection: WireConnection {
                client,
                interrupter,
            },
        };
        let first = pair.run(&execute(INSERT), |server| {
            // The protocol's version.
            server.stream.read_exact(&mut [0; 8]).unwrap();
            server.serve(DONE);
        });
        first.unwrap();
        pair
    }

    /// Runs `work`, while `script` plays the server.
    fn run(&mut self, work: &Work, script: impl FnOnce(&mut Server)) -> Result<Reply> {
        let (session, connection) = (&mut self.session, &mut self.connection);
        let delivery = thread::scope(|scope| {
            let client = scope.spawn(|| session.run(connection, (work, None), |_| {}));
            script(&mut self.server);
            client.join().unwrap()
        });
        match delivery {
            Delivery::Replied { reply, .. } => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Runs a statement that succeeds.
    fn execute(&mut self, sql: &str) {
        let reply = self.run(&execute(sql), |server| {
            assert!(matches!(server.serve(DONE), Request::ExecuteSql { .. }));
        });
        reply.unwrap();
    }
}

fn execute(sql: &str) -> Work {
    Work::execute(sql, Vec::new())
}

fn failure(code: u64, message: &str) -> Response {
    let message = message.into();
    Response::Failure { code, message }
}

#[test]
fn an_interrupt_does_not_split_its_request() {
    let large = || vec![Value::Blob(vec![7; LARGE_BYTES])];
    let work = Work::execute("INSERT INTO t VALUES (?)", large());
    let reply = Pair::new().run(&work, |server| {
        // Only the start of the request has been sent.
        server.stream.peek(&mut [0]).unwrap();
        let interrupter = Arc::clone(&server.interrupter);
        // If it is sent after all, it waits for space in the socket.
        let early = thread::spawn(move || interrupter.interrupt());
        let started = Instant::now();
        while !early.is_finished() && started.elapsed() < 100 * SILENCE {
            thread::sleep(Duration::from_millis(1));
        }
        let request = server.next();
        assert!(matches!(request, Request::ExecuteSql { parameters, .. } if parameters == large()));
        assert!(server.is_silent(), "an INTERRUPT was sent too early");
        server.interrupt();
        server.respond(&[failure(9, "interrupted"), Response::Empty]);
    });
    assert!(reply.unwrap_err().is_interrupt());
}

#[test]
fn an_interrupt_is_sent_once_and_only_while_a_request_runs() {
    let mut pair = Pair::new();
    assert!(!pair.server.interrupter.interrupt());
    let reply = pair.run(&Work::query("SELECT 1", Vec::new()), |server| {
        server.next();
        server.interrupt();
        assert!(!server.interrupter.interrupt());
        // In place of the rows.
        server.respond(&[Response::Empty]);
    });
    assert_eq!(reply, Err(Error::interrupted()));
    assert!(!pair.server.interrupter.interrupt());
    pair.execute(INSERT);
}

/// The caller assumes that its transaction was rolled back.
#[test]
fn a_transaction_whose_rows_were_interrupted_ends() {
    let mut pair = Pair::new();
    pair.server.transaction = Some(TransactionState::Begun);
    pair.execute("BEGIN");
    let work = Work::query("INSERT INTO t VALUES (1) RETURNING a", Vec::new());
    let reply = pair.run(&work, |server| {
        server.next();
        server.interrupt();
        server.transaction = Some(TransactionState::Open);
        server.respond(&[Response::Empty]);
    });
    assert_eq!(reply, Err(Error::interrupted()));
    assert!(pair.session.has_ended() && !pair.connection.client.is_connected());
}

/// An INTERRUPT that comes too late has its own response, after that of the statement.
#[test]
fn an_interrupt_does_not_hide_the_result_of_its_statement() {
    let mut pair = Pair::new();
    for (response, code) in [(DONE, None), (failure(19, "not unique"), Some(19))] {
        let reply = pair.run(&execute(INSERT), |server| {
            server.next();
            server.interrupt();
            server.respond(&[response, Response::Empty]);
        });
        assert_eq!(reply.err().map(|error| error.code()), code);
        pair.execute(INSERT);
    }
}

#[test]
fn a_dqlite_server_is_probed_for_an_open_transaction() {
    let mut pair = Pair::new();
    pair.server.transaction = None;
    pair.execute(INSERT);
    let reply = pair.run(&execute("BEGIN"), |server| {
        server.serve(DONE);
        let probe = server.serve(failure(1, "cannot start a transaction"));
        assert!(matches!(probe, Request::ExecuteSql { sql, .. } if sql == "BEGIN DEFERRED"));
    });
    assert!(reply.is_ok() && pair.session.in_transaction());
}
