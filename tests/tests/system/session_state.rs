//! A session keeps its counts at the next leader, and fails until a reset if it has lost more.

use futures_lite::future::block_on;
use ringlite::{AsyncClient, CODE_STATE_LOST, Database, ReadLevel, Result, Statements as _};

use crate::pragmas::Cluster;

const COUNTS: &str = "SELECT last_insert_rowid(), changes(), total_changes()";
/// From this node to another, between two others, and back.
const LEADERS: [usize; 3] = [1, 2, 0];

fn counts(database: &Database) -> (i64, i64, i64) {
    database.query_as(COUNTS, ()).unwrap()[0]
}

#[track_caller]
fn assert_lost<T>(result: Result<T>) {
    let error = result.err().expect("the call fails");
    assert!(
        error.code() == CODE_STATE_LOST && !error.is_retryable(),
        "{error}"
    );
}

#[test]
fn counts_continue_at_the_next_leader() {
    let cluster = Cluster::start(3);
    cluster.elect(0);
    let database = cluster.handle(0);
    let mut client = block_on(AsyncClient::connect(&cluster.addresses, "app")).unwrap();
    let insert = "INSERT INTO p VALUES (?1), (?1 + 1) RETURNING id";
    for (round, leader) in (1_i64..).zip(LEADERS) {
        database.query(insert, [round * 10]).unwrap();
        block_on(client.query(insert, [round * 100])).unwrap();
        cluster.elect(leader);
        assert_eq!(counts(&database), (round * 10 + 1, 2, round * 2));
        let remote: Vec<(i64, i64, i64)> = block_on(client.query_as(COUNTS, ())).unwrap();
        assert_eq!(remote, [(round * 100 + 1, 2, round * 2)]);
    }
}

#[test]
fn a_transaction_commits_at_a_leader_that_was_replaced_while_the_client_was_idle() {
    let cluster = Cluster::start(3);
    cluster.elect(0);
    let mut client = block_on(AsyncClient::connect(&cluster.addresses, "app")).unwrap();
    cluster.elect(1);
    cluster.elect(0);
    for sql in ["BEGIN", "INSERT INTO p VALUES (1)", "COMMIT"] {
        block_on(client.execute(sql, ())).unwrap();
    }
}

#[test]
fn a_session_that_has_lost_private_state_fails_until_it_is_reset() {
    let cluster = Cluster::start(3);
    cluster.nodes[0].database("other").unwrap();
    cluster.elect(0);
    let states = [
        "CREATE TEMP TABLE p (id)",
        "CREATE TEMP TRIGGER t AFTER INSERT ON p BEGIN SELECT 1; END",
        "ATTACH 'other' AS other",
    ];
    let handles = states.map(|_| cluster.handle(0));
    let mut client = block_on(AsyncClient::connect(&cluster.addresses, "app")).unwrap();
    for database in &handles {
        database.execute("PRAGMA foreign_keys = OFF", ()).unwrap();
    }
    for (leader, state) in LEADERS.into_iter().zip(states) {
        for (database, state) in handles.iter().zip(states) {
            database.execute(state, ()).unwrap();
        }
        block_on(client.execute_batch(state)).unwrap();
        cluster.elect(leader);
        for database in &handles {
            assert_lost(database.execute("INSERT INTO p VALUES (1)", ()));
            assert_lost(database.query_with(ReadLevel::LOCAL, "SELECT 1", ()));
            assert_lost(database.write(|tx| tx.execute("DELETE FROM c", ())));
            database.reset_session();
            database.execute("INSERT INTO c VALUES (9)", ()).unwrap();
        }
        assert_lost(block_on(client.query("SELECT 1", ())));
        assert_lost(block_on(client.query("SELECT 1", ())));
        client.reset_session();
    }
    assert!(
        block_on(client.query("SELECT * FROM p", ()))
            .unwrap()
            .is_empty()
    );
}

#[test]
fn dropped_objects_and_the_databases_of_a_handle_are_not_private_state() {
    let cluster = Cluster::start(3);
    cluster.nodes[0].database("other").unwrap();
    cluster.nodes[0].database("third").unwrap();
    cluster.elect(0);
    let attached = || cluster.handle(0).with_attached(&["other"]);
    let database = attached();
    let script = "CREATE TEMP TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE t;
                  ATTACH 'third' AS third; DETACH third";
    for leader in LEADERS {
        database.execute(script, ()).unwrap();
        let swapped = attached();
        (swapped.execute("DETACH other; ATTACH 'third' AS other", ())).unwrap();
        database.execute("BEGIN", ()).unwrap();
        database.execute("CREATE TEMP TABLE t (a)", ()).unwrap();
        cluster.elect(leader);
        assert!(database.execute("COMMIT", ()).unwrap_err().is_retryable());
        (database.query("SELECT * FROM other.sqlite_schema", ())).unwrap();
        assert_lost(swapped.query("SELECT 1", ()));
    }
}

#[test]
fn only_the_reset_of_an_unshared_session_ends_one_that_is_not_lost() {
    let cluster = Cluster::start(3);
    cluster.elect(0);
    for database in [cluster.handle(0), cluster.handle(1)] {
        for _ in 0..2 {
            let script = "CREATE TEMP TABLE t (a); BEGIN; INSERT INTO p VALUES (1)";
            database.execute(script, ()).unwrap();
            database.reset_session();
            assert!(database.in_transaction());
            database.session().reset();
            assert!(!database.in_transaction());
            assert_eq!(counts(&database), (0, 0, 0));
        }
    }
}

#[test]
fn the_search_for_temporary_objects_does_not_end_deferred_foreign_keys() {
    let cluster = Cluster::start(1);
    let database = cluster.handle(0);
    for sql in [
        "CREATE TEMP TABLE t (a)",
        "PRAGMA defer_foreign_keys = ON",
        "BEGIN; INSERT INTO c VALUES (1); INSERT INTO p VALUES (1); COMMIT",
    ] {
        database.execute(sql, ()).unwrap();
    }
}

#[test]
fn a_weak_read_gets_the_counts_of_its_session_through_a_view() {
    let cluster = Cluster::start(1);
    let database = cluster.handle(0);
    let setup = "CREATE VIEW latest AS SELECT last_insert_rowid(); INSERT INTO p VALUES (7)";
    database.execute(setup, ()).unwrap();
    let (level, sql) = (ReadLevel::LOCAL, "SELECT * FROM latest");
    for setting in [
        "PRAGMA automatic_index = ON",
        "PRAGMA automatic_index = OFF",
    ] {
        database.execute(setting, ()).unwrap();
        let blocking = database.query_with(level, sql, ());
        for rows in [
            blocking,
            block_on(database.query_with_async(level, sql, ())),
        ] {
            let rowid = rows.unwrap().first().unwrap().get::<i64>(0);
            assert_eq!(rowid, Ok(7), "{setting}");
        }
        let write = "INSERT INTO checked SELECT * FROM latest RETURNING 1";
        database.query_with(level, write, ()).unwrap_err();
    }
}

#[test]
fn a_session_with_an_attached_database_can_check_its_integrity() {
    let cluster = Cluster::start(1);
    cluster.nodes[0].database("other").unwrap();
    let database = cluster.handle(0).with_attached(&["other"]);
    let checked = database.query_as("PRAGMA integrity_check", ());
    assert_eq!(checked, Ok(vec!["ok".to_owned()]));
}

#[test]
fn the_shell_keeps_its_rowid_at_the_next_leader() {
    let cluster = Cluster::start(3);
    cluster.elect(0);
    let after = "INSERT OR IGNORE INTO p VALUES (7);
        INSERT INTO checked VALUES (last_insert_rowid());";
    cluster.change_leader_under_shell("INSERT INTO p VALUES (7);", "p", after);
    let stored: Vec<i64> = cluster
        .handle(0)
        .query_as("SELECT a FROM checked", ())
        .unwrap();
    assert_eq!(stored, [7]);
}
