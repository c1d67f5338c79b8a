//! The attribution of the slowest commits.

use ringlite_protocol::Response;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::raw::{Answer, RawConnection};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

#[test]
fn a_wait_for_the_write_lock_is_attributed_to_the_lock() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = ["--idle-transaction-timeout", "10min"];
    let nodes = Nodes::start(PROGRAM, directory.path(), &options);
    let mut holder = nodes.leader();
    holder.open("app").unwrap();
    holder.execute("BEGIN; CREATE TABLE t (a)", &[]).unwrap();
    let (address, sql) = (&nodes.addresses()[0], "CREATE TABLE second (a)");
    let send_write = |timeout_ms| RawConnection::with_write(address, "app", sql, timeout_ms);
    let mut waiting = send_write(600_000);
    // The first write has waited at least as long as this one.
    send_write(3_000).receive().failure();
    holder.execute("COMMIT", &[]).unwrap();
    let result = waiting.receive();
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
