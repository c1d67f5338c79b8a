//! A node without space for the pages that it has to upload.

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
