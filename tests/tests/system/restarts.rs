//! What an embedded node leaves behind in its process.

use std::process::Command;
use std::time::Duration;

use ringlite::Node;
use ringlite_tests::nodes::wait_until;
use ringlite_tests::process;

const IS_CHILD: &str = "TEST_COUNTS_DESCRIPTORS";

/// Counting descriptors needs a process without other tests, so this test runs itself in one.
#[test]
fn starting_and_stopping_leaks_no_descriptors() {
    if std::env::var_os(IS_CHILD).is_none() {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.arg("starting_and_stopping_leaks_no_descriptors");
        let finished = process::run(child.env(IS_CHILD, "1"), b"", Duration::from_secs(180));
        assert!(finished.succeeded().contains("1 passed"));
        return;
    }
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let cycle = || {
        let builder = Node::builder(directory.path()).shards(2);
        let node = builder.listen("127.0.0.1:0").start().unwrap();
        let database = node.database("app").unwrap();
        let sql = "CREATE TABLE IF NOT EXISTS t (a)";
        database.execute(sql, ()).unwrap();
        node.stop().unwrap();
    };
    let descriptors = || std::fs::read_dir("/proc/self/fd").unwrap().count();
    cycle();
    let before = descriptors();
    (0..8).for_each(|_| cycle());
    wait_until("closed descriptors", || match descriptors() {
        after if after <= before => Ok(()),
        after => Err(format!("{before} before, {after} after")),
    });
}
