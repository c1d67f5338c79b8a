//! Pruning postpones expensive checkpoints, within bounds.

use ringlite_replica::Input;

use crate::lone::Lone;

/// The pages that the WAL may keep in memory.
const WAL_PAGES: u64 = 64;

/// Updates one page per commit, and returns the number of commits up to the second restart of the
/// WAL from the first. `row_of` chooses among 200 rows, each on a page of its own.
fn commits_per_restart(row_of: impl Fn(u64) -> u64) -> u64 {
    let (mut lone, session) = Lone::leading(|config| {
        config.set_wal_bytes(WAL_PAGES * 4096);
        config.backfill_ticks_max = u64::MAX / 2;
    });
    let execute = |lone: &mut Lone, sql: &str| {
        let written = lone.execute(session, sql);
        lone.commit_all();
        lone.reply(written).unwrap();
        lone.turn([Input::Tick]);
    };
    let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
                INSERT INTO t SELECT i, zeroblob(3000) FROM n";
    execute(&mut lone, fill);
    assert_eq!(lone.restarts.len(), 1);
    let restarted = (1..=16 * WAL_PAGES).find(|commit| {
        let row = row_of(*commit) + 1;
        let update = format!("REPLACE INTO t VALUES ({row}, printf('%3000d', {commit}))");
        execute(&mut lone, &update);
        lone.restarts.len() > 1
    });
    restarted.expect("the WAL is never restarted")
}

#[test]
fn the_wal_restarts_when_its_distinct_pages_fill_the_memory() {
    // One commit in four changes a new page.
    let commits = commits_per_restart(|commit| commit / 4 % 200);
    assert!(
        (3 * WAL_PAGES..=4 * WAL_PAGES).contains(&commits),
        "{commits}"
    );
}

#[test]
fn a_checkpoint_that_is_cheap_or_gains_nothing_is_not_postponed() {
    for rows in [1, 200] {
        let commits = commits_per_restart(|commit| commit % rows);
        assert!(commits <= WAL_PAGES, "{rows} rows: {commits}");
    }
}

#[test]
fn a_trickle_of_commits_is_checkpointed_less_often_than_an_idle_database() {
    let (mut lone, session) = Lone::leading(|config| config.backfill_ticks_max = 10);
    let checkpointed = |lone: &Lone| lone.manifest.first().map(|file| file.applied);
    lone.wait(11);
    let idle = checkpointed(&lone);
    assert_eq!(idle, Some(lone.last()));
    for commit in 1..=13 {
        lone.execute(session, "INSERT INTO t (data) VALUES ('x')");
        lone.commit_all();
        lone.wait(5);
        assert_eq!(checkpointed(&lone) > idle, commit >= 12, "{commit}");
    }
    lone.wait(6);
    assert_eq!(checkpointed(&lone), Some(lone.last()));
}
