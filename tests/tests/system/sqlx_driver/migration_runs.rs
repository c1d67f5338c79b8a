//! Migrations with their own transactions and PRAGMAs, next to other runs and failures.

use std::pin::{Pin, pin};
use std::time::Duration;

use futures_lite::future::{poll_once, zip};
use ringlite_sqlx::{RingliteConnectOptions, RinglitePool};
use ringlite_tests::nodes::Nodes;
use sqlx::migrate::{Migrate as _, MigrateError, Migration, MigrationType, Migrator};
use sqlx::{AssertSqlSafe, Executor as _, SqlSafeStr as _};

use super::{PROGRAM, block_on, in_both_modes, single};

pub(super) const TABLES: &str =
    "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1)";
pub(super) const REBUILD: &str =
    "CREATE TABLE new (id INTEGER PRIMARY KEY); INSERT INTO new VALUES (1);
    DROP TABLE parent; ALTER TABLE new RENAME TO parent;";
const INSERT: &str = "INSERT INTO t DEFAULT VALUES;";
pub(super) const NO_TRANSACTION: &str = "-- no-transaction\n";
const LOCKS: &str = "sqlite_schema WHERE type = 'view'";
const PARTS: i64 = 50;

pub(super) fn migrator(steps: &[&str]) -> Migrator {
    let steps = (1..).zip(steps).map(|(version, sql)| {
        let (text, no_tx) = (
            AssertSqlSafe(*sql).into_sql_str(),
            sql.starts_with(NO_TRANSACTION),
        );
        Migration::new(version, "".into(), MigrationType::Simple, text, no_tx)
    });
    Migrator::with_migrations(steps.collect())
}

/// One step that commits each of its rows separately, in one of three ways.
fn in_parts(way: usize) -> Migrator {
    let (start, part) = match way {
        0 => ("", format!("{INSERT} COMMIT; BEGIN;")),
        1 => (NO_TRANSACTION, INSERT.to_owned()),
        _ => (
            NO_TRANSACTION,
            format!("SAVEPOINT s; {INSERT} ROLLBACK TO s; {INSERT} RELEASE s;"),
        ),
    };
    migrator(&[&format!("{start}{}", part.repeat(PARTS as usize))])
}

pub(super) async fn count(pool: &RinglitePool, rows: &str) -> i64 {
    let query = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
    query.fetch_one(pool).await.unwrap()
}

/// Polls a run only until `t` has this many rows.
async fn advance(mut run: Pin<&mut impl Future>, observer: &RinglitePool, rows: i64) {
    while count(observer, "t").await < rows {
        assert!(poll_once(&mut run).await.is_none(), "the run has ended");
    }
}

async fn until_unlocked(pool: &RinglitePool) {
    let unlocked = async { while count(pool, LOCKS).await > 0 {} };
    tokio::time::timeout(Duration::from_secs(120), unlocked)
        .await
        .unwrap();
}

#[test]
fn a_step_with_its_own_commits_runs_once_although_leaders_are_killed() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    block_on(async {
        for way in 0..3 {
            let url = format!("ringlite://{}/app{way}", nodes.addresses().join(","));
            let [a, b, observer] = [single(&url).await, single(&url).await, single(&url).await];
            let migrator = in_parts(way);
            let mut runs = pin!(zip(migrator.run(&a), migrator.run(&b)));
            for polls in 1..4 {
                advance(runs.as_mut(), &observer, 5 * polls).await;
                // Each kill comes at another point of a transaction.
                for _ in 0..polls {
                    count(&observer, "t").await;
                    poll_once(&mut runs).await;
                }
                let leader = nodes.at(nodes.leader().address());
                nodes.kill(leader);
                nodes.restart(leader);
            }
            let (first, second) = runs.await;
            first.and(second).unwrap();
            assert_eq!((count(&a, "t").await, count(&a, LOCKS).await), (PARTS, 0));
        }
    });
}

#[test]
fn a_dropped_run_releases_its_lock_and_its_step_is_reported() {
    in_both_modes(async |url| {
        let (pool, other, migrator) = (single(url).await, single(url).await, in_parts(0));
        let mut held = pool.acquire().await.unwrap();
        advance(pin!(migrator.run(&mut *held)), &other, 1).await;
        until_unlocked(&other).await;
        assert!(matches!(
            migrator.run(&other).await,
            Err(MigrateError::Dirty(1))
        ));
        held.execute("DELETE FROM t; DELETE FROM _sqlx_migrations")
            .await
            .unwrap();
        migrator.run(&other).await.unwrap();
        assert_eq!(count(&other, "t").await, PARTS);
    });
}

#[test]
fn a_stalled_run_loses_its_lock_and_commits_nothing_more() {
    let stall = async |way| {
        let pool = RinglitePool::connect(":memory:").await.unwrap();
        pool.execute("CREATE TABLE t (n)").await.unwrap();
        let migrator = in_parts(way);
        let mut stalled = pin!(migrator.run(&pool));
        advance(stalled.as_mut(), &pool, 1).await;
        assert!(matches!(
            migrator.run(&pool).await,
            Err(MigrateError::Dirty(1))
        ));
        let rows = count(&pool, "t").await;
        let error = stalled.await.unwrap_err();
        assert!(error.to_string().contains("taken over"), "{error}");
        assert_eq!(count(&pool, "t").await, rows);
    };
    block_on(zip(stall(0), zip(stall(1), stall(2))));
}

#[test]
fn a_run_that_loses_a_temporary_table_fails_and_releases_its_lock() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    block_on(async {
        let pool = single(&format!("ringlite://{}/app", nodes.nodes[0].address)).await;
        let migrator = migrator(&["CREATE TEMP TABLE scratch (n)", TABLES]);
        let (steps, table) = (Vec::from_iter(migrator.iter()), "_sqlx_migrations");
        let mut connection = pool.acquire().await.unwrap();
        connection.lock().await.unwrap();
        connection.ensure_migrations_table(table).await.unwrap();
        connection.apply(table, steps[0]).await.unwrap();
        nodes.kill(0);
        nodes.restart(0);
        connection.apply(table, steps[1]).await.unwrap_err();
        drop(connection);
        assert_eq!(count(&pool, LOCKS).await, 0);
    });
}

/// A run that continues without the object would silently do something else.
#[test]
fn a_step_leaves_no_temporary_trigger_and_hides_no_permanent_table() {
    in_both_modes(async |url| {
        let trigger = "CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END";
        for (step, name) in [
            ("CREATE TEMP TABLE T (n)", "T"),
            ("CREATE TEMP VIEW v AS SELECT 1; CREATE TABLE v (n)", "v"),
            (trigger, "g"),
        ] {
            let pool = single(url).await;
            let error = migrator(&[step]).run(&pool).await.unwrap_err().to_string();
            assert!(error.contains(&format!("{name:?}: drop it")), "{error}");
            assert_eq!(count(&pool, "_sqlx_migrations").await, 0);
        }
        // The connection's own objects are there in every run.
        let pool = single(url).await;
        pool.execute(trigger).await.unwrap();
        let steps = [
            "CREATE TEMP TABLE t (n); DROP TABLE t",
            "CREATE TEMP TABLE u (n)",
        ];
        migrator(&steps).run(&pool).await.unwrap();
    });
}

#[test]
fn a_step_does_not_resume_with_the_counts_of_a_lost_transaction() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    block_on(async {
        let url = format!("ringlite://{}/app", nodes.nodes[0].address);
        let (pool, observer) = (single(&url).await, single(&url).await);
        let step = format!(
            "{NO_TRANSACTION} CREATE VIEW last AS SELECT last_insert_rowid() AS id;
             CREATE TABLE u (id INTEGER PRIMARY KEY, seen); {INSERT}
             BEGIN; INSERT INTO u SELECT 99, id FROM last; {} COMMIT",
            "SELECT 1;".repeat(500)
        );
        let migrator = migrator(&[&step]);
        let mut run = pin!(migrator.run(&pool));
        advance(run.as_mut(), &observer, 1).await;
        for _ in 0..30 {
            count(&observer, "t").await;
            assert!(poll_once(&mut run).await.is_none(), "the run has ended");
        }
        nodes.kill(0);
        nodes.restart(0);
        // It succeeds only if the node has died between two transactions.
        let rows = i64::from(run.await.is_ok());
        assert_eq!(count(&observer, "u WHERE seen = 1").await, rows);
    });
}

#[test]
fn a_run_that_takes_over_gets_the_pragmas_of_earlier_steps() {
    block_on(async {
        let options = RingliteConnectOptions::new().foreign_keys(true);
        let pool = RinglitePool::connect_with(options).await.unwrap();
        let off = "PRAGMA foreign_keys = OFF; PRAGMA recursive_triggers = ON";
        let seen = "CREATE TABLE seen AS SELECT * FROM pragma_recursive_triggers";
        let migrator = migrator(&[TABLES, off, REBUILD, seen]);
        let (mut stalled, table) = (pool.acquire().await.unwrap(), "_sqlx_migrations");
        stalled.lock().await.unwrap();
        stalled.ensure_migrations_table(table).await.unwrap();
        for step in migrator.iter().take(2) {
            stalled.apply(table, step).await.unwrap();
        }
        migrator.run(&pool).await.unwrap();
        assert_eq!(
            count(&pool, "child, seen WHERE recursive_triggers").await,
            1
        );
    });
}

#[test]
fn a_run_that_takes_over_while_it_waits_for_a_step_passes_the_pragmas_on() {
    let take_over = async |is_continued_by_a_third: bool| {
        let options = RingliteConnectOptions::new().foreign_keys(true);
        let pool = RinglitePool::connect_with(options).await.unwrap();
        pool.execute("CREATE TABLE t (n)").await.unwrap();
        let inserts = INSERT.repeat(PARTS as usize);
        let off = format!("{NO_TRANSACTION} PRAGMA foreign_keys = OFF; {inserts}");
        let migrator = migrator(&[TABLES, &off, "REPLACE INTO parent VALUES (1)"]);
        let (steps, table) = (Vec::from_iter(migrator.iter()), "_sqlx_migrations");
        let mut stalled = pool.acquire().await.unwrap();
        let mut second = pool.acquire().await.unwrap();
        stalled.lock().await.unwrap();
        stalled.ensure_migrations_table(table).await.unwrap();
        stalled.apply(table, steps[0]).await.unwrap();
        let mut step = stalled.apply(table, steps[1]);
        advance(Pin::new(&mut step), &pool, 1).await;

        second.lock().await.unwrap();
        let mut waits = second.dirty_version(table);
        let waited = tokio::time::timeout(Duration::from_millis(500), &mut waits);
        waited.await.unwrap_err();
        let (applied, dirty) = zip(step, waits).await;
        applied.unwrap();
        assert_eq!(dirty.unwrap(), None);

        if is_continued_by_a_third {
            migrator.run(&pool).await.unwrap();
        } else {
            second.apply(table, steps[2]).await.unwrap();
        }
        assert_eq!(count(&pool, "child").await, 1);
    };
    block_on(zip(take_over(false), take_over(true)));
}

#[test]
fn a_run_that_takes_over_gets_no_pragmas_once_the_history_has_changed() {
    block_on(async {
        let pool = RinglitePool::connect(":memory:").await.unwrap();
        let [off, on] =
            ["OFF", "ON"].map(|to| format!("{NO_TRANSACTION} PRAGMA foreign_keys = {to}"));
        let migrator = migrator(&[TABLES, &off, &on, "DELETE FROM parent"]);
        let (steps, table) = (Vec::from_iter(migrator.iter()), "_sqlx_migrations");
        let mut stalled = pool.acquire().await.unwrap();
        stalled.lock().await.unwrap();
        stalled.ensure_migrations_table(table).await.unwrap();
        for step in &steps[..2] {
            stalled.apply(table, step).await.unwrap();
        }
        let by_hand = sqlx::query("INSERT INTO _sqlx_migrations VALUES (3, '', 0, 1, ?, 0)");
        by_hand
            .bind(&*steps[2].checksum)
            .execute(&pool)
            .await
            .unwrap();
        migrator.run(&pool).await.unwrap();
        assert_eq!(count(&pool, "child").await, 0);
    });
}

#[test]
fn a_run_with_nothing_to_do_ends_the_pragmas_of_a_crashed_one() {
    let crash = async |locks: bool| {
        let pool = RinglitePool::connect(":memory:").await.unwrap();
        let off = format!("{NO_TRANSACTION} PRAGMA foreign_keys = OFF");
        let (mut first, table) = (migrator(&[TABLES, &off]), "_sqlx_migrations");
        let mut stalled = pool.acquire().await.unwrap();
        stalled.lock().await.unwrap();
        stalled.ensure_migrations_table(table).await.unwrap();
        for step in first.iter() {
            stalled.apply(table, step).await.unwrap();
        }
        first.set_locking(locks).run(&pool).await.unwrap();
        let mut second = migrator(&[TABLES, &off, "DELETE FROM parent"]);
        second.set_locking(locks).run(&pool).await.unwrap();
        assert_eq!(count(&pool, "child").await, 0);
    };
    block_on(zip(crash(true), crash(false)));
}

#[test]
fn query_only_within_a_step_stops_only_the_writes_of_that_step() {
    let (on, off) = ("PRAGMA query_only = ON;", "PRAGMA query_only = OFF;");
    block_on(async {
        let pool = single(":memory:").await;
        let reads = format!("{NO_TRANSACTION} {on} SELECT 1; BEGIN; SELECT 2; END; {off} {INSERT}");
        let writes = format!("{NO_TRANSACTION} {on} {INSERT} {off}");
        let failed = migrator(&[&reads, &writes]).run(&pool).await.unwrap_err();
        assert!(failed.to_string().contains("readonly"), "{failed}");
        assert_eq!(count(&pool, "t, _sqlx_migrations").await, 1);
    });
}

#[test]
fn a_failed_run_releases_its_lock_and_repeats_no_committed_part() {
    in_both_modes(async |url| {
        let (pool, other) = (single(url).await, single(url).await);
        let failing = migrator(&["SELECT 1", &format!("{INSERT} COMMIT; BEGIN; nonsense")]);
        assert!(matches!(
            failing.run(&pool).await,
            Err(MigrateError::ExecuteMigration(_, 2))
        ));
        assert_eq!(count(&other, LOCKS).await, 0);
        assert!(matches!(
            failing.run(&other).await,
            Err(MigrateError::Dirty(2))
        ));
        assert_eq!(count(&other, "t").await, 1);

        // sqlx finds this error itself, after the first step, and does not unlock.
        let skip = "DELETE FROM _sqlx_migrations WHERE success; \
                    UPDATE _sqlx_migrations SET success = 1";
        other.execute(skip).await.unwrap();
        let edited = migrator(&["SELECT 1", "SELECT 2"]).run(&pool).await;
        assert!(matches!(edited, Err(MigrateError::VersionMismatch(2))));
        until_unlocked(&other).await;
    });
}

/// Version 0.3.0 has stored a time in its claims, and not an owner.
#[test]
fn a_claim_with_a_time_is_dirty_until_it_is_completed() {
    block_on(async {
        let pool = RinglitePool::connect(":memory:").await.unwrap();
        let migrator = migrator(&["CREATE TABLE t (n)"]);
        migrator.run(&pool).await.unwrap();
        pool.execute("UPDATE _sqlx_migrations SET success = 0")
            .await
            .unwrap();
        let dirty = migrator.run(&pool).await;
        assert!(matches!(dirty, Err(MigrateError::Dirty(1))), "{dirty:?}");
        pool.execute("UPDATE _sqlx_migrations SET success = 1")
            .await
            .unwrap();
        migrator.run(&pool).await.unwrap();
    });
}

#[test]
fn rebuilds_keep_child_rows_and_the_pool_keeps_its_settings() {
    let off = "PRAGMA foreign_keys = OFF; PRAGMA recursive_triggers = ON;";
    let is_on = "CREATE TABLE was_on AS SELECT * FROM pragma_foreign_keys WHERE foreign_keys";
    in_both_modes(async |url| {
        // A temporary table ties the connection to its session.
        for (name, setup) in [("/plain", ""), ("/tied", "CREATE TEMP TABLE own (n)")] {
            let pool = single(&url.replace("/app", name)).await;
            let mut held = pool.acquire().await.unwrap();
            held.execute(setup).await.unwrap();
            let steps = migrator(&[TABLES, off, is_on, REBUILD, &format!("{off} nonsense")]);
            steps.run_to(3, &mut *held).await.unwrap();
            let failed = steps.run(&mut *held).await;
            assert!(
                matches!(failed, Err(MigrateError::ExecuteMigration(_, 5))),
                "{failed:?}"
            );
            assert_eq!(
                held.execute("DROP TABLE own").await.is_ok(),
                name == "/tied"
            );
            drop(held);
            pool.execute(AssertSqlSafe(format!("BEGIN; {REBUILD} COMMIT")))
                .await
                .unwrap();
            assert_eq!(count(&pool, "child, was_on").await, 1);
            let defaults = "pragma_foreign_keys, pragma_recursive_triggers \
                            WHERE foreign_keys AND NOT recursive_triggers";
            assert_eq!(count(&pool, defaults).await, 1);
        }
    });
}

#[test]
fn rebuilds_keep_child_rows_although_the_pool_enforces_foreign_keys() {
    let (off, outside) = ("PRAGMA foreign_keys = OFF", |sql: &str| {
        format!("{NO_TRANSACTION}{sql}")
    });
    block_on(async {
        for steps in [
            [TABLES, &outside(off), REBUILD],
            [
                TABLES,
                &outside(off),
                "PRAGMA foreign_keys = ON; REPLACE INTO parent VALUES (1)",
            ],
            [TABLES, off, &outside(REBUILD)],
            [TABLES, off, &format!("PRAGMA foreign_keys = ON; {REBUILD}")],
        ] {
            let options = RingliteConnectOptions::new().foreign_keys(true);
            let pool = RinglitePool::connect_with(options).await.unwrap();
            migrator(&steps).run(&pool).await.unwrap();
            assert_eq!(count(&pool, "child").await, 1, "{steps:?}");
        }
    });
}

#[test]
fn a_step_does_not_notice_the_bookkeeping() {
    block_on(async {
        let pool = single(":memory:").await;
        let sql = format!(
            "{NO_TRANSACTION} INSERT INTO t (id) VALUES (6), (7); BEGIN;
             INSERT INTO t (n) VALUES (10 * last_insert_rowid() + changes()); COMMIT; VACUUM;
             PRAGMA user_version = 3; PRAGMA capture_changes = 't'; PRAGMA journal_mode = WAL;
             PRAGMA count_changes = 1"
        );
        migrator(&[&sql]).run(&pool).await.unwrap();
        assert_eq!(count(&pool, "t WHERE n = 72").await, 1);
        let mut transaction = pool.begin().await.unwrap();
        migrator(&[&sql, "DELETE FROM t"])
            .run(&mut transaction)
            .await
            .unwrap();
        transaction.rollback().await.unwrap();
        assert_eq!(count(&pool, "t, _sqlx_migrations").await, 3);
    });
}
