mod changes;
mod extensions;
mod hand_over;
mod idle;
mod interrupts;
mod keys;
mod read_validation;
mod requests;
mod schema;
mod scouts;

use ringlite_replica::request::MayWrite;
use ringlite_types::{LogIndex, RowLimit, SessionOptions, Source, StatementId, Value};
use ringlite_vfs::PageSize;

use super::*;

fn sql() -> (tempfile::TempDir, Sql) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    (directory, Sql::new(path.clone(), path).unwrap())
}

pub(super) fn id(index: u64) -> DatabaseId {
    DatabaseId(LogIndex(index))
}

pub(super) const SESSION: SessionId = SessionId(1);

fn run(sql: &mut Sql, work: Work) -> Outcome {
    let request = RequestId {
        session: SESSION,
        serial: 1,
    };
    sql.run(request, work, MayWrite::OnEventLoop).outcome
}

pub(super) fn connected() -> (tempfile::TempDir, Sql) {
    connected_with(RunLimits::default())
}

fn connected_with(limits: RunLimits) -> (tempfile::TempDir, Sql) {
    let (directory, mut sql) = sql();
    sql.set_limits(limits);
    sql.set_writable(true);
    sql.create_database(id(1), "app", PageSize::DEFAULT)
        .unwrap();
    let connect = Work::Connect {
        database: id(1),
        options: SessionOptions::default(),
    };
    let opened = run(&mut sql, connect);
    assert!(
        matches!(opened, Outcome::Reply(Reply::Opened)),
        "{opened:?}"
    );
    (directory, sql)
}

#[test]
fn a_file_is_not_opened_for_an_earlier_database_of_the_same_name() {
    let (directory, mut sql) = sql();
    sql.create_database(id(5), "app", PageSize::DEFAULT)
        .unwrap();
    sql.create_database(id(6), "other", PageSize::DEFAULT)
        .unwrap();
    sql.remove_database(id(5)).unwrap();
    sql.create_database(id(9), "app", PageSize::MIN).unwrap();
    // A file that is restored over another.
    sql.remove_database(id(6)).unwrap();
    let restore = RestoreId(LogIndex(10));
    sql.begin_restore(restore).unwrap();
    let page = ringlite_vfs::first_page(PageSize::DEFAULT);
    sql.write_restore(restore, page.into());
    let file = sql.restores.remove(&restore);
    sql.finish_restore(file, id(11), "other").unwrap().unwrap();

    // The node crashes here, before its manifest records any of this.
    let path = directory.path().to_owned();
    let mut sql = Sql::new(path.clone(), path).unwrap();
    let mut opens = |index, name| {
        let opened = sql.open_database(id(index), name, PageSize::DEFAULT, false);
        opened.unwrap().is_some()
    };
    assert!(!opens(5, "app"));
    assert!(!opens(6, "other"));
    assert!(opens(9, "app"));
    assert!(opens(11, "other"));
}

#[test]
fn a_file_without_a_mark_is_identified_by_its_name() {
    let (directory, mut sql) = sql();
    let page = ringlite_vfs::first_page(PageSize::DEFAULT);
    ringlite_vfs::create_database_file(directory.path(), "copy", &page).unwrap();
    let opened = sql.open_database(id(5), "copy", PageSize::DEFAULT, false);
    assert!(opened.unwrap().is_some());
}

/// A statement whose compiled program is large.
fn large(number: usize) -> String {
    vec![format!("SELECT {number}"); 400].join(" UNION ALL ")
}

fn prepare(sql: &mut Sql, number: usize) -> Outcome {
    run(
        sql,
        Work::Prepare {
            sql: large(number).into(),
            allow_tail: false,
        },
    )
}

fn run_prepared(sql: &mut Sql, number: usize) -> Outcome {
    let source = Source::Prepared {
        statement: StatementId(number as u32),
        parameters: Vec::new(),
    };
    let limit = RowLimit::Whole { bytes_max: 1 << 20 };
    run(sql, Work::Query { source, limit })
}

#[test]
fn many_statements_can_be_prepared_and_all_of_them_run() {
    let (_directory, mut sql) = connected();
    let mut prepared = 0;
    let rejected = loop {
        match prepare(&mut sql, prepared) {
            Outcome::Reply(Reply::Prepared { .. }) => prepared += 1,
            other => break other,
        }
        assert!(
            prepared < 9_000,
            "the number of prepared statements is unlimited"
        );
    };
    assert!(matches!(rejected, Outcome::Failed(Error::Busy { .. })));
    assert!(prepared > 1_500, "{prepared} of {} bytes", large(0).len());
    for number in (0..prepared).step_by(97).chain(prepared - 9..prepared) {
        let Outcome::Reply(Reply::Rows(batch)) = run_prepared(&mut sql, number) else {
            panic!("{number} is lost");
        };
        assert_eq!(batch.rows[0][0], Value::Integer(number as i64));
    }
    // Finalizing frees the capacity, repeatedly.
    for _ in 0..2 {
        for number in 0..prepared {
            let done = run(&mut sql, Work::Finalize(StatementId(number as u32)));
            assert!(matches!(done, Outcome::Reply(Reply::Done)), "{done:?}");
        }
        assert!(matches!(run_prepared(&mut sql, 0), Outcome::Failed(_)));
        for number in 0..prepared {
            let again = prepare(&mut sql, number);
            assert!(matches!(again, Outcome::Reply(_)), "{number}: {again:?}");
        }
        assert!(matches!(prepare(&mut sql, 0), Outcome::Failed(_)));
    }
}

fn text(sql: &str) -> Source {
    Source::Text {
        sql: sql.into(),
        from: 0,
        parameters: Vec::new(),
        parameters_used: 0,
    }
}

pub(super) fn execute(sql: &mut Sql, statements: &str) -> Outcome {
    run(sql, Work::Execute(text(statements)))
}

fn query(sql: &mut Sql, statement: &str, bytes_max: usize) -> Outcome {
    let limit = RowLimit::Whole { bytes_max };
    let source = text(statement);
    run(sql, Work::Query { source, limit })
}

fn count(sql: &mut Sql, table: &str) -> Value {
    let counted = query(sql, &format!("SELECT count(*) FROM {table}"), 99);
    match counted {
        Outcome::Reply(Reply::Rows(batch)) => batch.rows[0][0].clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn exceeding_the_limit_on_long_runs_is_not_a_retryable_error() {
    let (_directory, mut sql) = sql();
    sql.set_writable(true);
    sql.set_limits(RunLimits {
        event_loop_time: Duration::ZERO,
        check_steps: 10,
        ..RunLimits::default()
    });
    sql.create_database(id(1), "app", PageSize::DEFAULT)
        .unwrap();
    let mut start = |session, work| {
        let request = RequestId {
            session: SessionId(session),
            serial: 1,
        };
        sql.start(request, work, MayWrite::OnEventLoop)
    };
    let text = |sql: &str| Work::Execute(text(sql));
    for session in 0..=LONG_RUNS_MAX as u64 {
        let connect = Work::Connect {
            database: id(1),
            options: SessionOptions::default(),
        };
        start(session, connect);
    }
    let counts = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000)
                  SELECT max(i) FROM n";
    for session in 1..=LONG_RUNS_MAX as u64 {
        assert!(matches!(start(session, text(counts)), Started::Left { .. }));
    }
    start(0, text("BEGIN"));
    let Started::Ran(ran) = start(0, text(&format!("CREATE TABLE t AS {counts}"))) else {
        panic!("the number of long runs is unlimited");
    };
    assert!(!ran.connection_state.in_transaction, "SQLite rolls it back");
    assert!(
        matches!(&ran.outcome, Outcome::Failed(error) if error.is_interrupt()),
        "{:?}",
        ran.outcome
    );
}

#[test]
fn interrupting_returned_rows_keeps_the_changes() {
    for begins in ["", "BEGIN; INSERT INTO t VALUES (0)"] {
        let (_directory, mut sql) = connected();
        execute(&mut sql, "CREATE TABLE t (a)");
        execute(&mut sql, begins);
        let insert = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9999)
                      INSERT INTO t SELECT i FROM n RETURNING a";
        let first = run(
            &mut sql,
            Work::Query {
                source: text(insert),
                limit: RowLimit::Batches { bytes: 32 << 10 },
            },
        );
        assert!(
            matches!(&first, Outcome::Reply(Reply::Rows(batch)) if !batch.complete),
            "{first:?}"
        );
        // The client interrupts the query while the next batch is being produced.
        sql.set_limits(RunLimits {
            event_loop_time: Duration::ZERO,
            ..RunLimits::default()
        });
        let request = RequestId {
            session: SESSION,
            serial: 1,
        };
        let Started::Left { mut paused, .. } =
            sql.start(request, Work::Continue, MayWrite::OnEventLoop)
        else {
            panic!("it has not left the event loop");
        };
        sql.stop(SESSION, StopReason::Interrupted);
        let returned = loop {
            match paused.resume(Duration::MAX) {
                Resumed::Returned(returned) => break returned,
                Resumed::Paused(again) | Resumed::NeedsEventLoop(again) => paused = again,
            }
        };
        let ran = sql.take_back(returned).unwrap();
        assert!(
            matches!(ran.outcome, Outcome::Reply(Reply::Rows(_))),
            "{:?}",
            ran.outcome
        );
        sql.set_limits(RunLimits::default());
        run(&mut sql, Work::Interrupt);
        let expected = 9999 + i64::from(!begins.is_empty());
        assert_eq!(count(&mut sql, "t"), Value::Integer(expected));
    }
}

/// SQLite classifies these as read-only, because they write through statements of their own.
#[test]
fn optimize_requests_the_write_lock() {
    let (_directory, mut sql) = connected();
    execute(&mut sql, "CREATE VIRTUAL TABLE t USING fts4(a)");
    execute(
        &mut sql,
        "CREATE VIEW v AS SELECT 1 FROM pragma_optimize(2)",
    );
    for statement in [
        "PRAGMA optimize",
        "SELECT optimize(t) FROM t LIMIT 1",
        "SELECT * FROM pragma_optimize",
        "SELECT count(*) FROM v",
    ] {
        for may_write in [MayWrite::No, MayWrite::OnEventLoop] {
            let request = RequestId {
                session: SESSION,
                serial: 1,
            };
            let limit = RowLimit::Whole { bytes_max: 99 };
            let source = text(statement);
            let ran = sql.run(request, Work::Query { source, limit }, may_write);
            match ran.outcome {
                Outcome::NeedsWriteLock(_) if may_write == MayWrite::No => {}
                Outcome::Reply(Reply::Rows(_)) if may_write == MayWrite::OnEventLoop => {}
                other => panic!("{statement}: {other:?}"),
            }
        }
    }
    let optimized = execute(&mut sql, "PRAGMA optimize");
    assert!(matches!(optimized, Outcome::Reply(Reply::Executed(_))));
}

#[test]
fn execute_rejects_returning_before_it_writes() {
    let (_directory, mut sql) = connected();
    execute(&mut sql, "CREATE TABLE t (a)");
    let rejected = execute(&mut sql, "INSERT INTO t VALUES (1) RETURNING a");
    let Outcome::Failed(Error::Misuse { what, .. }) = rejected else {
        panic!("{rejected:?}");
    };
    assert!(what.contains("rows yielded"), "{what}");
    assert_eq!(count(&mut sql, "t"), Value::Integer(0));
}

/// The index compiles a PRAGMA when a connection first uses it.
#[test]
fn execute_rejects_returning_on_a_full_text_index_before_it_writes() {
    let (_directory, mut sql) = two_sessions();
    execute(&mut sql, "CREATE VIRTUAL TABLE texts USING fts4(a)");
    let insert = text("INSERT INTO texts VALUES ('x') RETURNING a");
    let rejected = run_as(&mut sql, OTHER, Work::Execute(insert));
    assert!(matches!(rejected, Outcome::Failed(_)), "{rejected:?}");
    assert_eq!(count(&mut sql, "texts"), Value::Integer(0));
}

#[test]
fn a_row_with_one_value_in_many_columns_is_bounded() {
    let (_directory, mut sql) = connected();
    let value = Value::Blob(vec![7; 1 << 20]);
    let mut select = |columns| {
        let statement = format!("SELECT {}", vec!["?1"; columns].join(", "));
        let source = Source::text(&*statement, vec![value.clone()]);
        let limit = RowLimit::Batches { bytes: 1 };
        run(&mut sql, Work::Query { source, limit })
    };
    assert!(matches!(select(64), Outcome::Reply(Reply::Rows(_))));
    let Outcome::Failed(error) = select(65) else {
        panic!("the size of a row is unlimited");
    };
    assert_eq!(error.code(), rusqlite::ffi::SQLITE_TOOBIG);
}

/// SQLite returns a row for each page that it frees.
#[test]
fn an_incremental_vacuum_can_be_executed() {
    let (_directory, mut sql) = connected();
    for statements in [
        "PRAGMA auto_vacuum = INCREMENTAL; VACUUM; CREATE TABLE t (a)",
        "INSERT INTO t VALUES (zeroblob(100000)); DELETE FROM t",
        "PRAGMA incremental_vacuum",
    ] {
        let done = execute(&mut sql, statements);
        assert!(matches!(done, Outcome::Reply(_)), "{statements}: {done:?}");
    }
    let free = count(&mut sql, "pragma_freelist_count WHERE freelist_count > 0");
    assert_eq!(free, Value::Integer(0));
}

/// SQLite checks deferred foreign keys when it commits.
#[test]
fn a_write_whose_commit_fails_reports_the_error() {
    let (_directory, mut sql) = connected();
    execute(
        &mut sql,
        "PRAGMA foreign_keys = ON; CREATE TABLE parent (id INTEGER PRIMARY KEY);
         CREATE TABLE child (parent REFERENCES parent (id) DEFERRABLE INITIALLY DEFERRED)",
    );
    let insert = "INSERT INTO child VALUES (7), (8) RETURNING parent";
    let is_rejected = |outcome: &Outcome| {
        let code = rusqlite::ffi::SQLITE_CONSTRAINT_FOREIGNKEY;
        matches!(outcome, Outcome::Failed(error) if error.code() == code)
    };
    let written = query(&mut sql, insert, 999);
    assert!(is_rejected(&written), "{written:?}");
    let limit = RowLimit::Batches { bytes: 1 };
    let source = text(insert);
    let first = run(&mut sql, Work::Query { source, limit });
    assert!(matches!(first, Outcome::Reply(Reply::Rows(_))), "{first:?}");
    let ended = run(&mut sql, Work::Interrupt);
    assert!(is_rejected(&ended), "{ended:?}");
    assert_eq!(count(&mut sql, "child"), Value::Integer(0));
}

const OTHER: SessionId = SessionId(2);

fn run_as(sql: &mut Sql, session: SessionId, work: Work) -> Outcome {
    let request = RequestId { session, serial: 1 };
    sql.run(request, work, MayWrite::OnEventLoop).outcome
}

/// Two sessions on one database, with the tables `t` and `log`, which counts the changes to `t`.
fn two_sessions() -> (tempfile::TempDir, Sql) {
    two_sessions_with(RunLimits::default())
}

fn two_sessions_with(limits: RunLimits) -> (tempfile::TempDir, Sql) {
    let (directory, mut sql) = connected_with(limits);
    let connect = Work::Connect {
        database: id(1),
        options: SessionOptions::default(),
    };
    run_as(&mut sql, OTHER, connect);
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, b REFERENCES t);
                  CREATE TABLE log (a);
                  CREATE TRIGGER logs AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.a); END";
    execute(&mut sql, schema);
    (directory, sql)
}

/// The first value of a query, or its error, as text.
fn first_value(sql: &mut Sql, session: SessionId, query: &str) -> String {
    match run_as(sql, session, Work::query(query, Vec::new())) {
        Outcome::Reply(Reply::Rows(batch)) => match batch.rows.concat().first() {
            Some(Value::Integer(number)) => number.to_string(),
            Some(Value::Text(text)) => text.clone(),
            other => format!("{other:?}"),
        },
        Outcome::Failed(error) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

fn counts(sql: &mut Sql, session: SessionId) -> Vec<Value> {
    let source = text("SELECT last_insert_rowid(), changes(), total_changes()");
    let limit = RowLimit::Whole { bytes_max: 999 };
    match run_as(sql, session, Work::Query { source, limit }) {
        Outcome::Reply(Reply::Rows(batch)) => batch.rows[0].clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_session_counts_its_own_writes_on_the_shared_writer() {
    let (_directory, mut sql) = two_sessions();
    let mut write = |session, statement: &str| {
        let outcome = run_as(&mut sql, session, Work::Execute(text(statement)));
        let reported = match outcome {
            Outcome::Reply(Reply::Executed(executed)) => {
                Some((executed.last_insert_rowid, executed.changes))
            }
            Outcome::Failed(_) => None,
            other => panic!("{other:?}"),
        };
        let counts: Vec<i64> = counts(&mut sql, session)
            .into_iter()
            .map(|count| match count {
                Value::Integer(count) => count,
                other => panic!("{other:?}"),
            })
            .collect();
        assert!(reported.is_none_or(|reported| reported == (counts[0], counts[1].cast_unsigned())));
        (counts[0], counts[1], counts[2])
    };
    assert_eq!(
        write(SESSION, "INSERT INTO t VALUES (7, 1, NULL)"),
        (7, 1, 2)
    );
    assert_eq!(
        write(OTHER, "INSERT INTO t VALUES (8, 2, NULL), (9, 3, NULL)"),
        (9, 2, 4)
    );
    assert_eq!(write(SESSION, "UPDATE t SET b = 7"), (7, 3, 5));
    // A statement that fails, one that reads a counter, and one that changes no rows.
    assert_eq!(
        write(SESSION, "INSERT INTO t VALUES (1, 1, NULL)"),
        (7, 0, 5)
    );
    assert_eq!(
        write(SESSION, "INSERT INTO log SELECT last_insert_rowid()"),
        (4, 1, 6)
    );
    assert_eq!(write(OTHER, "DELETE FROM log WHERE a = 7"), (9, 1, 5));
    assert_eq!(write(SESSION, "CREATE TABLE u (a)"), (4, 1, 6));
    assert_eq!(write(OTHER, "BEGIN"), (9, 1, 5));
    assert_eq!(
        write(OTHER, "INSERT INTO u VALUES (1), (2), (3)"),
        (3, 3, 8)
    );
    assert_eq!(write(OTHER, "COMMIT"), (3, 3, 8));
}

#[test]
fn changes_in_a_write_reports_the_previous_write() {
    let (_directory, mut sql) = two_sessions();
    execute(&mut sql, "CREATE TABLE u (k, n)");
    // The second statement runs in autocommit, or in a transaction.
    let upsert = |sql: &mut Sql, session, k: i64, between: &str| {
        let update = format!("UPDATE u SET n = n + 1 WHERE k = {k}");
        let insert = format!("INSERT INTO u SELECT {k}, 1 WHERE changes() = 0");
        for statement in [&update, between, &insert] {
            run_as(sql, session, Work::Execute(text(statement)));
        }
    };
    for round in 1..=3 {
        for session in [SESSION, OTHER] {
            upsert(&mut sql, session, 1, "");
            // A statement that returns rows is rejected before it runs, and changes no counter.
            let rejected = "INSERT INTO t (b) VALUES (NULL) RETURNING id";
            let outcome = run_as(&mut sql, session, Work::Execute(text(rejected)));
            assert!(matches!(outcome, Outcome::Failed(_)));
            upsert(&mut sql, session, 2, "BEGIN");
            run_as(&mut sql, session, Work::Execute(text("COMMIT")));
        }
        assert_eq!(count(&mut sql, "u"), Value::Integer(2), "round {round}");
    }
}

/// Like the replica, retries a write that has to wait for the write lock.
fn write_with_retry(sql: &mut Sql, session: SessionId, statement: &str) -> Outcome {
    let mut work = Work::Execute(text(statement));
    for _ in 0..2 {
        match run_as(sql, session, work) {
            Outcome::NeedsWriteLock(again) => work = again,
            outcome => return outcome,
        }
    }
    panic!("{statement} keeps requesting the write lock");
}

fn write_as(sql: &mut Sql, session: SessionId, statement: &str) {
    let outcome = write_with_retry(sql, session, statement);
    assert!(
        matches!(outcome, Outcome::Reply(_)),
        "{statement}: {outcome:?}"
    );
}

#[test]
fn changes_in_a_trigger_reports_its_own_statements() {
    let (_directory, mut sql) = two_sessions();
    execute(
        &mut sql,
        "CREATE TABLE seen (k PRIMARY KEY, n); INSERT INTO t (b) VALUES (NULL)",
    );
    let insert = |k| format!("INSERT INTO log VALUES ({k})");
    // Both connections have already compiled this write when the trigger is created.
    write_as(&mut sql, SESSION, &insert(0));
    write_as(&mut sql, OTHER, "BEGIN");
    write_as(&mut sql, OTHER, &insert(0));
    write_as(&mut sql, OTHER, "COMMIT");
    execute(
        &mut sql,
        "CREATE TRIGGER counts AFTER INSERT ON log BEGIN
             UPDATE seen SET n = n + 1 WHERE k = new.a;
             INSERT INTO seen SELECT new.a, 1 WHERE changes() = 0;
         END",
    );
    let something = "UPDATE t SET b = NULL";
    let nothing = "DELETE FROM seen WHERE k < 0";
    let mut expected = 0;
    let mut write_next = |sql: &mut Sql, session| {
        expected += 1;
        write_as(sql, session, &insert(expected));
        expected
    };
    // The connection's last statement has changed no rows, but the session's has.
    for (session, other) in [(SESSION, OTHER), (OTHER, SESSION)] {
        write_as(&mut sql, session, something);
        write_as(&mut sql, other, nothing);
        let expected = write_next(&mut sql, session);
        assert_eq!(count(&mut sql, "seen"), Value::Integer(expected));
    }
    for session in [SESSION, OTHER] {
        write_as(&mut sql, session, "BEGIN");
        write_as(&mut sql, session, nothing);
        write_as(&mut sql, session, "COMMIT");
        write_as(&mut sql, session, something);
        write_as(&mut sql, session, "BEGIN");
        let expected = write_next(&mut sql, session);
        write_as(&mut sql, session, "COMMIT");
        assert_eq!(count(&mut sql, "seen"), Value::Integer(expected));
    }
}

/// Regression: each of these was repeatedly misclassified, or executed twice.
#[test]
fn properties_found_during_a_step_reclassify_a_statement() {
    let (_directory, mut sql) = two_sessions();
    execute(
        &mut sql,
        "CREATE TABLE texts (id INTEGER PRIMARY KEY, b);
         INSERT INTO texts VALUES (1, 'x');
         CREATE VIEW counts AS SELECT id, b, changes() AS c FROM texts;
         CREATE VIRTUAL TABLE counted USING fts5(b, content='counts', content_rowid='id');
         CREATE VIEW optimizes AS SELECT 1 AS id, 'x' AS b FROM pragma_optimize(65538);
         CREATE VIRTUAL TABLE optimized USING fts5(b, content='optimizes', content_rowid='id')",
    );
    let rebuild = "INSERT INTO counted (counted) VALUES ('rebuild')";
    for statement in [rebuild, "DELETE FROM counted WHERE rowid = 1"] {
        write_as(&mut sql, OTHER, statement);
    }
    let found = query(&mut sql, "SELECT b FROM optimized WHERE rowid = 1", 99);
    assert!(matches!(found, Outcome::Reply(Reply::Rows(_))), "{found:?}");

    // SQLite does not check the table before it runs the trigger.
    let insert = "INSERT INTO log VALUES (7)";
    let before = count(&mut sql, "log");
    write_as(&mut sql, OTHER, insert);
    let trigger = "CREATE TRIGGER wrong AFTER INSERT ON log BEGIN
                       UPDATE t SET b = changes(); INSERT INTO missing VALUES (1); END";
    execute(&mut sql, trigger);
    for session in [SESSION, OTHER] {
        let failed = write_with_retry(&mut sql, session, insert);
        assert!(matches!(failed, Outcome::Failed(_)), "{failed:?}");
    }
    execute(&mut sql, "DROP TRIGGER wrong");
    // SQLite keeps the trigger in its cached schema until the connection has read something.
    let read = Work::Query {
        source: text("SELECT count(*) FROM log"),
        limit: RowLimit::Whole { bytes_max: 99 },
    };
    run_as(&mut sql, OTHER, read);
    write_as(&mut sql, OTHER, insert);
    let (Value::Integer(before), Value::Integer(now)) = (before, count(&mut sql, "log")) else {
        panic!("counts are integers");
    };
    assert_eq!(now, before + 2);
}

#[test]
fn changes_in_a_view_reports_the_sessions_writes() {
    let (_directory, mut sql) = two_sessions();
    execute(&mut sql, "CREATE VIEW newest AS SELECT changes()");
    write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1), (2), (3)");
    let source = text("SELECT * FROM newest");
    let limit = RowLimit::Whole { bytes_max: 99 };
    match run_as(&mut sql, OTHER, Work::Query { source, limit }) {
        Outcome::Reply(Reply::Rows(batch)) => assert_eq!(batch.rows[0], [Value::Integer(3)]),
        other => panic!("{other:?}"),
    }
    assert_eq!(counts(&mut sql, OTHER)[1], Value::Integer(3));
}

#[test]
fn a_write_to_a_virtual_table_is_counted() {
    let (_directory, mut sql) = two_sessions();
    let tables = "CREATE VIRTUAL TABLE four USING fts4(a); CREATE VIRTUAL TABLE five USING fts5(a);
                  CREATE VIRTUAL TABLE tree USING rtree(id, low, high)";
    execute(&mut sql, tables);
    for insert in [
        "INSERT INTO four VALUES ('a')",
        "INSERT INTO five VALUES ('a')",
        "INSERT INTO tree VALUES (NULL, 1, 2)",
    ] {
        for before in ["", "BEGIN", "COMMIT"] {
            run_as(&mut sql, OTHER, Work::Execute(text(before)));
            run_as(
                &mut sql,
                OTHER,
                Work::Execute(text("INSERT INTO log VALUES (1), (2), (3)")),
            );
            run_as(&mut sql, OTHER, Work::Execute(text(insert)));
            assert_eq!(counts(&mut sql, OTHER)[1], Value::Integer(1), "{insert}");
        }
    }
    // Reading a virtual table is not a write.
    execute(&mut sql, "INSERT INTO log VALUES (1), (2), (3)");
    assert_eq!(count(&mut sql, "tree"), Value::Integer(3));
    assert_eq!(counts(&mut sql, SESSION)[1], Value::Integer(3));
}

#[test]
fn the_state_of_a_sessions_connection_applies_to_its_writes() {
    let (_directory, mut sql) = two_sessions();
    let write = |sql: &mut Sql, session, statement: &str| {
        let outcome = run_as(sql, session, Work::Execute(text(statement)));
        matches!(outcome, Outcome::Reply(_))
    };
    let orphan = "INSERT INTO t VALUES (NULL, 5, 77)";
    assert!(write(&mut sql, SESSION, "PRAGMA foreign_keys = OFF"));
    assert!(!write(&mut sql, OTHER, orphan));
    assert!(write(&mut sql, SESSION, orphan));
    assert!(write(
        &mut sql,
        OTHER,
        "CREATE TEMP TABLE log AS SELECT 1 AS a"
    ));
    assert!(write(&mut sql, OTHER, "INSERT INTO log VALUES (2)"));
    assert_eq!(count(&mut sql, "log"), Value::Integer(1));
    // The version reflects the writes of other connections, and must exclude the session's own.
    let version = |sql: &mut Sql| {
        let source = text("PRAGMA data_version");
        let limit = RowLimit::Whole { bytes_max: 99 };
        match run(sql, Work::Query { source, limit }) {
            Outcome::Reply(Reply::Rows(batch)) => batch.rows[0].clone(),
            other => panic!("{other:?}"),
        }
    };
    let (_directory, mut sql) = two_sessions();
    let before = version(&mut sql);
    assert!(write(&mut sql, SESSION, "INSERT INTO log VALUES (2)"));
    assert_eq!(version(&mut sql), before);
    assert!(write(&mut sql, OTHER, "INSERT INTO log VALUES (2)"));
    assert_ne!(version(&mut sql), before);
}

#[test]
fn sessions_use_new_connections_after_a_rollback() {
    let (_directory, mut sql) = two_sessions();
    // A session that stays open while the others close keeps the pool alive.
    let stays = Work::Connect {
        database: id(1),
        options: SessionOptions::default(),
    };
    run_as(&mut sql, SessionId(3), stays);
    let before = sql.database(id(1)).unwrap().commit_point();
    for round in 0..3_i64 {
        for session in [SESSION, OTHER] {
            let insert = text("INSERT INTO t (b) VALUES (NULL)");
            let request = RequestId { session, serial: 1 };
            let ran = sql.run(request, Work::Execute(insert), MayWrite::OnEventLoop);
            assert!(!ran.captures.is_empty());
        }
        assert_eq!(count(&mut sql, "t"), Value::Integer(2), "round {round}");
        sql.close_session(SESSION);
        sql.close_session(OTHER);
        sql.roll_back(id(1), &before).unwrap();
        for session in [SESSION, OTHER] {
            let connect = Work::Connect {
                database: id(1),
                options: SessionOptions::default(),
            };
            run_as(&mut sql, session, connect);
        }
    }
}
