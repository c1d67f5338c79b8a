//! Compaction and deletion.

use ringlite_tests::machine;
use ringlite_tests::small_disk::SmallDisk;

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
    site.wait_for_compaction();
    nodes.stop(0);
    let before = files_in(Path::new(&site.url));
    for coarse in before.iter().filter(|it| text(it).contains("/ltx/1/")) {
        std::fs::write(coarse, b"LTX1").unwrap();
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

fn restart_with(site: &Site, nodes: &mut Nodes, node: usize, options: &[&str]) {
    nodes.stop(node);
    nodes.set_arguments(&site.options(options));
    nodes.restart(node);
}

#[test]
fn neither_an_omitted_nor_one_outdated_option_shortens_the_retention() {
    let site = Site::new();
    let long = [
        "--backup-retention",
        "90days",
        "--backup-coarse-interval",
        "1s",
    ];
    let short = ["--backup-retention", "1s", "--backup-coarse-interval", "1s"];
    let mut nodes = site.start("nodes", 2, &long);
    let first = write(&nodes, "main.db", &fill(1));
    let has_options =
        |it: &Value| it["retention"]["options"].as_object().map(|it| it.len()) == Some(2);
    site.wait_for_manifest("the options of both nodes", has_options);
    restart_with(&site, &mut nodes, 0, &short);
    wait_for_warning(&nodes, "--backup-retention of node 1 has no effect", true);
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    site.wait_for_compaction();
    assert_eq!(site.value("main.db", Some(first), FLAG), "a");
    drop(nodes);

    let mut nodes = site.succeed("restored", &[]);
    write(&nodes, "main.db", "UPDATE t SET flag = 'c'");
    assert_eq!(site.manifest()["retention"]["ms"], 90 * 86_400_000_u64);
    restart_with(&site, &mut nodes, 0, &short);
    wait_until("an expired state", || {
        site.restore("main.db", Some(first))
            .err()
            .ok_or(String::new())
    });
    assert!(
        nodes
            .words(0)
            .contains("--backup-retention is shortened from")
    );
}

#[test]
fn a_backup_in_the_first_format_continues_after_an_upgrade() {
    let site = Site::new();
    let held = ["--format-level-max", "8", "--backup-retention", "90days"];
    let directory = site.path("nodes");
    std::fs::create_dir(&directory).unwrap();
    let mut nodes = Nodes::start(&machine::last_release(), &directory, &site.options(&held));
    let first = write(&nodes, "main.db", &fill(1));
    let manifest = site.manifest();
    assert!(
        manifest["format"] == 1 && manifest["retention"].is_null(),
        "{manifest}"
    );
    nodes.set_program(PROGRAM);
    restart_with(&site, &mut nodes, 0, &held[2..]);
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    site.wait_for_manifest("the second format", |it| it["format"] == 2);
    assert_eq!(site.ranges("main.db").len(), 1);
    assert_eq!(site.value("main.db", Some(first), FLAG), "a");
}

#[test]
fn an_orphan_that_cannot_be_deleted_does_not_stop_compaction() {
    machine::require_namespaces();
    let site = Site::new();
    let mut nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", &fill(1));
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    let start = site.manifest()["timelines"][0]["start"].as_u64().unwrap();
    // The directory of fine files, in the form that a bucket has.
    let fine = Path::new(site.ranges("main.db")[0]["location"].as_str().unwrap()).join("0000");
    std::fs::create_dir(&fine).unwrap();
    std::fs::create_dir(site.path("disk")).unwrap();
    let disk = SmallDisk::mount(site.path("disk"), 1 << 20);
    let orphan = format!("{0:016x}-{0:016x}.ltx", start + 1);
    std::fs::write(disk.path().join(orphan), b"LTX1").unwrap();
    let _read_only = disk.bind(fine, true);
    restart_with(&site, &mut nodes, 0, &["--backup-coarse-interval", "1s"]);
    site.wait_for_compaction();
    assert!(nodes.words(0).contains("an unused upload remains"));
    site.archive("verify", &[]).succeeded();
}
