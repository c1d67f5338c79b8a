//! Nodes that share their machine: its cores, CPU time, locked memory and name server.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::nodes::wait_until;
use ringlite_tests::{machine, process};

use super::http::status_of;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const LIMIT: Duration = Duration::from_secs(60);

/// A file in `/proc` of the first thread of a process that has this name.
fn of_thread(process: u32, name: &str, file: &str) -> Result<String, String> {
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let read = |task: &Path, file| std::fs::read_to_string(task.join(file)).unwrap_or_default();
    let mut tasks = tasks.map(|task| task.unwrap().path());
    let task = tasks.find(|task| read(task, "comm").trim() == name);
    Ok(read(&task.ok_or(format!("no thread {name}"))?, file))
}

/// A user namespace hides the claims of the nodes of other tests.
#[test]
fn separate_nodes_are_pinned_to_different_cores() {
    machine::require_programs(&["unshare"]);
    if ringlite_runtime::machine::cores::cores(Path::new(".")).len() < 2 {
        machine::lacks("two cores");
    }
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    // The second one has its own network and mounts, as in a container.
    let script = r#"
        start() {
            $2 "$0" serve "$1" --listen 127.0.0.1:0 2>"$1.log" &
            until grep -qs 'listening on' "$1.log"; do sleep 0.05; kill -0 $! || exit; done
            loop=$(grep -lx ringlite-s0 /proc/$!/task/*/comm | sort -V | head -1)
            grep Cpus_allowed_list "${loop%comm}status"
        }
        start first; first=$!
        start second 'unshare --net --mount --uts'
        kill $first $!; wait"#;
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "sh", "-c", script, PROGRAM]);
    let cores = process::run(command.current_dir(&directory), b"", LIMIT).succeeded();
    let cores = Vec::from_iter(cores.lines());
    assert!(cores.len() == 2 && cores[0] != cores[1], "{cores:?}");
}

/// With a higher nice value, it would get a tenth of the CPU time of each busy process.
#[test]
fn the_worker_for_long_statements_is_no_nicer_than_its_node() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut node = LoneNode::spawn(&["nice", "-n1", PROGRAM, "serve"], directory.path(), 0);
    let mut client = node.wait_until_it_serves().unwrap();
    client.open("app").unwrap();
    let long = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500000) \
                SELECT count(*) FROM n";
    client.query(long, &[]).unwrap();
    let nice = |thread| {
        let stat = wait_until(thread, || of_thread(node.process(), thread, "stat"));
        stat.split(' ').nth(18).unwrap().parse::<i32>().unwrap()
    };
    assert_eq!(nice("ringlite-sql-1"), nice("ringlite-s0").max(0));
}

/// The filter acts as a kernel that has locked memory left for a small ring, but not for a real
/// one.
#[test]
fn a_node_uses_epoll_if_its_own_ring_gets_no_locked_memory() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let profile = serde_json::json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{
            "names": ["io_uring_setup"],
            "args": [{"index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": 256, "valueTwo": 256}],
            "action": "SCMP_ACT_ERRNO",
            "errnoRet": rustix::io::Errno::NOMEM.raw_os_error(),
        }],
    });
    let path = directory.path().join("profile.json");
    std::fs::write(&path, profile.to_string()).unwrap();
    let confined = [env!("CARGO_BIN_EXE_confined"), path.to_str().unwrap()];
    let limited = ["prlimit", "--memlock=1048576", PROGRAM, "serve"];
    let command = [&confined[..], &limited].concat();
    let mut node = LoneNode::spawn(&command, &directory.path().join("data"), 0);
    let mut client = node.wait_until_it_serves().unwrap();
    assert_eq!(status_of(node.address(), "/db/query?q=SELECT+1"), 200);
    let reason = client.node_status().unwrap().slow_io.unwrap();
    assert!(reason.contains("All processes of this user"), "{reason}");
}

/// Docker passes on the name of a container that is down, perhaps to a server that is silent.
#[test]
fn a_client_finds_the_leader_after_a_lookup_that_outlasts_its_timeout() {
    machine::require_namespaces();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut node = LoneNode::spawn(&[PROGRAM, "serve"], &directory.path().join("data"), 0);
    node.wait_until_it_serves().unwrap();
    let _silent = std::net::UdpSocket::bind("127.73.0.1:53").unwrap();
    let script = r#"
        printf 'nameserver 127.73.0.1\noptions timeout:11 attempts:1\n' >resolv.conf
        mount --bind resolv.conf /etc/resolv.conf && exec "$0" shell "down.test.:1,$1" 'SELECT 7'"#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script, PROGRAM, node.address()]);
    let rows = process::run(command.current_dir(&directory), b"", LIMIT).succeeded();
    assert!(rows.contains('7'), "{rows}");
}
