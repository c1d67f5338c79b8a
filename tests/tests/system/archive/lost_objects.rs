//! One missing or unreadable object, and the other databases.

use super::*;

const OFTEN: [&str; 2] = ["--backup-coarse-interval", "1s"];

/// Makes an object unreadable, though listed, as an archived one is. Reading this file fails at
/// offset 0, also for root.
fn make_unreadable(object: &Path) {
    let link = object.with_extension("link");
    std::os::unix::fs::symlink("/proc/self/mem", &link).unwrap();
    std::fs::rename(link, object).unwrap();
}

#[test]
fn an_idle_node_replaces_a_missing_or_unreadable_full_copy() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &OFTEN);
    for database in ["missing.db", "unreadable.db", "intact.db"] {
        execute(&nodes, database, &fill(1));
    }
    wait_for_backup(&mut nodes.leader());
    let missing = site.full_copy("missing.db");
    std::fs::remove_file(&missing).unwrap();
    site.assert_current(&nodes, "missing.db");
    assert!(nodes.words(0).contains(text(&missing)));
    make_unreadable(&site.full_copy("unreadable.db"));
    wait_for_error(&nodes, "cannot be read");
    site.assert_current(&nodes, "unreadable.db");
    wait_for_warning(&nodes, "backup", false);
    assert_eq!(site.ranges("intact.db").len(), 1);
}

#[test]
fn an_idle_node_replaces_a_timeline_with_an_empty_file() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &OFTEN);
    write(&nodes, "main.db", &fill(1));
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    site.wait_for_compaction();
    let files = files_in(&Path::new(&site.url).join("databases"));
    for changes in files.iter().filter(|it| !text(it).contains("/ltx/9/")) {
        std::fs::write(changes, b"").unwrap();
    }
    site.assert_current(&nodes, "main.db");
    assert_eq!(site.ranges("main.db").len(), 2);
}

#[test]
fn a_running_node_rewrites_a_missing_or_corrupt_manifest() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &OFTEN);
    let first = write(&nodes, "main.db", &fill(1));
    let manifest = Path::new(&site.url).join("shard-0.manifest");
    site.wait_for_compaction();
    std::fs::remove_file(&manifest).unwrap();
    site.assert_current(&nodes, "main.db");
    std::fs::write(&manifest, b"{").unwrap();
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    assert_eq!(
        site.value("main.db", Some(first), "SELECT flag FROM t"),
        "a"
    );
    site.archive("verify", &[]).succeeded();
}

#[test]
fn a_file_that_is_lost_with_the_manifest_affects_only_its_database() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &[]);
    write(&nodes, "a.db", &fill(1));
    let first = write(&nodes, "main.db", &fill(1));
    std::fs::remove_file(site.full_copy("a.db")).unwrap();
    std::fs::remove_file(Path::new(&site.url).join("shard-0.manifest")).unwrap();
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    let flag = site.value("main.db", Some(first), "SELECT flag FROM t");
    assert_eq!(flag, "a");
    site.assert_current(&nodes, "a.db");
}

#[test]
fn all_other_databases_are_restored() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &["--shards", "2"]);
    let databases = ["a.db", "b.db", "c.db", "d.db", "e.db", "f.db"];
    for database in databases {
        execute(&nodes, database, &fill(1));
    }
    wait_for_backup(&mut nodes.leader());
    nodes.stop(0);
    std::fs::write(site.full_copy("a.db"), b"LTX1").unwrap();
    make_unreadable(&site.full_copy("b.db"));
    let restore_all = |name: &str| {
        let finished = site.archive("restore", &["--all", text(&site.path(name))]);
        assert_eq!(finished.code, Some(1), "{finished:?}");
        (files_in(&site.path(name)).len(), finished.stderr)
    };
    let (count, errors) = restore_all("all");
    assert!(
        count == 4 && errors.contains("a.db is not restored"),
        "{errors}"
    );
    assert!(errors.contains("b.db is not restored"), "{errors}");

    let mut restored = Nodes::start(
        PROGRAM,
        site.directory.path().join("all").as_path(),
        &["--restore-from", &site.url],
    );
    assert_eq!(restored.leader().databases().unwrap().len(), 4);
    wait_for_warning(&restored, "has omitted databases", true);
    std::fs::remove_file(restored.nodes[0].data.join("not-restored")).unwrap();
    wait_for_warning(&restored, "has omitted databases", false);
    restored.kill(0);

    std::fs::write(Path::new(&site.url).join("shard-0.manifest"), b"").unwrap();
    let (count, errors) = restore_all("second-shard");
    assert!(
        (1..4).contains(&count) && errors.contains("shard-0.manifest"),
        "{errors}"
    );
}

#[test]
fn an_omitted_database_outlasts_the_retention_after_a_takeover() {
    let site = Site::new();
    let mut old = site.start("old", 1, &[]);
    for database in ["archived.db", "dropped.db", "main.db"] {
        write(&old, database, &fill(1));
    }
    old.stop(0);
    let object = site.full_copy("archived.db");
    let bytes = std::fs::read(&object).unwrap();
    make_unreadable(&object);
    let short = ["--backup-retention", "1s", "--backup-fine-retention", "1s"];
    let new = site.succeed("new", &[&OFTEN[..], &short].concat());
    write(&new, "main.db", "UPDATE t SET flag = 'b'");
    new.leader().drop_database("dropped.db").unwrap();
    let wait_until_gone = |part: &str| {
        wait_until("the objects have expired", || {
            write(&new, "main.db", "UPDATE t SET flag = random()");
            let files = files_in(Path::new(&site.url));
            let is_gone = !files.iter().any(|file| text(file).contains(part));
            is_gone.then_some(()).ok_or(format!("{files:?}"))
        });
    };
    wait_until_gone("dropped.db");

    std::fs::remove_file(&object).unwrap();
    std::fs::write(&object, bytes).unwrap();
    assert_eq!(site.value("archived.db", None, "SELECT flag FROM t"), "a");
    write(&new, "archived.db", &fill(2));
    wait_until_gone(text(&object));
}

#[test]
fn a_corrupt_encryption_header_affects_only_its_database() {
    let site = Site::new();
    let key = site.path("key");
    ringlite(&["archive", "keygen", text(&key)]).succeeded();
    let mut nodes = site.start("nodes", 1, &["--backup-key", text(&key)]);
    write(&nodes, "a.db", &fill(1));
    write(&nodes, "b.db", &fill(1));
    nodes.stop(0);
    // Another valid character in the recipient's stanza makes it look like that of another key.
    let object = site.full_copy("a.db");
    let mut bytes = std::fs::read(&object).unwrap();
    let at = bytes.windows(7).position(|it| it == b"X25519 ").unwrap() + 12;
    bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
    std::fs::write(&object, bytes).unwrap();

    let verified = site.archive("verify", &["--key", text(&key)]);
    assert!(verified.stderr.contains(text(&object)), "{verified:?}");
    assert!(verified.stdout.contains("b.db: ok"), "{verified:?}");
    let restored = site.succeed("restored", &["--backup-key", text(&key)]);
    wait_for_warning(&restored, "has omitted databases", true);
    execute(&restored, "b.db", "UPDATE t SET flag = 'b'");
}
