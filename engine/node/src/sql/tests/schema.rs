//! Statements whose schema changes, or that change it.

use super::*;

/// SQLite looks whether the schema has changed only where a name is missing.
#[test]
fn a_statement_is_compiled_for_the_schema_that_there_is_now() {
    let (_directory, mut sql) = two_sessions();
    execute(
        &mut sql,
        "CREATE TABLE u (k); CREATE INDEX of_log ON log (a)",
    );
    let look = |sql: &mut Sql| {
        let source = text("SELECT count(*) FROM u");
        let limit = RowLimit::Whole { bytes_max: 99 };
        run_as(sql, OTHER, Work::Query { source, limit });
    };
    for (change, statement) in [
        (
            "CREATE UNIQUE INDEX of_u ON u (k)",
            "INSERT INTO u (k) VALUES (1) ON CONFLICT (k) DO NOTHING RETURNING k",
        ),
        (
            "ALTER TABLE u ADD COLUMN n",
            "INSERT INTO u VALUES (2, 1) RETURNING k",
        ),
        ("DROP INDEX of_log", "CREATE INDEX of_log ON log (a)"),
    ] {
        look(&mut sql);
        execute(&mut sql, change);
        // It runs elsewhere, and tells the session's own connection nothing.
        write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1)");
        let prepare = Work::Prepare {
            sql: statement.into(),
            allow_tail: false,
        };
        let prepared = run_as(&mut sql, OTHER, prepare);
        assert!(matches!(prepared, Outcome::Reply(_)), "{prepared:?}");
    }
    // To look at it begins nothing in a transaction that has read nothing.
    write_as(&mut sql, OTHER, "BEGIN");
    let refused = run_as(
        &mut sql,
        OTHER,
        Work::Execute(text("INSERT INTO u VALUES (1)")),
    );
    assert!(matches!(refused, Outcome::Failed(_)), "{refused:?}");
    write_as(&mut sql, SESSION, "INSERT INTO log VALUES (1)");
    write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1)");
}

/// SQLite answers from the schema that the connection knows.
#[test]
fn a_pragma_tells_of_the_schema_that_there_is_now() {
    let (_directory, mut sql) = two_sessions();
    let keys = |sql: &mut Sql| {
        let source = text("PRAGMA foreign_key_list(child)");
        let limit = RowLimit::Whole { bytes_max: 9999 };
        match run_as(sql, OTHER, Work::Query { source, limit }) {
            Outcome::Reply(Reply::Rows(batch)) => batch.rows.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(keys(&mut sql), 0);
    execute(&mut sql, "CREATE TABLE child (p REFERENCES log)");
    assert_eq!(keys(&mut sql), 1);
}

/// It has a column for a look at the table, and no row.
#[test]
fn an_alter_that_looks_whether_it_may_can_be_executed() {
    let (_directory, mut sql) = connected();
    execute(&mut sql, "CREATE TABLE t (a)");
    for alter in [
        "ALTER TABLE t ADD COLUMN b INTEGER NOT NULL",
        "ALTER TABLE t ADD COLUMN c DEFAULT CURRENT_TIMESTAMP",
    ] {
        let done = execute(&mut sql, alter);
        assert!(matches!(done, Outcome::Reply(_)), "{alter}: {done:?}");
    }
}

/// The program that is listed names tables by pointers.
#[test]
fn an_explain_is_of_the_schema_that_there_is_now() {
    let (_directory, mut sql) = connected();
    execute(&mut sql, "CREATE TABLE t (a); CREATE INDEX i ON t (a)");
    let explain = "EXPLAIN QUERY PLAN SELECT * FROM t WHERE a = 1";
    let plan = |sql: &mut Sql| match query(sql, explain, 9999) {
        Outcome::Reply(Reply::Rows(batch)) => format!("{:?}", batch.rows),
        other => panic!("{other:?}"),
    };
    assert!(plan(&mut sql).contains("SEARCH"));
    execute(&mut sql, "DROP INDEX i");
    assert!(plan(&mut sql).contains("SCAN"));
    let prepare = Work::Prepare {
        sql: "EXPLAIN INSERT INTO t VALUES (1)".into(),
        allow_tail: false,
    };
    let Outcome::Reply(Reply::Prepared { statement, .. }) = run(&mut sql, prepare) else {
        panic!("it is not prepared");
    };
    execute(&mut sql, "DROP TABLE t");
    let source = Source::Prepared {
        statement,
        parameters: Vec::new(),
    };
    let limit = RowLimit::Whole { bytes_max: 9999 };
    let explained = run(&mut sql, Work::Query { source, limit });
    assert!(matches!(explained, Outcome::Failed(_)), "{explained:?}");
}

#[test]
fn a_name_is_of_the_first_database_that_has_it_now() {
    let (_directory, mut sql) = connected();
    sql.create_database(id(2), "old", PageSize::DEFAULT)
        .unwrap();
    execute(&mut sql, "ATTACH 'old' AS old");
    execute(
        &mut sql,
        "CREATE TABLE old.u (a); INSERT INTO old.u VALUES (1)",
    );
    assert_eq!(count(&mut sql, "u"), Value::Integer(1));
    execute(&mut sql, "CREATE TABLE u (a)");
    assert_eq!(count(&mut sql, "u"), Value::Integer(0));
}

/// SQLite would go through them by recursion, on a stack that has an end.
#[test]
fn a_chain_of_views_has_an_end() {
    let (_directory, mut sql) = connected();
    execute(&mut sql, "CREATE VIEW v0 AS SELECT 1 AS a");
    let view = |number: i32| {
        format!(
            "CREATE VIEW v{number} AS SELECT a FROM v{} LIMIT 1",
            number - 1
        )
    };
    for number in 1..1000 {
        let done = execute(&mut sql, &view(number));
        assert!(matches!(done, Outcome::Reply(_)), "{number}: {done:?}");
    }
    let refused = execute(&mut sql, &view(1000));
    assert!(matches!(refused, Outcome::Failed(_)), "{refused:?}");
    // In steps, as SQLite counts those whose columns it does not know.
    for number in [500, 999] {
        assert_eq!(count(&mut sql, &format!("v{number}")), Value::Integer(1));
    }
}

#[test]
fn a_view_that_writes_since_the_last_look_asks_for_the_write_lock() {
    let (_directory, mut sql) = two_sessions();
    execute(&mut sql, "CREATE VIEW v AS SELECT 1 AS x");
    let mut look = |may_write| {
        let request = RequestId {
            session: OTHER,
            serial: 1,
        };
        let limit = RowLimit::Whole { bytes_max: 99 };
        let source = text("SELECT * FROM v");
        let ran = sql.run(request, Work::Query { source, limit }, may_write);
        execute(
            &mut sql,
            "DROP VIEW v; CREATE VIEW v AS SELECT 1 AS x FROM pragma_optimize(65538)",
        );
        ran.outcome
    };
    assert!(matches!(look(MayWrite::No), Outcome::Reply(_)));
    assert!(matches!(look(MayWrite::No), Outcome::NeedsWriteLock(_)));
    assert!(matches!(look(MayWrite::OnCore), Outcome::Reply(_)));
}

/// A PRAGMA is recompiled for each run, and only its step meets the view.
#[test]
fn a_pragma_that_turns_out_to_write_comes_to_an_end() {
    let (_directory, mut sql) = two_sessions();
    let schema = "CREATE VIEW v AS SELECT 1 AS rowid, 1 AS x FROM pragma_optimize;
                  CREATE VIRTUAL TABLE g USING fts4 (x, content=v)";
    write_as(&mut sql, SESSION, schema);
    let checked = query(&mut sql, "PRAGMA integrity_check", 999);
    // SQLite may abort a check within which the schema changes, but the statement must have run.
    match checked {
        Outcome::Reply(_) => {}
        Outcome::Failed(error) => assert_eq!(error.code(), rusqlite::ffi::SQLITE_ABORT_ROLLBACK),
        other => panic!("{other:?}"),
    }
}

/// A statement that is known runs again, on a connection that has heard nothing of the DROP.
#[test]
fn a_known_statement_is_compiled_anew_for_what_others_have_changed() {
    let (_directory, mut sql) = two_sessions();
    write_as(&mut sql, OTHER, "CREATE TABLE u (k)");
    for _ in 0..2 {
        write_as(&mut sql, OTHER, "CREATE INDEX of_u ON u (k)");
        write_as(&mut sql, SESSION, "DROP TABLE u");
        write_as(&mut sql, SESSION, "CREATE TABLE u (k)");
    }
}
