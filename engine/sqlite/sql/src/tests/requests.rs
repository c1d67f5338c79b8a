//! Batches that are whole requests, on a session that has served others.

use ringlite_types::{Batch, BatchStatement, BatchUse, StatementResult};

use super::*;

pub(super) fn request(texts: &[&str]) -> Batch {
    let statement = |sql: &&str| BatchStatement {
        sql: (*sql).into(),
        ..BatchStatement::default()
    };
    Batch {
        is_standalone: true,
        ..Batch::new(texts.iter().map(statement).collect(), BatchUse::Both)
    }
}

/// The number of results, and the positions of those that have failed with this cause.
fn failures(sql: &mut Sql, batch: Batch, cause: &str) -> (usize, Vec<usize>) {
    let Outcome::Reply(Reply::Batch { answers, .. }) = run(sql, Work::Batch(batch)) else {
        panic!("the batch has failed as a whole");
    };
    let failed = answers
        .iter()
        .enumerate()
        .filter_map(|(at, (it, _))| match it {
            StatementResult::Failed(error) => {
                assert!(error.to_string().contains(cause), "{error}");
                Some(at)
            }
            _ => None,
        });
    (answers.len(), failed.collect())
}

#[test]
fn a_count_cannot_be_read_before_the_request_has_set_it() {
    let (_directory, mut sql) = two_sessions();
    let view = "CREATE VIEW latest AS SELECT last_insert_rowid(); INSERT INTO t (a) VALUES (1)";
    write_as(&mut sql, SESSION, view);
    let texts = [
        "SELECT * FROM latest",
        "INSERT INTO log VALUES (changes())",
        "DELETE FROM log",
        "SELECT changes(), total_changes()",
        "SELECT last_insert_rowid()",
        "INSERT INTO t (id) VALUES (0)",
        "SELECT * FROM latest",
    ];
    let failed = failures(&mut sql, request(&texts), "has no value");
    assert_eq!(failed, (7, vec![0, 1, 4]));
}

#[test]
fn a_setting_that_has_made_a_statement_fail_is_not_unused() {
    let (_directory, mut sql) = two_sessions();
    let texts = ["PRAGMA query_only = ON", "INSERT INTO log VALUES (1)"];
    assert_eq!(
        failures(&mut sql, request(&texts), "readonly"),
        (2, vec![1])
    );
}

#[test]
fn merged_requests_do_not_see_the_counts_of_each_other() {
    let (_directory, mut sql) = two_sessions();
    let (insert, follow) = (
        "INSERT INTO log VALUES (1)",
        "INSERT INTO log VALUES (last_insert_rowid())",
    );
    let merged = Batch {
        merged_at: [2].into(),
        ..request(&[insert, follow, follow])
    };
    assert_eq!(failures(&mut sql, merged, "has no value"), (3, vec![2]));
}

#[test]
fn a_full_text_write_of_a_merged_request_does_not_change_the_rowid_of_the_next() {
    let (_directory, mut sql) = two_sessions();
    write_as(
        &mut sql,
        SESSION,
        "CREATE VIRTUAL TABLE f USING fts4 (body)",
    );
    let texts = [
        "INSERT INTO f VALUES ('apple')",
        "INSERT INTO t (id) VALUES (41)",
        "INSERT INTO t (id) VALUES (last_insert_rowid() + 1), (7)",
    ];
    let merged = Batch {
        merged_at: [1].into(),
        is_transaction: true,
        ..request(&texts)
    };
    assert_eq!(failures(&mut sql, merged, ""), (3, vec![]));
    assert_eq!(first_value(&mut sql, OTHER, "SELECT max(id) FROM t"), "42");
}

#[test]
fn the_statement_whose_state_is_left_behind_fails() {
    let (create, insert) = ("CREATE TEMP TABLE own (a)", "INSERT INTO log VALUES (1)");
    let other = "CREATE TEMP VIEW other AS SELECT 1";
    let (setting, version) = ("PRAGMA foreign_keys = OFF", "PRAGMA user_version = 1");
    for (texts, is_transaction, failed, rows) in [
        (&[insert, create, insert][..], false, (3, vec![1]), 2),
        (&[insert, create, insert], true, (2, vec![1]), 0),
        (&[create, insert, "DROP TABLE own"], true, (3, vec![]), 1),
        (&[create, other, "DROP TABLE own"], false, (3, vec![1]), 0),
        (&[insert, setting, version], false, (3, vec![1]), 1),
        (&[insert, setting, version], true, (2, vec![1]), 0),
        (&[setting, insert], false, (2, vec![]), 1),
    ] {
        let (_directory, mut sql) = two_sessions();
        let batch = Batch {
            is_transaction,
            ..request(texts)
        };
        let found = failures(&mut sql, batch, "until the end of its batch or HTTP");
        assert_eq!(found, failed, "{texts:?}");
        assert_eq!(count(&mut sql, "log"), Value::Integer(rows), "{texts:?}");
    }
}

#[test]
fn a_write_whose_rows_are_too_large_changes_nothing() {
    let large = "INSERT INTO log VALUES (1), (2), (3) RETURNING zeroblob(30000000)";
    let (_directory, mut sql) = two_sessions();
    assert_eq!(
        failures(&mut sql, request(&[large]), "rolled back"),
        (1, vec![0])
    );
    let texts = ["BEGIN", large, "INSERT INTO log VALUES (4)", "COMMIT"];
    assert_eq!(
        failures(&mut sql, request(&texts), "rolled back").1,
        [1, 2, 3]
    );
    assert_eq!(count(&mut sql, "log"), Value::Integer(0));
}

#[test]
fn a_reply_depends_on_what_its_request_has_read_before_it_waited_for_the_lock() {
    let (_directory, mut sql) = two_sessions();
    write_as(&mut sql, OTHER, "INSERT INTO log VALUES (1)");
    let read = sql.database(id(1)).unwrap().commit_point().position;
    let texts = [
        "PRAGMA query_only = ON",
        "SELECT * FROM log",
        "DELETE FROM log",
    ];
    let waiting = RequestId {
        session: SESSION,
        serial: 1,
    };
    let first = sql.run(waiting, Work::Batch(request(&texts)), MayWrite::No);
    let Outcome::NeedsWriteLock(rest) = first.outcome else {
        panic!("{first:?}");
    };
    let last = sql.run(waiting, rest, MayWrite::Anywhere);
    assert_eq!(last.connection_state.snapshots.get(id(1)), Some(read));
}

#[test]
fn a_transaction_waits_for_the_write_lock_without_a_connection_and_then_starts_again() {
    let (_directory, mut sql) = two_sessions();
    let batch = Batch {
        is_transaction: true,
        ..request(&["SELECT count(*) FROM log", "INSERT INTO log VALUES (1)"])
    };
    let request = RequestId {
        session: SESSION,
        serial: 0,
    };
    let ran = sql.run(request, Work::Batch(batch), MayWrite::No);
    let Outcome::NeedsWriteLock(work) = ran.outcome else {
        panic!("it has not waited");
    };
    assert_eq!(sql.connected_sessions().count(), 0);
    write_as(&mut sql, OTHER, "INSERT INTO log VALUES (2)");
    let Outcome::Reply(Reply::Batch { answers, .. }) = run(&mut sql, work) else {
        panic!("it has failed");
    };
    let [(StatementResult::Rows(rows), _), _] = &answers[..] else {
        panic!("{answers:?}");
    };
    assert_eq!(rows.unpack().rows, [[Value::Integer(1)]]);
    assert_eq!(count(&mut sql, "log"), Value::Integer(2));
}
