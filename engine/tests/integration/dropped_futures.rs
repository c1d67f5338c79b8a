//! Dropping the future of a call, on the leader and on a follower.

use std::pin::{Pin, pin};
use std::time::Duration;

use futures_lite::FutureExt as _;
use futures_lite::future::{block_on, poll_once};
use ringlite::{Client, Database, Error, Function, ReadLevel, Statements};

use crate::embedded_cluster::{Cluster, HEARTBEAT, STABLE_ELECTION_TIMEOUT};

/// It calls `started()` once, and never ends.
const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT started() UNION ALL SELECT i + 1 FROM n) \
                       SELECT count(*) FROM n";
/// Only cancellation ends a statement or a transaction before the test does.
const NEVER: Duration = Duration::from_secs(3_600);
const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    cluster: Cluster,
    started: flume::Receiver<()>,
}

impl Fixture {
    fn start() -> Self {
        let (starts, started) = flume::unbounded();
        let function = Function::scalar("started", 0, move |_| {
            starts.send(()).unwrap();
            Ok(1.into())
        });
        let cluster = Cluster::start_each(|_, builder| {
            let builder = builder.function(function.clone()).statement_timeout(NEVER);
            builder
                .timeouts(HEARTBEAT, STABLE_ELECTION_TIMEOUT)
                .idle_transaction_timeout(NEVER)
                .busy_timeout(TIMEOUT)
        });
        Self { cluster, started }
    }

    fn handles(&self) -> [Database; 2] {
        [self.cluster.leader(), self.cluster.followers()[0]].map(|at| at.database("app").unwrap())
    }

    /// Polls a call until one of its statements has called `started()`.
    fn run_until_started<T>(&self, call: Pin<&mut impl Future<Output = T>>) {
        let ends = async {
            call.await;
            // A stalled thread sees the end of a finite call before its start.
            self.started.try_recv().expect("the call has ended");
            Ok(())
        };
        block_on(ends.or(self.started.recv_async())).unwrap();
    }

    fn drop_once_started<T>(&self, call: impl Future<Output = T>) {
        self.run_until_started(pin!(call));
    }
}

/// Fails instead of hanging if the handle's session is occupied.
fn count(database: &Database) -> i64 {
    let (database, (sender, result)) = (database.clone(), flume::bounded(1));
    std::thread::spawn(move || {
        let counted = database.execute("UPDATE t SET x = x", ());
        drop(sender.send(counted));
    });
    result.recv_timeout(TIMEOUT).unwrap().unwrap().changes as i64
}

#[test]
fn a_dropped_query_is_cancelled_and_the_calls_behind_it_continue() {
    let fixture = Fixture::start();
    for database in fixture.handles() {
        // With a temporary table, a follower's queries run in its session on the leader.
        database.execute("CREATE TEMP TABLE own (x)", ()).unwrap();
        let mut endless = Box::pin(database.query_async(ENDLESS, ()));
        fixture.run_until_started(endless.as_mut());
        let mut queued = Box::pin(database.query_async(ENDLESS, ()));
        let mut next = Box::pin(database.query_async("SELECT count(*) FROM own", ()));
        assert!(block_on(poll_once(&mut queued)).is_none());
        assert!(block_on(poll_once(&mut next)).is_none());
        drop((queued, endless));
        assert_eq!(count(&database), 0);
        block_on(next).unwrap();
        assert!(fixture.started.is_empty(), "the queued query has run");
    }
}

#[test]
fn a_dropped_write_closure_is_interrupted_and_rolled_back() {
    let fixture = Fixture::start();
    for database in fixture.handles() {
        for handle in [database.clone(), database.with_attached(&[])] {
            fixture.drop_once_started(handle.write_async(|tx| {
                tx.execute("INSERT INTO t VALUES (1)", ())?;
                // It would commit, if it could.
                drop(tx.query_as::<i64>(ENDLESS, ()));
                drop(tx.query_as::<i64>(&ENDLESS.replace("started()", "1"), ()));
                Ok(())
            }));
            assert_eq!(count(&database), 0);
            let next = handle.write_async(|tx| tx.query_as::<i64>("SELECT count(*) FROM t", ()));
            assert_eq!(block_on(next), Ok(vec![0]));
        }
    }
}

#[test]
fn a_dropped_closure_loses_the_write_lock_while_it_is_blocked() {
    let fixture = Fixture::start();
    for (earlier, database) in (1..).zip(fixture.handles()) {
        let ((resume, resumed), (report, later)) = (flume::bounded(1), flume::bounded(1));
        // This one passes its connection on, and still has to commit.
        let mut first =
            Box::pin(database.write_async(|tx| tx.execute("INSERT INTO t VALUES (0)", ())));
        let blocked = database.write_async(move |tx| {
            tx.execute("INSERT INTO t VALUES (started())", ())?;
            resumed.recv().unwrap();
            report
                .send(tx.execute("INSERT INTO t VALUES (2)", ()))
                .unwrap();
            Ok(())
        });
        let committed = block_on(poll_once(&mut first));
        let first = std::thread::scope(|scope| {
            let first = scope.spawn(|| committed.unwrap_or_else(|| block_on(first)));
            fixture.drop_once_started(blocked);
            first.join().unwrap()
        });
        assert_eq!(first.unwrap().changes, 1);
        assert_eq!(count(&database), earlier);
        resume.send(()).unwrap();
        assert!(later.recv().unwrap().is_err());
        assert_eq!(count(&database), earlier);
    }
}

#[test]
fn a_dropped_read_closure_is_interrupted() {
    let fixture = Fixture::start();
    fixture.cluster.leader().database("other").unwrap();
    for database in fixture.handles() {
        // With an attached database, it runs in a session on the leader.
        for handle in [database.with_attached(&["other"]), database] {
            let (report, ended) = flume::bounded(1);
            fixture.drop_once_started(handle.read_async(ReadLevel::Linearizable, move |tx| {
                let first = tx.query_as::<i64>(ENDLESS, ());
                let second = tx.query_as::<i64>(&ENDLESS.replace("started()", "1"), ());
                report.send(first.is_err() && second.is_err()).unwrap();
                Ok::<_, Error>(())
            }));
            assert_eq!(ended.recv_timeout(TIMEOUT), Ok(true));
        }
    }
}

#[test]
fn a_dropped_write_that_was_submitted_commits() {
    let fixture = Fixture::start();
    for (expected, database) in (1..).zip(fixture.handles()) {
        let slow = "WITH RECURSIVE n(i) AS (SELECT started() UNION ALL SELECT i + 1 FROM n \
                    LIMIT 200000) INSERT INTO t SELECT max(i) FROM n RETURNING x";
        fixture.drop_once_started(database.query_async(slow, ()));
        assert_eq!(count(&database), expected);
    }
}

#[test]
fn a_begin_that_is_dropped_while_it_waits_for_the_lock_captures_no_later_write() {
    let fixture = Fixture::start();
    let other = fixture.cluster.leader().database("app").unwrap();
    let other = other.new_session();
    for (expected, database) in (1..).zip(fixture.handles()) {
        // This opens its session.
        count(&database);
        let holder = other.begin().unwrap();
        holder.execute("UPDATE t SET x = x", ()).unwrap();
        assert!(block_on(poll_once(database.execute_async("BEGIN IMMEDIATE", ()))).is_none());
        // Time for the leader to learn that the caller has left, before the BEGIN can run.
        std::thread::sleep(Duration::from_millis(200));
        holder.commit().unwrap();
        database.execute("INSERT INTO t VALUES (1)", ()).unwrap();
        let rows = other.query_as::<i64>("SELECT count(*) FROM t", ());
        assert_eq!(rows.unwrap(), [expected]);
    }
}

/// They would be lost with its transaction, or commit one by one.
#[test]
fn calls_that_wait_behind_a_dropped_or_interrupted_begin_do_not_run() {
    let fixture = Fixture::start();
    let handles = fixture.handles();
    for (database, is_dropped) in handles.iter().flat_map(|at| [(at, true), (at, false)]) {
        count(database);
        let holder = fixture.cluster.leader().database("app").unwrap().begin();
        let execute = |sql| {
            let mut call = Box::pin(database.execute_async(sql, ()));
            assert!(block_on(poll_once(&mut call)).is_none());
            call
        };
        let [begin, insert, commit] =
            ["BEGIN IMMEDIATE", "INSERT INTO t VALUES (1)", "COMMIT"].map(execute);
        if is_dropped {
            drop(begin);
        } else {
            database.interrupt_handle().interrupt();
            block_on(begin).unwrap_err();
        }
        holder.unwrap().commit().unwrap();
        for call in [insert, commit] {
            let error = block_on(call).unwrap_err().to_string();
            assert!(error.contains("was not run"), "{error}");
        }
        assert_eq!(count(database), 0);
    }
}

#[test]
fn a_blocking_write_is_not_rolled_back_with_a_dropped_begin() {
    let fixture = Fixture::start();
    let mut acknowledged = 0;
    for database in fixture.handles() {
        count(&database);
        let holder = fixture.cluster.leader().database("app").unwrap().begin();
        let mut begin = Box::pin(database.execute_async("BEGIN IMMEDIATE", ()));
        assert!(block_on(poll_once(&mut begin)).is_none());
        holder.unwrap().commit().unwrap();
        std::thread::scope(|scope| {
            let write = scope.spawn(|| database.execute("INSERT INTO t VALUES (1)", ()));
            // Time for the write to run in the transaction.
            std::thread::sleep(Duration::from_millis(200));
            drop(begin);
            acknowledged += i64::from(write.join().unwrap().is_ok());
        });
        assert_eq!(count(&database), acknowledged);
    }
}

#[test]
fn a_rollback_that_only_a_dropped_call_has_seen_is_reported_to_the_next_call() {
    let fixture = Fixture::start();
    for database in fixture.handles() {
        let setup = "DROP TABLE IF EXISTS t; CREATE TABLE t (x UNIQUE); INSERT INTO t VALUES (1)";
        database.execute(setup, ()).unwrap();
        for (conflict, is_rolled_back) in [("ROLLBACK", true), ("ABORT", false)] {
            database.execute("BEGIN IMMEDIATE", ()).unwrap();
            let failing = format!("INSERT OR {conflict} INTO t VALUES (1)");
            // If the first poll returns the error, the caller has seen it.
            let is_unseen = block_on(poll_once(database.execute_async(&failing, ()))).is_none();
            if is_unseen {
                let next = database.execute("INSERT INTO t VALUES (2)", ());
                assert_eq!(next.is_err(), is_rolled_back, "{next:?}");
            }
            drop(database.execute("ROLLBACK", ()));
            assert_eq!(count(&database), 1);
        }
    }
}

#[test]
fn a_commit_behind_a_dropped_call_is_not_reported_as_a_rollback() {
    let fixture = Fixture::start();
    for database in fixture.handles() {
        let setup = "DROP TABLE IF EXISTS t; CREATE TABLE t (x); BEGIN IMMEDIATE";
        database.execute(setup, ()).unwrap();
        let mut insert = Box::pin(database.execute_async("INSERT INTO t VALUES (1)", ()));
        block_on(poll_once(&mut insert));
        database.execute("COMMIT", ()).unwrap();
        drop(insert);
        assert_eq!(count(&database), 1);
    }
}

#[test]
fn no_write_of_a_cancelled_transaction_commits_before_the_caller_has_seen_that() {
    let fixture = Fixture::start();
    let leader = fixture.cluster.leader().status().unwrap().leader.unwrap();
    let mut operator = Client::connect_to(&leader.address).unwrap();
    for database in fixture.handles() {
        for dropped in [None, Some("RELEASE s"), Some("INSERT INTO t VALUES (2)")] {
            let begin = "BEGIN IMMEDIATE; INSERT INTO t VALUES (1); SAVEPOINT s";
            database.execute(begin, ()).unwrap();
            operator.stop_writer("app").unwrap();
            let is_seen = |sql| block_on(poll_once(database.execute_async(sql, ()))).is_some();
            if dropped.is_some_and(is_seen) {
                continue;
            }
            let mut pipelined = Vec::new();
            for _ in 0..4 {
                let mut write = Box::pin(database.execute_async("INSERT INTO t VALUES (3)", ()));
                // If the first poll returns the error, the caller has seen it.
                if let Some(result) = block_on(poll_once(&mut write)) {
                    result.unwrap_err();
                    break;
                }
                pipelined.push(write);
            }
            assert!(pipelined.into_iter().all(|write| block_on(write).is_err()));
            assert!(!database.in_transaction());
            assert_eq!(count(&database), 0);
        }
    }
}
