//! The driver while leaders are killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};

use ringlite_sqlx::{RingliteError, RinglitePool};
use ringlite_tests::nodes::{Nodes, wait_until};
use sqlx::Executor as _;

use super::{PROGRAM, block_on};

/// No autocommit statement may fail. A transaction may, but only with a retryable error.
async fn count(pool: RinglitePool, acknowledged: Arc<AtomicI64>, is_over: Arc<AtomicBool>) {
    let increment = "UPDATE counter SET n = n + 1 RETURNING n";
    while !is_over.load(SeqCst) {
        let floor = acknowledged.load(SeqCst);
        let n: i64 = sqlx::query_scalar(increment)
            .fetch_one(&pool)
            .await
            .unwrap();
        assert!(n > floor);
        acknowledged.fetch_add(1, SeqCst);
        let wide = "SELECT zeroblob(100000) FROM counter, json_each('[1,2,3,4,5,6]')";
        assert_eq!(pool.fetch_all(wide).await.unwrap().len(), 6);
        let transaction = async {
            let mut transaction = pool.begin_with("BEGIN IMMEDIATE").await?;
            transaction.execute(increment).await?;
            transaction.execute(increment).await?;
            transaction.commit().await
        };
        match transaction.await {
            Ok(()) => drop(acknowledged.fetch_add(2, SeqCst)),
            Err(error) => assert!(RingliteError::of(&error).unwrap().is_retryable(), "{error}"),
        }
    }
}

#[test]
fn embedded_and_remote_pools_keep_an_exact_count_while_leaders_are_killed() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let (first, data) = (
        nodes.nodes[0].address.clone(),
        directory.path().join("embedded"),
    );
    let own = ringlite_node::local_cluster::free_addresses(1)
        .unwrap()
        .remove(0);
    let embedded = format!("directory={}&listen={own}&join={first}", data.display());
    block_on(async {
        let remote = RinglitePool::connect(&format!("ringlite://{first}/app"))
            .await
            .unwrap();
        remote
            .execute("CREATE TABLE counter AS SELECT 0 AS n")
            .await
            .unwrap();
        let embedded = RinglitePool::connect(&format!("ringlite:///app?{embedded}")).await;
        let (acknowledged, is_over) = (Arc::new(AtomicI64::new(0)), Arc::default());
        let start =
            |pool| tokio::spawn(count(pool, Arc::clone(&acknowledged), Arc::clone(&is_over)));
        let tasks = [remote.clone(), remote.clone(), embedded.unwrap()].map(start);
        for _ in 0..4 {
            let before = acknowledged.load(SeqCst);
            wait_until("commits", || {
                let has_failed = tasks.iter().any(tokio::task::JoinHandle::is_finished);
                let is_ready = has_failed || acknowledged.load(SeqCst) > before + 30;
                is_ready.then_some(()).ok_or_else(String::new)
            });
            let leader = nodes.at(nodes.leader().address());
            nodes.kill(leader);
            nodes.restart(leader);
        }
        is_over.store(true, SeqCst);
        for task in tasks {
            task.await.unwrap();
        }
        let stored = sqlx::query_scalar::<_, i64>("SELECT n FROM counter").fetch_one(&remote);
        assert_eq!(stored.await.unwrap(), acknowledged.load(SeqCst));
    });
}
