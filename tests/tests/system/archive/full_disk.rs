//! A node without space for the pages that it has to upload, and a store without space.

use ringlite_tests::machine;
use ringlite_tests::small_disk::SmallDisk;

use super::*;

#[test]
fn the_backup_reports_a_lack_of_space_and_catches_up() {
    machine::require_namespaces();
    let site = Site::new();
    let nodes = site.start("nodes", 1, &[]);
    write(&nodes, "main.db", "CREATE TABLE first (a)");
    let disk = SmallDisk::mount(site.path("nodes/node-0/tmp/backup"), 1 << 20);
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client.execute(&fill(1_000), &[]).unwrap();
    wait_for_error(&nodes, "node-0/tmp/backup: free some space");
    client.execute("UPDATE t SET flag = 'b'", &[]).unwrap();

    drop(disk);
    wait_for_backup(&mut client);
    site.assert_current(&nodes, "main.db");
}

#[test]
fn a_store_without_a_free_byte_deletes_what_has_expired() {
    machine::require_namespaces();
    let site = Site::new();
    std::fs::create_dir(&site.url).unwrap();
    let disk = SmallDisk::mount(site.url.clone().into(), 4 << 20);
    let mut options = vec![
        "--backup-coarse-interval",
        "1s",
        "--backup-full-interval",
        "1s",
    ];
    let mut nodes = site.start("nodes", 1, &options);
    write(&nodes, "main.db", &fill(50));
    write(&nodes, "main.db", "UPDATE t SET data = randomblob(3900)");
    site.wait_for_manifest("a full copy of the tip", |manifest| {
        let timeline = &manifest["timelines"][0];
        timeline["full_copies"].as_array().unwrap().last() == Some(&timeline["tip"]["moment"])
    });
    assert_eq!(nodes.stop(0), Some(0));
    std::fs::write(disk.path().join("filler"), vec![1; 4 << 20]).unwrap_err();
    options.extend(["--backup-retention", "1s"]);
    nodes.set_arguments(&site.options(&options));
    nodes.restart(0);
    write(&nodes, "main.db", "UPDATE t SET flag = 'b' WHERE id = 1");
    site.assert_current(&nodes, "main.db");
    site.archive("verify", &[]).succeeded();
}
