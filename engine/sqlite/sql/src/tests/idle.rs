//! A session does not notice that its connection was closed while it was idle.

use super::*;

fn value(sql: &mut Sql, statement: &str) -> Value {
    match query(sql, statement, 999) {
        Outcome::Reply(Reply::Rows(batch)) => batch.rows[0][0].clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_session_keeps_its_counts_settings_and_statements() {
    let (_directory, mut sql) = two_sessions();
    execute(&mut sql, "INSERT INTO t (id, a) VALUES (7, 'x'), (8, 'y')");
    prepare(&mut sql, 0);
    let before = (counts(&mut sql, SESSION), run_prepared(&mut sql, 0));
    execute(
        &mut sql,
        "PRAGMA case_sensitive_like = ON; PRAGMA foreign_keys = OFF",
    );
    assert_eq!(sql.release_idle_connections(), 1);
    assert!(sql.has_state(SESSION) && !sql.has_state(OTHER));

    assert_eq!(counts(&mut sql, SESSION), before.0);
    let rows = run_prepared(&mut sql, 0);
    assert_eq!(format!("{rows:?}"), format!("{:?}", before.1));
    assert_eq!(value(&mut sql, "SELECT 'a' LIKE 'A'"), Value::Integer(0));
    execute(&mut sql, "INSERT INTO t (b) VALUES (99)");
    assert_eq!(count(&mut sql, "t"), Value::Integer(3));
}

#[test]
fn a_session_with_state_in_its_connection_stays_open() {
    for (state, probe) in [
        ("CREATE TEMP TABLE own AS SELECT 1", "own"),
        ("BEGIN; INSERT INTO log VALUES (1)", "log"),
    ] {
        let (_directory, mut sql) = two_sessions();
        execute(&mut sql, state);
        assert_eq!(sql.release_idle_connections(), 1, "{state}");
        assert_eq!(count(&mut sql, probe), Value::Integer(1));
    }
}

#[test]
fn a_closed_session_is_not_resumed() {
    let (_directory, mut sql) = connected();
    assert_eq!(sql.release_idle_connections(), 1);
    sql.close_session(SESSION);
    let outcome = execute(&mut sql, "CREATE TABLE t (a)");
    assert!(matches!(outcome, Outcome::Failed(Error::NoDatabaseOpened)));
}

/// Runs statements in a session of their own, as `Database::begin` does.
fn run_in_new_session(sql: &mut Sql, statements: &[&str]) {
    let (database, options) = (id(1), SessionOptions::default());
    run(sql, Work::Connect { database, options });
    for statement in statements {
        let outcome = execute(sql, statement);
        assert!(matches!(outcome, Outcome::Reply(_)), "{outcome:?}");
    }
    sql.close_session(SESSION);
}

#[test]
fn a_connection_outlasts_the_last_session_until_the_database_or_the_leadership_ends() {
    let ends: [fn(&mut Sql); 3] = [
        |sql| assert_eq!(sql.release_idle_connections(), 1),
        |sql| drop(sql.remove_database(id(1)).unwrap()),
        |sql| sql.set_writable(false),
    ];
    for end in ends {
        let (_directory, mut sql) = connected();
        sql.close_session(SESSION);
        for _ in 0..3 {
            run_in_new_session(&mut sql, &["BEGIN IMMEDIATE", "COMMIT"]);
        }
        end(&mut sql);
        assert_eq!(sql.release_idle_connections(), 0);
    }
}

#[test]
fn a_pool_without_sessions_shrinks_to_one_connection() {
    let (_directory, mut sql) = two_sessions();
    for session in [SESSION, OTHER] {
        write_as(&mut sql, session, "BEGIN");
    }
    for session in [SESSION, OTHER] {
        write_as(&mut sql, session, "COMMIT");
        sql.close_session(session);
    }
    sql.recent_pools.trim(Duration::ZERO);
    assert_eq!(sql.release_idle_connections(), 1);
}

#[test]
fn sessions_that_begin_with_pragmas_open_no_further_connections() {
    let (_directory, mut sql) = connected();
    sql.close_session(SESSION);
    let pragmas = ["PRAGMA foreign_keys = 0", "PRAGMA recursive_triggers = 1"];
    for _ in 0..10 {
        run_in_new_session(&mut sql, &pragmas);
    }
    let (database, options) = (id(1), SessionOptions::default());
    run(&mut sql, Work::Connect { database, options });
    for (name, default) in [("foreign_keys", 1), ("recursive_triggers", 0)] {
        let pragma = format!("PRAGMA {name}");
        assert_eq!(value(&mut sql, &pragma), Value::Integer(default));
    }
    assert_eq!(sql.release_idle_connections(), 3);
}
