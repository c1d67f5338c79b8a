//! Atomic batches: on the leader, on a follower and by a client.

use futures_lite::future::block_on;
use ringlite::rusqlite::ffi;
use ringlite::{AsyncClient, Batch, BatchError, BatchResult, CODE_CHANGES_DIFFER, Value};

use crate::embedded_cluster::Cluster;

type Run<'a> = &'a mut dyn FnMut(&Batch) -> Result<Vec<BatchResult>, BatchError>;

fn through_each_interface(check: impl Fn(Run<'_>)) {
    let cluster = Cluster::start();
    let leader = cluster.leader().database("app").unwrap();
    let follower = cluster.followers()[0].database("app").unwrap();
    let address = cluster.leader().listens_at().unwrap().to_string();
    let mut client = block_on(AsyncClient::connect(&[address], "app")).unwrap();
    let interfaces: [Run<'_>; 3] = [
        &mut |batch| leader.batch(batch),
        &mut |batch| block_on(follower.batch_async(batch)),
        &mut |batch| block_on(client.batch(batch)),
    ];
    for run in interfaces {
        check(run);
        leader
            .execute_batch("DROP TABLE t; CREATE TABLE t (x)")
            .unwrap();
    }
}

fn values(result: &BatchResult) -> Vec<Value> {
    result.rows().unwrap().clone().into_values().concat()
}

#[test]
fn a_batch_returns_the_result_of_each_statement() {
    through_each_interface(|run| {
        assert_eq!(run(&Batch::new()), Ok(Vec::new()));
        let results = run(Batch::new()
            .push("INSERT INTO t VALUES (?), (?)", ("a\0b", 2.5))
            .push_changing(
                1,
                "INSERT INTO t VALUES (:x) RETURNING rowid",
                &[(":x", &[7_u8])],
            )
            .push_changing(0, "DELETE FROM t WHERE x IS NULL", ())
            .push("SELECT x FROM t WHERE rowid <= last_insert_rowid()", ())
            .push("SELECT x FROM t WHERE 0", ()));
        let results = results.unwrap();
        let executed = results[0].executed().unwrap();
        assert_eq!((executed.changes, executed.last_insert_rowid), (2, 2));
        assert_eq!(values(&results[1]), [Value::Integer(3)]);
        assert_eq!(results[2].executed().unwrap().changes, 0);
        let stored = [
            Value::Text("a\0b".into()),
            Value::Real(2.5),
            Value::Blob(vec![7]),
        ];
        assert_eq!(values(&results[3]), stored);
        assert_eq!(results[4].rows().unwrap().columns()[0].name, "x");
    });
}

#[test]
fn a_failed_batch_names_its_statement_and_commits_nothing() {
    through_each_interface(|run| {
        for (rows, sql, code) in [
            (Some(2), "UPDATE t SET x = 2", CODE_CHANGES_DIFFER),
            (Some(0), "DELETE FROM t RETURNING x", CODE_CHANGES_DIFFER),
            (Some(1), "SELECT x FROM t", CODE_CHANGES_DIFFER),
            (Some(u64::MAX), "DELETE FROM t", CODE_CHANGES_DIFFER),
            (None, "INSERT INTO missing VALUES (1)", ffi::SQLITE_ERROR),
            (None, "INSERT INTO t VALUES (?)", ffi::SQLITE_RANGE),
            (None, "COMMIT", ffi::SQLITE_MISUSE),
            (None, "ROLLBACK", ffi::SQLITE_MISUSE),
            (None, "CREATE TEMP TABLE scratch (a)", ffi::SQLITE_ERROR),
        ] {
            let mut batch = Batch::new();
            batch.push("INSERT INTO t VALUES (1)", ());
            match rows {
                Some(rows) => batch.push_changing(rows, sql, ()),
                None => batch.push(sql, ()),
            };
            let failed = run(batch.push("INSERT INTO t VALUES (3)", ())).unwrap_err();
            assert_eq!(
                (failed.index, failed.error.code()),
                (Some(1), code),
                "{sql}"
            );
            let left = run(Batch::new().push("SELECT x FROM t", ())).unwrap();
            assert_eq!(values(&left[0]), [], "{sql}");
        }
    });
}

#[test]
fn a_failed_commit_and_a_pragma_do_not_reach_the_next_batch() {
    through_each_interface(|run| {
        let failed = run(Batch::new()
            .push("CREATE TABLE parent (id INTEGER PRIMARY KEY)", ())
            .push(
                "CREATE TABLE child (id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)",
                (),
            )
            .push("INSERT INTO child VALUES (1)", ()));
        let failed = failed.unwrap_err();
        assert_eq!(
            (failed.index, failed.error.code()),
            (None, ffi::SQLITE_CONSTRAINT_FOREIGNKEY)
        );
        run(Batch::new()
            .push("PRAGMA query_only = ON", ())
            .push("SELECT x FROM t", ()))
        .unwrap();
        run(Batch::new().push_changing(1, "INSERT INTO t VALUES (1)", ())).unwrap();
    });
}
