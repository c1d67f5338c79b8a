//! Transactions and savepoints, also when their futures are dropped.

use std::pin::pin;
use std::time::Duration;

use futures_lite::future::poll_once;
use ringlite_sqlx::{RingliteConnection, RingliteError};
use ringlite_tests::nodes::Nodes;
use sqlx::{Connection as _, Executor as _, SqlSafeStr as _};

use super::{PROGRAM, block_on, in_both_modes, numbers, single};

async fn insert(connection: &mut RingliteConnection, number: i64) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT OR ROLLBACK INTO t (n) VALUES (?)").bind(number);
    insert.execute(connection).await.map(drop)
}

/// Polls a future this often, and then drops it. Returns its result if it has finished.
async fn abandon_after<T>(polls: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    for _ in 0..polls {
        tokio::time::sleep(Duration::from_millis(2)).await;
        if let Some(result) = poll_once(&mut future).await {
            return Some(result);
        }
    }
    None
}

#[test]
fn savepoints_nest_and_a_dropped_transaction_releases_the_lock() {
    in_both_modes(async |url| {
        let (pool, other) = (single(url).await, single(url).await);
        let no_begin = pool.begin_with("SELECT 1").await.unwrap_err();
        assert!(matches!(no_begin, sqlx::Error::BeginFailed), "{no_begin}");
        let mut outer = pool.begin().await.unwrap();
        insert(&mut outer, 1).await.unwrap();
        let mut dropped = outer.begin().await.unwrap();
        insert(&mut dropped, 2).await.unwrap();
        drop(dropped);
        let invalid = outer.begin_with("BEGIN").await.unwrap_err();
        assert!(matches!(invalid, sqlx::Error::InvalidSavePointStatement));
        let mut kept = outer.begin().await.unwrap();
        insert(&mut kept, 3).await.unwrap();
        kept.commit().await.unwrap();
        assert!(numbers(&other).await.is_empty());
        outer.commit().await.unwrap();

        let mut idle = pool.acquire().await.unwrap();
        let mut outer = idle.begin().await.unwrap();
        insert(&mut outer.begin().await.unwrap(), 4).await.unwrap();
        drop(outer);
        other.execute("INSERT INTO t (n) VALUES (5)").await.unwrap();
        assert_eq!(numbers(&other).await, [1, 3, 5]);
    });
}

#[test]
fn a_rollback_that_only_a_dropped_write_has_seen_is_reported_to_the_next_statement() {
    in_both_modes(async |url| {
        let pool = single(url).await;
        let mut connection = pool.acquire().await.unwrap();
        connection.execute("BEGIN").await.unwrap();
        insert(&mut connection, 1).await.unwrap();
        if abandon_after(1, insert(&mut connection, 1)).await.is_none() {
            insert(&mut connection, 2).await.unwrap_err();
            connection.execute("ROLLBACK").await.unwrap();
        }
        insert(&mut connection, 3).await.unwrap();
        drop(connection);
        assert_eq!(numbers(&pool).await, [3]);
    });
}

#[test]
fn the_rest_of_a_lost_transaction_that_sql_has_begun_fails_up_to_its_end() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let url = format!("ringlite://{}/app", nodes.nodes[0].address);
    block_on(async {
        let pool = single(&url).await;
        let mut connection = pool.acquire().await.unwrap();
        let cases = [
            ("BEGIN IMMEDIATE", 0, "ROLLBACK", true),
            ("BEGIN IMMEDIATE", 3, "ROLLBACK", true),
            ("BEGIN IMMEDIATE", 3, "COMMIT", false),
            ("BEGIN IMMEDIATE", 3, "BEGIN; END", true),
            ("SAVEPOINT a", 3, "RELEASE A", false),
            ("BEGIN", 0, "DELETE FROM t; COMMIT", false),
        ];
        for (number, (begin, failures, end, succeeds)) in (1..).zip(cases) {
            connection.execute(begin).await.unwrap();
            insert(&mut connection, 0).await.unwrap();
            nodes.kill(0);
            nodes.restart(0);
            for _ in 0..failures {
                drop(connection);
                connection = pool.acquire().await.unwrap();
                insert(&mut connection, 0).await.unwrap_err();
                connection.execute("SAVEPOINT a").await.unwrap_err();
                connection.execute("RELEASE a").await.unwrap_err();
                connection.begin().await.unwrap_err();
            }
            assert_eq!(connection.execute(end).await.is_ok(), succeeds, "{end}");
            if end.ends_with("COMMIT") {
                connection.execute("ROLLBACK").await.unwrap();
            }
            insert(&mut connection, number).await.unwrap();
        }
        drop(connection);
        assert_eq!(numbers(&pool).await, [1, 2, 3, 4, 5, 6]);
    });
}

#[test]
fn a_lost_temporary_table_that_only_a_dropped_write_has_met_is_reported_to_the_next() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let url = format!("ringlite://{}/app", nodes.nodes[0].address);
    block_on(async {
        let pool = single(&url).await;
        let mut connection = pool.acquire().await.unwrap();
        connection.execute("CREATE TEMP TABLE t (n)").await.unwrap();
        nodes.kill(0);
        abandon_after(1, insert(&mut connection, 1)).await;
        nodes.restart(0);
        let error = insert(&mut connection, 2).await.unwrap_err();
        assert!(error.to_string().contains("were lost"), "{error}");
        drop(connection);
        insert(&mut pool.acquire().await.unwrap(), 3).await.unwrap();
        assert_eq!(numbers(&pool).await, [3]);
    });
}

#[test]
fn preparing_a_write_does_not_wait_for_the_write_lock() {
    in_both_modes(async |url| {
        let (pool, other) = (single(url).await, single(url).await);
        let holder = pool.begin_with("BEGIN IMMEDIATE").await.unwrap();
        other.prepare("DELETE FROM t".into_sql_str()).await.unwrap();
        let later = "DELETE FROM t; SELECT * FROM missing".into_sql_str();
        other.prepare(later).await.unwrap_err();
        holder.commit().await.unwrap();
    });
}

#[test]
fn nothing_commits_after_an_error_has_rolled_the_transaction_back() {
    in_both_modes(async |url| {
        let pool = single(url).await;
        let mut outer = pool.begin().await.unwrap();
        insert(&mut outer, 1).await.unwrap();
        let mut inner = outer.begin().await.unwrap();
        insert(&mut inner, 1).await.unwrap_err();
        insert(&mut inner, 2).await.unwrap_err();
        drop(inner);
        let error = insert(&mut outer, 3).await.unwrap_err();
        let error = RingliteError::of(&error).unwrap();
        let cause: &ringlite::Error = error.inner();
        assert!(error.is_retryable() && cause.is_retryable(), "{error}");
        outer.commit().await.unwrap_err();
        let mut next = pool.begin().await.unwrap();
        insert(&mut next, 4).await.unwrap();
        next.commit().await.unwrap();
        assert_eq!(numbers(&pool).await, [4]);
    });
}

#[test]
fn a_transaction_that_is_abandoned_at_any_point_is_atomic_and_leaves_none_open() {
    in_both_modes(async |url| {
        let (pool, other) = (single(url).await, single(url).await);
        for polls in 1.. {
            let transaction = async {
                let mut outer = pool.begin_with("BEGIN IMMEDIATE").await?;
                insert(&mut outer, 1).await?;
                let mut inner = outer.begin().await?;
                insert(&mut inner, 2).await?;
                inner.commit().await?;
                outer.commit().await
            };
            let finished = abandon_after(polls, transaction).await;
            pool.execute("INSERT INTO t (n) VALUES (3)").await.unwrap();
            let found = numbers(&other).await;
            other.execute("DELETE FROM t").await.unwrap();
            match finished {
                Some(result) => return assert_eq!((result.ok(), found), (Some(()), vec![1, 2, 3])),
                None => assert!(found == [3] || found == [1, 2, 3], "{polls}: {found:?}"),
            }
        }
    });
}
