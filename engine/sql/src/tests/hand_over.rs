//! Queries on the shared writer.

use super::*;

const ROWS: &str = "SELECT a FROM log WHERE a >= ? ORDER BY a";

fn query(sql: &str, bytes: usize) -> Work {
    Work::Query {
        source: Source::text(sql, vec![Value::Integer(1)]),
        limit: RowLimit::Batches { bytes },
    }
}

fn values(outcome: Outcome) -> Vec<Value> {
    match outcome {
        Outcome::Reply(Reply::Rows(batch)) => batch.rows.concat(),
        other => panic!("{other:?}"),
    }
}

fn numbers(all: &[i64]) -> Vec<Value> {
    all.iter().copied().map(Value::Integer).collect()
}

fn is_shared(sql: &mut Sql, session: SessionId, work: Work) -> bool {
    let request = RequestId { session, serial: 1 };
    let Ok((connection, work)) = sql.prepare_run(request, work, MayWrite::OnEventLoop) else {
        panic!("the session exists");
    };
    let (is_shared, databases) = (connection.is_writer, connection.databases());
    sql.finish(request, run::run_to_end(connection, work), &databases);
    is_shared
}

#[test]
fn only_queries_that_need_nothing_of_their_connection_are_shared() {
    let (_directory, mut sql) = two_sessions();
    assert!(is_shared(&mut sql, OTHER, query(ROWS, 99)));
    for text in [
        "SELECT ? FROM pragma_data_version",
        "WITH w AS (SELECT ?) INSERT INTO log SELECT * FROM w RETURNING a",
    ] {
        assert!(!is_shared(&mut sql, OTHER, query(text, 99)), "{text}");
    }
    for state in [
        "BEGIN",
        "CREATE TEMP TABLE log (a)",
        "PRAGMA case_sensitive_like = ON",
    ] {
        let (_directory, mut sql) = two_sessions();
        assert!(is_shared(&mut sql, SESSION, query(ROWS, 99)));
        execute(&mut sql, state);
        assert!(!is_shared(&mut sql, SESSION, query(ROWS, 99)), "{state}");
    }
}

#[test]
fn a_query_with_more_rows_keeps_its_snapshot_and_its_session() {
    let (_directory, mut sql) = two_sessions();
    execute(&mut sql, "INSERT INTO log VALUES (1), (2)");
    let (database, options) = (id(1), SessionOptions::default());
    let stateful = SessionId(3);
    run_as(&mut sql, stateful, Work::Connect { database, options });
    run_as(
        &mut sql,
        stateful,
        query("SELECT ? FROM pragma_data_version", 99),
    );
    let prepare = Work::Prepare {
        sql: "SELECT count(*), changes() FROM log".into(),
        allow_tail: false,
    };
    let Outcome::Reply(Reply::Prepared { statement, .. }) = run(&mut sql, prepare) else {
        panic!("it is valid");
    };
    assert_eq!(values(run(&mut sql, query(ROWS, 1))), numbers(&[1]));

    let insert = Work::Execute(text("INSERT INTO log VALUES (3)"));
    assert!(is_shared(&mut sql, OTHER, insert));
    assert_eq!(values(run(&mut sql, Work::Continue)), numbers(&[2]));
    assert_eq!(values(run(&mut sql, Work::Continue)), []);

    let parameters = Vec::new();
    let source = Source::Prepared {
        statement,
        parameters,
    };
    let limit = RowLimit::Whole { bytes_max: 99 };
    assert_eq!(
        values(run(&mut sql, Work::Query { source, limit })),
        numbers(&[3, 2])
    );
    assert!(!is_shared(&mut sql, SESSION, query(ROWS, 99)));
    assert!(!sql.has_state(SESSION));
}

#[test]
fn a_query_that_comes_to_need_its_connection_is_still_a_read() {
    let (_directory, mut sql) = two_sessions();
    let through_cte = "WITH c AS (SELECT a FROM log) SELECT * FROM c WHERE ?";
    execute(&mut sql, "BEGIN");
    run(&mut sql, query(through_cte, 99));
    execute(&mut sql, "CREATE TEMP TABLE log AS SELECT 7 AS a; END");
    let request = RequestId {
        session: SESSION,
        serial: 1,
    };
    let ran = sql.run(request, query(through_cte, 99), MayWrite::No);
    assert_eq!(values(ran.outcome), numbers(&[7]));
}

#[test]
fn a_long_query_leaves_a_shared_writer_to_the_writes() {
    let (_directory, mut sql) = two_sessions();
    let endless = "WITH n (i) AS (SELECT ? UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n";
    let request = RequestId {
        session: SESSION,
        serial: 1,
    };
    let started = sql.start(request, query(endless, 99), MayWrite::OnEventLoop);
    assert!(matches!(started, Started::Left { writes: false, .. }));
    let insert = Work::Execute(text("INSERT INTO log VALUES (3)"));
    assert!(is_shared(&mut sql, OTHER, insert));
}
