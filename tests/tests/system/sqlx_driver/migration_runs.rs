//! Migrations with their own transactions and PRAGMAs, next to other runs and failures.

use std::pin::{Pin, pin};
use std::time::Duration;

use futures_lite::future::{poll_once, zip};
use ringlite_sqlx::{RingliteConnectOptions, RinglitePool};
use ringlite_tests::nodes::Nodes;
use sqlx::migrate::{Migrate as _, MigrateError, Migration, MigrationType, Migrator};
use sqlx::{AssertSqlSafe, Executor as _, SqlSafeStr as _};

use super::{PROGRAM, block_on, in_both_modes, single};

const TABLES: &str = "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1)";
const REBUILD: &str = "CREATE TABLE new (id INTEGER PRIMARY KEY); INSERT INTO new VALUES (1);
    DROP TABLE parent; ALTER TABLE new RENAME TO parent;";
const INSERT: &str = "INSERT INTO t DEFAULT VALUES;";
const NO_TRANSACTION: &str = "-- no-transaction\n";
const LOCKS: &str = "sqlite_schema WHERE type = 'view'";
const PARTS: i64 = 50;

fn migrator(steps: &[&str]) -> Migrator {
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

async fn count(pool: &RinglitePool, rows: &str) -> i64 {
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
fn a_rebuild_keeps_child_rows_without_the_pragma_of_an_earlier_run() {
    let empty = "DROP TABLE parent; CREATE TABLE parent (id INTEGER PRIMARY KEY);";
    let copy_back = format!(
        "CREATE TABLE copy AS SELECT * FROM parent; {empty} INSERT INTO parent SELECT * FROM copy"
    );
    let off = format!("{NO_TRANSACTION} PRAGMA foreign_keys = OFF");
    block_on(async {
        for (sql, children) in [(REBUILD, 1), (&copy_back, 1), (empty, 0)] {
            for start in ["", NO_TRANSACTION] {
                let options = RingliteConnectOptions::new().foreign_keys(true);
                let pool = RinglitePool::connect_with(options).await.unwrap();
                let migrator = migrator(&[TABLES, &off, &format!("{start}{sql}")]);
                migrator.run_to(2, &pool).await.unwrap();
                migrator.run(&pool).await.unwrap();
                assert_eq!(count(&pool, "child").await, children, "{start}{sql}");
            }
        }
    });
}

/// Runs the steps with sqlx, with and without a transaction and `foreign_keys(true)`, and with
/// `Database::migrate`. All must agree on the error, or else on the rows of `child` and `other`.
fn children_after(step: &str) -> Result<(i64, i64), String> {
    let other = "CREATE TABLE other (id REFERENCES parent ON DELETE CASCADE);
        INSERT INTO other VALUES (1);";
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = ringlite::Node::builder(directory.path()).start().unwrap();
    let reason = |error: String| error.split_once(" it ").expect(&error).1.to_owned();
    let mut results = Vec::new();
    for way in 0..4 {
        let database = node.database(&format!("way{way}")).unwrap();
        let options = RingliteConnectOptions::from(database.clone());
        results.push(block_on(async {
            let options = if way == 1 {
                options.foreign_keys(true)
            } else {
                options
            };
            let pool = RinglitePool::connect_with(options).await.unwrap();
            let step = format!("{}{step}", if way == 2 { NO_TRANSACTION } else { "" });
            let steps = [TABLES, other, &step];
            match way {
                3 => (database.migrate_async(&steps).await)
                    .map(drop)
                    .map_err(|it| it.to_string()),
                _ => (migrator(&steps).run(&pool).await).map_err(|it| it.to_string()),
            }
            .map_err(reason)?;
            Ok((count(&pool, "child").await, count(&pool, "other").await))
        }));
    }
    assert!(
        results.iter().all(|it| *it == results[0]),
        "{step}: {results:?}"
    );
    results.remove(0)
}

#[test]
fn every_form_of_a_rebuild_keeps_child_rows_after_foreign_keys_are_switched_on() {
    let create = "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);";
    for rebuild in [
        REBUILD,
        &format!("DROP TABLE parent; {create}"),
        "DROP TABLE parent; CREATE TABLE parent AS SELECT 1 AS id",
        &format!("ALTER TABLE parent RENAME TO old; {create} DROP TABLE old"),
    ] {
        let step = format!("PRAGMA foreign_keys = ON; {rebuild}");
        assert_eq!(children_after(&step), Ok((1, 1)), "{step}");
    }
}

#[test]
fn children_follow_a_renamed_table_until_its_drop_and_then_refer_to_the_new_one() {
    let create = |name| {
        format!("CREATE TABLE {name} (id INTEGER PRIMARY KEY); INSERT INTO {name} VALUES (1);")
    };
    let rename = "ALTER TABLE parent RENAME TO old;";
    let swap = format!(
        "{} {rename} ALTER TABLE new RENAME TO parent;",
        create("new")
    );
    let off = format!("PRAGMA foreign_keys = OFF; {swap} PRAGMA foreign_keys = ON;");
    for rebuild in [format!("{rename} {}", create("parent")), swap, off] {
        for (then, children) in [
            (
                "ALTER TABLE parent RENAME TO later; UPDATE child SET id = 1",
                1,
            ),
            ("DELETE FROM parent", 0),
        ] {
            let step = format!("{rebuild} DROP TABLE old; {then}");
            assert_eq!(children_after(&step), Ok((children, children)), "{step}");
        }
    }
    let reuse = format!(
        "{rename} DROP TABLE old; {} ALTER TABLE u RENAME TO old; {} DROP TABLE old",
        create("u"),
        create("u")
    );
    let error = children_after(&reuse).unwrap_err();
    assert!(error.starts_with("would give the child tables"), "{error}");
    let replace = "REPLACE INTO parent VALUES (1); DROP TABLE old";
    let step = format!("{rename} {} {replace}", create("parent"));
    assert_eq!(children_after(&step), Ok((1, 1)));
}

#[test]
fn a_rebuild_that_restores_its_child_rows_neither_duplicates_nor_loses_any() {
    let save = "CREATE TEMP TABLE saved AS SELECT * FROM child;
        CREATE TRIGGER guard BEFORE DELETE ON parent BEGIN SELECT raise(ABORT, 'fired'); END;";
    let restore = "INSERT INTO child SELECT * FROM saved";
    let rebuild_child = "CREATE TABLE copy AS SELECT * FROM child; DROP TABLE child;
        ALTER TABLE copy RENAME TO child;";
    for (step, children) in [
        (format!("{save} {REBUILD} {restore}"), 1),
        (
            format!("INSERT INTO child VALUES (NULL); {save} {REBUILD} {restore} WHERE id"),
            2,
        ),
        (format!("{save} {REBUILD} {rebuild_child} {restore}"), 1),
        (format!("{save} DELETE FROM child; {REBUILD} {restore}"), 1),
        (
            format!("{save} {REBUILD} DELETE FROM child; {restore} WHERE false"),
            0,
        ),
        (
            format!("{save} DROP TABLE IF EXISTS temp.parent; {restore} WHERE false"),
            1,
        ),
        (
            format!("{save} {REBUILD} INSERT INTO child SELECT NULL FROM parent"),
            2,
        ),
    ] {
        assert_eq!(children_after(&step), Ok((children, 1)), "{step}");
    }
    let trigger = "CREATE TRIGGER clean AFTER DELETE ON child BEGIN DELETE FROM other; END;";
    for unclear in [
        format!("{restore} WHERE false"),
        "INSERT INTO child SELECT NULL FROM saved".to_owned(),
        format!("{trigger} {restore}"),
        format!(
            "{} {restore}",
            trigger.replace("AFTER DELETE", "AFTER INSERT")
        ),
    ] {
        let error = children_after(&format!("{save} {REBUILD} {unclear}")).unwrap_err();
        assert!(error.starts_with("seems to restore the rows"), "{error}");
    }
    let on_update = "CREATE TRIGGER deleted_at AFTER UPDATE ON child BEGIN SELECT 'insert'; END;";
    let step = format!("{on_update} {save} {REBUILD} {restore}");
    assert_eq!(children_after(&step), Ok((1, 1)));
    let advised = format!(
        "INSERT INTO child VALUES (NULL); {save} DELETE FROM child WHERE id; {REBUILD} {trigger}
         {restore} WHERE id"
    );
    assert_eq!(children_after(&advised), Ok((2, 1)));
    let joined = format!("{save} {restore} JOIN parent USING (id)");
    let error = children_after(&joined).unwrap_err();
    assert!(
        error.starts_with("would duplicate every row of child"),
        "{error}"
    );
}

#[test]
fn a_step_restores_a_grandchild_after_it_has_dropped_both_ancestors() {
    let middle = r#"CREATE TABLE middle (id INTEGER PRIMARY KEY,
        a REFERENCES parent ON DELETE CASCADE, b REFERENCES "PARENT" (id));"#;
    let tables = format!(
        "{middle} CREATE TABLE leaf (id REFERENCES middle ON DELETE CASCADE);
         INSERT INTO middle VALUES (1, 1, 1); INSERT INTO leaf VALUES (1)"
    );
    let (mut save, mut restore) = (String::new(), String::new());
    for table in ["parent", "middle", "leaf"] {
        save += &format!("CREATE TEMP TABLE saved_{table} AS SELECT * FROM {table};");
        restore += &format!("INSERT INTO {table} SELECT * FROM saved_{table};");
    }
    let step = format!(
        "{save} DROP TABLE parent; DROP TABLE middle;
         CREATE TABLE parent (id INTEGER PRIMARY KEY); {middle} {restore}"
    );
    block_on(async {
        let pool = single(":memory:").await;
        migrator(&[TABLES, &tables, &step])
            .run(&pool)
            .await
            .unwrap();
        let all = "parent, child, middle, leaf";
        assert_eq!(count(&pool, all).await, 1);
    });
}

#[test]
fn a_restore_in_a_later_step_fails_instead_of_duplicating_child_rows() {
    let save = "CREATE TABLE saved AS SELECT * FROM child";
    let restore = "INSERT INTO child SELECT * FROM saved;";
    let merge = format!("DELETE FROM child; {restore} {restore}");
    block_on(async {
        let pool = single(":memory:").await;
        let steps = migrator(&[TABLES, save, REBUILD, restore, &merge]);
        let error = steps.run(&pool).await.unwrap_err();
        assert!(error.to_string().contains("delete those rows"), "{error}");
        assert_eq!(count(&pool, "child").await, 1);
        pool.execute("DELETE FROM child").await.unwrap();
        steps.run(&pool).await.unwrap();
        assert_eq!(count(&pool, "child").await, 2);
    });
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

#[test]
fn a_run_waits_for_the_claim_of_version_0_3() {
    block_on(async {
        let pool = RinglitePool::connect(":memory:").await.unwrap();
        let migrator = migrator(&["CREATE TABLE t (n)"]);
        migrator.run(&pool).await.unwrap();
        pool.execute("UPDATE _sqlx_migrations SET success = 0")
            .await
            .unwrap();
        let mut run = pin!(migrator.run(&pool));
        tokio::time::timeout(Duration::from_millis(500), &mut run)
            .await
            .unwrap_err();
        pool.execute("UPDATE _sqlx_migrations SET success = 1")
            .await
            .unwrap();
        run.await.unwrap();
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
            [
                TABLES,
                "",
                &outside(&REBUILD.replace("new", "__new_parent")),
            ],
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
