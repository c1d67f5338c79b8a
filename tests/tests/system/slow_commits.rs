//! The attribution of the slowest commits.

use ringlite::wire::{Request, Response};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::raw::{Answer, RawConnection};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

/// Sends a write that waits this long for the write lock, and does not wait for its result.
fn send_write(nodes: &Nodes, busy_timeout_ms: u64) -> RawConnection {
    let mut connection = RawConnection::client(&nodes.addresses()[0]);
    connection.ask(&Request::Open {
        name: "app".into(),
        flags: (busy_timeout_ms / 10) << 48,
        vfs: String::new(),
    });
    connection.say(&Request::ExecuteSql {
        database: 0,
        sql: "CREATE TABLE second (a)".into(),
        parameters: Vec::new(),
    });
    connection
}

#[test]
fn a_wait_for_the_write_lock_is_attributed_to_the_lock() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = ["--idle-transaction-timeout", "10min"];
    let nodes = Nodes::start(PROGRAM, directory.path(), &options);
    let mut holder = nodes.leader();
    holder.open("app").unwrap();
    holder.execute("BEGIN; CREATE TABLE t (a)", &[]).unwrap();
    let mut waiting = send_write(&nodes, 600_000);
    // The first write has waited at least as long as this one.
    send_write(&nodes, 500).hear().failure();
    holder.execute("COMMIT", &[]).unwrap();
    let result = waiting.hear();
    assert!(matches!(result, Answer::Response(Response::Result { .. })));

    let slow = wait_until("the end of a period", || {
        let slow = holder.node_status().unwrap().first.slow_commits.unwrap();
        match slow.causes_us["lock"] {
            0 => Err(format!("{slow:?}")),
            _ => Ok(slow),
        }
    });
    assert!(slow.causes_us["lock"] > 100_000, "{slow:?}");
    assert_eq!(slow.causes_us["wal_restart"], 0);
}
