//! Concurrent transactions that read before they write.

use super::*;

const READS: SessionId = SessionId(3);

/// Two sessions on the tables `t` and `u`, and a third one whose transactions repeat their reads.
fn sessions() -> (tempfile::TempDir, Sql) {
    let (directory, mut sql) = two_sessions();
    let options = SessionOptions {
        repeats_reads: true,
        ..SessionOptions::default()
    };
    let database = id(1);
    run_as(&mut sql, READS, Work::Connect { database, options });
    execute(
        &mut sql,
        "CREATE TABLE u (a); INSERT INTO u VALUES (1), (2), (3)",
    );
    (directory, sql)
}

fn ran(sql: &mut Sql, work: Work) -> Ran {
    let request = RequestId {
        session: READS,
        serial: 1,
    };
    sql.run(request, work, MayWrite::OnEventLoop)
}

fn query(sql: &mut Sql, statement: &str) -> Vec<Vec<Value>> {
    let (source, limit) = (text(statement), RowLimit::Whole { bytes_max: 9_999 });
    match ran(sql, Work::Query { source, limit }).outcome {
        Outcome::Reply(Reply::Rows(batch)) => batch.rows,
        other => panic!("{statement}: {other:?}"),
    }
}

fn begin(sql: &mut Sql, reads: &str) {
    let begun = ran(sql, Work::Execute(text("BEGIN")));
    assert!(begun.connection_state.in_transaction && !begun.connection_state.has_write_lock);
    query(sql, reads);
}

fn conflicts(outcome: &Outcome) -> bool {
    let code = rusqlite::ffi::SQLITE_BUSY_SNAPSHOT;
    matches!(outcome, Outcome::Failed(error) if error.code() == code)
}

const INSERT: &str = "INSERT INTO t (a) VALUES ('late')";

#[test]
fn a_transaction_can_write_after_changes_to_rows_that_it_has_not_read() {
    let (_directory, mut sql) = sessions();
    begin(&mut sql, "SELECT a FROM u WHERE a > 1 ORDER BY a");
    write_as(&mut sql, OTHER, "INSERT INTO t (a) VALUES ('first')");
    write_as(&mut sql, OTHER, "UPDATE u SET a = 0 WHERE a = 1");
    let written = ran(&mut sql, Work::Execute(text(INSERT)));
    assert!(matches!(written.outcome, Outcome::Reply(_)), "{written:?}");
    assert!(written.connection_state.is_renewed && written.connection_state.has_write_lock);
    assert_eq!(
        query(&mut sql, "SELECT count(*) FROM t"),
        [[Value::Integer(2)]]
    );
    let committed = ran(&mut sql, Work::Execute(text("COMMIT")));
    assert!(!committed.connection_state.is_renewed && !committed.connection_state.in_transaction);
    assert_eq!(count(&mut sql, "t"), Value::Integer(2));
}

#[test]
fn a_repeated_read_has_the_counts_of_its_session() {
    let (_directory, mut sql) = sessions();
    write_as(&mut sql, READS, "INSERT INTO u VALUES (4)");
    begin(
        &mut sql,
        "SELECT a FROM u WHERE rowid = last_insert_rowid()",
    );
    write_as(&mut sql, OTHER, "INSERT INTO u VALUES (5)");
    let written = ran(&mut sql, Work::Execute(text(INSERT)));
    assert!(matches!(written.outcome, Outcome::Reply(_)), "{written:?}");
}

#[test]
fn the_same_values_under_other_names_conflict() {
    let (_directory, mut sql) = sessions();
    begin(&mut sql, "SELECT * FROM u");
    write_as(&mut sql, OTHER, "ALTER TABLE u RENAME a TO b");
    assert!(conflicts(
        &ran(&mut sql, Work::Execute(text(INSERT))).outcome
    ));
}

#[test]
fn a_failed_read_prevents_validation() {
    let (_directory, mut sql) = sessions();
    let fails_late = "SELECT json(iif(a = 2, '{', a)) FROM u";
    for probe in ["SELECT * FROM missing", fails_late] {
        begin(&mut sql, "SELECT a FROM u");
        let (source, limit) = (text(probe), RowLimit::Whole { bytes_max: 9_999 });
        let failed = ran(&mut sql, Work::Query { source, limit });
        assert!(matches!(failed.outcome, Outcome::Failed(_)), "{failed:?}");
        write_as(&mut sql, OTHER, "INSERT INTO t (a) VALUES (random())");
        let rejected = ran(&mut sql, Work::Execute(text(INSERT)));
        assert!(conflicts(&rejected.outcome), "{probe}: {rejected:?}");
        ran(&mut sql, Work::Execute(text("ROLLBACK")));
    }
}

#[test]
fn foreign_keys_stay_deferred_on_the_newer_snapshot() {
    let (_directory, mut sql) = sessions();
    ran(
        &mut sql,
        Work::Execute(text("PRAGMA defer_foreign_keys = ON")),
    );
    begin(&mut sql, "SELECT a FROM u");
    write_as(&mut sql, OTHER, "INSERT INTO t (a) VALUES ('first')");
    let written = ran(&mut sql, Work::Execute(text(INSERT)));
    assert!(written.connection_state.is_renewed, "{written:?}");
    assert_eq!(
        query(&mut sql, "PRAGMA defer_foreign_keys"),
        [[Value::Integer(1)]]
    );
}

#[test]
fn a_transaction_whose_reads_have_changed_keeps_its_snapshot() {
    let (_directory, mut sql) = sessions();
    for change in [
        "UPDATE u SET a = 9 WHERE a = 3",
        "INSERT INTO u VALUES (2)",
        "DELETE FROM u WHERE a = 2",
        "DROP TABLE u",
    ] {
        let reads = "SELECT a FROM u WHERE a > 1";
        begin(&mut sql, reads);
        let before = query(&mut sql, reads);
        write_as(&mut sql, OTHER, change);
        for _ in 0..2 {
            let rejected = ran(&mut sql, Work::Execute(text(INSERT)));
            assert!(conflicts(&rejected.outcome), "{change}: {rejected:?}");
            assert!(rejected.connection_state.in_transaction);
            assert_eq!(query(&mut sql, reads), before);
        }
        ran(&mut sql, Work::Execute(text("ROLLBACK")));
        assert_eq!(count(&mut sql, "t"), Value::Integer(0));
    }
}

/// Only the rows that the client has seen are validated.
#[test]
fn unfetched_rows_may_change() {
    let (_directory, mut sql) = sessions();
    for (change, is_seen) in [
        ("UPDATE u SET a = 9 WHERE a = 3", false),
        ("UPDATE u SET a = 0 WHERE a = 1", true),
    ] {
        ran(&mut sql, Work::Execute(text("BEGIN")));
        let source = text("SELECT a FROM u");
        let limit = RowLimit::Batches { bytes: 1 };
        ran(&mut sql, Work::Query { source, limit });
        ran(&mut sql, Work::Interrupt);
        write_as(&mut sql, OTHER, change);
        let written = ran(&mut sql, Work::Execute(text(INSERT)));
        assert_eq!(conflicts(&written.outcome), is_seen, "{written:?}");
        ran(&mut sql, Work::Execute(text("ROLLBACK")));
    }
}

#[test]
fn unrepeatable_reads_conflict_with_any_write() {
    let (_directory, mut sql) = sessions();
    let large = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 300000)
                 SELECT sum(x) FROM n, u";
    let temporary = "CREATE TEMP TABLE own AS SELECT 1 AS a";
    ran(&mut sql, Work::Execute(text(temporary)));
    for (reads, then) in [
        ("SELECT random() FROM u", None),
        ("SELECT own.a FROM own, u", None),
        (large, None),
        ("SELECT a FROM u", Some("SAVEPOINT s")),
        ("SELECT a FROM u", Some("SELECT a FROM u WHERE a > 5")),
    ] {
        begin(&mut sql, reads);
        if let Some(then) = then {
            ran(&mut sql, Work::Execute(text(then)));
        }
        write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1)");
        let rejected = ran(&mut sql, Work::Execute(text(INSERT)));
        assert!(
            conflicts(&rejected.outcome),
            "{reads}, {then:?}: {rejected:?}"
        );
        ran(&mut sql, Work::Execute(text("ROLLBACK")));
    }
    // None of this affects the next transaction.
    begin(&mut sql, "SELECT a FROM u");
    write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1)");
    let written = ran(&mut sql, Work::Execute(text(INSERT)));
    assert!(matches!(written.outcome, Outcome::Reply(_)), "{written:?}");
}

/// The validation blocks the event loop.
#[test]
fn a_slow_validation_counts_as_a_conflict() {
    let (_directory, mut sql) = sessions();
    begin(&mut sql, "SELECT count(*) FROM u a, u b, u c, u d, u e");
    let many = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 1000)
                INSERT INTO u SELECT x FROM n";
    write_as(&mut sql, OTHER, many);
    let rejected = ran(&mut sql, Work::Execute(text(INSERT)));
    assert!(conflicts(&rejected.outcome), "{rejected:?}");
}

#[test]
fn a_session_that_may_only_read_cannot_write() {
    let (_directory, mut sql) = sessions();
    for (value, fails) in [("ON", true), ("OFF", false)] {
        ran(
            &mut sql,
            Work::Execute(text(&format!("PRAGMA query_only = {value}"))),
        );
        for sql_text in [INSERT, "INSERT INTO log VALUES (2)"] {
            let written = ran(&mut sql, Work::Execute(text(sql_text))).outcome;
            assert_eq!(matches!(written, Outcome::Failed(_)), fails, "{written:?}");
        }
    }
}

#[test]
fn deleting_a_database_needs_a_transaction_of_its_own() {
    let (_directory, mut sql) = sessions();
    let mut run_statement = |statement: &str| {
        let ran = ran(&mut sql, Work::Execute(text(statement)));
        let is_done = matches!(ran.outcome, Outcome::Reply(_));
        (is_done, ran.connection_state.ends_database)
    };
    const DELETE: &str = "PRAGMA delete_database";
    let (rejected, done, ended) = ((false, false), (true, false), (true, true));
    assert_eq!(run_statement(DELETE), rejected);
    for (before, expected) in [("BEGIN", rejected), ("BEGIN IMMEDIATE", done)] {
        assert_eq!(run_statement(before), done);
        assert_eq!(run_statement(DELETE), expected);
        assert_eq!(run_statement("ROLLBACK"), done);
    }
    assert_eq!(
        run_statement("BEGIN IMMEDIATE; INSERT INTO u VALUES (1)"),
        done
    );
    assert_eq!(run_statement(DELETE), rejected);
    assert_eq!(run_statement("ROLLBACK; BEGIN IMMEDIATE"), done);
    assert_eq!(run_statement(DELETE), done);
    assert_eq!(run_statement(INSERT), rejected);
    assert_eq!(run_statement("COMMIT"), ended);
    assert_eq!(run_statement(INSERT), done);
    assert_eq!(
        run_statement("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"),
        ended
    );
}
