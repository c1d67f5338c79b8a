//! The session of Python's URLs and the shell, against real nodes.

use std::path::Path;
use std::time::{Duration, Instant};

use ringlite::{Client, Error, Value};
use ringlite_os::transport::Transport;
use ringlite_protocol::{Request, Response, SessionRequest};
use ringlite_session::{BlockingSession, Cluster};
use ringlite_tests::nodes::Nodes;
use ringlite_tests::raw::{Answer, RawConnection};
use ringlite_types::{
    Attempt, LogIndex, LogPosition, RowLimit, SessionOptions, Source, Term, Work, WriteIds,
};
use rustix::process::Signal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

fn connect(
    nodes: &Nodes,
    is_cancelled: impl Fn() -> bool + Send + Sync + 'static,
) -> BlockingSession {
    let cluster = Cluster::new(nodes.addresses(), Transport::default(), "app");
    let mut session = BlockingSession::new(cluster, SessionOptions::HANDLE, is_cancelled);
    session.open(true).unwrap();
    session
}

fn rows(session: &mut BlockingSession, sql: &str) -> Result<Vec<Vec<Value>>, Error> {
    Ok(session.query(sql, Vec::new())?.rows)
}

fn start(arguments: &[&str]) -> (tempfile::TempDir, Nodes) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), arguments);
    (directory, nodes)
}

/// A leader would wait 2 s for a link that is not closed.
#[test]
fn an_idle_link_does_not_delay_a_stop() {
    let (_directory, mut nodes) = start(&[]);
    let mut session = connect(&nodes, || false);
    rows(&mut session, "CREATE TABLE t (a)").unwrap();
    let mut stop = || {
        rows(&mut session, "INSERT INTO t VALUES (1)").unwrap();
        let started = Instant::now();
        assert_eq!(nodes.stop(0), Some(0));
        let time = started.elapsed();
        nodes.restart(0);
        time
    };
    let stops = (1..=20)
        .find(|_| stop() < Duration::from_secs(2))
        .expect("a prompt stop");
    let count = rows(&mut session, "SELECT count(*) FROM t").unwrap();
    assert_eq!(count, [[Value::Integer(stops)]]);
}

#[test]
fn a_read_may_be_larger_than_the_memory_for_requests() {
    let (_directory, nodes) = start(&["--memory", "48MiB"]);
    let mut session = connect(&nodes, || false);
    let blobs = format!("{NUMBERS} SELECT zeroblob(1000) FROM n");
    let all = rows(&mut session, &format!("{blobs} LIMIT 20000")).unwrap();
    assert_eq!(all.len(), 20_000);
    assert_eq!(rows(&mut session, &blobs), Err(Error::result_too_large()));
    assert_eq!(
        rows(&mut session, "SELECT 7").unwrap(),
        [[Value::Integer(7)]]
    );
}

#[test]
fn a_batch_that_nobody_wants_delays_no_statement_and_ends_no_transaction() {
    let (_directory, nodes) = start(&["--statement-timeout", "0"]);
    let mut session = connect(&nodes, || false);
    for sql in ["CREATE TABLE t (a)", "BEGIN", "INSERT INTO t VALUES (1)"] {
        rows(&mut session, sql).unwrap();
    }
    // Its second batch never ends.
    let source = Source::text(
        format!("{NUMBERS} SELECT zeroblob(600) FROM n WHERE i < 4"),
        Vec::new(),
    );
    let limit = RowLimit::Batches { bytes: 1000 };
    let first = session.run(&Work::Query { source, limit }).unwrap();
    assert!(!first.into_rows().complete);
    session.run(&Work::Interrupt).unwrap();
    rows(&mut session, "COMMIT").unwrap();
    assert_eq!(
        rows(&mut session, "SELECT a FROM t").unwrap(),
        [[Value::Integer(1)]]
    );
}

/// Some of these results end with the first batch that is requested in advance, and some later.
#[test]
fn batches_come_in_order_and_a_request_after_the_last_has_no_effect() {
    let (_directory, nodes) = start(&[]);
    let mut session = connect(&nodes, || false);
    rows(&mut session, "CREATE TABLE t (a)").unwrap();
    for (begin, end) in [("SELECT 1", "SELECT 1"), ("BEGIN", "COMMIT")] {
        rows(&mut session, begin).unwrap();
        for count in (200..2000).step_by(130) {
            let all = rows(
                &mut session,
                &format!("{NUMBERS} SELECT i, zeroblob(1000) FROM n LIMIT {count}"),
            );
            let numbers = all.unwrap().into_iter().map(|mut row| row.swap_remove(0));
            assert!(numbers.eq((1..=count).map(Value::Integer)), "{count}");
            rows(&mut session, "INSERT INTO t VALUES (1)").unwrap();
        }
        rows(&mut session, end).unwrap();
    }
    assert_eq!(
        rows(&mut session, "SELECT count(*) FROM t").unwrap(),
        [[Value::Integer(28)]]
    );
}

#[test]
fn a_cancelled_call_does_not_wait_for_a_frozen_leader() {
    let (_directory, nodes) = start(&[]);
    let frozen_at = std::sync::Arc::new(std::sync::OnceLock::new());
    let is_frozen = std::sync::Arc::clone(&frozen_at);
    let mut session = connect(&nodes, move || is_frozen.get().is_some());
    nodes.signal(0, Signal::STOP);
    frozen_at.get_or_init(Instant::now);
    let result = rows(&mut session, "SELECT 1");
    let waited = frozen_at.wait().elapsed();
    nodes.signal(0, Signal::CONT);
    assert_eq!(result, Err(Error::interrupted()));
    // That is how long it would wait for any leader.
    assert!(waited < Duration::from_secs(10), "{waited:?}");
}

#[test]
fn another_thread_ends_the_wait_for_a_leader() {
    let (_directory, mut nodes) = start(&[]);
    let mut session = connect(&nodes, || false);
    nodes.kill(0);
    let interrupter = session.interrupter();
    let waiting = std::thread::spawn(move || rows(&mut session, "SELECT 1"));
    while !waiting.is_finished() {
        std::thread::sleep(Duration::from_millis(200));
        interrupter.interrupt();
    }
    assert_eq!(waiting.join().unwrap(), Err(Error::interrupted()));
}

#[test]
fn a_position_includes_the_last_write_and_needs_no_leader() {
    let (_directory, mut nodes) = start(&[]);
    let mut session = connect(&nodes, || false);
    rows(&mut session, "CREATE TABLE t (a)").unwrap();
    let mut other = nodes.leader();
    other.open("app").unwrap();
    other.query("SELECT * FROM t", &[]).unwrap();
    nodes.kill(0);
    assert_eq!(session.position().ok(), other.position());
}

/// A node with few descriptors.
fn small_node(directory: &Path) -> Nodes {
    use std::os::unix::fs::PermissionsExt as _;
    let program = directory.join("limited");
    let script = format!("#!/bin/sh\nulimit -n 120\nexec '{PROGRAM}' \"$@\"\n");
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    Nodes::start(
        program.to_str().unwrap(),
        directory,
        &["--statement-timeout", "12s"],
    )
}

#[test]
fn a_session_takes_one_place_and_a_full_leader_is_waited_for() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let mut sessions = Vec::from_iter((0..10).map(|_| connect(&nodes, || false)));
    let open = || {
        let mut client = Client::connect_to(&nodes.addresses()[0])?;
        client.open("app").map(|()| client)
    };
    let mut others = Vec::new();
    let refusal = loop {
        match open() {
            Ok(client) => others.push(client),
            Err(error) => break error.to_string(),
        }
    };
    let places = format!("{} clients", sessions.len() + others.len());
    assert!(refusal.contains(&places), "{places}: {refusal}");
    // It lasts longer than a client waits for a leader that nobody confirms.
    let endless = format!("{NUMBERS} SELECT max(i) FROM n");
    rows(&mut sessions[0], "BEGIN").unwrap();
    let error = rows(&mut sessions[0], &endless).unwrap_err();
    assert!(!matches!(error, Error::NotLeader { .. }), "{error}");
}

/// The Python package of 0.4.0 keeps running while its cluster is upgraded.
#[test]
fn a_write_with_an_id_in_dqlites_protocol_takes_effect_once() {
    let (_directory, nodes) = start(&[]);
    let mut session = connect(&nodes, || false);
    rows(&mut session, "CREATE TABLE t (a)").unwrap();
    let open = || RawConnection::with_database(&nodes.addresses()[0], "app");
    let Answer::Response(Response::Result {
        last_insert_rowid: term,
        changes: committed,
    }) = open().ask(&Request::Session(SessionRequest::LogPosition))
    else {
        panic!("no position");
    };
    let ids = WriteIds::new(7);
    let (term, committed) = (Term(term.cast_unsigned()), LogIndex(committed));
    ids.publish(LogPosition { term, committed });
    let mut write = ids.begin();
    let answers = [Attempt::First, Attempt::Retry].map(|attempt| {
        let mut connection = open();
        connection.say(&Request::Session(SessionRequest::Tag(write.tag(attempt))));
        connection.ask(&Request::ExecuteSql {
            database: 0,
            sql: "INSERT INTO t VALUES (1)".into(),
            parameters: Vec::new(),
        })
    });
    let inserted = Answer::Response(Response::Result {
        last_insert_rowid: 1,
        changes: 1,
    });
    assert_eq!(answers, [inserted.clone(), inserted]);
    assert_eq!(
        rows(&mut session, "SELECT count(*) FROM t").unwrap(),
        [[Value::Integer(1)]]
    );
}
