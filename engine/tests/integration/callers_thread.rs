//! SQL in the threads of a program that embeds a node.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use futures_lite::future::{block_on, poll_once, zip};
use ringlite::{Database, Error, Function, Node, ReadLevel, Statements, Tx};
use ringlite_node::local_cluster::free_addresses;

fn node() -> (tempfile::TempDir, Node) {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, x)";
    database.execute(table, ()).unwrap();
    (data, node)
}

fn count(database: &Database) -> i64 {
    let rows = database.query("SELECT count(*) FROM t", ()).unwrap();
    rows.first().unwrap().get(0).unwrap()
}

fn insert(tx: &Tx<'_>, x: i64) -> ringlite::Result<()> {
    tx.execute("INSERT INTO t (x) VALUES (?)", (x,)).map(drop)
}

#[test]
fn queries_and_transactions_run_on_the_calling_thread() {
    const SQL: &str = "SELECT is_on_calling_thread()";
    let caller = std::thread::current().id();
    let function = Function::scalar("is_on_calling_thread", 0, move |_| {
        Ok((std::thread::current().id() == caller).into())
    });
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path()).function(function).start();
    let node = node.unwrap();
    let database = node.database("app").unwrap();
    let (yes, no) = (Ok(vec![1_i64]), Ok(vec![0_i64]));
    // A single write runs on the node's threads, which shows that the function can tell.
    let create = format!("CREATE TABLE t AS {SQL}");
    database.execute(&create, ()).unwrap();
    assert_eq!(database.query_as("SELECT * FROM t", ()), no);

    assert_eq!(database.query_as(SQL, ()), yes);
    assert_eq!(database.write(|tx| tx.query_as(SQL, ())), yes);
    for level in [ReadLevel::Linearizable, ReadLevel::Leader, ReadLevel::LOCAL] {
        assert_eq!(database.read(level, |tx| tx.query_as(SQL, ())), yes);
    }
    let transaction = database.begin().unwrap();
    assert_eq!(transaction.query_as(SQL, ()), yes);
}

#[test]
fn clones_of_a_handle_write_side_by_side() {
    const THREADS: i64 = 8;
    const EACH: i64 = 50;
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            let database = database.clone();
            scope.spawn(move || {
                for _ in 0..EACH {
                    let next = |tx: &Tx<'_>| {
                        let last = "SELECT coalesce(max(x), 0) FROM t";
                        let last = tx.query_row(last, (), |row| row.get::<i64>(0))?;
                        insert(tx, last.unwrap() + 1)
                    };
                    database.write(next).unwrap();
                }
            });
        }
    });
    // Each has seen what the one before has written.
    let last = database.query("SELECT max(x) FROM t", ()).unwrap();
    let last: i64 = last.first().unwrap().get(0).unwrap();
    assert_eq!((count(&database), last), (THREADS * EACH, THREADS * EACH));
}

#[test]
fn what_fails_or_panics_leaves_nothing() {
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    let failed: ringlite::Result<()> = database.write(|tx| {
        insert(tx, 1)?;
        Err(Error::Stopped)
    });
    assert_eq!(failed, Err(Error::Stopped));
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        database.write(|tx| -> ringlite::Result<()> {
            insert(tx, 1)?;
            panic!("of the program's own");
        })
    }));
    assert!(panicked.is_err());
    let end = database.write(|tx| tx.execute("COMMIT", ()));
    assert!(
        end.unwrap_err()
            .to_string()
            .contains("when its closure returns")
    );
    assert_eq!(count(&database), 0);
}

#[test]
fn a_connection_goes_on_as_if_nobody_had_used_it() {
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    let make = |tx: &Tx<'_>| tx.execute_batch("CREATE TEMP TABLE own (x); SELECT 1 WHERE 0");
    for _ in 0..3 {
        database.write(make).unwrap();
    }
    database.write(|tx| insert(tx, 1)).unwrap();
    let mut nested = Vec::new();
    database
        .read(ReadLevel::Linearizable, |tx| {
            tx.query_each("VALUES (1), (2)", (), |row| {
                let factor: i64 = row.get(0)?;
                let times = "SELECT x * ? FROM t";
                let found = tx.query_row(times, (factor,), |row| row.get::<i64>(0))?;
                nested.extend(found);
                Ok(())
            })
        })
        .unwrap();
    assert_eq!(nested, [1, 2]);
}

#[test]
fn a_read_sees_one_state_and_writes_nothing() {
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    for level in [ReadLevel::Linearizable, ReadLevel::Leader, ReadLevel::LOCAL] {
        let read = |tx: &Tx<'_>| {
            let look = || tx.query_row("SELECT count(*) FROM t", (), |row| row.get::<i64>(0));
            let before = look()?;
            database.write(|tx| insert(tx, 1))?;
            Ok((before, look()?))
        };
        let (before, after) = database.read(level, read).unwrap();
        assert_eq!(before, after);
        let writes = database.read(level, |tx| insert(tx, 1)).unwrap_err();
        assert!(writes.to_string().contains("is read-only"), "{writes}");
    }
    assert_eq!(count(&database), 3);
}

/// A handle's session may have what no other connection has.
#[test]
fn a_handle_reads_what_is_its_own() {
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    let one = |sql: &str| -> i64 {
        let rows = database.query(sql, ()).unwrap();
        rows.first().unwrap().get(0).unwrap()
    };
    database.execute("INSERT INTO t VALUES (7, 1)", ()).unwrap();
    assert_eq!(one("SELECT last_insert_rowid()"), 7);
    assert_eq!(one("SELECT total_changes() + changes()"), 2);
    database.execute("BEGIN; DELETE FROM t", ()).unwrap();
    assert_eq!(one("SELECT count(*) FROM t"), 0);
    database.execute("ROLLBACK", ()).unwrap();
    assert_eq!(one("SELECT count(*) FROM t"), 1);
    let own = "CREATE TEMP TABLE t AS SELECT 1 UNION SELECT 2";
    database.execute(own, ()).unwrap();
    assert_eq!(one("SELECT count(*) FROM t"), 2);
    assert_eq!(one("INSERT INTO main.t (x) VALUES (3) RETURNING x"), 3);
    for (sql, expected) in [
        ("SELECT count(*) FROM t", 2),
        ("SELECT count(*) FROM temp.t", 2),
        ("SELECT count(*) FROM sqlite_temp_master", 1),
        ("SELECT last_insert_rowid()", 8),
    ] {
        let rows = database.query_with(ReadLevel::LOCAL, sql, ()).unwrap();
        assert_eq!(rows.first().unwrap().get::<i64>(0).unwrap(), expected);
    }
}

#[test]
fn an_interrupt_ends_what_a_transaction_runs() {
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    let (runs, is_running) = mpsc::channel();
    let stop = database.interrupt_handle();
    let stopper = std::thread::spawn(move || {
        is_running.recv().unwrap();
        std::thread::sleep(Duration::from_millis(50));
        stop.interrupt();
    });
    let endless = "INSERT INTO t (x) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT 1 FROM n)
                   SELECT i FROM n WHERE i < 0";
    let stopped = database.write(|tx| {
        runs.send(()).unwrap();
        tx.execute(endless, ())
    });
    assert!(stopped.unwrap_err().to_string().contains("interrupted"));
    stopper.join().unwrap();
    database.write(|tx| insert(tx, 1)).unwrap();
}

/// SQLite's checks may all fall after the ends of such statements.
#[test]
fn an_interrupt_ends_a_series_of_short_statements() {
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    // A pattern makes the run heavy, and so makes SQLite check after each instruction.
    for first in ["SELECT 1", "SELECT count(*) FROM t WHERE x LIKE '%a%'"] {
        let mut is_ignored = false;
        let stopped = database.write(|tx| {
            tx.query_row(first, (), |_| Ok(()))?;
            insert(tx, 1)?;
            database.interrupt_handle().interrupt();
            let deadline = Instant::now() + Duration::from_secs(20);
            while Instant::now() < deadline {
                tx.query_row("SELECT 1", (), |_| Ok(()))?;
            }
            is_ignored = true;
            Ok(())
        });
        assert!(stopped.unwrap_err().to_string().contains("interrupted"));
        assert!(!is_ignored);
        let before = count(&database);
        database.write(|tx| insert(tx, 2)).unwrap();
        assert_eq!(count(&database), before + 1);
    }
}

/// It would hold up all others for ever.
#[test]
fn a_closure_that_stands_still_gives_way() {
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    let (stands, is_standing) = mpsc::channel();
    let (goes_on, may_go_on) = mpsc::channel();
    let other = database.clone();
    let waits = std::thread::spawn(move || {
        is_standing.recv().unwrap();
        other.write(|tx| insert(tx, 2)).unwrap();
        goes_on.send(()).unwrap();
    });
    let ended = database.write(|tx| {
        insert(tx, 1)?;
        stands.send(()).unwrap();
        may_go_on.recv_timeout(Duration::from_secs(60)).unwrap();
        Ok(())
    });
    assert!(ended.unwrap_err().to_string().contains("idled too long"));
    waits.join().unwrap();
    assert_eq!(count(&database), 1);
}

/// Others would wait for it in vain.
#[test]
fn a_connection_goes_back_that_has_come_for_a_future_which_is_dropped() {
    let (_data, node) = node();
    let [gives_up, other] = ["app"; 2].map(|name| node.database(name).unwrap());
    gives_up.write(|tx| insert(tx, 1)).unwrap();
    let mut write = Box::pin(gives_up.write_async(|tx| insert(tx, 2)));
    assert!(block_on(poll_once(&mut write)).is_none());
    // The shard answers this after it has lent the connection.
    other.execute("SELECT 1 WHERE 0", ()).unwrap();
    drop(write);
    other.write(|tx| insert(tx, 3)).unwrap();
}

#[test]
fn tasks_write_and_read_without_blocking() {
    let (_data, node) = node();
    let database = node.database("app").unwrap();
    let add = |x: i64| database.write_async(move |tx| insert(tx, x));
    let (first, second) = block_on(zip(add(1), add(2)));
    first.and(second).unwrap();
    // Nobody waits for it any more.
    drop(block_on(poll_once(add(3))));
    let look = |tx: &Tx<'_>| tx.query_as::<i64>("SELECT x FROM t WHERE x < 3 ORDER BY x", ());
    let found = block_on(database.read_async(ReadLevel::Linearizable, look));
    assert_eq!(found.unwrap(), [1, 2]);
    block_on(async {
        let tx = database.begin_async().await.unwrap();
        tx.execute_async("DELETE FROM t", ()).await.unwrap();
        // Also a call that blocks goes on in it.
        tx.execute("INSERT INTO t (x) VALUES (?)", (9,)).unwrap();
        tx.commit_async().await.unwrap();
    });
    assert_eq!(count(&database), 1);
}

/// On one thread, which has to be free for the call that ends the first one's wait.
#[test]
fn no_call_of_a_node_has_to_block_its_thread() {
    fn can_be_spawned<T: Send>(future: T) -> T {
        future
    }
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let members: Vec<_> = (1..).zip(free_addresses(2).unwrap()).collect();
    let start = |id: u64| {
        let node = Node::builder(data.path().join(id.to_string())).id(id);
        let node = node.listen(&members[id as usize - 1].1);
        node.cluster(members.clone()).start_async()
    };
    block_on(can_be_spawned(async {
        let first = start(1).await.unwrap();
        let led = first.wait_for_leader_async(Duration::from_secs(60));
        let (leader, second) = zip(led, start(2)).await;
        let (leader, second) = (leader.unwrap(), second.unwrap());
        assert_eq!(first.status_async().await.unwrap().members.len(), 2);
        assert_eq!(first.shard_statuses_async().await.unwrap().len(), 1);
        let (leads, follows) = match leader.id.0 {
            1 => (first, second),
            _ => (second, first),
        };
        follows.create_database_async("a", 512).await.unwrap();
        let database = follows.database_async("a").await.unwrap();
        let transaction = database.begin_async().await.unwrap();
        let tables = "CREATE TABLE t (x); CREATE TABLE u (x)";
        transaction.execute_batch_async(tables).await.unwrap();
        transaction.commit_async().await.unwrap();
        let copy = database.backup_async(data.path().join("copy")).await;
        assert_eq!(copy.unwrap().bytes(), 3 * 512);
        follows.drop_database_async("a").await.unwrap();
        assert!(leads.databases_async().await.unwrap().is_empty());
        follows.stop_async().await.unwrap();
        let stop = leads.stopper();
        zip(leads.wait_async(), async { stop() }).await.0.unwrap();
    }));
}
