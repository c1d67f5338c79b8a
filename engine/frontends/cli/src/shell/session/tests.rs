//! Statements against a server that does what it is told, and against a node.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use ringlite_embedded::Node;
use ringlite_node::local_cluster::free_addresses;
use ringlite_protocol::{FrameHeader, Request, Response};
use ringlite_types::{Column, ColumnKind, RowBatch, TransactionState, Value};
use ringlite_wire::{ClientOptions, SourceFile};

use super::*;

/// What the server does with the next statement.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Rows,
    /// One row with the value 0.
    Zero,
    FirstBatch,
    NotLeader,
    NoSession,
    LeadershipLost,
    Fails,
    Closes,
}

/// What the server has seen and is going to do.
#[derive(Default)]
struct Server {
    steps: Mutex<Vec<Step>>,
    statements: Mutex<Vec<String>>,
}

impl Server {
    fn respond(&self, request: &Request, address: &str) -> Vec<Response> {
        let failure = |code, message: &str| {
            vec![Response::Failure {
                code,
                message: message.into(),
            }]
        };
        match request {
            Request::Leader => vec![Response::Server {
                id: 1,
                address: address.into(),
            }],
            Request::Client { .. } => vec![Response::Welcome {
                heartbeat_timeout_ms: 1,
            }],
            Request::Open { .. } => vec![Response::Database { id: 0 }],
            Request::QuerySql { sql, .. } | Request::ExecuteSql { sql, .. } => {
                self.statements.lock().unwrap().push(sql.clone());
                match self.steps.lock().unwrap().remove(0) {
                    Step::Rows => vec![rows(true)],
                    Step::Zero => vec![rows_of(0, true)],
                    Step::FirstBatch => vec![rows(false)],
                    Step::NotLeader => failure(10_250, "not leader"),
                    Step::LeadershipLost => failure(10_506, "leadership lost"),
                    Step::NoSession => failure(12, "no database opened"),
                    Step::Fails => failure(1, "no such table: t"),
                    Step::Closes => vec![],
                }
            }
            _ => vec![],
        }
    }

    fn serve(&self, mut stream: TcpStream, address: &str) {
        let mut word = [0; 8];
        let mut transaction = TransactionState::None;
        let mut closes = stream.read_exact(&mut word).is_err();
        while !closes && stream.read_exact(&mut word).is_ok() {
            let header = FrameHeader::parse(word);
            let mut body = vec![0; header.body_bytes(1 << 20).unwrap()];
            stream.read_exact(&mut body).unwrap();
            let request = Request::decode(header.kind, header.schema, &body).unwrap();
            let responses = self.respond(&request, address);
            if let Request::QuerySql { sql, .. } = &request {
                transaction = match (sql.as_str(), transaction) {
                    ("BEGIN", _) => TransactionState::Begun,
                    ("COMMIT", _) | (_, TransactionState::None) => TransactionState::None,
                    _ => TransactionState::Open,
                };
            }
            // A first batch is followed by nothing but the end.
            closes = matches!(
                responses.as_slice(),
                [] | [Response::Rows(RowBatch {
                    complete: false,
                    ..
                })]
            );
            for response in responses {
                let mut out = Vec::new();
                response.encode(&mut out).unwrap();
                ringlite_protocol::set_transaction_state(&mut out, transaction);
                stream.write_all(&out).unwrap();
            }
        }
    }
}

fn rows(complete: bool) -> Response {
    rows_of(1, complete)
}

fn rows_of(value: i64, complete: bool) -> Response {
    let columns = [Column {
        name: "a".into(),
        kind: ColumnKind::Plain,
        declared_type: None,
    }]
    .into_iter()
    .collect();
    Response::Rows(RowBatch {
        columns,
        rows: vec![vec![Value::Integer(value)]],
        complete,
    })
}

/// A shell, and the server that it is connected to, which takes `steps`.
fn session(steps: &[Step]) -> (Session, Arc<Server>) {
    let server = Arc::new(Server::default());
    server.steps.lock().unwrap().extend(steps);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (acceptor, own_address) = (Arc::clone(&server), address.clone());
    thread::spawn(move || {
        for stream in listener.incoming() {
            let (server, address) = (Arc::clone(&acceptor), own_address.clone());
            thread::spawn(move || server.serve(stream.unwrap(), &address));
        }
    });
    (open(address), server)
}

/// A shell on a database of the node at `address`.
fn open(address: String) -> Session {
    let mut client = Client::connect(&[address], ClientOptions::default()).unwrap();
    client.open(DATABASE).unwrap();
    Session::new(client, Format::Csv)
}

/// Runs `statements` one after the other; the last one's result, and all that the server saw.
fn run(steps: &[Step], statements: &[&str]) -> (Result<Printed, StatementError>, Vec<String>) {
    let (mut session, server) = session(steps);
    let mut result = None;
    for statement in statements {
        result = Some(session.run(statement, &mut Vec::new()));
    }
    assert!(
        server.steps.lock().unwrap().is_empty(),
        "all steps were used"
    );
    let seen = server.statements.lock().unwrap().clone();
    (result.unwrap(), seen)
}

const DATABASE: &str = "main.db";
const INSERT: &str = "INSERT INTO t VALUES (1)";
const SELECT: &str = "SELECT a FROM t";
const FOR_EVER: &str =
    "WITH RECURSIVE n (a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM n) SELECT max(a) FROM n";

#[test]
fn what_surely_did_not_run_goes_to_the_next_leader() {
    let (result, seen) = run(&[Step::NotLeader, Step::NoSession, Step::Rows], &[INSERT]);
    assert_eq!(
        result.unwrap(),
        Printed {
            has_columns: true,
            row_count: 1
        }
    );
    assert_eq!(seen, [INSERT; 3]);
    let (result, seen) = run(&[Step::NotLeader; ATTEMPTS_MAX], &[INSERT]);
    assert!(matches!(result, Err(StatementError::Failed(_))));
    assert_eq!(seen.len(), ATTEMPTS_MAX);
}

#[test]
fn a_question_is_asked_again_when_the_session_is_lost() {
    for step in [
        Step::NotLeader,
        Step::NoSession,
        Step::LeadershipLost,
        Step::Closes,
    ] {
        let (mut session, _server) = session(&[step, Step::Rows]);
        let answer = session.ask(|client| client.query(SELECT, &[]));
        assert!(answer.is_ok(), "{step:?}: {answer:?}");
    }
}

#[test]
fn a_parameter_does_not_get_the_rowid_of_another_connection() {
    use crate::shell::parameters::evaluated;

    let (mut session, _server) = session(&[Step::Rows, Step::Rows, Step::Closes, Step::Zero]);
    session.execute("INSERT INTO t VALUES (1)").unwrap();
    evaluated(&mut session, "last_insert_rowid()").unwrap();
    let error = evaluated(&mut session, "last_insert_rowid()").unwrap_err();
    assert!(error.to_string().contains("was lost"), "{error}");
}

#[test]
fn a_read_is_run_again_and_a_write_is_in_doubt() {
    for step in [Step::Closes, Step::LeadershipLost] {
        let (result, seen) = run(&[step, Step::Rows], &[SELECT]);
        assert!(result.is_ok());
        assert_eq!(seen, [SELECT; 2]);
        let (result, seen) = run(&[step], &[INSERT]);
        assert!(
            matches!(result, Err(StatementError::OutcomeUnknown(_))),
            "{result:?}"
        );
        assert_eq!(seen, [INSERT]);
    }
}

#[test]
fn rows_are_not_printed_twice() {
    let (result, _) = run(&[Step::FirstBatch], &[SELECT]);
    assert!(
        matches!(result, Err(StatementError::Incomplete(_))),
        "{result:?}"
    );
}

#[test]
fn a_transaction_is_rolled_back_and_only_its_commit_is_in_doubt() {
    for step in [Step::NotLeader, Step::NoSession, Step::Closes] {
        for statement in [INSERT, SELECT] {
            let (result, _) = run(&[Step::Rows, step], &["BEGIN", statement]);
            assert!(
                matches!(result, Err(StatementError::RolledBack(_))),
                "{result:?}"
            );
        }
    }
    let (result, _) = run(&[Step::Rows, Step::NotLeader], &["BEGIN", "COMMIT"]);
    assert!(
        matches!(result, Err(StatementError::RolledBack(_))),
        "{result:?}"
    );
    for step in [Step::LeadershipLost, Step::Closes] {
        let (result, _) = run(&[Step::Rows, step], &["BEGIN", "COMMIT"]);
        assert!(
            matches!(result, Err(StatementError::OutcomeUnknown(_))),
            "{result:?}"
        );
    }
    let steps = [Step::Rows, Step::Closes, Step::Rows];
    let (result, seen) = run(&steps, &["BEGIN", INSERT, INSERT]);
    assert!(
        result.is_ok(),
        "the next statement is on its own: {result:?}"
    );
    assert_eq!(seen.len(), 3);
}

#[test]
fn an_error_of_sqlite_is_final() {
    let (result, seen) = run(&[Step::Fails], &[SELECT]);
    assert!(matches!(result, Err(StatementError::Failed(_))));
    assert_eq!(seen, [SELECT]);
}

/// A node, and a shell on it.
fn on_node(directory: &Path) -> (Node, Session) {
    let address = free_addresses(1).unwrap().remove(0);
    let node = Node::builder(directory).listen(&address).start().unwrap();
    (node, open(address))
}

#[test]
fn after_an_error_the_server_knows_whether_the_transaction_goes_on() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let (_node, mut session) = on_node(directory.path());
    let mut run = |sql| {
        let result = session.run(sql, &mut Vec::new());
        (result, session.in_transaction())
    };
    assert!(run("CREATE TABLE t (a UNIQUE)").0.is_ok());
    assert!(matches!(run("BEGIN"), (Ok(_), true)));
    assert!(run(INSERT).0.is_ok());
    for sql in [INSERT, "SELECT * FROM \"was rolled back\""] {
        let (result, is_open) = run(sql);
        assert!(matches!(result, Err(StatementError::Failed(_))));
        assert!(is_open, "{result:?}");
    }
    let (result, is_open) = run("INSERT OR ROLLBACK INTO t VALUES (1)");
    assert!(matches!(result, Err(StatementError::RolledBack(_))));
    assert!(!is_open, "{result:?}");
    assert!(!result.unwrap_err().to_string().contains("again"));
    assert!(matches!(run(INSERT), (Ok(_), false)));
}

/// Ctrl-c ended the shell, and the statement went on.
#[test]
fn a_statement_can_be_stopped_and_the_session_goes_on() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let (_node, mut session) = on_node(directory.path());
    session.run("CREATE TABLE t (a)", &mut Vec::new()).unwrap();
    assert!(!session.interrupter.interrupt(), "nothing runs");
    for begin in [SELECT, "BEGIN"] {
        session.run(begin, &mut Vec::new()).unwrap();
        let interrupter = Arc::clone(&session.interrupter);
        let stopper = thread::spawn(move || {
            while !interrupter.interrupt() {
                thread::sleep(Duration::from_millis(5));
            }
        });
        let told = session.run(FOR_EVER, &mut Vec::new()).unwrap_err();
        assert!(told.to_string().contains("interrupted"), "{told}");
        stopper.join().unwrap();
        assert_eq!(session.in_transaction(), begin == "BEGIN");
        session.run(INSERT, &mut Vec::new()).unwrap();
    }
    session.run("COMMIT", &mut Vec::new()).unwrap();
    let count = session.rows("SELECT count(*) FROM t").unwrap();
    assert_eq!(count.rows, [[Value::Integer(2)]]);
}

#[test]
fn a_read_below_linearizable_can_be_interrupted() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let (_node, writer) = on_node(directory.path());
    let address = writer.address().to_owned();
    let client = Client::connect(&[address], ClientOptions::default()).unwrap();
    let mut session = Session::reading(client, Format::Csv, ReadLevel::Leader, DATABASE);
    let interrupter = Arc::clone(&session.interrupter);
    thread::spawn(move || {
        while !interrupter.interrupt() {
            thread::sleep(Duration::from_millis(5));
        }
    });
    let error = session.run(FOR_EVER, &mut Vec::new()).unwrap_err();
    assert!(error.to_string().contains("interrupted"), "{error}");
    let next = session.rows("SELECT 7").unwrap();
    assert_eq!(next.rows, [[Value::Integer(7)]]);
}

#[test]
fn ctrl_c_just_before_a_request_is_sent_cancels_it() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let (_node, mut session) = on_node(directory.path());
    let stop = session.stop.clone();
    let result = session.ask_until_stopped(|client| {
        stop.set(true);
        client.execute(FOR_EVER, &[])
    });
    let error = result.unwrap_err();
    assert!(error.to_string().contains("interrupted"), "{error}");
    session.execute("SELECT 1").unwrap();
}

/// What nodes let run for longer than a client waits for an answer was given up, and its outcome
/// unknown.
#[test]
fn a_long_statement_is_waited_for_while_the_server_is_there() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let (_node, session) = on_node(directory.path());
    let options = ClientOptions {
        request_timeout: Duration::from_millis(700),
        ..ClientOptions::default()
    };
    let address = session.address().to_owned();
    let mut client = Client::connect(&[address], options).unwrap();
    client.open(DATABASE).unwrap();
    let mut session = Session::new(client, Format::Csv);
    let interrupter = Arc::clone(&session.interrupter);
    thread::spawn(move || {
        thread::sleep(Duration::from_secs(3));
        interrupter.interrupt()
    });
    let told = session.run(FOR_EVER, &mut Vec::new()).unwrap_err();
    assert!(told.to_string().contains("interrupted"), "{told}");
}

#[test]
fn a_shell_goes_on_after_a_restore_and_brings_back_no_database_that_was_dropped() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let (_node, mut session) = on_node(&directory.path().join("node"));
    session.run("CREATE TABLE t (a)", &mut Vec::new()).unwrap();
    let mut other = Client::connect_to(session.address()).unwrap();
    let copy = directory.path().join("copy");
    other.backup(DATABASE, false, &copy, |_, _| ()).unwrap();
    for begin in [SELECT, "BEGIN"] {
        session.run(begin, &mut Vec::new()).unwrap();
        let mut file = SourceFile::open(&copy, false).unwrap();
        let sent = other.send_restore(DATABASE, &mut file, true, |_, _| ());
        sent.and_then(|()| other.finish_restore()).unwrap();
        let told = session.run(SELECT, &mut Vec::new()).unwrap_err();
        assert!(told.to_string().contains("was replaced"), "{told}");
        assert!(!session.in_transaction());
        session.run(SELECT, &mut Vec::new()).unwrap();
    }
    other.drop_database(DATABASE).unwrap();
    for words in [
        "was dropped",
        "there is no database",
        "there is no database",
    ] {
        let told = session.run(SELECT, &mut Vec::new()).unwrap_err();
        assert!(told.to_string().contains(words), "{told}");
    }
    assert!(other.databases().unwrap().is_empty());
}
