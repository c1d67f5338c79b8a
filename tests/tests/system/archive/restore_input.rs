//! The arguments of `ringlite archive`, and the moments and remedies that it prints.

use super::*;

const FLAG: &str = "SELECT flag FROM t";

/// The moment that follows `words` in a message.
fn moment_after(words: &str, message: &str) -> Moment {
    let (_, rest) = message.split_once(words).expect(message);
    Moment::parse(rest.split([' ', ';']).next().unwrap()).unwrap()
}

/// The files of `main.db` at an LTX level, oldest first.
fn files_at(site: &Site, level: u8) -> Vec<PathBuf> {
    let mut files = files_in(&Path::new(&site.url).join("databases/main.db"));
    files.retain(|file| text(file).contains(&format!("/ltx/{level}/")));
    files
}

#[test]
fn a_printed_moment_restores_the_same_state() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    write(&nodes, "first.db", &fill(1));
    let created = write(&nodes, "main.db", &fill(1));
    let changed = write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    // The next coarse moment is that of this write, so it is none of those of `main.db`.
    let wanted = write(&nodes, "first.db", "DELETE FROM t").to_string();
    nodes.stop(0);
    let options = [
        "--backup-coarse-interval",
        "1s",
        "--backup-fine-retention",
        "1s",
    ];
    nodes.set_arguments(&site.options(&options));
    nodes.restart(0);
    let wait_for_expiry = || {
        wait_until("no fine files", || {
            let files = files_at(&site, 0);
            files.is_empty().then_some(()).ok_or(format!("{files:?}"))
        });
    };
    wait_for_expiry();
    write(&nodes, "main.db", "UPDATE t SET flag = 'c'");
    wait_for_expiry();
    nodes.stop(0);

    let file = site.path("file.db");
    let printed = site.archive("restore", &["main.db", text(&file), "--at", &wanted]);
    let printed = moment_after(" as of ", &printed.succeeded());
    assert_eq!(value_in(&file, FLAG), "b");
    assert_eq!(site.value("main.db", Some(printed), FLAG), "b");
    for at in [created, changed] {
        let refusal = site.restore("main.db", Some(at)).unwrap_err();
        assert!(refusal.contains(&format!("before {at}")), "{refusal}");
    }

    std::fs::write(files_at(&site, 1).last().unwrap(), b"").unwrap();
    let good = moment_after("of main.db is ", site.archive("verify", &[]).refusal());
    assert_eq!(site.value("main.db", Some(good), FLAG), "b");
}

#[test]
fn a_missing_old_key_leads_to_a_new_full_copy_and_keeps_the_history() {
    let site = Site::new();
    let [old, new, both] = ["old", "new", "both"].map(|name| site.path(name));
    let keys = [&new, &old].map(|key| {
        ringlite(&["archive", "keygen", text(key)]).succeeded();
        std::fs::read(key).unwrap()
    });
    std::fs::write(&both, keys.concat()).unwrap();
    let mut nodes = site.start("nodes", 1, &["--backup-key", text(&old)]);
    // It has enough pages for a new writer to download its checksums.
    nodes.leader().create_database("main.db", 512).unwrap();
    write(&nodes, "main.db", &fill(600));
    nodes.stop(0);
    nodes.set_arguments(&site.options(&["--backup-key", text(&both)]));
    nodes.restart(0);
    wait_for_backup(&mut nodes.leader());
    nodes.stop(0);
    nodes.set_arguments(&[]);
    nodes.restart(0);
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client
        .execute("UPDATE t SET flag = 'b' WHERE id = 1", &[])
        .unwrap();
    nodes.stop(0);
    let mut options = vec!["--backup-key", text(&new)];
    nodes.set_arguments(&site.options(&options));
    nodes.restart(0);
    let earlier = wait_for_backup(&mut nodes.leader()).to_string();
    assert!(nodes.words(0).contains("uploading all pages of main.db"));
    nodes.stop(0);
    options.extend(["--backup-coarse-interval", "1s"]);
    nodes.set_arguments(&site.options(&options));
    nodes.restart(0);
    let file = site.path("file.db");
    let restore = |more: &[&str]| {
        let arguments = [&["main.db", text(&file), "--replace"][..], more].concat();
        site.archive("restore", &arguments)
    };
    wait_until("a backup that the new key restores", || {
        let finished = restore(&["--key", text(&new)]);
        (finished.code == Some(0))
            .then_some(())
            .ok_or(finished.stderr)
    });
    nodes.stop(0);

    let verified = site.archive("verify", &["--key", text(&new)]);
    assert!(verified.refusal().contains("add the key that encrypted it"));
    let verified = site
        .archive("verify", &["main.db", "--key", text(&both)])
        .succeeded();
    assert_eq!(verified.lines().count(), 2, "two timelines: {verified}");
    restore(&["--key", text(&both), "--at", &earlier]).succeeded();
    assert_eq!(value_in(&file, FLAG), "b");
}

#[test]
fn a_repair_makes_the_running_node_upload_a_full_copy() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &["--shards", "2"]);
    write(&nodes, "main.db", &fill(1));
    write(&nodes, "other.db", &fill(1));
    std::fs::write(&files_at(&site, 9)[0], b"LTX1").unwrap();
    assert!(
        site.archive("verify", &[])
            .refusal()
            .contains("add --repair")
    );
    let repaired = site.archive("verify", &["--repair"]);
    assert!(repaired.refusal().contains("the next write to main.db"));
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    assert_eq!(site.value("main.db", None, FLAG), "b");
    assert!(site.archive("verify", &[]).refusal().contains("has ended"));
    assert_eq!(site.ranges("other.db").len(), 1);
}

#[test]
fn the_timelines_of_a_lost_manifest_are_reported() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", &fill(1));
    nodes.stop(0);
    let old = site.ranges("main.db")[0]["location"].take();
    let old = old.as_str().unwrap();
    std::fs::remove_file(Path::new(&site.url).join("shard-0.manifest")).unwrap();
    nodes.restart(0);
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    let verified = site.archive("verify", &[]);
    assert!(verified.refusal().contains(old), "{verified:?}");
    let listed = site.archive("list", &[]);
    assert!(listed.stderr.contains(old) && listed.stderr.contains("Litestream"));

    // Now it looks like an upload that is not committed yet.
    std::fs::rename(old, Path::new(old).with_file_name("29990101T000000000Z")).unwrap();
    site.archive("verify", &[]).succeeded();
    assert_eq!(site.archive("list", &[]).stderr, "");
}

#[test]
fn unusable_destinations_are_rejected_with_the_reason() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", &fill(1));
    let (existing, new) = (site.path("nodes"), site.path("new/"));
    let (existing, new) = (text(&existing), text(&new));
    for (arguments, reason) in [
        (&["--all", new, "--as", "z"][..], "cannot be used with"),
        (&["main.db", "-"], "standard output"),
        (&["--all", new, "--at", "2999-01-01"], "in the future"),
        (&["--all", new, "--at", "now#1"], "list of candidates"),
        (&["--all", new, "--at", "now#7.1"], "no candidate"),
        (&["main.db", existing], "is a directory"),
        (&["main.db", existing, "--replace"], "is a directory"),
        (&["main.db", new], "is a directory"),
    ] {
        let finished = site.archive("restore", arguments);
        assert!(
            finished.code != Some(0) && finished.stderr.contains(reason),
            "{finished:?}"
        );
    }
    let mut client = nodes.leader();
    client.drop_database("main.db").unwrap();
    wait_for_backup(&mut client);
    assert!(site.restore("main.db", None).unwrap_err().contains("--at"));
}

#[test]
fn a_local_time_needs_a_known_zone() {
    let site = Site::new();
    for (at, reason) in [
        ("2020-01-31 14:05", "TZ names no known time zone"),
        ("2020-01-31 14:05 UTC", "there is no backup"),
        ("yesterday 14:05 +01:00", "there is no backup"),
        ("10 minutes ago", "there is no backup"),
    ] {
        let mut command = Command::new(PROGRAM);
        command.args([
            "archive", "restore", &site.url, "main.db", "file", "--at", at,
        ]);
        let finished = process::run(command.env("TZ", "Europe/Berln"), b"", LIMIT);
        assert!(finished.stderr.contains(reason), "{finished:?}");
    }
}
