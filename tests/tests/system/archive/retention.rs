//! Compaction and deletion.

use super::*;

const FLAG: &str = "SELECT flag FROM t";

fn moment(range: &Value, field: &str) -> Moment {
    Moment::parse(range[field].as_str().unwrap()).unwrap()
}

fn has_file(site: &Site, part: &str) -> bool {
    let files = files_in(Path::new(&site.url));
    files.iter().any(|file| text(file).contains(part))
}

#[test]
fn old_moments_become_coarse_and_then_expire() {
    let site = Site::new();
    let mut options = vec![
        "--backup-coarse-interval",
        "2s",
        "--backup-fine-retention",
        "1s",
    ];
    let mut nodes = site.start("nodes", 1, &options);
    let mut moments = vec![write(&nodes, "main.db", &fill(1))];
    write(&nodes, "dropped.db", &fill(1));
    nodes.leader().drop_database("dropped.db").unwrap();
    let update = |nodes: &Nodes, n| write(nodes, "main.db", &format!("UPDATE t SET flag = {n}"));
    moments.extend((1..=6).map(|n| update(&nodes, n)));
    wait_until("no fine files", || {
        (!has_file(&site, "/ltx/0/"))
            .then_some(())
            .ok_or("some".into())
    });
    let range = &site.ranges("main.db")[0];
    assert!(
        moment(range, "from") < moment(range, "fine_from"),
        "{range}"
    );
    let flags = (3..=6).map(|n| site.value("main.db", Some(moments[n]), FLAG));
    let flags: Vec<usize> = flags.map(|flag| flag.parse().unwrap_or(0)).collect();
    assert!(flags.is_sorted() && flags[3] == 6, "{flags:?}");
    assert!((3..).zip(&flags).all(|(n, flag)| *flag <= n), "{flags:?}");
    site.archive("verify", &[]).succeeded();

    nodes.stop(0);
    options.extend(["--backup-retention", "1s", "--backup-full-interval", "2s"]);
    nodes.set_arguments(&site.options(&options));
    nodes.restart(0);
    update(&nodes, 7);
    wait_until("only the manifest and one full copy", || {
        let files = files_in(Path::new(&site.url));
        (files.len() == 2).then_some(()).ok_or(format!("{files:?}"))
    });
    site.assert_current(&nodes, "main.db");
    site.archive("verify", &[]).succeeded();
    let refusal = site.restore("main.db", Some(moments[2])).unwrap_err();
    assert!(refusal.contains("the backup starts at"), "{refusal}");
}

#[test]
fn nothing_is_deleted_for_a_file_that_fails_verification() {
    let site = Site::new();
    let mut options = vec!["--backup-coarse-interval", "1s"];
    let mut nodes = site.start("nodes", 1, &options);
    write(&nodes, "main.db", &fill(1));
    let updated = write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    wait_until("a coarse moment at the tip", || {
        let manifest = std::fs::read_to_string(Path::new(&site.url).join("shard-0.manifest"));
        let manifest: Value =
            serde_json::from_str(manifest.unwrap().lines().next().unwrap()).unwrap();
        let is_compacted = manifest["timelines"][0]["compacted"] == manifest["newest"];
        is_compacted.then_some(()).ok_or(manifest.to_string())
    });
    nodes.stop(0);
    let before = files_in(Path::new(&site.url));
    for coarse in before.iter().filter(|it| text(it).contains("/ltx/1/")) {
        std::fs::write(coarse, b"").unwrap();
    }
    options.extend(["--backup-fine-retention", "1s"]);
    nodes.set_arguments(&site.options(&options));
    nodes.restart(0);
    wait_until("a second timeline", || {
        let ranges = site.ranges("main.db");
        (ranges.len() == 2)
            .then_some(())
            .ok_or(format!("{ranges:?}"))
    });
    assert!(before.iter().all(|file| file.exists()));
    assert_eq!(site.value("main.db", Some(updated), FLAG), "b");
}
