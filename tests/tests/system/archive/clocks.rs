//! Wall clocks that jump, are wrong at a start, or differ between nodes.

use ringlite_tests::clock::Clock;

use super::*;

const FLAG: &str = "SELECT flag FROM t";
const YEARS: i64 = 10 * 365 * 86_400;
const OFTEN: [&str; 2] = ["--backup-coarse-interval", "1s"];

fn start_with(site: &Site, clock: &Clock, more: &[&str]) -> Nodes {
    Nodes::start(
        &clock.wrap(PROGRAM),
        site.directory.path(),
        &site.options(more),
    )
}

fn set_flag(nodes: &Nodes, flag: &str) -> Moment {
    write(nodes, "main.db", &format!("UPDATE t SET flag = '{flag}'"))
}

/// The flags of the candidates for an ambiguous time. An estimate can be early by the length of a
/// restart, and so precede the first row; such a candidate is left out.
fn candidates(site: &Site, at: Moment) -> Vec<String> {
    let file = site.path("candidate.db");
    let restore = |at: &str| {
        site.archive(
            "restore",
            &["main.db", text(&file), "--replace", "--at", at],
        )
    };
    let refused = restore(&at.to_string());
    assert!(
        refused.code != Some(0) && refused.stderr.contains("is ambiguous"),
        "{refused:?}"
    );
    let flag = |line: &str| {
        restore(line.split_whitespace().next().unwrap()).succeeded();
        let has_rows = |table| value_in(&file, &format!("SELECT count(*) FROM {table}")) != "0";
        (has_rows("sqlite_schema") && has_rows("t")).then(|| value_in(&file, FLAG))
    };
    refused.stderr.lines().skip(1).filter_map(flag).collect()
}

#[test]
fn a_wrong_clock_neither_expires_nor_misplaces_states_nor_stops_compaction() {
    let site = Site::new();
    let clock = Clock::new(site.path("clock"));
    let mut nodes = start_with(&site, &clock, &OFTEN);
    let first = write(&nodes, "main.db", &fill(1));
    set_flag(&nodes, "right");
    clock.set_offset(YEARS);
    let ahead = set_flag(&nodes, "ahead");
    assert_eq!(candidates(&site, ahead), ["right", "ahead"]);
    nodes.stop(0);
    nodes.restart(0);
    set_flag(&nodes, "still ahead");
    site.wait_for_compaction();
    nodes.stop(0);
    clock.set_to_1970();
    nodes.restart(0);
    let behind = set_flag(&nodes, "behind");
    site.wait_for_compaction();
    wait_for_warning(&nodes, "the clock is not set", true);
    clock.set_offset(0);
    let corrected = set_flag(&nodes, "corrected");
    set_flag(&nodes, "last");
    wait_for_warning(&nodes, "clock", false);
    wait_for_warning(&nodes, "backup", false);

    assert_eq!(site.value("main.db", Some(first), FLAG), "a");
    assert_eq!(site.value("main.db", Some(corrected), FLAG), "corrected");
    assert!(candidates(&site, ahead).len() > 1);
    assert!(candidates(&site, behind).contains(&"behind".to_owned()));
    assert_eq!(
        site.ranges("main.db")[0]["clock_jumps"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
    site.archive("verify", &[]).succeeded();
}

#[test]
fn times_after_a_failover_to_a_clock_that_is_behind_are_ambiguous() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    let clock = Clock::new(site.path("clock"));
    clock.set_offset(-3_000);
    nodes.set_program(&clock.wrap(PROGRAM));
    (0..2).for_each(|_| _ = nodes.join());
    nodes.wait_for_roles([3, 0, 0]);
    let first = write(&nodes, "main.db", &fill(1));
    set_flag(&nodes, "before");
    nodes.kill(0);
    let after = set_flag(&nodes, "after");
    set_flag(&nodes, "last");
    assert_eq!(candidates(&site, first)[0], "a");
    let flags = candidates(&site, after);
    assert!(
        flags[0] == "before" && flags[flags.len() - 1] == "last",
        "{flags:?}"
    );
}

#[test]
fn a_cluster_is_restored_with_a_candidate_for_each_shard() {
    let site = Site::new();
    let clock = Clock::new(site.path("clock"));
    let mut nodes = start_with(&site, &clock, &["--shards", "2"]);
    // With two shards, each has one of them.
    let databases = ["main.db", "a.db"];
    let write_all = |sql: &str| databases.map(|database| write(&nodes, database, sql))[1];
    write_all(&fill(1));
    clock.set_offset(YEARS);
    let mut at = write_all("UPDATE t SET flag = 'ahead'").to_string();
    nodes.stop(0);

    let directory = site.path("all");
    for _ in databases {
        let refused = site.archive("restore", &["--all", text(&directory), "--at", &at]);
        assert!(refused.stderr.contains("is ambiguous"), "{refused:?}");
        let mut candidates = refused.stderr.lines().filter(|line| line.starts_with("  "));
        let latest = candidates.next_back().unwrap().split_whitespace().next();
        at = format!("{at}#{}", latest.unwrap().rsplit_once('#').unwrap().1);
    }
    let restored = site.succeed("new", &["--restore-at", &at]);
    for database in databases {
        let mut client = restored.leader();
        client.open(database).unwrap();
        let rows = client.query(FLAG, &[]);
        assert_eq!(
            rows.unwrap().rows,
            [[ringlite::Value::Text("ahead".into())]]
        );
    }
}
