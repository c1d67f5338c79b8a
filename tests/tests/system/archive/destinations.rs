//! A share that is not mounted, a forgotten `--restore-from`, and a store that fails during a stop.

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
fn a_restored_node_starts_once_for_each_release_of_its_destination() {
    let site = Site::new();
    let nodes = site.start("nodes", 1, &["--shards", "2"]);
    write(&nodes, "main.db", &fill(1));
    let (data, from) = (site.path("drill"), ["--restore-from", &site.url]);
    let serve = ["serve", text(&data), "--listen", "127.0.0.1:0"];
    let is_refused = || {
        let finished = ringlite(&[&serve[..], &site.options(&from)].concat());
        finished.refusal().contains("ringlite archive release")
    };
    assert!(is_refused());
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");

    site.archive("release", &[]).succeeded();
    let unrelated = site.start("unrelated", 1, &["--shards", "2"]);
    wait_for_error(&unrelated, "belongs to another cluster");
    let restored = site.start("restored", 1, &from);
    write(&restored, "main.db", "UPDATE t SET flag = flag || 'c'");
    assert_eq!(site.value("main.db", None, "SELECT flag FROM t"), "bc");
    assert!(is_refused());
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
