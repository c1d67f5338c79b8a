//! The Rust API on a node that does not lead: every call goes to the leader, and its answer is the
//! one that the leader's own callers get.

use std::time::{Duration, Instant};

use crate::embedded_cluster::Cluster;
use futures_lite::future::{self, block_on};
use ringlite::{Client, Database, Error, ReadLevel, Statements, Value, params};

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

fn start() -> Cluster {
    Cluster::start()
}

fn integer(database: &Database, sql: &str) -> i64 {
    let rows = database.query(sql, ()).unwrap();
    rows.first().unwrap().get(0).unwrap()
}

#[test]
fn every_call_of_a_follower_is_one_of_the_leader() {
    let cluster = start();
    let followers = cluster.followers();
    // It is made at the leader, by its first use.
    let database = followers[0].database("made").unwrap();
    database
        .execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)", ())
        .unwrap();
    let executed = database
        .execute(
            "INSERT INTO t VALUES (?, ?), (?, ?)",
            params![5, "x", 9, 1.5],
        )
        .unwrap();
    assert_eq!((executed.changes, executed.last_insert_rowid), (2, 9));
    let values = [
        Value::Null,
        Value::Integer(i64::MIN),
        Value::Real(-0.25),
        Value::Text("ä".into()),
        Value::Blob(vec![0, 255]),
    ];
    let rows = database
        .query("SELECT ?, ?, ?, ?, ?", values.to_vec())
        .unwrap();
    assert_eq!(rows.into_values(), [values]);
    let on_leader = cluster.leader().database("made").unwrap();
    assert_eq!(integer(&on_leader, "SELECT count(*) FROM t"), 2);
    block_on(async {
        let executed = database
            .execute_async("DELETE FROM t WHERE a = 5", ())
            .await;
        assert_eq!(executed.unwrap().changes, 1);
        let rows = database.query_async("SELECT a FROM t", ()).await.unwrap();
        assert_eq!(rows.into_values(), [[Value::Integer(9)]]);
        let read = database.query_with_async(ReadLevel::Leader, "SELECT ?", params![7]);
        assert_eq!(read.await.unwrap().into_values(), [[Value::Integer(7)]]);
        let transaction = database.begin_async().await.unwrap();
        let inserted = transaction.execute_async("INSERT INTO t VALUES (10, 1)", ());
        inserted.await.unwrap();
        transaction.commit_async().await.unwrap();
    });
    assert_eq!(integer(&database, "SELECT max(a) FROM t"), 10);

    // A transaction is seen by nobody until it commits, in all of its databases.
    followers[1].database("other").unwrap();
    let transaction = database.with_attached(&["other"]).begin().unwrap();
    transaction.execute("CREATE TABLE other.u (a)", ()).unwrap();
    transaction
        .execute("INSERT INTO t VALUES (11, 1)", ())
        .unwrap();
    let own = transaction.query_as("SELECT max(a) FROM t", ());
    assert_eq!(own, Ok(vec![11_i64]));
    assert_eq!(integer(&database, "SELECT max(a) FROM t"), 10);
    transaction.commit().unwrap();
    assert_eq!(integer(&on_leader, "SELECT max(a) FROM t"), 11);
    let other = followers[1].database("other").unwrap();
    assert_eq!(integer(&other, "SELECT count(*) FROM u"), 0);
    drop({
        let transaction = database.begin().unwrap();
        transaction.execute("DELETE FROM t", ()).unwrap();
        transaction
    });
    assert_eq!(integer(&database, "SELECT count(*) FROM t"), 3);
}

#[test]
fn a_follower_makes_drops_and_copies_databases() {
    let cluster = start();
    let followers = cluster.followers();
    followers[0].create_database("small", 512).unwrap();
    let small = followers[0].database("small").unwrap();
    assert_eq!(integer(&small, "PRAGMA page_size"), 512);
    followers[0].drop_database("small").unwrap();
    // Who had it open is told so, and does not make it anew.
    for words in ["dropped", "no database named", "no database named"] {
        let error = small.execute("CREATE TABLE t (a)", ()).unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
    }
    let error = followers[1].drop_database("small").unwrap_err();
    assert!(error.to_string().contains("no database named"), "{error}");
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let copy = directory.path().join("copy.db");
    let database = followers[0].database("made").unwrap();
    database
        .execute("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2), (3)", ())
        .unwrap();
    database.backup(&copy).unwrap();
    let copy = rusqlite::Connection::open(copy).unwrap();
    let count = copy.query_row("SELECT count(*) FROM t", [], |row| row.get::<_, i64>(0));
    assert_eq!(count, Ok(3));
}

#[test]
fn errors_are_those_of_the_leader() {
    let cluster = start();
    let database = cluster.followers()[0].database("app").unwrap();
    database
        .execute("CREATE TABLE k (a INTEGER PRIMARY KEY)", ())
        .unwrap();
    database.execute("INSERT INTO k VALUES (1)", ()).unwrap();
    let here = cluster.leader().database("app").unwrap();
    for sql in ["INSERT INTO k VALUES (1)", "SELECT nonsense", "COMMIT", "%"] {
        let error = database.execute(sql, ()).unwrap_err();
        assert_eq!(error, here.execute(sql, ()).unwrap_err(), "{sql}");
        assert!(matches!(error, Error::Sqlite { .. }), "{error:?}");
    }
    let large = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 70) \
                 SELECT zeroblob(1000000) FROM n";
    let error = database.query(large, ()).unwrap_err();
    assert_eq!(error, here.query(large, ()).unwrap_err());
    assert!(matches!(error, Error::Busy { .. }), "{error:?}");
    // In a transaction it may be as large.
    let transaction = database.begin().unwrap();
    assert_eq!(
        transaction.query_map(large, (), |_| Ok(())).unwrap().len(),
        70
    );
    // One that its leader has rolled back takes nothing more; another failure changes nothing.
    transaction.execute("%", ()).unwrap_err();
    transaction.execute("INSERT INTO k VALUES (2)", ()).unwrap();
    let ends = "INSERT OR ROLLBACK INTO k VALUES (1)";
    transaction.execute(ends, ()).unwrap_err();
    let inserted = transaction.execute("INSERT INTO k VALUES (3)", ());
    for error in [inserted.unwrap_err(), transaction.commit().unwrap_err()] {
        assert!(error.to_string().contains("was rolled back"), "{error}");
    }
    // The SQL would be truncated on its way to the leader.
    let error = database
        .execute("DELETE FROM k WHERE ? \0", params!["a"])
        .unwrap_err();
    assert!(error.to_string().contains("NUL"), "{error}");
    assert_eq!(integer(&database, "SELECT count(*) FROM k"), 1);
}

/// The first of two statements that are asked at once takes the transaction with it, as does one
/// whose answer nobody awaits. The caller can know of neither when the next one is asked.
#[test]
fn what_follows_the_end_of_a_transaction_is_refused_wherever_it_runs() {
    let cluster = start();
    let on_leader = cluster.leader().database("app").unwrap();
    on_leader
        .execute("CREATE TABLE u (x UNIQUE ON CONFLICT ROLLBACK)", ())
        .unwrap();
    let on_follower = cluster.followers()[0].database("app").unwrap();
    for database in [&on_leader, &on_follower] {
        let begin = || {
            let transaction = database.begin().unwrap();
            transaction.execute("INSERT INTO u VALUES (1)", ()).unwrap();
            transaction
        };
        let is_rolled_back = |error: &Error| error.code() == 516;
        let transaction = begin();
        let insert = |x: i64| transaction.execute_async("INSERT INTO u VALUES (?)", params![x]);
        let (first, second) = block_on(future::zip(insert(1), insert(2)));
        assert!(first.unwrap_err().to_string().contains("UNIQUE"));
        assert!(second.is_err_and(|error| is_rolled_back(&error)));
        // There is nothing left to do.
        transaction.rollback().unwrap();

        let transaction = begin();
        let abandoned = transaction.execute_async("INSERT INTO u VALUES (1)", ());
        // On a busy machine its answer is there at once.
        drop(block_on(future::poll_once(abandoned)));
        // On a follower it may never have been sent.
        let next = transaction.execute("INSERT OR ROLLBACK INTO u VALUES (1)", ());
        next.unwrap_err();
        let next = transaction.execute("INSERT INTO u VALUES (3)", ());
        assert!(next.is_err_and(|error| is_rolled_back(&error)));
        let error = transaction.commit().unwrap_err();
        assert!(is_rolled_back(&error), "{error:?}");
        assert_eq!(integer(database, "SELECT count(*) FROM u"), 0);
    }
}

/// Whoever else uses the handle would go on in it, and lose what it was told to be done.
#[test]
fn a_script_that_fails_leaves_no_transaction_to_those_who_share_its_handle() {
    const SCRIPT: &str = "BEGIN; INSERT INTO t VALUES (1); nonsense; COMMIT";
    let cluster = start();
    let on_leader = cluster.leader().database("app").unwrap();
    let on_follower = cluster.followers()[0].database("app").unwrap();
    for (rows, database) in (1..).zip([&on_leader, &on_follower]) {
        database.execute(SCRIPT, ()).unwrap_err();
        database.execute("INSERT INTO t VALUES (2)", ()).unwrap();
        let other = cluster.leader().database("app").unwrap();
        assert_eq!(integer(&other, "SELECT count(*) FROM t"), rows);
        // One that was begun before stays.
        database.execute("BEGIN", ()).unwrap();
        database.execute(SCRIPT, ()).unwrap_err();
        database.execute("ROLLBACK", ()).unwrap();
        // One that takes the place of that is the script's own.
        database.execute("BEGIN", ()).unwrap();
        database
            .execute(&format!("ROLLBACK; {SCRIPT}"), ())
            .unwrap_err();
        database.execute("BEGIN", ()).unwrap();
        database.execute("ROLLBACK", ()).unwrap();
    }
    // Who has a session alone finds what SQLite leaves.
    let address = cluster.leader().status().unwrap().leader.unwrap().address;
    let mut client = Client::connect_to(&address).unwrap();
    client.open("app").unwrap();
    client.execute(SCRIPT, &[]).unwrap_err();
    client.execute("ROLLBACK", &[]).unwrap();
}

/// As with a timeout that passes when the answer is there. Those who share the handle would be told
/// that each of their statements is done, and nobody would commit any.
#[test]
fn a_begin_whose_answer_nobody_takes_leaves_no_transaction_behind() {
    let cluster = start();
    let other = cluster.leader().database("app").unwrap();
    let on_leader = cluster.leader().database("app").unwrap();
    let on_follower = cluster.followers()[0].database("app").unwrap();
    for (rows, database) in (1..).zip([&on_leader, &on_follower]) {
        // Now a handle on a follower has its connection to the leader.
        database.query("SELECT 1", ()).unwrap();
        let begin = loop {
            let mut begin = Box::pin(database.execute_async("BEGIN", ()));
            match block_on(future::poll_once(&mut begin)) {
                None => break begin,
                // This thread was held up until the answer was there.
                Some(begun) => begun.and_then(|_| database.execute("ROLLBACK", ())),
            }
            .unwrap();
        };
        std::thread::sleep(Duration::from_millis(100));
        drop(begin);
        database.execute("INSERT INTO t VALUES (1)", ()).unwrap();
        assert_eq!(integer(&other, "SELECT count(*) FROM t"), rows);
    }
}

#[test]
fn what_runs_at_the_leader_can_be_interrupted() {
    let cluster = start();
    let database = cluster.followers()[0].database("app").unwrap();
    let interrupt = database.interrupt_handle();
    interrupt.interrupt();
    for round in 0..3 {
        assert_eq!(integer(&database, "SELECT count(*) FROM t"), round);
        for write in [false, true] {
            std::thread::scope(|scope| {
                let runs = scope.spawn(|| {
                    if write {
                        database
                            .execute(&format!("INSERT INTO t {ENDLESS}"), ())
                            .map(drop)
                    } else {
                        database.query(ENDLESS, ()).map(drop)
                    }
                });
                std::thread::sleep(Duration::from_millis(100));
                let began = Instant::now();
                interrupt.interrupt();
                interrupt.interrupt();
                let error = runs.join().unwrap().unwrap_err();
                assert!(matches!(error, Error::Sqlite { code: 9, .. }), "{error:?}");
                // Long before its limit.
                assert!(began.elapsed() < Duration::from_secs(20));
            });
        }
        // The session goes on.
        database.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    }
}

/// The connection to the leader ends with it, though somebody could still interrupt it. What ran
/// there would else keep others from writing, for as long as it may run.
#[test]
fn a_transaction_that_is_dropped_ends_with_what_runs_in_it() {
    let cluster = start();
    let database = cluster.followers()[0].database("app").unwrap();
    let transaction = database.begin().unwrap();
    let _interrupt = transaction.interrupt_handle();
    let endless = format!("INSERT INTO t {ENDLESS}");
    let runs = transaction.execute_async(&endless, ());
    assert!(block_on(future::poll_once(runs)).is_none());
    std::thread::sleep(Duration::from_millis(100));
    drop(transaction);
    database.execute("INSERT INTO t VALUES (1)", ()).unwrap();
}

/// The leader that stops hands over, and everybody finds the next one. (On a machine that is too
/// busy for the hand-over, what is under way has an unknown outcome.)
#[test]
fn when_the_leader_is_stopped_nothing_is_refused_and_nothing_is_done_twice() {
    const WRITERS: i64 = 3;
    let mut cluster = start();
    let stopped = cluster.leader_place();
    let leader = cluster.nodes[stopped].take().unwrap();
    let handles: Vec<Database> = cluster
        .nodes
        .iter()
        .flatten()
        .map(|node| node.database("app").unwrap())
        .collect();
    handles[0]
        .execute("CREATE TABLE w (writer, n)", ())
        .unwrap();
    let stop = std::sync::atomic::AtomicBool::new(false);
    let told: Vec<(i64, i64)> = std::thread::scope(|scope| {
        let (stop, handles) = (&stop, &handles);
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                scope.spawn(move || {
                    let database = &handles[writer as usize % handles.len()];
                    let (mut acknowledged, mut unknown) = (0, 0);
                    while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                        let n = acknowledged + unknown;
                        let sql = "INSERT INTO w VALUES (?, ?)";
                        let written = match n % 5 {
                            4 => database.begin().and_then(|transaction| {
                                transaction.execute(sql, params![writer, n])?;
                                transaction.commit()
                            }),
                            _ => database.execute(sql, params![writer, n]).map(drop),
                        };
                        match written {
                            Ok(()) => acknowledged += 1,
                            Err(Error::OutcomeUnknown) => unknown += 1,
                            // It has to be begun again, and was not committed.
                            Err(Error::NotLeader { .. }) if n % 5 == 4 => {}
                            Err(error) => panic!("{error:?}"),
                        }
                    }
                    (acknowledged, unknown)
                })
            })
            .collect();
        std::thread::sleep(Duration::from_millis(500));
        leader.stop().unwrap();
        std::thread::sleep(Duration::from_secs(3));
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        writers
            .into_iter()
            .map(|writer| writer.join().unwrap())
            .collect()
    });
    println!("acknowledged and unknown: {told:?}");
    for (writer, (acknowledged, unknown)) in (0_i64..).zip(told) {
        assert!(acknowledged > 10, "that was no load");
        assert!(unknown <= 1, "more is unknown than was under way");
        let sql = format!("SELECT count(*), count(DISTINCT n) FROM w WHERE writer = {writer}");
        let rows = handles[1].query(&sql, ()).unwrap();
        let counts: [i64; 2] = [0, 1].map(|at: usize| rows.first().unwrap().get(at).unwrap());
        assert_eq!(counts[0], counts[1], "a row was written twice");
        assert!((acknowledged..=acknowledged + unknown).contains(&counts[0]));
    }
}

/// A transaction that was begun by a statement is lost with the leader, and what follows must not
/// be committed by itself.
#[test]
fn what_belonged_to_a_transaction_is_not_run_outside_of_it() {
    let mut cluster = start();
    let stopped = cluster.leader_place();
    let leader = cluster.nodes[stopped].take().unwrap();
    let handles: Vec<Database> = cluster
        .nodes
        .iter()
        .flatten()
        .map(|node| node.database("app").unwrap())
        .collect();
    let mut transactions = Vec::new();
    for database in &handles {
        database.execute("BEGIN", ()).unwrap();
        assert_eq!(integer(database, "SELECT count(*) FROM t"), 0);
    }
    // BEGIN is what SQLite says it is, so that it waits for nobody.
    transactions.push(handles[0].begin().unwrap());
    leader.stop().unwrap();
    for database in &handles {
        let error = database
            .execute("INSERT INTO t VALUES (1)", ())
            .unwrap_err();
        // What was sent to a leader that went away may have been committed, for all that one knows
        // here.
        let is_told = matches!(error, Error::NotLeader { .. } | Error::OutcomeUnknown);
        assert!(is_told, "{error:?}");
    }
    for transaction in transactions {
        let inserted = transaction.execute("INSERT INTO t VALUES (1)", ());
        for error in [inserted.unwrap_err(), transaction.commit().unwrap_err()] {
            let is_told = matches!(error, Error::NotLeader { .. } | Error::OutcomeUnknown);
            assert!(is_told, "{error:?}");
        }
    }
    // On a machine that is busy with other things leadership may be lost once more.
    let (mut acknowledged, mut sent) = (0, 0);
    for database in &handles {
        let rows = integer(database, "SELECT count(*) FROM t");
        assert!((acknowledged..=sent).contains(&rows), "{rows} rows");
        sent += 1;
        match database.execute("INSERT INTO t VALUES (1)", ()) {
            Ok(_) => acknowledged += 1,
            Err(error) => assert!(matches!(error, Error::OutcomeUnknown), "{error:?}"),
        }
    }
}

/// It has begun at the leader itself, which leads again when it is asked for the next time.
#[test]
fn a_transaction_does_not_outlive_the_leadership_that_it_began_under() {
    let cluster = start();
    let node = cluster.leader();
    let transaction = node.database("app").unwrap().begin().unwrap();
    let own = node.status().unwrap().leader.unwrap();
    let lead = |id: u64| {
        let deadline = Instant::now() + Duration::from_secs(60);
        while cluster.leader().status().unwrap().id.0 != id {
            assert!(Instant::now() < deadline, "node {id} does not lead");
            let leader = node.status().unwrap().leader;
            let asked = leader.map(|leader| Client::connect_to(&leader.address));
            // Refused while that one is behind.
            let _ =
                asked.map(|client| client.and_then(|mut client| client.transfer_leadership(id)));
        }
    };
    lead(own.id.0 % 3 + 1);
    lead(own.id.0);
    let inserted = transaction.execute("INSERT INTO t VALUES (1)", ());
    for error in [inserted.unwrap_err(), transaction.commit().unwrap_err()] {
        assert!(matches!(error, Error::NotLeader { .. }), "{error:?}");
    }
}

/// With nobody to lead, calls end.
#[test]
fn without_a_leader_a_call_says_so_in_time() {
    let mut cluster = start();
    let follower = cluster
        .leader_place()
        .checked_sub(1)
        .unwrap_or(cluster.nodes.len() - 1);
    let node = cluster.nodes[follower].take().unwrap();
    let database = node.database("app").unwrap();
    assert_eq!(integer(&database, "SELECT count(*) FROM t"), 0);
    for other in cluster.nodes.iter_mut().filter_map(Option::take) {
        other.stop().unwrap();
    }
    let began = Instant::now();
    // Each waits for a leader as long as calls do.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let error = database.execute("INSERT INTO t VALUES (1)", ());
            let is_told = matches!(error, Err(Error::NotLeader { .. } | Error::OutcomeUnknown));
            assert!(is_told, "{error:?}");
        });
        scope.spawn(|| assert!(node.database("new").is_err()));
        scope.spawn(|| assert!(node.drop_database("app").is_err()));
        scope.spawn(|| assert!(database.begin().is_err()));
    });
    println!("four refusals took {:?}", began.elapsed());
    // What is here can be read.
    assert!(node.database("app").is_ok());
    let rows = database.query_with(ReadLevel::LOCAL, "SELECT count(*) FROM t", ());
    assert_eq!(rows.unwrap().len(), 1);
    node.stop().unwrap();
    let error = database
        .execute("INSERT INTO t VALUES (1)", ())
        .unwrap_err();
    assert_eq!(error, Error::Stopped);
}

#[test]
fn a_handle_knows_whether_its_transaction_is_open_wherever_it_runs() {
    let cluster = start();
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("open").unwrap();
        for (sql, succeeds, is_open) in [
            ("CREATE TABLE IF NOT EXISTS u (a NOT NULL)", true, false),
            ("BEGIN", true, true),
            ("INSERT INTO u VALUES (NULL)", false, true),
            ("INSERT OR ROLLBACK INTO u VALUES (NULL)", false, false),
            ("SAVEPOINT s", true, true),
            ("RELEASE s", true, false),
        ] {
            assert_eq!(database.execute(sql, ()).is_ok(), succeeds, "{sql}");
            assert_eq!(database.in_transaction(), is_open, "{sql}");
        }
    }
}

/// A follower that gathered the rows of the endless query would never call back.
#[test]
fn a_read_streams_its_rows_from_the_leader() {
    let numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?) \
                   SELECT i, zeroblob(100000) FROM n";
    let cluster = start();
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    leader.database("other").unwrap();
    let handles = [
        follower.database("app").unwrap(),
        leader.database("app").unwrap().with_attached(&["other"]),
    ];
    let take = |tx: &ringlite::Tx<'_>, rows: i64| {
        let mut seen = 0;
        let stopped = tx.query_each(numbers, [-1], |row| {
            seen += 1;
            assert_eq!(row.get::<i64>(0)?, seen);
            (seen < rows).then_some(()).ok_or(Error::AlreadyOpen)
        });
        assert_eq!((stopped, seen), (Err(Error::AlreadyOpen), rows));
    };
    for database in &handles {
        let read = database.read(ReadLevel::Linearizable, |tx| {
            take(tx, 1_500);
            // Another statement, in the middle of the rows, loses none of them.
            let mut sum = 0;
            tx.query_each(numbers, [1_000], |row| {
                let number: i64 = row.get(0)?;
                if number == 200 {
                    take(tx, 100);
                    assert_eq!(tx.query_as::<i64>("SELECT 7", ())?, [7]);
                }
                sum += number;
                Ok(())
            })?;
            // The transaction ends with unread rows, which the next call must not get.
            take(tx, 1);
            Ok(sum)
        });
        assert_eq!(read, Ok(500_500));
        assert_eq!(integer(database, "SELECT 42"), 42);
    }
}

/// The sockets that are connected to `address`.
pub(crate) fn connections_to(address: std::net::SocketAddr) -> usize {
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let peer = format!(":{:04X}", address.port());
    let is_connected = |line: &&str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields[2].ends_with(&peer) && fields[3] == "01"
    };
    table.lines().filter(is_connected).count()
}

#[test]
fn handles_share_connections_and_keep_their_own_sessions() {
    let cluster = start();
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let connections = || connections_to(leader.listens_at().unwrap());
    let sessions = || leader.status().unwrap().sessions;
    let (connections_before, sessions_before) = (connections(), sessions());
    let handles: Vec<_> = (0..50).map(|_| follower.database("app").unwrap()).collect();
    for (number, handle) in (1_i64..).zip(&handles) {
        let insert = "INSERT INTO t (rowid) VALUES (?)";
        handle.execute(insert, [number]).unwrap();
        let own = format!("CREATE TEMP TABLE own AS SELECT {number} AS n");
        handle.execute(&own, ()).unwrap();
        handle.write(|tx| tx.execute("DELETE FROM t", ())).unwrap();
    }
    for (number, handle) in (1_i64..).zip(&handles) {
        assert_eq!(integer(handle, "SELECT n FROM own"), number);
        assert_eq!(integer(handle, "SELECT last_insert_rowid()"), number);
    }
    assert!(connections() <= connections_before + 3, "{}", connections());
    drop(handles);
    let deadline = Instant::now() + Duration::from_secs(60);
    while sessions() > sessions_before {
        assert!(Instant::now() < deadline, "{} sessions", sessions());
        std::thread::yield_now();
    }
}
