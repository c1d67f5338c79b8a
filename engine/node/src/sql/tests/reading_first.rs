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
    sql.run(request, work, MayWrite::OnCore)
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
    assert!(begun.standing.in_transaction && !begun.standing.has_write_lock);
    query(sql, reads);
}

fn conflicts(outcome: &Outcome) -> bool {
    let code = rusqlite::ffi::SQLITE_BUSY_SNAPSHOT;
    matches!(outcome, Outcome::Failed(error) if error.code() == code)
}

const INSERT: &str = "INSERT INTO t (a) VALUES ('late')";

#[test]
fn a_transaction_writes_though_others_have_written_what_it_has_not_read() {
    let (_directory, mut sql) = sessions();
    begin(&mut sql, "SELECT a FROM u WHERE a > 1 ORDER BY a");
    write_as(&mut sql, OTHER, "INSERT INTO t (a) VALUES ('first')");
    write_as(&mut sql, OTHER, "UPDATE u SET a = 0 WHERE a = 1");
    let written = ran(&mut sql, Work::Execute(text(INSERT)));
    assert!(matches!(written.outcome, Outcome::Reply(_)), "{written:?}");
    assert!(written.standing.is_renewed && written.standing.has_write_lock);
    assert_eq!(
        query(&mut sql, "SELECT count(*) FROM t"),
        [[Value::Integer(2)]]
    );
    let committed = ran(&mut sql, Work::Execute(text("COMMIT")));
    assert!(!committed.standing.is_renewed && !committed.standing.in_transaction);
    assert_eq!(count(&mut sql, "t"), Value::Integer(2));
}

#[test]
fn a_transaction_whose_reads_have_changed_stays_on_what_it_has_read() {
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
            let refused = ran(&mut sql, Work::Execute(text(INSERT)));
            assert!(conflicts(&refused.outcome), "{change}: {refused:?}");
            assert!(refused.standing.in_transaction);
            assert_eq!(query(&mut sql, reads), before);
        }
        ran(&mut sql, Work::Execute(text("ROLLBACK")));
        assert_eq!(count(&mut sql, "t"), Value::Integer(0));
    }
}

/// Only as much as the client has seen is looked at again.
#[test]
fn rows_that_nobody_has_fetched_may_change() {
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
fn what_cannot_be_repeated_conflicts_with_any_write() {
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
        let refused = ran(&mut sql, Work::Execute(text(INSERT)));
        assert!(
            conflicts(&refused.outcome),
            "{reads}, {then:?}: {refused:?}"
        );
        ran(&mut sql, Work::Execute(text("ROLLBACK")));
    }
    // Nothing is left of that.
    begin(&mut sql, "SELECT a FROM u");
    write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1)");
    let written = ran(&mut sql, Work::Execute(text(INSERT)));
    assert!(matches!(written.outcome, Outcome::Reply(_)), "{written:?}");
}

/// The core is with nobody else meanwhile.
#[test]
fn reads_that_take_much_longer_on_the_newest_state_are_given_up() {
    let (_directory, mut sql) = sessions();
    begin(&mut sql, "SELECT count(*) FROM u a, u b, u c, u d, u e");
    let many = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 1000)
                INSERT INTO u SELECT x FROM n";
    write_as(&mut sql, OTHER, many);
    let refused = ran(&mut sql, Work::Execute(text(INSERT)));
    assert!(conflicts(&refused.outcome), "{refused:?}");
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
fn the_end_of_a_database_is_committed_alone() {
    let (_directory, mut sql) = sessions();
    let mut says = |statement: &str| {
        let ran = ran(&mut sql, Work::Execute(text(statement)));
        let is_done = matches!(ran.outcome, Outcome::Reply(_));
        (is_done, ran.standing.ends_database)
    };
    const DELETE: &str = "PRAGMA delete_database";
    let (refused, done, ended) = ((false, false), (true, false), (true, true));
    assert_eq!(says(DELETE), refused);
    for (before, expected) in [("BEGIN", refused), ("BEGIN IMMEDIATE", done)] {
        assert_eq!(says(before), done);
        assert_eq!(says(DELETE), expected);
        assert_eq!(says("ROLLBACK"), done);
    }
    assert_eq!(says("BEGIN IMMEDIATE; INSERT INTO u VALUES (1)"), done);
    assert_eq!(says(DELETE), refused);
    assert_eq!(says("ROLLBACK; BEGIN IMMEDIATE"), done);
    assert_eq!(says(DELETE), done);
    assert_eq!(says(INSERT), refused);
    assert_eq!(says("COMMIT"), ended);
    assert_eq!(says(INSERT), done);
    assert_eq!(
        says("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"),
        ended
    );
}
