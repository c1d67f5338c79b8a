//! The destinations of a restore, dropped and replaced databases, and monitoring.

use super::*;

const ROWS: &str = "SELECT count(*) FROM t";

#[test]
fn a_wrong_delete_is_undone_in_a_running_cluster() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &[]);
    let before = write(&nodes, "main.db", &fill(5)).to_string();
    let deleted = write(&nodes, "main.db", "DELETE FROM t");
    let address = &nodes.addresses()[0];
    let restore = |more: &[&str]| {
        let arguments = ["main.db", "--at", &before, "--into", address];
        site.archive("restore", &[&arguments, more].concat())
    };
    assert!(restore(&[]).refusal().contains("--replace"));
    let printed = restore(&["--as", "old.db"]).succeeded();
    assert!(
        printed.contains("old.db is now main.db as of 2"),
        "{printed}"
    );
    restore(&["--replace"]).succeeded();
    for database in ["main.db", "old.db"] {
        site.assert_current(&nodes, database);
        assert_eq!(site.value(database, None, ROWS), "5");
    }
    assert_eq!(site.ranges("main.db").len(), 2);
    assert_eq!(site.value("main.db", Some(deleted), ROWS), "0");
}

#[test]
fn a_dropped_database_is_restorable_only_before_its_drop() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &[]);
    let mut client = nodes.leader();
    wait_for_backup(&mut client);
    let empty = wait_for_backup(&mut client);
    client.create_database("small.db", 512).unwrap();
    write(&nodes, "small.db", &fill(2));
    client.drop_database("small.db").unwrap();
    wait_for_backup(&mut client);
    for at in [None, Some(empty)] {
        let refusal = site.restore("small.db", at).unwrap_err();
        assert!(refusal.contains("small.db did not exist at"), "{refusal}");
    }
    let range = &site.ranges("small.db")[0];
    let last = Moment::parse(range["to"].as_str().unwrap()).unwrap();
    assert_eq!(range["ended"], true);
    assert_eq!(site.value("small.db", Some(last), ROWS), "2");
    let refusal = site.restore("smal.db", None).unwrap_err();
    assert!(refusal.contains(r#"it has ["small.db"]"#), "{refusal}");
}

#[test]
fn all_databases_are_written_to_files() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &["--shards", "2"]);
    let databases = ["a.db", "d.db"];
    for database in databases {
        write(&nodes, database, &fill(2));
    }
    let (live, restored) = (site.path("live"), site.path("from/backup"));
    ringlite(&["backup", &nodes.addresses()[0], "--all", text(&live)]).succeeded();
    let restore = || site.archive("restore", &["--all", text(&restored), "--at", "now"]);
    restore().succeeded();
    assert!(restore().refusal().contains("--replace"));
    assert_eq!(files_in(&restored), databases.map(|it| restored.join(it)));
    for database in databases {
        let read = |directory: &Path| std::fs::read(directory.join(database)).unwrap();
        assert!(read(&live) == read(&restored), "{database}");
    }
}

#[test]
fn a_copy_of_all_databases_skips_one_that_is_dropped_meanwhile() {
    let site = Site::new();
    let nodes = Nodes::start(PROGRAM, site.directory.path(), &[]);
    let mut client = nodes.leader();
    let rows = "CREATE TABLE t AS SELECT zeroblob(20000000)";
    client.open("a").unwrap();
    client.execute(rows, &[]).unwrap();
    for name in ["b", "c"] {
        client.create_database(name, 512).unwrap();
    }
    let copies = site.path("copies");
    let arguments = ["backup", &nodes.addresses()[0], "--all", text(&copies)];
    std::thread::scope(|scope| {
        let backup = scope.spawn(|| ringlite(&arguments));
        // The command has the list by then.
        while !copies.join("a.partial").exists() && !backup.is_finished() {
            std::thread::sleep(Duration::from_millis(1));
        }
        client.drop_database("b").unwrap();
        backup.join().unwrap().succeeded();
    });
    assert!(copies.join("c").exists());
}

#[test]
fn the_age_and_failures_are_in_the_metrics() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", &fill(1));
    let metrics = || {
        let url = format!("http://{}/metrics", nodes.addresses()[0]);
        process::run(Command::new("curl").args(["--silent", &url]), b"", LIMIT).succeeded()
    };
    assert!(metrics().contains("\nringlite_backup_age_seconds "));
    assert!(metrics().contains("\nringlite_backup_failing 0"));
    let moved = site.path("moved");
    std::fs::rename(&site.url, &moved).unwrap();
    std::fs::write(&site.url, b"not a directory").unwrap();
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client.execute("DELETE FROM t", &[]).unwrap();
    wait_for_error(&nodes, &site.url);
    assert!(metrics().contains("\nringlite_backup_failing 1"));

    std::fs::remove_file(&site.url).unwrap();
    std::fs::rename(&moved, &site.url).unwrap();
    site.assert_current(&nodes, "main.db");
    wait_for_backup(&mut client);
    assert!(metrics().contains("\nringlite_backup_failing 0"));
}

#[test]
fn an_embedded_node_backs_up_before_it_stops() {
    let site = Site::new();
    let builder = ringlite::Node::builder(site.path("data")).backup_to(&site.url);
    let node = builder.start().unwrap();
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t AS SELECT 1", ()).unwrap();
    node.stopper()();
    node.stop().unwrap();
    assert_eq!(site.value("app", None, ROWS), "1");

    let builder = ringlite::Node::builder(site.path("new")).set("restore-from", &site.url);
    let node = builder.unwrap().start().unwrap();
    assert_eq!(node.databases().unwrap()[0].name, "app");
}
