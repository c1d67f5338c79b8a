//! Pruning postpones expensive checkpoints, within bounds.

use ringlite_replica::Input;

use crate::test_node::TestNode;

/// The pages that the WAL may keep in memory.
const WAL_PAGES: u64 = 64;

/// Updates one page per commit, and returns the number of commits up to the next checkpoint.
/// `row_of` chooses among 200 rows, each on a page of its own.
fn commits_per_checkpoint(row_of: impl Fn(u64) -> u64) -> u64 {
    let (mut node, session) = TestNode::leading(|config| {
        config.set_wal_bytes(WAL_PAGES * 4096);
        config.checkpoint_ticks_max = u64::MAX / 2;
    });
    let execute = |node: &mut TestNode, sql: &str| {
        let written = node.execute(session, sql);
        node.commit_all();
        node.reply(written).unwrap();
        node.handle_inputs([Input::Tick]);
    };
    let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
                INSERT INTO t SELECT i, zeroblob(3000) FROM n";
    execute(&mut node, fill);
    assert_eq!(node.checkpoints, 1);
    let checkpointed = (1..=16 * WAL_PAGES).find(|commit| {
        let row = row_of(*commit) + 1;
        let update = format!("REPLACE INTO t VALUES ({row}, printf('%3000d', {commit}))");
        execute(&mut node, &update);
        node.checkpoints > 1
    });
    checkpointed.expect("the WAL is never checkpointed")
}

#[test]
fn a_checkpoint_starts_when_distinct_pages_nearly_fill_the_memory() {
    // One commit in four changes a new page.
    let commits = commits_per_checkpoint(|commit| commit / 4 % 200);
    assert!(
        (5 * WAL_PAGES / 2..=4 * WAL_PAGES).contains(&commits),
        "{commits}"
    );
}

#[test]
fn a_checkpoint_that_is_cheap_or_gains_nothing_is_not_postponed() {
    for rows in [1, 200] {
        let commits = commits_per_checkpoint(|commit| commit % rows);
        assert!(commits <= WAL_PAGES, "{rows} rows: {commits}");
    }
}

#[test]
fn a_trickle_of_commits_is_checkpointed_less_often_than_an_idle_database() {
    let (mut node, session) = TestNode::leading(|config| config.checkpoint_ticks_max = 10);
    let checkpointed = |node: &TestNode| node.manifest.first().map(|file| file.applied);
    node.wait(11);
    let idle = checkpointed(&node);
    assert_eq!(idle, Some(node.last()));
    for commit in 1..=13 {
        node.execute(session, "INSERT INTO t (data) VALUES ('x')");
        node.commit_all();
        node.wait(5);
        assert_eq!(checkpointed(&node) > idle, commit >= 12, "{commit}");
    }
    node.wait(6);
    assert_eq!(checkpointed(&node), Some(node.last()));
}
