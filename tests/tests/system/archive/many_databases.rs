//! More databases than a node has file descriptors for, nearly all of them idle.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

const DATABASES: usize = 300;
/// Those of the databases that stay awake, and of a few that are in use.
const INDEX_BYTES_MAX: u64 = 24 * (64 << 10);

fn name(number: usize) -> String {
    format!("tenant-{number}")
}

fn wait_until_at_rest(nodes: &Nodes) {
    for address in nodes.addresses() {
        wait_until("databases at rest", || {
            let status = Client::connect_to(&address).unwrap().node_status().unwrap();
            let mut consumers = status.memory.unwrap().consumers.into_iter();
            match consumers.find(|it| it.name == "wal_indexes") {
                Some(indexes) if indexes.bytes > INDEX_BYTES_MAX => Err(format!("{indexes:?}")),
                _ => Ok(()),
            }
        });
    }
}

#[test]
fn idle_databases_rest_and_are_still_written_backed_up_and_restarted() {
    let site = Site::new();
    let limited = site.path("limited");
    let script = format!("#!/bin/sh\nulimit -n 256\nexec '{PROGRAM}' \"$@\"\n");
    std::fs::write(&limited, script).unwrap();
    std::fs::set_permissions(&limited, std::fs::Permissions::from_mode(0o755)).unwrap();
    let (data, options) = (site.path("data"), site.options(&[]));
    std::fs::create_dir(&data).unwrap();
    let mut nodes = Nodes::start(text(&limited), &data, &options);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    for number in 0..DATABASES {
        let create = format!("CREATE TABLE t AS SELECT {number} AS n");
        execute(&nodes, &name(number), &create);
    }
    wait_until_at_rest(&nodes);

    write(&nodes, &name(1), "UPDATE t SET n = n + 1000");
    nodes.leader().drop_database(&name(2)).unwrap();
    write(&nodes, &name(3), "UPDATE t SET n = n + 1000");
    assert!(site.restore(&name(2), None).is_err());
    for node in 0..3 {
        nodes.kill(node);
        nodes.restart(node);
    }
    nodes.wait_for_roles([3, 0, 0]);
    write(&nodes, &name(4), "UPDATE t SET n = n + 1000");
    for (number, expected) in [
        (0, "0"),
        (1, "1001"),
        (3, "1003"),
        (4, "1004"),
        (299, "299"),
    ] {
        let stored = site.value(&name(number), None, "SELECT n || '' FROM t");
        assert_eq!(stored, expected);
        nodes.assert_identical(&name(number));
    }
    wait_until_at_rest(&nodes);
}
