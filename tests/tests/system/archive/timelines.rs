//! Restored, recovered, unrelated and outdated clusters at one destination.

use ringlite_object_store::testing::Minio;
use ringlite_tests::certificates;

use rustix::process::Signal;

use super::*;

const FLAG: &str = "SELECT flag FROM t";

fn flag(nodes: &Nodes, database: &str) -> String {
    let mut client = nodes.leader();
    client.open(database).unwrap();
    match &client.query(FLAG, &[]).unwrap().rows[0][0] {
        ringlite::Value::Text(flag) => flag.clone(),
        other => panic!("{other:?}"),
    }
}

fn set_flag(nodes: &Nodes, flag: &str) {
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    let update = format!("UPDATE t SET flag = '{flag}'");
    client.execute(&update, &[]).unwrap();
}

#[test]
fn a_destroyed_cluster_comes_back_with_its_users() {
    let minio = Minio::start();
    let site = Site::at(minio.url("site"));
    let keys = site.path("certificates");
    let who = [
        "--host",
        "127.0.0.1",
        "--client",
        "root",
        "--client",
        "stranger",
    ];
    certificates::make(PROGRAM, &keys, &who);
    let tls = certificates::options(&keys, "127.0.0.1");
    let tls: Vec<_> = tls.iter().map(String::as_str).collect();
    let as_user = |name: &str, arguments: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command
            .args(arguments)
            .args(certificates::options(&keys, name));
        process::run(&mut command, b"", LIMIT)
    };
    let nodes = site.start("old", 3, &[&tls[..], &["--shards", "2"]].concat());
    let address = &nodes.addresses()[0];
    as_user(
        "client-root",
        &["user", "add", address, "root", "--grant", "all"],
    )
    .succeeded();
    let databases = ["main.db", "b.db", "c.db", "d.db"];
    let written = databases.map(|database| write(&nodes, database, &fill(3)));
    drop(nodes);
    std::fs::remove_dir_all(site.path("old")).unwrap();

    let mut nodes = site.succeed("new", &tls);
    assert!(!nodes.words(0).contains("ERROR"), "{}", nodes.words(0));
    nodes.set_arguments(&site.options(&tls));
    (0..2).for_each(|_| _ = nodes.join());
    nodes.wait_for_roles([3, 0, 0]);
    let denied = as_user(
        "client-stranger",
        &["cluster", "status", &nodes.addresses()[1]],
    );
    assert!(denied.refusal().contains("stranger"), "{denied:?}");
    nodes.kill(0);
    for database in databases {
        assert_eq!(flag(&nodes, database), "a");
        write(&nodes, database, "UPDATE t SET flag = 'new'");
        site.assert_current(&nodes, database);
        assert_eq!(site.ranges(database).len(), 2);
        assert_eq!(site.value(database, Some(written[3]), FLAG), "a");
    }
    site.archive("verify", &[]).succeeded();
}

#[test]
fn only_a_successor_takes_over_a_destination_and_the_others_report_it() {
    let site = Site::new();
    let first = site.start("first", 1, &[]);
    let early = write(&first, "main.db", &fill(1)).to_string();
    let late = write(&first, "main.db", "UPDATE t SET flag = 'b'");

    let unrelated = site.start("unrelated", 1, &[]);
    wait_for_error(&unrelated, "belongs to another cluster");
    let sharded = site.start("sharded", 1, &["--shards", "2"]);
    wait_for_error(&sharded, "another number of shards");
    assert!(!sharded.words(0).contains("archive assign"));
    site.assert_current(&first, "main.db");

    let mut successor = site.succeed("successor", &["--restore-at", &early]);
    assert_eq!(flag(&successor, "main.db"), "a");
    write(&successor, "main.db", "UPDATE t SET flag = 'c'");
    set_flag(&first, "stale");
    wait_for_error(&first, "has taken it over");
    assert_eq!(site.value("main.db", None, FLAG), "c");
    assert_eq!(site.value("main.db", Some(late), FLAG), "b");

    successor.kill(0);
    successor.restart(0);
    assert_eq!(flag(&successor, "main.db"), "c", "it restores once");

    assign(&site, &wait_for_error(&first, "has taken it over"));
    site.assert_current(&first, "main.db");
    set_flag(&successor, "d");
    wait_for_error(&successor, "has taken it over");
    assert_eq!(site.value("main.db", Some(late), FLAG), "b");
}

/// `main.db` is in the first shard, and `a.db` in the second.
#[test]
fn an_assignment_also_resumes_a_shard_that_is_idle() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &["--shards", "2"]);
    write(&nodes, "main.db", &fill(1));
    write(&nodes, "a.db", &fill(1));
    std::fs::rename(&site.url, site.path("unmounted")).unwrap();
    set_flag(&nodes, "b");
    assign(&site, &wait_for_error(&nodes, "is missing"));
    site.assert_current(&nodes, "main.db");
    site.assert_current(&nodes, "a.db");
}

/// Only the second shard writes, and it commits one upload while the files are being deleted.
#[test]
fn an_emptied_destination_gets_new_full_copies() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &["--shards", "2"]);
    let remove = |name| std::fs::rename(Path::new(&site.url).join(name), site.path(name)).unwrap();
    write(&nodes, "main.db", &fill(1));
    write(&nodes, "a.db", &fill(5));
    remove("databases");
    write(&nodes, "a.db", "UPDATE t SET flag = 'b'");
    remove("shard-0.manifest");
    remove("shard-1.manifest");
    execute(&nodes, "a.db", "UPDATE t SET flag = 'c'");
    site.assert_current(&nodes, "a.db");
    site.assert_current(&nodes, "main.db");
}

#[test]
fn an_idle_node_that_stops_notices_a_missing_backup() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", &fill(1));
    std::fs::rename(&site.url, site.path("unmounted")).unwrap();
    assert_eq!(nodes.stop(0), Some(1));
    assert!(nodes.words(0).contains("is missing"), "{}", nodes.words(0));
}

#[test]
fn a_recovered_cluster_starts_new_timelines_if_it_is_told_to_keep_the_backup() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 3, &[]);
    write(&nodes, "main.db", &fill(1));
    nodes.assert_identical("main.db");
    let survivor = (nodes.at(nodes.leader().address()) + 1) % 3;
    nodes.kill(survivor);
    let lost = write(&nodes, "main.db", "UPDATE t SET flag = 'lost'");
    (0..3).for_each(|number| nodes.kill(number));
    let other = (survivor + 1) % 3;
    nodes.recover(other);
    nodes.restart(other);
    wait_for_error(&nodes, "belongs to another cluster");
    nodes.kill(other);
    let data = text(&nodes.nodes[survivor].data);
    ringlite(&["recover", data, "--yes", "--keep-backup"]).succeeded();
    nodes.restart(survivor);
    site.assert_current(&nodes, "main.db");
    assert_eq!(site.value("main.db", None, FLAG), "a");
    assert_eq!(site.value("main.db", Some(lost), FLAG), "lost");
}

#[test]
fn a_recovered_copy_leaves_a_released_backup_to_the_restore() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 2, &[]);
    write(&nodes, "main.db", &fill(1));
    nodes.assert_identical("main.db");
    site.assert_current(&nodes, "main.db");
    (0..2).for_each(|number| nodes.kill(number));
    site.archive("release", &[]).succeeded();
    nodes.recover(0);
    nodes.restart(0);
    wait_for_error(&nodes, "belongs to another cluster");
    let successor = site.start("successor", 1, &["--restore-from", &site.url]);
    write(&successor, "main.db", "UPDATE t SET flag = 'c'");
    site.assert_current(&successor, "main.db");
}

#[test]
fn an_old_copy_of_a_disk_does_not_supersede_newer_backups() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", &fill(1));
    nodes.stop(0);
    let (data, copy) = (nodes.nodes[0].data.clone(), site.path("copy"));
    process::run(
        Command::new("cp").arg("-a").args([&data, &copy]),
        b"",
        LIMIT,
    )
    .succeeded();
    nodes.restart(0);
    set_flag(&nodes, "newer");
    // A clean stop backs up the last changes.
    nodes.stop(0);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    nodes.restart(0);
    wait_for_error(&nodes, "old copies of its disks");
    (0..10).for_each(|n| set_flag(&nodes, &format!("forked {n}")));
    nodes.stop(0);
    nodes.restart(0);
    wait_for_error(&nodes, "old copies of its disks");
    assert_eq!(site.value("main.db", None, FLAG), "newer");
}

#[test]
fn an_old_copy_of_a_disk_is_recognised_after_its_log_has_caught_up() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", &fill(1));
    let (data, copy) = (nodes.nodes[0].data.clone(), site.path("copy"));
    let mut command = Command::new("cp");
    nodes.signal(0, Signal::STOP);
    process::run(command.arg("-a").args([&data, &copy]), b"", LIMIT).succeeded();
    nodes.signal(0, Signal::CONT);
    set_flag(&nodes, "newer");
    nodes.stop(0);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    nodes.set_arguments(&[]);
    nodes.restart(0);
    (0..10).for_each(|n| set_flag(&nodes, &format!("forked {n}")));
    // A clean stop would compact the log.
    nodes.kill(0);
    nodes.set_arguments(&site.options(&[]));
    nodes.restart(0);
    wait_for_error(&nodes, "old copies of its disks");
    assert_eq!(site.value("main.db", None, FLAG), "newer");
}

#[test]
fn a_start_from_a_backup_that_cannot_work_fails_and_leaves_no_node() {
    let site = Site::new();
    let data = site.path("data");
    let serve = |more: &[&str]| {
        let arguments = ["serve", text(&data), "--listen", "127.0.0.1:0"];
        ringlite(&[&arguments, more].concat()).refusal().to_owned()
    };
    let from = ["--restore-from", &site.url];
    assert!(serve(&from).contains("there is no backup at"));
    let mut nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", &fill(1));
    nodes.stop(0);
    for (more, reason) in [
        (["--restore-at", "2001-01-01"], "the backup starts at"),
        (["--restore-at", "soon"], "cannot read"),
        (["--join", &nodes.nodes[0].address], "a cluster of one"),
    ] {
        let refusal = serve(&[from, more].concat());
        assert!(refusal.contains(reason), "{refusal}");
    }
    std::fs::write(&files_in(Path::new(&site.url))[0], b"").unwrap();
    assert!(serve(&from).contains("is truncated"));
    assert!(!data.join("identity").exists());
    let temporary = data.join("tmp/backup");
    for (options, reason) in [
        (["--backup-to", text(&temporary)], "temporary files"),
        (["--backup-full-interval", "1m"], "lower that one too"),
        (["--restore-at", "now"], "needs --restore-from"),
        (["--backup-key", "key"], "needs --backup-to"),
        (["--backup-to", "gs://bucket"], "s3://"),
        (["--backup-interval", "10ms"], "at least 1s"),
        (["--backup-retention", "30days"], "need --backup-to"),
        (["--backup-fine-retention", "30days"], "raise that one too"),
    ] {
        let refusal = serve(&options);
        assert!(refusal.contains(reason), "{refusal}");
    }
}
