//! Child rows in migration steps that rebuild their parent table.

use ringlite_sqlx::{RingliteConnectOptions, RinglitePool};
use sqlx::{AssertSqlSafe, Executor as _};

use super::migration_runs::{NO_TRANSACTION, REBUILD, TABLES, count, migrator};
use super::{block_on, single};

const OFF: &str = "PRAGMA foreign_keys = OFF";

/// Runs the step with sqlx and with `Database::migrate`. With sqlx it also runs with
/// `foreign_keys(true)` and without a transaction, where it needs an earlier step's PRAGMA to keep
/// child rows. All must agree on the error, or else on the rows of `child` and `other`.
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
            let earlier = ["", OFF, OFF, ""][way];
            let steps = [TABLES, other, earlier, &step];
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
fn every_form_of_a_rebuild_keeps_child_rows() {
    let create = "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);";
    for rebuild in [
        REBUILD,
        &format!("DROP TABLE parent; {create}"),
        "DROP TABLE parent; CREATE TABLE parent AS SELECT 1 AS id",
        &format!("ALTER TABLE parent RENAME TO old; {create} DROP TABLE old"),
    ] {
        assert_eq!(children_after(rebuild), Ok((1, 1)), "{rebuild}");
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
    let empty = "CREATE TABLE child (n); CREATE TABLE other (n)";
    let step = format!("{reuse}; DROP TABLE child; DROP TABLE other; {empty}");
    assert_eq!(children_after(&step), Ok((0, 0)));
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
        (format!("{save} {REBUILD} {restore}; {restore}"), 2),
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
fn an_insert_that_is_no_restore_adds_to_the_child_rows_as_in_version_0_3() {
    let rebuild = format!("{REBUILD} INSERT INTO parent VALUES (2);");
    let without = "WHERE id NOT IN (SELECT id FROM";
    for (saved, insert, children) in [
        (
            &*format!("2 FROM parent {without} child WHERE 0)"),
            "* FROM saved",
            2,
        ),
        (
            &format!("id FROM parent {without} child)"),
            "* FROM saved",
            1,
        ),
        (
            "* FROM child",
            &*format!("id FROM parent {without} saved)"),
            2,
        ),
        ("max(id) + 1 FROM child", "* FROM saved", 2),
        ("2 FROM child JOIN parent", "* FROM saved", 2),
        ("* FROM child", "* FROM saved WHERE false", 1),
        ("* FROM child", &format!("* FROM saved {without} child)"), 1),
    ] {
        let step = format!(
            "CREATE TABLE saved AS SELECT {saved}; {rebuild} INSERT INTO child SELECT {insert}"
        );
        assert_eq!(children_after(&step), Ok((children, 1)), "{step}");
    }
    let save = "CREATE TABLE saved AS SELECT * FROM child;";
    let guard =
        "CREATE TRIGGER guard BEFORE DELETE ON child BEGIN SELECT raise(ROLLBACK, ''); END;";
    for (step, rows) in [
        (
            format!(
                "{save} {rebuild}
                 INSERT INTO child SELECT id + (SELECT count(*) FROM child) FROM saved"
            ),
            (2, 1),
        ),
        (
            format!(
                "{guard} CREATE TABLE saved AS SELECT max(id) + 1 FROM child; {rebuild}
                 INSERT INTO child SELECT * FROM saved"
            ),
            (2, 1),
        ),
        (
            format!(
                "{save} {rebuild} CREATE TABLE log AS SELECT * FROM child;
                 INSERT INTO log SELECT * FROM saved; INSERT INTO other SELECT NULL FROM log"
            ),
            (1, 3),
        ),
    ] {
        assert_eq!(children_after(&step), Ok(rows), "{step}");
    }
    let double = "CREATE TABLE saved AS SELECT * FROM child; INSERT INTO child SELECT * FROM saved";
    assert_eq!(children_after(double), Ok((2, 1)));
}

#[test]
fn a_restore_may_come_in_parts_and_leave_out_the_rows_of_another_parent() {
    let tables = "DROP TABLE child; CREATE TABLE second (id INTEGER PRIMARY KEY);
        CREATE TABLE child (n INTEGER PRIMARY KEY, a REFERENCES parent ON DELETE CASCADE,
            b REFERENCES second ON DELETE CASCADE);
        INSERT INTO second VALUES (1); INSERT INTO child VALUES (1, 1, 1), (2, 1, 1), (3, NULL, 1);
        CREATE TABLE saved AS SELECT * FROM child;";
    let restore = "INTO child SELECT * FROM saved";
    let run = |restore: String| children_after(&format!("{tables} {REBUILD} {restore}"));
    assert_eq!(run(format!("INSERT {restore} WHERE a")), Ok((3, 1)));
    let parts = format!("INSERT {restore} WHERE n = 1; INSERT {restore} WHERE n = 2");
    assert_eq!(run(parts), Ok((3, 1)));
    assert_eq!(
        run(format!("INSERT OR IGNORE {restore} WHERE n = 1")),
        Ok((3, 1))
    );
    let derived = "INSERT INTO child SELECT 4, a, b FROM saved WHERE n = 1".to_owned();
    assert_eq!(run(derived), Ok((4, 1)));
    let renumber = "INSERT INTO child SELECT n + 3, a, b FROM saved WHERE n";
    let error = run(format!("{renumber} = 1; {renumber} = 2")).unwrap_err();
    assert!(error.contains("its parts would duplicate"), "{error}");
    let changed = "INTO child SELECT n, a, NULL FROM saved";
    let replaced = format!("REPLACE {changed}; DELETE FROM second");
    assert_eq!(run(replaced), Ok((3, 1)));
    for (restore, problem) in [
        (format!("INSERT {restore} WHERE n = 1"), "missing"),
        (format!("INSERT {changed}"), "changed"),
        (
            format!("INSERT {restore} WHERE n = 1; INSERT {restore} WHERE n = 7"),
            "missing",
        ),
    ] {
        let error = run(restore).unwrap_err();
        assert!(error.contains(&format!("would be {problem}")), "{error}");
    }
}

#[test]
fn a_rebuild_or_a_restore_that_is_rolled_back_does_not_count() {
    let save = "CREATE TABLE saved AS SELECT * FROM child;";
    let restore = "INSERT INTO child SELECT * FROM saved;";
    let undone = |sql: &str| format!("SAVEPOINT s; {sql} ROLLBACK TO s; RELEASE s;");
    let step = format!("{save} {} {restore}", undone(REBUILD));
    assert_eq!(children_after(&step), Ok((2, 1)));
    for sql in [restore, "DELETE FROM child;"] {
        let step = format!("{save} {REBUILD} {} {restore}", undone(sql));
        assert_eq!(children_after(&step), Ok((1, 1)), "{sql}");
    }
}

#[test]
fn a_restore_that_expects_the_kept_rows_is_checked_and_followed_as_usual() {
    let start = format!(
        "DROP TABLE child; CREATE TABLE child (n INTEGER PRIMARY KEY,
            id REFERENCES parent ON DELETE CASCADE);
         INSERT INTO child VALUES (1, 1); CREATE TABLE saved AS SELECT * FROM child; {REBUILD}"
    );
    for restore in [
        "INSERT OR IGNORE INTO child SELECT * FROM saved",
        "REPLACE INTO child SELECT * FROM saved",
        "INSERT INTO child SELECT * FROM saved WHERE true ON CONFLICT DO NOTHING",
        "INSERT INTO child SELECT * FROM saved WHERE n NOT IN (SELECT n FROM child)",
    ] {
        let step = format!("{start} {restore}; INSERT INTO child (id) SELECT id FROM saved");
        assert_eq!(children_after(&step), Ok((2, 1)), "{restore}");
    }
    let error = children_after(&format!(
        "{start} INSERT INTO child SELECT n, 1.0 FROM saved"
    ));
    assert!(
        error
            .unwrap_err()
            .contains("in statement 9, but some would be changed")
    );
    let restore = "INTO child SELECT * FROM saved";
    let after_empty = format!("{start} INSERT OR IGNORE {restore} WHERE 0; INSERT {restore}");
    assert_eq!(children_after(&after_empty), Ok((1, 1)));
    let upsert = format!(
        "{start} INSERT {restore} WHERE 1 ON CONFLICT DO UPDATE SET id = NULL; DELETE FROM parent"
    );
    assert_eq!(children_after(&upsert), Ok((1, 0)));
    let without_parent = start.replace("INSERT INTO new VALUES (1)", "");
    for orphan in [
        format!("{start} REPLACE INTO child SELECT n, 7 FROM saved"),
        format!("{without_parent} REPLACE INTO child SELECT * FROM saved"),
    ] {
        let result = block_on(async {
            let pool = single(":memory:").await;
            migrator(&[TABLES, &orphan]).run(&pool).await
        });
        assert!(result.unwrap_err().to_string().contains("FOREIGN KEY"));
    }
}

#[test]
fn a_skipped_restore_ends_as_in_sqlite_or_fails() {
    let start = "CREATE TABLE tree (n INTEGER PRIMARY KEY, id REFERENCES parent ON DELETE CASCADE,
            up UNIQUE REFERENCES tree);
        CREATE TABLE leaf (n REFERENCES tree ON DELETE CASCADE);
        INSERT INTO tree VALUES (1, 1, NULL), (2, 1, 1); INSERT INTO leaf VALUES (2);
        CREATE TABLE saved AS SELECT * FROM tree; CREATE TABLE leaves AS SELECT * FROM leaf;";
    let restore = "INTO tree SELECT * FROM saved";
    let levels =
        format!("{start} {REBUILD} INSERT {restore} WHERE n = 1; INSERT {restore} WHERE up");
    assert_eq!(children_after(&levels), Ok((1, 1)));
    let children_first = format!(
        "{start} PRAGMA defer_foreign_keys = ON; {REBUILD}
         INSERT INTO leaf SELECT * FROM leaves; REPLACE"
    );
    let second_parent = format!(
        "CREATE TABLE gone (n INTEGER PRIMARY KEY); INSERT INTO gone VALUES (1);
         ALTER TABLE child ADD n REFERENCES gone ON DELETE SET NULL; UPDATE child SET n = 1;
         CREATE TABLE saved AS SELECT * FROM child; {REBUILD}
         INSERT INTO child SELECT * FROM saved; DROP TABLE gone"
    );
    assert_eq!(children_after(&second_parent), Ok((1, 1)));
    let without_parent = REBUILD.replace("INSERT INTO new VALUES (1)", "");
    let orphans = format!("{start} {without_parent} INSERT {restore}");
    let ends_transaction = format!(
        "{start} {REBUILD} INSERT OR ROLLBACK INTO tree SELECT n, id, 1 FROM saved WHERE true
         ON CONFLICT (n) DO NOTHING"
    );
    let after = |sql| children_first.replace("REPLACE", &format!("{sql}; REPLACE {restore}"));
    let rebuild_leaf = "ALTER TABLE leaf RENAME TO old;
        CREATE TABLE leaf (n REFERENCES tree ON DELETE CASCADE);
        INSERT INTO leaf SELECT * FROM old; DROP TABLE old";
    let deletes = "delete the restored rows of leaf";
    for (step, expected) in [
        (format!("{children_first} {restore}"), deletes),
        (
            format!("{children_first} {restore} UNION VALUES (3, 1, 2)"),
            deletes,
        ),
        (
            format!("{children_first} INTO tree VALUES (2, 1, 1)"),
            deletes,
        ),
        (
            format!("{orphans}; ALTER TABLE tree RENAME TO wood"),
            "no match in parent",
        ),
        (format!("{orphans}; COMMIT; BEGIN"), "no match in parent"),
        (after("DELETE FROM tree WHERE n = 1"), deletes),
        (after(rebuild_leaf), deletes),
        (orphans, "no match in parent"),
        (ends_transaction, "UNIQUE"),
    ] {
        let result = block_on(async {
            let pool = single(":memory:").await;
            migrator(&[TABLES, &step]).run(&pool).await
        });
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{step}: {error}");
    }
}

#[test]
fn with_foreign_keys_switched_on_a_rebuild_cascades_as_in_sqlite_and_version_0_3() {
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
fn an_earlier_step_switches_cascades_on_unless_it_only_ends_an_off() {
    let on = "PRAGMA foreign_keys = ON";
    let (on_outside, off_and_on) = (format!("{NO_TRANSACTION}{on}"), format!("{OFF}; {on}"));
    let later = format!("BEGIN; {REBUILD} COMMIT");
    for (earlier, children) in [
        ([on, ""], 0),
        ([&on_outside, ""], 0),
        ([&off_and_on, on], 0),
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
fn a_restore_from_the_copy_of_an_earlier_step_adds_no_rows() {
    let save = "CREATE TABLE saved AS SELECT * FROM child";
    let step = format!("{REBUILD} INSERT INTO child SELECT * FROM saved");
    block_on(async {
        let pool = single(":memory:").await;
        migrator(&[TABLES, save, &step]).run(&pool).await.unwrap();
        assert_eq!(count(&pool, "child").await, 1);
    });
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
