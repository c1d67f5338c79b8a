//! `changes()` where a session's writes run on more than one connection, and schemas change in
//! between.

use super::*;

fn query_as(sql: &mut Sql, session: SessionId, statement: &str) -> Vec<Vec<Value>> {
    let source = text(statement);
    let limit = RowLimit::Whole { bytes_max: 999 };
    match run_as(sql, session, Work::Query { source, limit }) {
        Outcome::Reply(Reply::Rows(batch)) => batch.rows,
        other => panic!("{statement}: {other:?}"),
    }
}

/// Applications from before UPSERT use `UPDATE ...; INSERT ... WHERE changes() = 0`.
#[test]
fn changes_in_a_cte_or_a_view_reports_the_previous_statement() {
    let (_directory, mut sql) = two_sessions();
    execute(
        &mut sql,
        "CREATE TABLE u (k, n); INSERT INTO u VALUES (1, 1);
         CREATE VIEW missing AS SELECT 1 AS k, 1 AS n WHERE changes() = 0;
         CREATE TRIGGER audits AFTER INSERT ON u BEGIN INSERT INTO log VALUES (new.k); END",
    );
    for insert in [
        "WITH new (k, n) AS (SELECT 1, 1 WHERE changes() = 0) INSERT INTO u SELECT k, n FROM new",
        "INSERT INTO u SELECT k, n FROM missing",
    ] {
        write_as(&mut sql, OTHER, "UPDATE u SET n = n + 1 WHERE k = 1");
        write_as(&mut sql, OTHER, insert);
        assert_eq!(count(&mut sql, "u"), Value::Integer(1), "{insert}");
    }
}

#[test]
fn changes_works_in_a_trigger_created_after_the_statement_was_prepared() {
    let (_directory, mut sql) = two_sessions();
    execute(
        &mut sql,
        "CREATE TABLE seen (k PRIMARY KEY, n); CREATE TABLE before (c);
         INSERT INTO t (b) VALUES (NULL), (NULL)",
    );
    let prepared = run_as(
        &mut sql,
        OTHER,
        Work::Prepare {
            sql: "INSERT INTO log VALUES (?)".into(),
            allow_tail: false,
        },
    );
    let Outcome::Reply(Reply::Prepared { statement, .. }) = prepared else {
        panic!("{prepared:?}");
    };
    execute(
        &mut sql,
        "CREATE TRIGGER counts AFTER INSERT ON log BEGIN
             INSERT INTO before SELECT changes();
             UPDATE seen SET n = n + 1 WHERE k = new.a;
             INSERT INTO seen SELECT new.a, 1 WHERE changes() = 0;
         END",
    );
    for k in 1..=3 {
        write_as(&mut sql, OTHER, "UPDATE t SET b = NULL");
        let parameters = vec![Value::Integer(k)];
        let source = Source::Prepared {
            statement,
            parameters,
        };
        let written = run_as(&mut sql, OTHER, Work::Execute(source));
        assert!(matches!(written, Outcome::Reply(_)), "{written:?}");
        assert_eq!(count(&mut sql, "seen"), Value::Integer(k));
    }
    let reported = query_as(&mut sql, OTHER, "SELECT c FROM before");
    assert_eq!(reported[1..], [[Value::Integer(2)], [Value::Integer(2)]]);
}

#[test]
fn a_write_to_a_dropped_table_changes_no_counter() {
    let (_directory, mut sql) = two_sessions();
    execute(&mut sql, "CREATE TABLE gone (a)");
    let insert = "INSERT INTO gone VALUES (1)";
    write_as(&mut sql, SESSION, insert);
    write_as(&mut sql, OTHER, "DROP TABLE gone");
    write_as(
        &mut sql,
        OTHER,
        "INSERT INTO log VALUES (1), (2), (3), (4), (5)",
    );
    let rejected = write_with_retry(&mut sql, SESSION, insert);
    assert!(matches!(rejected, Outcome::Failed(_)), "{rejected:?}");
    let reported = query_as(&mut sql, SESSION, "SELECT changes()");
    assert_eq!(reported, [[Value::Integer(1)]]);
}
