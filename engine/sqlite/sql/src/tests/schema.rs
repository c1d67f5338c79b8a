//! Statements whose schema changes, or that change it.

use super::*;

/// Two sessions that share no connection, because their settings differ.
fn two_connections() -> (tempfile::TempDir, Sql) {
    let (directory, mut sql) = two_sessions();
    write_as(&mut sql, OTHER, "PRAGMA cache_size = 100");
    (directory, sql)
}

/// SQLite checks for a schema change only if a name is missing.
#[test]
fn a_statement_is_compiled_for_the_current_schema() {
    let (_directory, mut sql) = two_connections();
    execute(
        &mut sql,
        "CREATE TABLE u (k); CREATE INDEX of_log ON log (a)",
    );
    let read = |sql: &mut Sql| {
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
        read(&mut sql);
        execute(&mut sql, change);
        let prepare = Work::Prepare {
            sql: statement.into(),
            allow_tail: false,
        };
        let prepared = run_as(&mut sql, OTHER, prepare);
        assert!(matches!(prepared, Outcome::Reply(_)), "{prepared:?}");
    }
    // The check starts no read snapshot in a transaction that has not read yet.
    write_as(&mut sql, OTHER, "BEGIN");
    let rejected = run_as(
        &mut sql,
        OTHER,
        Work::Execute(text("INSERT INTO u VALUES (1)")),
    );
    assert!(matches!(rejected, Outcome::Failed(_)), "{rejected:?}");
    write_as(&mut sql, SESSION, "INSERT INTO log VALUES (1)");
    write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1)");
}

/// SQLite uses the connection's cached schema.
#[test]
fn a_pragma_reports_the_current_schema() {
    let (_directory, mut sql) = two_connections();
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

/// SQLite's check of the table gives the statement a result column, but no rows.
#[test]
fn an_alter_that_checks_its_table_can_be_executed() {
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

/// The listed program refers to tables by pointers.
#[test]
fn explain_uses_the_current_schema() {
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
fn a_name_resolves_to_the_first_database_that_has_it() {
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

#[test]
fn the_number_of_views_is_not_limited() {
    let (_directory, mut sql) = connected();
    execute(&mut sql, "CREATE VIEW v0 AS SELECT 1 AS a");
    let view = |number: i32| {
        format!(
            "CREATE VIEW v{number} AS SELECT a FROM v{} LIMIT 1",
            number - 1
        )
    };
    for number in 1..1200 {
        let done = execute(&mut sql, &view(number));
        assert!(matches!(done, Outcome::Reply(_)), "{number}: {done:?}");
    }
    // In steps, because SQLite limits the depth of views whose columns it does not know yet.
    for number in [500, 1199] {
        assert_eq!(count(&mut sql, &format!("v{number}")), Value::Integer(1));
    }
}

#[test]
fn a_view_that_is_redefined_to_write_requests_the_write_lock() {
    let (_directory, mut sql) = two_connections();
    execute(&mut sql, "CREATE VIEW v AS SELECT 1 AS x");
    let mut read = |may_write| {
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
    assert!(matches!(read(MayWrite::No), Outcome::Reply(_)));
    assert!(matches!(read(MayWrite::No), Outcome::NeedsWriteLock(_)));
    assert!(matches!(read(MayWrite::OnEventLoop), Outcome::Reply(_)));
}

/// A PRAGMA is recompiled for each run, and reaches the view only when it is stepped.
#[test]
fn a_pragma_that_turns_out_to_write_terminates() {
    let (_directory, mut sql) = two_connections();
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

/// A cached statement runs again, on a connection that has not noticed the DROP.
#[test]
fn a_cached_statement_is_recompiled_after_another_sessions_schema_change() {
    let (_directory, mut sql) = two_connections();
    write_as(&mut sql, OTHER, "CREATE TABLE u (k)");
    for _ in 0..2 {
        write_as(&mut sql, OTHER, "CREATE INDEX of_u ON u (k)");
        write_as(&mut sql, SESSION, "DROP TABLE u");
        write_as(&mut sql, SESSION, "CREATE TABLE u (k)");
    }
}
