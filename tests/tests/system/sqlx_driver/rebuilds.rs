//! Child rows in migration steps that rebuild their parent table.

use ringlite_sqlx::{RingliteConnectOptions, RinglitePool};
use sqlx::{AssertSqlSafe, Executor as _};

use super::migration_runs::{NO_TRANSACTION, REBUILD, TABLES, count, migrator};
use super::{block_on, single};

const OFF: &str = "PRAGMA foreign_keys = OFF";

/// Runs the step with sqlx, also without a transaction, and with `Database::migrate`. With
/// `foreign_keys(true)` it needs an earlier step's PRAGMA to keep child rows. All must agree on the
/// rows of `child` and `other`.
fn children_after(step: &str) -> Result<(i64, i64), String> {
    let other = "CREATE TABLE other (id REFERENCES parent ON DELETE CASCADE);
        INSERT INTO other VALUES (1);";
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = ringlite::Node::builder(directory.path()).start().unwrap();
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
            let earlier = ["", OFF, "", ""][way];
            let steps = [TABLES, other, earlier, &step];
            match way {
                3 => (database.migrate_async(&steps).await)
                    .map(drop)
                    .map_err(|it| it.to_string()),
                _ => (migrator(&steps).run(&pool).await).map_err(|it| it.to_string()),
            }?;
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
fn every_form_of_a_rebuild_keeps_child_rows() {
    let create = "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);";
    for rebuild in [
        REBUILD,
        &format!(
            "{REBUILD}; CREATE TABLE new_other (id REFERENCES parent ON DELETE CASCADE);
             INSERT INTO new_other SELECT * FROM other; DROP TABLE other;
             ALTER TABLE new_other RENAME TO other"
        ),
        &format!("DROP TABLE parent; {create}"),
        "DROP TABLE parent; CREATE TABLE parent AS SELECT 1 AS id",
        &format!(
            "PRAGMA legacy_alter_table = ON; ALTER TABLE parent RENAME TO old; {create}
             DROP TABLE old; UPDATE child SET id = 1"
        ),
    ] {
        assert_eq!(children_after(rebuild), Ok((1, 1)), "{rebuild}");
    }
}

#[test]
fn an_insert_after_a_rebuild_adds_to_the_kept_rows() {
    for (insert, children) in [
        ("* FROM saved", 2),
        ("NULL FROM parent", 2),
        ("* FROM saved WHERE id NOT IN (SELECT id FROM child)", 1),
    ] {
        let step = format!(
            "CREATE TABLE saved AS SELECT * FROM child; {REBUILD} INSERT INTO child SELECT {insert}"
        );
        assert_eq!(children_after(&step), Ok((children, 1)), "{step}");
    }
}

#[test]
fn with_foreign_keys_switched_on_a_rebuild_cascades_as_in_sqlite() {
    let save = "CREATE TABLE saved AS SELECT * FROM child;";
    let restore = "INSERT INTO child SELECT * FROM saved;";
    let reseed = "DROP TABLE parent; CREATE TABLE parent (id INTEGER PRIMARY KEY);
        INSERT INTO parent VALUES (1)";
    for (steps, children) in [
        ([save, REBUILD, restore], 1),
        (
            ["", &format!("{save} {REBUILD} {restore} {restore}"), ""],
            2,
        ),
        (["", reseed, ""], 0),
    ] {
        block_on(async {
            let options = RingliteConnectOptions::new().foreign_keys(true);
            let pool = RinglitePool::connect_with(options).await.unwrap();
            let steps = [&[TABLES], &steps[..]].concat();
            migrator(&steps).run(&pool).await.unwrap();
            assert_eq!(count(&pool, "child").await, children, "{steps:?}");
        });
    }
}

#[test]
fn an_earlier_step_switches_cascades_on_only_outside_a_transaction_and_without_an_off() {
    let on = "PRAGMA foreign_keys = ON";
    let (on_outside, off_and_on) = (format!("{NO_TRANSACTION}{on}"), format!("{OFF}; {on}"));
    let later = format!("BEGIN; {REBUILD} COMMIT");
    for (earlier, children) in [
        ([on, ""], 1),
        ([&on_outside, ""], 0),
        ([&off_and_on, on], 1),
        ([&off_and_on, ""], 1),
        ([on, &off_and_on], 1),
        ([OFF, &on_outside], 1),
        ([on, OFF], 1),
    ] {
        block_on(async {
            let pool = single(":memory:").await;
            let steps = [TABLES, earlier[0], earlier[1], REBUILD];
            migrator(&steps).run(&pool).await.unwrap();
            assert_eq!(count(&pool, "child").await, children, "{earlier:?}");
            // The choice has ended with the run.
            let sql = format!("INSERT INTO child VALUES (1); {later}");
            pool.execute(AssertSqlSafe(sql)).await.unwrap();
            assert_eq!(count(&pool, "child").await, children + 1, "{earlier:?}");
        });
    }
}

#[test]
fn a_step_restores_the_grandchildren_that_its_replace_has_deleted() {
    let step = format!(
        "CREATE TABLE middle (id INTEGER PRIMARY KEY REFERENCES parent ON DELETE CASCADE);
         INSERT INTO middle VALUES (1); DROP TABLE child;
         CREATE TABLE child (id REFERENCES middle ON DELETE CASCADE); INSERT INTO child VALUES (1);
         CREATE TABLE saved AS SELECT * FROM middle; CREATE TABLE leaves AS SELECT * FROM child;
         {REBUILD} REPLACE INTO middle SELECT * FROM saved; INSERT INTO child SELECT * FROM leaves"
    );
    assert_eq!(children_after(&step), Ok((1, 1)));
}
