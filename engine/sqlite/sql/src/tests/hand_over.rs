//! Sessions that share connections, and those that keep one.

use super::*;

/// Identifies the connection on which a session's next statement would run.
fn next_connection(sql: &mut Sql, session: SessionId) -> usize {
    let connected = sql.take_session(session).unwrap();
    let address = Arc::as_ptr(connected.stopper()).addr();
    sql.sessions.insert(session, Some(connected.release()));
    address
}

fn is_shared(sql: &mut Sql) -> bool {
    next_connection(sql, SESSION) == next_connection(sql, OTHER)
}

#[test]
fn a_connection_is_shared_unless_a_session_has_left_something_in_it() {
    for (statement, stays_shared) in [
        ("PRAGMA foreign_keys = ON", true),
        ("PRAGMA journal_mode = WAL", true),
        ("PRAGMA synchronous = NORMAL", true),
        ("PRAGMA busy_timeout = 5000", true),
        ("PRAGMA table_info(t)", true),
        ("PRAGMA user_version = 3", true),
        ("PRAGMA optimize(2)", true),
        ("SELECT 1; PRAGMA query_only = ON", true),
        ("DELETE FROM words", true),
        ("SELECT * FROM words('a')", true),
        ("INSERT INTO t VALUES (1, 1, 99)", true),
        ("PRAGMA cache_size = 2000", false),
        ("PRAGMA foreign_keys = OFF", false),
        ("PRAGMA recursive_triggers = ON and more", false),
        ("PRAGMA defer_foreign_keys = ON", false),
        ("PRAGMA auto_vacuum = NONE", false),
        ("PRAGMA data_version", false),
        ("SELECT * FROM pragma_data_version", false),
        ("BEGIN", false),
        ("CREATE TEMP TABLE own (a)", false),
        ("ATTACH 'other' AS other", false),
    ] {
        let (_directory, mut sql) = two_sessions();
        (sql.create_database(id(2), "other", PageSize::DEFAULT)).unwrap();
        write_as(&mut sql, OTHER, "CREATE VIRTUAL TABLE words USING fts5(a)");
        sql.release_idle_connections();
        first_value(&mut sql, SESSION, statement);
        assert_eq!(is_shared(&mut sql), stays_shared, "{statement}");
    }
}

#[test]
fn sessions_with_equal_settings_share_a_connection() {
    let (_directory, mut sql) = two_sessions();
    let settings = "PRAGMA cache_size = 77; PRAGMA case_sensitive_like = ON";
    write_as(&mut sql, SESSION, settings);
    assert_eq!(first_value(&mut sql, OTHER, "PRAGMA cache_size"), "-2000");
    assert_eq!(first_value(&mut sql, OTHER, "SELECT 'a' LIKE 'A'"), "1");
    sql.release_idle_connections();
    assert_eq!(first_value(&mut sql, SESSION, "PRAGMA cache_size"), "77");
    write_as(&mut sql, OTHER, settings);
    assert!(is_shared(&mut sql));
}

#[test]
fn a_transaction_returns_its_connection_when_it_ends() {
    let (_directory, mut sql) = two_sessions();
    write_as(&mut sql, SESSION, "BEGIN; INSERT INTO log VALUES (1)");
    assert_eq!(
        first_value(&mut sql, OTHER, "SELECT count(*) FROM log"),
        "0"
    );
    write_as(&mut sql, SESSION, "COMMIT");
    assert!(is_shared(&mut sql));
}

#[test]
fn a_query_with_more_rows_keeps_its_snapshot() {
    let (_directory, mut sql) = two_sessions();
    write_as(&mut sql, SESSION, "INSERT INTO log VALUES (1), (2)");
    let values = |outcome| match outcome {
        Outcome::Reply(Reply::Rows(batch)) => batch.rows.concat(),
        other => panic!("{other:?}"),
    };
    let (source, limit) = (text("SELECT a FROM log"), RowLimit::Batches { bytes: 1 });
    let first = run(&mut sql, Work::Query { source, limit });
    assert_eq!(values(first), [Value::Integer(1)]);
    write_as(&mut sql, OTHER, "INSERT INTO log VALUES (3)");
    assert_eq!(values(run(&mut sql, Work::Continue)), [Value::Integer(2)]);
    assert_eq!(values(run(&mut sql, Work::Continue)), []);
    assert!(is_shared(&mut sql) && !sql.has_state(SESSION));
}

#[test]
fn a_failed_write_to_an_r_tree_leaves_no_snapshot() {
    for own_state in ["", "CREATE TEMP TABLE own (a)"] {
        let (_directory, mut sql) = two_sessions();
        let schema = "CREATE VIRTUAL TABLE area USING rtree(id, low, high);
            CREATE TRIGGER placed AFTER INSERT ON t
            BEGIN INSERT INTO area VALUES (new.id, 1, 2); END";
        write_as(&mut sql, SESSION, schema);
        write_as(&mut sql, SESSION, own_state);
        write_as(&mut sql, OTHER, "PRAGMA recursive_triggers = ON");
        let failure = first_value(&mut sql, SESSION, "INSERT INTO t (b) VALUES (99)");
        assert!(failure.contains("FOREIGN KEY"), "{failure}");
        write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1)");
        let count = first_value(&mut sql, SESSION, "SELECT count(*) FROM log");
        assert_eq!(count, "1", "{own_state}");
    }
}

#[test]
fn a_view_of_constants_is_replaced_for_every_connection() {
    let view =
        |rate| format!("CREATE VIEW vat AS WITH r (rate) AS (VALUES ({rate})) SELECT * FROM r");
    for begin in ["", "PRAGMA recursive_triggers = ON", "BEGIN IMMEDIATE"] {
        let (_directory, mut sql) = two_sessions();
        write_as(&mut sql, SESSION, &view(19));
        write_as(&mut sql, SESSION, begin);
        let writer = if begin.starts_with("BEGIN") {
            SESSION
        } else {
            OTHER
        };
        assert_eq!(first_value(&mut sql, SESSION, "SELECT * FROM vat"), "19");
        write_as(&mut sql, writer, &format!("DROP VIEW vat; {}", view(21)));
        assert_eq!(first_value(&mut sql, SESSION, "SELECT * FROM vat"), "21");
        write_as(&mut sql, writer, "DROP VIEW vat");
        let dropped = first_value(&mut sql, SESSION, "SELECT * FROM vat");
        assert!(dropped.contains("no such table"), "{begin}: {dropped}");
    }
}

#[test]
fn new_statistics_reach_every_connection() {
    let numbers = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000)";
    // The two indexes return the rows in opposite orders.
    let schema = "CREATE TABLE u (id INTEGER PRIMARY KEY, a, b);
        CREATE INDEX by_a ON u (a, id); CREATE INDEX by_b ON u (b, id DESC);
        INSERT INTO u VALUES (1, 0, 0), (2, 0, 0)";
    let edit = "UPDATE sqlite_stat1 SET stat = iif(idx = 'by_a', '2000 2000 1', '2000 1 1');
        DELETE FROM sqlite_stat4; ANALYZE sqlite_schema";
    for analyze in ["ANALYZE", "ANALYZE u", "PRAGMA optimize", edit] {
        let (_directory, mut sql) = two_sessions();
        write_as(&mut sql, SESSION, "PRAGMA recursive_triggers = ON");
        write_as(&mut sql, OTHER, schema);
        let few = format!("{numbers} INSERT INTO u (a, b) SELECT i, 0 FROM n LIMIT 50; ANALYZE");
        write_as(&mut sql, OTHER, &few);
        let many = format!("{numbers} INSERT INTO u (a, b) SELECT 0, i FROM n");
        write_as(
            &mut sql,
            OTHER,
            &format!("DELETE FROM u WHERE id > 2; {many}"),
        );
        let query = "SELECT id FROM u WHERE a = 0 AND b = 0";
        assert_eq!(first_value(&mut sql, SESSION, query), "1", "{analyze}");
        write_as(&mut sql, OTHER, analyze);
        assert_eq!(first_value(&mut sql, SESSION, query), "2", "{analyze}");
    }
}

#[test]
fn removed_statistics_leave_the_connection_that_has_removed_them() {
    let schema = "CREATE TABLE u (id INTEGER PRIMARY KEY, a, b);
        CREATE INDEX by_a ON u (a, id); CREATE INDEX by_b ON u (b, id DESC);
        WITH n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 200)
        INSERT INTO u (a, b) SELECT i / 2, 0 FROM n";
    let query = "SELECT id FROM u WHERE a = 0 AND b = 0";
    for remove in ["DROP TABLE", "DELETE FROM"] {
        let (_directory, mut sql) = two_sessions();
        write_as(&mut sql, SESSION, schema);
        assert_eq!(first_value(&mut sql, OTHER, query), "2");
        write_as(&mut sql, SESSION, "ANALYZE");
        assert_eq!(first_value(&mut sql, OTHER, query), "1");
        let both = format!("{remove} sqlite_stat1; {remove} sqlite_stat4");
        write_as(&mut sql, SESSION, &both);
        assert_eq!(first_value(&mut sql, OTHER, query), "2", "{remove}");
    }
}

#[test]
fn a_session_with_its_own_like_outlasts_an_analyze() {
    let (_directory, mut sql) = two_sessions();
    write_as(&mut sql, OTHER, "CREATE INDEX i ON t (a) WHERE a LIKE 'x%'");
    write_as(&mut sql, SESSION, "PRAGMA case_sensitive_like = ON");
    let query = "SELECT count(*) + ('a' LIKE 'A') FROM log";
    for _ in 0..2 {
        assert_eq!(first_value(&mut sql, SESSION, query), "0");
        write_as(&mut sql, OTHER, "ANALYZE");
    }
}

#[test]
fn a_check_of_integrity_does_not_use_what_a_full_text_query_has_cached() {
    let (pragma, query) = ("PRAGMA integrity_check", "SELECT * FROM pragma_quick_check");
    for (check, begin) in [
        (pragma, "BEGIN"),
        (query, "BEGIN"),
        (pragma, "BEGIN IMMEDIATE"),
    ] {
        let (_directory, mut sql) = two_sessions();
        let insert = "INSERT INTO f VALUES ('apple')";
        write_as(&mut sql, OTHER, "CREATE VIRTUAL TABLE f USING fts5 (body)");
        write_as(&mut sql, SESSION, "PRAGMA recursive_triggers = ON");
        write_as(&mut sql, OTHER, insert);
        assert_eq!(
            first_value(&mut sql, SESSION, "SELECT * FROM f('apple')"),
            "apple"
        );
        write_as(&mut sql, OTHER, insert);
        write_as(&mut sql, SESSION, begin);
        assert_eq!(
            first_value(&mut sql, SESSION, check),
            "ok",
            "{begin}; {check}"
        );
    }
}

#[test]
fn an_analyze_keeps_the_buffer_of_a_temporary_full_text_index() {
    let insert = "INSERT INTO f VALUES ('apple');";
    for analyst in [SESSION, OTHER] {
        let (_directory, mut sql) = two_sessions();
        let schema = "CREATE INDEX i ON t (a); CREATE VIRTUAL TABLE temp.f USING fts5 (body)";
        write_as(&mut sql, SESSION, schema);
        write_as(&mut sql, SESSION, &format!("BEGIN; {insert}"));
        write_as(&mut sql, analyst, "ANALYZE main");
        let rest = format!("{insert} {insert} INSERT INTO log VALUES (1); {insert} COMMIT");
        write_as(&mut sql, SESSION, &rest);
        let found = "SELECT count(*) FROM f('apple')";
        assert_eq!(first_value(&mut sql, SESSION, found), "4");
        assert_eq!(
            first_value(&mut sql, SESSION, "PRAGMA temp.integrity_check"),
            "ok"
        );
    }
}

#[test]
fn a_check_of_integrity_keeps_the_total_of_a_full_text_write() {
    let totals = ["SELECT 1", "PRAGMA quick_check"].map(|check| {
        let (_directory, mut sql) = two_sessions();
        write_as(&mut sql, OTHER, "CREATE VIRTUAL TABLE f USING fts5 (body)");
        write_as(&mut sql, SESSION, "BEGIN; INSERT INTO f VALUES ('apple')");
        first_value(&mut sql, SESSION, check);
        write_as(&mut sql, SESSION, "COMMIT");
        first_value(&mut sql, SESSION, "SELECT total_changes()")
    });
    assert_eq!(totals[0], totals[1]);
}

#[test]
fn a_check_of_integrity_works_with_any_setting() {
    for setup in [
        "PRAGMA case_sensitive_like = ON",
        "BEGIN IMMEDIATE; PRAGMA query_only = ON",
    ] {
        let (_directory, mut sql) = two_sessions();
        write_as(
            &mut sql,
            OTHER,
            "CREATE INDEX partial ON t (a) WHERE a LIKE 'x%'",
        );
        write_as(&mut sql, SESSION, setup);
        assert_eq!(
            first_value(&mut sql, SESSION, "PRAGMA integrity_check"),
            "ok",
            "{setup}"
        );
    }
}

#[test]
fn an_option_of_a_full_text_index_does_not_outlast_its_rollback() {
    let (_directory, mut sql) = two_sessions();
    let schema = "CREATE VIRTUAL TABLE f USING fts5 (body); INSERT INTO f VALUES ('apple')";
    write_as(&mut sql, SESSION, schema);
    let query = "SELECT body FROM f('apple') ORDER BY rank";
    let option = "BEGIN; INSERT INTO f (f, rank) VALUES ('rank', 'missing()')";
    write_as(&mut sql, SESSION, option);
    assert!(first_value(&mut sql, SESSION, query).contains("missing"));
    write_as(&mut sql, SESSION, "ROLLBACK");
    assert_eq!(first_value(&mut sql, OTHER, query), "apple");
}

#[test]
fn an_analyze_keeps_the_counts_after_a_full_text_write() {
    let (_directory, mut sql) = two_sessions();
    let schema = "CREATE VIRTUAL TABLE f USING fts4 (body); ANALYZE log";
    write_as(&mut sql, SESSION, schema);
    let writes = "BEGIN; INSERT INTO f (rowid, body) VALUES (51, 'apple'); ANALYZE log";
    write_as(&mut sql, SESSION, writes);
    let rowid = first_value(&mut sql, SESSION, "SELECT last_insert_rowid()");
    assert_eq!(rowid, "51");
}

#[test]
fn a_data_version_is_not_that_of_another_connection() {
    let (_directory, mut sql) = two_sessions();
    let mut read = |session| first_value(&mut sql, session, "PRAGMA data_version");
    let own = read(SESSION);
    assert_ne!(read(OTHER), own);
    assert_eq!(read(SESSION), own);
}

#[test]
fn a_delete_of_statistics_can_return_them() {
    let (_directory, mut sql) = two_sessions();
    write_as(&mut sql, SESSION, "INSERT INTO log VALUES (1); ANALYZE log");
    let delete = Work::query("DELETE FROM sqlite_stat1 RETURNING tbl", Vec::new());
    let deleted = run(&mut sql, delete);
    assert!(
        matches!(deleted, Outcome::Reply(Reply::Rows(_))),
        "{deleted:?}"
    );
}

#[test]
fn a_new_schema_version_keeps_what_its_transaction_has_written_to_a_full_text_index() {
    let adopt = r#"PRAGMA adopt_virtual_table = '["v", "CREATE VIRTUAL TABLE v USING dbstat"]'"#;
    let cases = ["fts4", "fts5"].map(|module| [(module, "ANALYZE"), (module, adopt)]);
    for (module, change) in cases.into_iter().flatten() {
        let (_directory, mut sql) = two_sessions();
        let schema = format!("CREATE VIRTUAL TABLE f USING {module} (body); ANALYZE");
        write_as(&mut sql, SESSION, &schema);
        let writes = format!(
            "BEGIN; INSERT INTO f (body) VALUES ('apple'); {change};
            INSERT INTO f (rowid, body) VALUES (last_insert_rowid() + 6, 'apple'); COMMIT"
        );
        write_as(&mut sql, SESSION, &writes);
        let found = "SELECT sum(rowid) FROM f WHERE f MATCH 'apple'";
        assert_eq!(first_value(&mut sql, OTHER, found), "8", "{module}");
        let check = first_value(&mut sql, OTHER, "PRAGMA integrity_check");
        assert_eq!(check, "ok", "{module}");
    }
}

#[test]
fn a_table_whose_creation_has_failed_does_not_take_the_place_of_another() {
    let (_directory, mut sql) = two_sessions();
    write_as(&mut sql, OTHER, "CREATE TEMP TABLE own (a)");
    write_as(&mut sql, SESSION, "BEGIN; INSERT INTO t (a) VALUES (1)");
    let failed = write_with_retry(&mut sql, SESSION, "CREATE TABLE g (a, b AS (c), c AS (b))");
    assert!(matches!(failed, Outcome::Failed(_)), "{failed:?}");
    write_as(&mut sql, SESSION, "COMMIT");
    write_as(
        &mut sql,
        OTHER,
        "CREATE TABLE h (a); INSERT INTO h VALUES (7)",
    );
    let missing = first_value(&mut sql, SESSION, "SELECT a FROM g");
    assert!(missing.contains("no such table"), "{missing}");
    assert_eq!(first_value(&mut sql, SESSION, "SELECT a FROM h"), "7");
}

#[test]
fn a_trigger_reads_the_changes_of_its_own_session() {
    let (_directory, mut sql) = two_sessions();
    let schema = "CREATE TABLE u (a); CREATE TABLE seen (a);
        CREATE TRIGGER sees AFTER INSERT ON u BEGIN
            INSERT INTO seen VALUES (changes());
            DELETE FROM u WHERE 0;
            INSERT INTO seen VALUES (changes());
        END";
    write_as(&mut sql, SESSION, schema);
    write_as(&mut sql, SESSION, "INSERT INTO log VALUES (1), (2), (3)");
    write_as(&mut sql, OTHER, "DELETE FROM log WHERE 0");
    write_as(&mut sql, SESSION, "INSERT INTO u VALUES (1), (2)");
    let seen = first_value(&mut sql, OTHER, "SELECT group_concat(a) FROM seen");
    assert_eq!(seen, "3,0,3,0");
    assert_eq!(counts(&mut sql, SESSION), [2, 2, 9].map(Value::Integer));
}

#[test]
fn a_captured_write_next_to_a_full_text_index_counts_its_own_rows() {
    let (_directory, mut sql) = two_sessions();
    let schema = "CREATE VIRTUAL TABLE words USING fts5(a);
        CREATE TRIGGER indexes AFTER INSERT ON t BEGIN INSERT INTO words VALUES (new.a); END;
        PRAGMA capture_changes = t";
    write_as(&mut sql, SESSION, schema);
    write_as(&mut sql, SESSION, "INSERT INTO t (a) VALUES (1), (2), (3)");
    assert_eq!(counts(&mut sql, SESSION)[..2], [3, 3].map(Value::Integer));
}

#[test]
fn captured_writes_commit_after_query_only_was_switched_on() {
    let (_directory, mut sql) = two_sessions();
    write_as(&mut sql, SESSION, "PRAGMA capture_changes = t");
    let script = "BEGIN; INSERT INTO t (a) VALUES (1); PRAGMA query_only = ON; COMMIT";
    write_as(&mut sql, SESSION, script);
    assert_eq!(count(&mut sql, "t"), Value::Integer(1));
    let rejected = first_value(&mut sql, SESSION, "DELETE FROM t");
    assert!(rejected.contains("readonly"), "{rejected}");
    assert_eq!(first_value(&mut sql, SESSION, "SELECT changes()"), "0");
}

#[test]
fn a_schema_change_that_was_rolled_back_leaves_no_statement_behind() {
    for end in ["ROLLBACK", "ROLLBACK TO start; COMMIT"] {
        let (_directory, mut sql) = two_sessions();
        let prepare = || Work::Prepare {
            sql: "SELECT added FROM log".into(),
            allow_tail: false,
        };
        write_as(
            &mut sql,
            SESSION,
            "SAVEPOINT start; ALTER TABLE log ADD added",
        );
        assert!(matches!(run(&mut sql, prepare()), Outcome::Reply(_)));
        write_as(&mut sql, SESSION, end);
        let outcome = run_as(&mut sql, OTHER, prepare());
        assert!(matches!(outcome, Outcome::Failed(_)), "{end}: {outcome:?}");
    }
}

#[test]
fn a_borrowed_transaction_that_ends_keeps_the_temporary_tables_of_its_session() {
    let (_directory, mut sql) = two_sessions();
    write_as(
        &mut sql,
        SESSION,
        "CREATE TEMP TABLE own (a); BEGIN IMMEDIATE",
    );
    let request = RequestId {
        session: SESSION,
        serial: 1,
    };
    let (back, returned) = flume::unbounded();
    drop(
        sql.lend(request, &Work::Borrow, MayWrite::Anywhere, &back)
            .ok()
            .unwrap(),
    );
    let Ok(workers::WorkerEvent::Returned(returned)) = returned.try_recv() else {
        panic!("the connection is returned");
    };
    assert!(
        !sql.take_back(returned)
            .unwrap()
            .connection_state
            .in_transaction
    );
    assert_eq!(count(&mut sql, "own"), Value::Integer(0));
}

#[test]
fn optimize_commits_nothing_without_new_statistics_or_with_query_only() {
    let (_directory, mut sql) = two_sessions();
    write_as(
        &mut sql,
        SESSION,
        "INSERT INTO t (a) VALUES (1); DELETE FROM log; ANALYZE",
    );
    let position = |sql: &Sql| sql.database(id(1)).unwrap().commit_point().position;
    let before = position(&sql);
    write_as(&mut sql, SESSION, "PRAGMA optimize");
    write_as(&mut sql, SESSION, "PRAGMA query_only = ON; PRAGMA optimize");
    assert_eq!(position(&sql), before);
}

#[test]
fn a_reader_does_not_report_counts_that_only_a_session_has() {
    let (_directory, mut sql) = two_sessions();
    write_as(
        &mut sql,
        SESSION,
        "CREATE VIEW latest AS SELECT last_insert_rowid()",
    );
    let database = sql.database(id(1)).unwrap();
    database.show_committed(&database.commit_point()).unwrap();
    let mut reader = reader::Reader::connect(id(1), database).unwrap();
    for query in [
        "SELECT * FROM latest",
        "SELECT * FROM pragma_data_version",
        "PRAGMA data_version",
    ] {
        let read = reader.query(query, &[], 99, &RunLimits::default());
        let is_rejected = matches!(read, Ok(Err(error)) if reader::needs_session(&error));
        assert!(is_rejected, "{query}");
    }
}
