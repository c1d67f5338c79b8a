//! A node embedded in a process, by its Rust face.

use std::time::{Duration, Instant};

use futures_lite::future::{block_on, poll_once};
use ringlite::{
    Client, ClientOptions, Error, InterruptHandle, Node, ReadLevel, Statements as _, Value, params,
};

#[test]
fn what_is_written_is_read_also_after_a_restart() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let start = || Node::builder(data.path()).start().unwrap();
    {
        let node = start();
        let database = node.database("app").unwrap();
        database
            .execute("CREATE TABLE t (id INTEGER PRIMARY KEY, text TEXT)", ())
            .unwrap();
        for id in 0..100 {
            let executed = database
                .execute(
                    "INSERT INTO t VALUES (?, ?)",
                    params![id, format!("row {id}")],
                )
                .unwrap();
            assert_eq!(executed.changes, 1);
            assert_eq!(executed.last_insert_rowid, id);
        }
    }
    let node = start();
    let database = node.database("app").unwrap();
    let rows = database
        .query("SELECT id, text FROM t ORDER BY id", ())
        .unwrap();
    assert_eq!(rows.len(), 100);
    for (id, row) in (0..).zip(rows.iter()) {
        assert_eq!(row.get::<i64>("id").unwrap(), id);
        assert_eq!(row.get::<String>(1).unwrap(), format!("row {id}"));
    }
}

#[test]
fn clients_find_a_node_whose_port_the_system_has_chosen() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for _ in 0..2 {
        let node = Node::builder(data.path())
            .listen("127.0.0.1:0")
            .start()
            .unwrap();
        let address = node.listens_at().unwrap().to_string();
        let mut client =
            Client::connect(std::slice::from_ref(&address), ClientOptions::default()).unwrap();
        assert_eq!(client.leader().unwrap().unwrap().address, address);
    }
}

#[test]
fn times_may_be_without_an_end() {
    const FOR_EVER: Duration = Duration::MAX;
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path())
        .listen("127.0.0.1:0")
        .statement_timeout(FOR_EVER)
        .read_timeout(FOR_EVER)
        .start()
        .unwrap();
    node.wait_for_leader(FOR_EVER).unwrap();
    let database = node.database("app").unwrap();
    let rows = database.query_with(ReadLevel::LOCAL, "SELECT 1", ());
    assert_eq!(rows.unwrap().len(), 1);
    let options = ClientOptions {
        find_leader_timeout: FOR_EVER,
        connect_timeout: FOR_EVER,
        request_timeout: FOR_EVER,
    };
    let address = node.listens_at().unwrap().to_string();
    let mut client = Client::connect(&[address], options).unwrap();
    client.open("app").unwrap();
    assert_eq!(client.query("SELECT 1", &[]).unwrap().rows.len(), 1);
}

#[test]
fn a_node_that_has_stopped_leaves_no_file_open() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for number in 0..3 {
        let node = Node::builder(data.path()).shards(2).start().unwrap();
        for name in ["one", "two", "three"] {
            let database = node.database(name).unwrap();
            let table = format!("CREATE TABLE t{number} (x)");
            database.execute(&table, ()).unwrap();
        }
        node.stop().unwrap();
        let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
        let files = descriptors.filter_map(|entry| std::fs::read_link(entry.unwrap().path()).ok());
        let left: Vec<_> = files.filter(|file| file.starts_with(data.path())).collect();
        assert!(left.is_empty(), "{left:?}");
    }
}

#[test]
fn a_transaction_is_seen_whole_or_not_at_all() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t (x)", ()).unwrap();
    let transaction = database.begin().unwrap();
    transaction.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    let own = transaction.query_as("SELECT count(*) FROM t", ());
    assert_eq!(own, Ok(vec![1_i64]));
    let others = database.query("SELECT count(*) FROM t", ()).unwrap();
    assert_eq!(others.first().unwrap().get::<i64>(0).unwrap(), 0);
    transaction.commit().unwrap();
    let dropped = database.begin().unwrap();
    dropped.execute("INSERT INTO t VALUES (2)", ()).unwrap();
    drop(dropped);
    let rows = database.query("SELECT x FROM t", ()).unwrap();
    assert_eq!(rows.into_values(), [[Value::Integer(1)]]);
}

#[test]
fn writers_on_many_threads_all_succeed() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    database
        .execute("CREATE TABLE t (writer, n, UNIQUE (writer, n))", ())
        .unwrap();
    std::thread::scope(|scope| {
        for writer in 0..8 {
            let database = database.clone();
            scope.spawn(move || {
                for n in 0..50 {
                    if n % 5 == 0 {
                        let transaction = database.begin().unwrap();
                        transaction
                            .execute("INSERT INTO t VALUES (?, ?)", params![writer, n])
                            .unwrap();
                        transaction.commit().unwrap();
                    } else {
                        database
                            .execute("INSERT INTO t VALUES (?, ?)", params![writer, n])
                            .unwrap();
                    }
                }
            });
        }
    });
    let rows = database.query("SELECT count(*) FROM t", ()).unwrap();
    assert_eq!(rows.first().unwrap().get::<i64>(0).unwrap(), 400);
}

#[test]
fn errors_of_sqlite_come_with_their_code() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    database
        .execute("CREATE TABLE t (id INTEGER PRIMARY KEY)", ())
        .unwrap();
    database.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    let error = database
        .execute("INSERT INTO t VALUES (1)", ())
        .unwrap_err();
    assert!(
        matches!(error, Error::Sqlite { code: 1555, .. }),
        "{error:?}"
    );
    let error = database.query("SELECT nonsense FROM t", ()).unwrap_err();
    assert!(error.to_string().contains("no such column"), "{error}");
    let error = database.execute("ATTACH '' AS y", ()).unwrap_err();
    assert_eq!(error.code(), 23);
}

#[test]
fn a_directory_is_used_by_one_node_at_a_time() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let _node = Node::builder(data.path()).start().unwrap();
    let error = Node::builder(data.path()).start().err().unwrap();
    assert!(
        error.to_string().contains("in use by another node"),
        "{error}"
    );
}

const ENDLESS: [&str; 2] = [
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n",
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)
     INSERT INTO t SELECT 1 FROM n WHERE i < 0",
];

#[test]
fn a_statement_without_an_end_is_stopped_and_the_node_serves_on() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path())
        .statement_timeout(Duration::from_millis(200))
        .start()
        .unwrap();
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t (x)", ()).unwrap();
    for sql in ENDLESS {
        let error = database.query(sql, ()).unwrap_err();
        assert!(error.to_string().contains("200 ms"), "{error}");
    }
    database.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    let rows = database.query("SELECT x FROM t", ()).unwrap();
    assert_eq!(rows.into_values(), [[Value::Integer(1)]]);
}

#[test]
fn a_statement_is_interrupted_from_another_thread() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t (x)", ()).unwrap();
    let interrupted_soon = |handle: InterruptHandle, run: &mut dyn FnMut() -> Error| {
        std::thread::scope(|scope| {
            scope.spawn(move || {
                std::thread::sleep(Duration::from_millis(100));
                handle.interrupt();
            });
            let begun = Instant::now();
            assert_eq!(run().code(), 9, "SQLITE_INTERRUPT");
            // Long before its limit.
            assert!(begun.elapsed() < Duration::from_secs(20));
        });
    };
    for sql in ENDLESS {
        interrupted_soon(database.interrupt_handle(), &mut || {
            database.query(sql, ()).unwrap_err()
        });
        let transaction = database.begin().unwrap();
        interrupted_soon(transaction.interrupt_handle(), &mut || {
            transaction.query_each(sql, (), |_| Ok(())).unwrap_err()
        });
        drop(transaction);
        database.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    }
    interrupted_soon(database.interrupt_handle(), &mut || {
        let read = database.query_with(ReadLevel::LOCAL, ENDLESS[0], ());
        read.unwrap_err()
    });
}

#[test]
fn what_follows_the_end_of_a_transaction_is_not_committed_by_itself() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    database
        .execute("CREATE TABLE t (x UNIQUE ON CONFLICT ROLLBACK)", ())
        .unwrap();
    let transaction = database.begin().unwrap();
    transaction.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    // This one changes nothing about the transaction.
    transaction.execute("no SQL", ()).unwrap_err();
    transaction.execute("INSERT INTO t VALUES (2)", ()).unwrap();
    transaction
        .execute("INSERT INTO t VALUES (1)", ())
        .unwrap_err();
    for _ in 0..2 {
        let error = transaction
            .execute("INSERT INTO t VALUES (3)", ())
            .unwrap_err();
        assert!(error.to_string().contains("was rolled back"), "{error}");
    }
    let error = transaction.commit().unwrap_err();
    assert!(error.to_string().contains("was rolled back"), "{error}");
    assert!(database.query("SELECT x FROM t", ()).unwrap().is_empty());
}

/// As with a timeout around the call, which passes while the statement waits for the write lock.
#[test]
fn a_begin_that_nobody_awaits_any_more_leaves_no_transaction_behind() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let (shared, other) = (node.database("app").unwrap(), node.database("app").unwrap());
    shared.execute("CREATE TABLE t (x)", ()).unwrap();
    let transaction = other.begin().unwrap();
    transaction.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    let mut begin = Box::pin(shared.execute_async("BEGIN IMMEDIATE", ()));
    assert!(block_on(poll_once(&mut begin)).is_none());
    // It waits for the lock by then.
    other.query("SELECT x FROM t", ()).unwrap();
    drop(begin);
    transaction.commit().unwrap();
    shared.execute("INSERT INTO t VALUES (2)", ()).unwrap();
    assert_eq!(other.query("SELECT x FROM t", ()).unwrap().len(), 2);
}

/// They take longer to compile than the core has time, and are compiled anew with the write lock.
#[test]
fn writes_of_long_texts_at_once_on_one_handle_all_succeed() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    let execute = |sql: &str| database.execute(sql, ()).unwrap();
    execute("CREATE TABLE t (a)");
    execute("CREATE VIEW v0 AS SELECT max(a) AS a FROM t");
    for view in 1..=11 {
        let before = view - 1;
        execute(&format!(
            "CREATE VIEW v{view} AS SELECT max(x.a) AS a FROM v{before} AS x, v{before} AS y"
        ));
    }
    let comment = "x".repeat(8 << 10);
    let insert = format!("INSERT INTO t SELECT a FROM v11 WHERE a < 0 -- {comment}");
    let (done, ends) = std::sync::mpsc::channel();
    for _ in 0..2 {
        let (database, insert, done) = (database.clone(), insert.clone(), done.clone());
        std::thread::spawn(move || {
            for _ in 0..3 {
                database.execute(&insert, ()).unwrap();
            }
            done.send(()).unwrap();
        });
    }
    for _ in 0..2 {
        let ended = ends.recv_timeout(Duration::from_secs(60));
        ended.expect("they make way for each other for ever");
    }
}

#[test]
fn queries_at_once_in_one_transaction_have_their_own_rows() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    let transaction = database.begin().unwrap();
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
               SELECT ?, zeroblob(1000) FROM n";
    std::thread::scope(|scope| {
        for number in [1_i64, 2] {
            let transaction = &transaction;
            scope.spawn(move || {
                let rows = transaction.query_map(sql, params![number], |row| row.get(0));
                assert_eq!(rows, Ok(vec![number; 3_000]));
            });
        }
    });
}

#[test]
fn a_node_stops_while_long_statements_run() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    node.database("app")
        .unwrap()
        .execute("CREATE TABLE t (x)", ())
        .unwrap();
    std::thread::scope(|scope| {
        for sql in ENDLESS {
            let database = node.database("app").unwrap();
            scope.spawn(move || assert_eq!(database.query(sql, ()), Err(Error::Stopped)));
        }
        std::thread::sleep(Duration::from_millis(100));
        let begun = Instant::now();
        node.stop().unwrap();
        assert!(begun.elapsed() < Duration::from_secs(20));
    });
}
