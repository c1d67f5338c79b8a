//! A client of dqlite's protocol that sends a transaction without waiting for the responses.

use ringlite::{Client, Value};
use ringlite_protocol::{Request, Response};
use ringlite_tests::nodes::Nodes;
use ringlite_tests::raw::{Answer, RawConnection};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const INSERT: &str = "INSERT INTO t VALUES (NULL)";
const ROLLS_BACK: &str = "INSERT OR ROLLBACK INTO t VALUES (1), (1)";
const ABORTED: u64 = 516;

fn text(sql: &str) -> Request {
    Request::ExecuteSql {
        database: 0,
        sql: sql.to_owned(),
        parameters: Vec::new(),
    }
}

fn prepared(connection: &mut RawConnection, sql: &str) -> Request {
    let prepare = Request::Prepare {
        database: 0,
        sql: sql.to_owned(),
        with_tail: false,
    };
    match connection.ask(&prepare) {
        Answer::Response(Response::Statement { id: statement, .. }) => Request::Execute {
            database: 0,
            statement,
            parameters: Vec::new(),
        },
        other => panic!("{other:?}"),
    }
}

/// Sends the requests in one packet. Returns the code of each response, which is 0 for success.
fn pipeline(connection: &mut RawConnection, requests: &[Request]) -> Vec<u64> {
    let mut bytes = Vec::new();
    for request in requests {
        request.encode(&mut bytes).unwrap();
    }
    connection.send(&bytes);
    let code = |_| match connection.receive() {
        Answer::Response(Response::Failure { code, .. }) => code,
        Answer::Response(_) => 0,
        other => panic!("{other:?}"),
    };
    requests.iter().map(code).collect()
}

#[test]
fn the_rest_of_a_failed_transaction_does_not_autocommit() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--busy-timeout", "100ms"]);
    let address = &nodes.addresses()[0];
    let mut holder = Client::connect_to(address).unwrap();
    holder.open("app").unwrap();
    holder.execute("CREATE TABLE t (a UNIQUE)", &[]).unwrap();
    let mut connection = RawConnection::with_database(address, "app");
    for is_prepared in [false, true] {
        let mut run = |statements: &[&str]| {
            let request = |sql: &&str| {
                if is_prepared {
                    prepared(&mut connection, sql)
                } else {
                    text(sql)
                }
            };
            let requests = Vec::from_iter(statements.iter().map(request));
            pipeline(&mut connection, &requests)
        };
        let codes = run(&["BEGIN", INSERT, ROLLS_BACK, INSERT, "COMMIT", INSERT]);
        assert_eq!(codes, [0, 0, 2067, ABORTED, ABORTED, 0]);
        let codes = run(&["SAVEPOINT s", ROLLS_BACK, INSERT, "RELEASE s", INSERT]);
        assert_eq!(codes, [0, 2067, ABORTED, ABORTED, 0]);

        holder.execute("BEGIN IMMEDIATE", &[]).unwrap();
        assert_eq!(run(&["BEGIN IMMEDIATE", INSERT]), [5, ABORTED]);
        holder.execute("ROLLBACK", &[]).unwrap();
        // The client has seen the error.
        assert_eq!(run(&[INSERT]), [0]);
    }
    let count = holder.query("SELECT count(*) FROM t", &[]).unwrap();
    assert_eq!(count.rows, [[Value::Integer(6)]]);
}

#[test]
fn a_release_that_fails_to_commit_ends_its_transaction() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--transaction-size", "1MiB"]);
    let mut connection = RawConnection::with_database(&nodes.addresses()[0], "app");
    let large = "INSERT INTO t VALUES (zeroblob(1500000))";
    let requests = ["CREATE TABLE t (a)", "SAVEPOINT s", large, "RELEASE s"].map(text);
    assert_eq!(pipeline(&mut connection, &requests), [0, 0, 0, 13]);
    // The BEGIN would fail within a transaction.
    let requests = [INSERT, "BEGIN", "COMMIT"].map(text);
    assert_eq!(pipeline(&mut connection, &requests), [0; 3]);
}

#[test]
fn an_error_that_a_closed_query_has_discarded_is_reported_again() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let address = &nodes.addresses()[0];
    let mut connection = RawConnection::with_database(address, "app");
    let begin = ["CREATE TABLE t (a)", "BEGIN", INSERT].map(text);
    assert_eq!(pipeline(&mut connection, &begin), [0; 3]);
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
               SELECT zeroblob(100000) FROM n";
    let query = Request::QuerySql {
        database: 0,
        sql: sql.to_owned(),
        parameters: Vec::new(),
    };
    assert_eq!(pipeline(&mut connection, &[query]), [0]);
    // Once the socket is full, the report of the loss takes the place of the next batch. Before
    // that, the leader itself rejects the next statement, with another code.
    std::thread::sleep(std::time::Duration::from_secs(1));
    nodes.cluster(&["cancel", "app"]).succeeded();
    while matches!(connection.receive(), Answer::Response(Response::Rows(_))) {}
    let close = Request::Interrupt { database: 0 };
    assert_eq!(pipeline(&mut connection, &[close]), [0]);
    assert_ne!(pipeline(&mut connection, &[text(INSERT)]), [0]);
    assert_eq!(pipeline(&mut connection, &[text(INSERT)]), [0]);
}

#[test]
fn a_loss_that_ends_an_interrupted_query_is_reported_again() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let mut connection = RawConnection::with_database(&nodes.addresses()[0], "app");
    pipeline(&mut connection, &[text("CREATE TABLE t (a UNIQUE)")]);
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) \
                   INSERT INTO t SELECT max(i) FROM n";
    for write in [ROLLS_BACK, endless] {
        for (next, code) in [(INSERT, ABORTED), ("BEGIN", 0)] {
            assert_eq!(
                pipeline(&mut connection, &["BEGIN", INSERT].map(text)),
                [0; 2]
            );
            let query = Request::QuerySql {
                database: 0,
                sql: format!("{write} RETURNING a"),
                parameters: Vec::new(),
            };
            let mut bytes = Vec::new();
            query.encode(&mut bytes).unwrap();
            (Request::Interrupt { database: 0 }.encode(&mut bytes)).unwrap();
            connection.send(&bytes);
            while !matches!(connection.receive(), Answer::Response(Response::Empty)) {}
            assert_eq!(pipeline(&mut connection, &[text(next)]), [code], "{write}");
            pipeline(&mut connection, &[text("ROLLBACK")]);
        }
    }
}
