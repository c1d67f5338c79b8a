//! A follower that freezes in a transaction loses the write lock.
//!
//! Its process is this test's own executable, started again with [`ARGUMENTS`].

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use ringlite::{Node, Statements as _};
use ringlite_node::local_cluster::free_addresses;

use crate::embedded_cluster::HEARTBEAT;

/// The directory and the three addresses, one per line.
const ARGUMENTS: &str = "TEST_ARGUMENTS";
const TIMEOUT: Duration = Duration::from_secs(30);
const QUEUED: u64 = 8;

/// Node 1 leads, and no timeout ends a transaction.
fn start(arguments: &str, id: u64) -> Node {
    let mut lines = arguments.lines();
    let directory = format!("{}/{id}", lines.next().unwrap());
    let builder = Node::builder(directory)
        .id(id)
        .cluster((1..).zip(lines.map(Into::into)));
    let builder = builder.leader_priority((id == 1).into());
    let builder = builder.timeouts(HEARTBEAT, Duration::from_secs(1));
    let builder = builder.idle_transaction_timeout(10 * TIMEOUT);
    builder.busy_timeout(TIMEOUT).start().unwrap()
}

fn signal(name: &str, process: u32) {
    let kill = format!("kill -{name} {process}");
    let status = Command::new("sh").args(["-c", &kill]).status();
    assert!(status.unwrap().success());
}

#[test]
#[ignore = "it is what the other test starts"]
fn process() {
    let node = start(&std::env::var(ARGUMENTS).unwrap(), 3);
    let deadline = Instant::now() + TIMEOUT;
    while node.wait_for_leader(TIMEOUT).unwrap().id.0 != 1 {
        assert!(Instant::now() < deadline, "node 1 does not lead");
        std::thread::sleep(Duration::from_millis(5));
    }
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t (x)", ()).unwrap();
    let (runs, (locks, locked)) = (AtomicU32::new(0), flume::unbounded());
    std::thread::scope(|scope| {
        for _ in 0..QUEUED {
            scope.spawn(|| {
                let database = node.database("app").unwrap();
                locked.recv().unwrap();
                let insert = "INSERT INTO t VALUES ('queued')";
                database.execute(insert, ()).unwrap();
            });
        }
        let written = database.write(|tx| {
            tx.execute("INSERT INTO t VALUES ('holder')", ())?;
            if runs.fetch_add(1, Ordering::Relaxed) == 0 {
                (0..QUEUED).for_each(|_| locks.send(()).unwrap());
                // The other threads should reach the leader's queue.
                std::thread::sleep(Duration::from_millis(200));
                println!("freezing");
                signal("STOP", std::process::id());
                // This thread may run on until the signal has reached all threads.
                std::io::stdin().read_line(&mut String::new()).unwrap();
            }
            Ok(())
        });
        written.unwrap();
    });
    assert!(runs.into_inner() > 1);
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn it_loses_its_lock_and_its_queued_writes_which_run_once_when_it_returns() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let addresses = free_addresses(3).unwrap().join("\n");
    let arguments = format!("{}\n{addresses}", directory.path().display());
    let (leader, _other) = (start(&arguments, 1), start(&arguments, 2));
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["frozen_follower::process", "--ignored", "--nocapture"]);
    command.env(ARGUMENTS, &arguments).stdout(Stdio::piped());
    command.stdin(Stdio::piped());
    let mut follower = Process(command.spawn().unwrap());
    let mut lines = BufReader::new(follower.0.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("freezing")));
    let database = leader.database("app").unwrap();
    let delete = || database.execute("DELETE FROM t", ()).unwrap().changes;
    assert_eq!(delete(), 0);
    signal("CONT", follower.0.id());
    drop(follower.0.stdin.take());
    assert!(follower.0.wait().unwrap().success());
    assert_eq!(delete(), 1 + QUEUED);
}
