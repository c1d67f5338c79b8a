//! A share that is not mounted, a takeover by accident, and a store that fails during a stop.

use super::*;

fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    std::fs::rename(from, to).unwrap();
}

#[test]
fn an_unmounted_share_is_reported_and_gets_no_new_backup_without_a_command() {
    let site = Site::new();
    let (first, second) = (site.path("first"), site.path("second"));
    let mut nodes = site.start("nodes", 1, &["--backup-coarse-interval", "1s"]);
    write(&nodes, "main.db", &fill(1));
    nodes.stop(0);
    rename(&site.url, &first);
    nodes.restart(0);
    execute(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    wait_for_error(&nodes, "mount its disk or share");
    rename(&first, &site.url);
    site.assert_current(&nodes, "main.db");
    site.wait_for_compaction();

    // An idle node notices it too.
    rename(&site.url, &first);
    assign(
        &site,
        &wait_for_error(&nodes, "the backup that it had before is missing"),
    );
    site.assert_current(&nodes, "main.db");
    nodes.stop(0);
    rename(&site.url, &second);
    rename(&first, &site.url);
    nodes.restart(0);
    wait_for_error(&nodes, "an abandoned backup");
}

#[test]
fn a_restored_node_that_steps_aside_gives_the_backup_back() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 3, &[]);
    write(&nodes, "main.db", &fill(1));
    let (manifest, owner) = (
        Path::new(&site.url).join("shard-0.manifest"),
        site.manifest()["cluster"].take(),
    );
    (0..3).for_each(|node| nodes.kill(node));
    std::fs::remove_dir_all(&nodes.nodes[0].data).unwrap();
    nodes.set_arguments(&site.options(&["--restore-from", &site.url]));
    nodes.restart(0);
    write(&nodes, "main.db", "UPDATE t SET flag = 'set aside'");
    let taken_over = std::fs::read(&manifest).unwrap();
    assert_ne!(site.manifest()["cluster"], owner);
    // Without a quorum, the old cluster writes nothing yet.
    nodes.restart(1);
    site.wait_for_manifest("the old owner", |it| it["cluster"] == owner);
    nodes.kill(0);

    // As if the store had been unreachable then.
    std::fs::write(&manifest, taken_over).unwrap();
    nodes.restart(2);
    wait_for_error(&nodes, "has taken it over");
    nodes.restart(0);
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    site.assert_current(&nodes, "main.db");
    site.archive("verify", &[]).succeeded();
}

#[test]
fn a_failed_last_upload_fails_the_stop_unless_another_member_can_continue() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 3, &[]);
    write(&nodes, "main.db", &fill(1));
    rename(&site.url, site.path("share"));
    std::fs::write(&site.url, b"not a directory").unwrap();
    for status in [0, 1] {
        let client = execute(&nodes, "main.db", "UPDATE t SET flag = flag || 'b'");
        wait_for_error(&nodes, &site.url);
        let leader = nodes.at(client.address());
        assert_eq!(nodes.stop(leader), Some(status));
        assert_eq!(
            nodes.words(leader).contains("may lack the last changes"),
            status == 1
        );
    }
}
