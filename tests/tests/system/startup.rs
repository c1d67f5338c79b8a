//! A node that cannot start, or cannot go on, says why in one sentence and ends with a status that
//! is not zero: no panic, no backtrace, no silence. What only looks like damage does not stop it.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ringlite::{Client, Value};
use ringlite_node::local_cluster::{Launch, LocalCluster, free_addresses};
use ringlite_protocol::Role;
use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::machine;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process::{self, Finished};
use ringlite_tests::{scene, segments};
use rustix::process::Signal;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const CONFINED: &str = env!("CARGO_BIN_EXE_confined");
const LIMIT: Duration = Duration::from_secs(60);
const DATABASE: &str = "d";

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Runs `serve` to its end.
fn serve(arguments: &[&str]) -> Finished {
    process::run(
        Command::new(PROGRAM).arg("serve").args(arguments),
        b"",
        LIMIT,
    )
}

fn serve_in(data: &Path, listen: &str) -> Finished {
    let data = data.to_string_lossy();
    serve(&[&data, "--listen", listen])
}

/// An address on which nobody listens.
fn free_address() -> String {
    free_addresses(1).unwrap().remove(0)
}

fn assert_says(finished: &Finished, words: &[&str]) {
    let refusal = finished.refusal();
    for word in words {
        assert!(refusal.contains(word), "{word:?} is not in: {refusal}");
    }
}

/// A cluster of one with a table of numbers.
fn one_node(directory: &Path) -> (LocalCluster, Client) {
    scene::start_with_table(PROGRAM, directory, 1, DATABASE)
}

fn insert(client: &mut Client, rows: std::ops::Range<i64>) {
    for row in rows {
        let row = [Value::Integer(row), Value::Text("x".repeat(50))];
        client.execute("INSERT INTO t VALUES (?, ?)", &row).unwrap();
    }
}

/// Waits until a node has died, and returns the line that it died with.
fn death_of(cluster: &mut LocalCluster, id: usize) -> String {
    let deadline = Instant::now() + LIMIT;
    while cluster.dead_node() != Some(id) {
        assert!(Instant::now() < deadline, "node {id} goes on");
        std::thread::sleep(Duration::from_millis(10));
    }
    let words = cluster.last_words_of(id);
    assert!(words.starts_with("ringlite: "), "{words}");
    let all = std::fs::read_to_string(cluster.log_of(id)).unwrap();
    assert!(!all.contains("panicked"), "{all}");
    words
}

#[test]
fn a_port_in_use_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let directory = directory();
    let finished = serve_in(directory.path(), &address);
    assert_says(&finished, &["cannot listen on", &address, "in use"]);
    let finished = serve_in(directory.path(), "127.0.0.1.1:9001");
    assert_says(&finished, &["cannot listen on 127.0.0.1.1:9001"]);
}

/// Clients, and nodes that join, would be sent to themselves, and other members to nobody.
#[test]
fn an_address_where_others_cannot_reach_the_node_is_not_told_to_them() {
    let directory = directory();
    for address in ["0.0.0.0:9001", "[::]:9001", "node2"] {
        let finished = serve_in(directory.path(), address);
        assert_says(&finished, &[address, "--advertise-address"]);
        let members = format!("1=127.0.0.1:9001,2={address}");
        let data = directory.path().to_string_lossy();
        let finished = serve(&[&data, "--cluster", &members]);
        assert_says(&finished, &["node 2", address, "--listen"]);
    }
}

#[test]
fn a_directory_of_somebody_else_is_refused() {
    let directory = directory();
    let (mut cluster, client) = one_node(directory.path());
    let data = cluster.data_of(1);
    let path = data.to_string_lossy().into_owned();
    let finished = serve_in(&data, &free_address());
    assert_says(&finished, &[&path, "in use by another node"]);
    drop(client);
    cluster.kill(1);

    let address = free_address();
    let finished = serve(&[&path, "--id", "2", "--listen", &address]);
    assert_says(&finished, &[&path, "belongs to node 1", "node 2"]);
    let members = format!("1={address},2=127.0.0.1:2,3=127.0.0.1:3");
    let finished = serve(&[&path, "--cluster", &members]);
    assert_says(&finished, &[&path, "belongs to a cluster of", &members]);

    // The one that it belongs to is welcome.
    cluster.start_node(1).unwrap();
    let mut client = scene::open(&mut cluster, DATABASE);
    assert_eq!(scene::integer(&mut client, "SELECT count(*) FROM t"), 0);
}

#[test]
fn different_lists_of_members_form_no_cluster_and_can_be_corrected() {
    let directory = directory();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let numbers = [(); 3].map(|()| nodes.add(str::to_owned));
    let members = (1..).zip(nodes.all_addresses());
    let right = Vec::from_iter(members.map(|(id, address)| format!("{id}={address}"))).join(",");
    let wrong = Vec::from_iter(right.split(',').step_by(2)).join(",");
    let start = |nodes: &mut Nodes, number: usize, members: &str| {
        nodes.set_arguments(&["--id", &(number + 1).to_string(), "--cluster", members]);
        nodes.restart(number);
    };
    for (number, members) in numbers.into_iter().zip([&right, &right, &wrong]) {
        start(&mut nodes, number, members);
    }
    wait_until("a rejection", || {
        let words = numbers.map(|number| nodes.words(number)).concat();
        words
            .contains("another list of members")
            .then_some(())
            .ok_or(words)
    });
    for number in numbers {
        nodes.kill(number);
        assert!(!nodes.nodes[number].data.join("shard-0/hard-state").exists());
    }
    (numbers.into_iter()).for_each(|number| start(&mut nodes, number, &right));
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    nodes.assert_identical(DATABASE);
}

#[test]
fn an_identity_of_another_format_or_with_damage_is_refused() {
    let directory = directory();
    let (mut cluster, client) = one_node(directory.path());
    drop(client);
    cluster.kill(1);
    let path = cluster.data_of(1).join("identity");
    let written = std::fs::read_to_string(&path).unwrap();
    let json = written.lines().next().unwrap();
    let with_crc = |json: &str| format!("{json}\n{:08x}\n", crc32fast::hash(json.as_bytes()));
    assert_eq!(with_crc(json), written);
    for (text, words) in [
        (
            with_crc(r#"{"format":9,"node":"what is to come"}"#),
            "has format 9, but this version of Ringlite reads formats up to 1",
        ),
        (
            json.replace("\"node\":1", "\"node\":2") + "\n00000000\n",
            "checksum",
        ),
        ("garbage".to_owned(), "truncated"),
        (String::new(), "truncated"),
        (with_crc("{}"), "cannot be read"),
    ] {
        std::fs::write(&path, &text).unwrap();
        let finished = serve_in(&cluster.data_of(1), &free_address());
        assert_says(&finished, &[&path.to_string_lossy(), words]);
    }
    std::fs::write(&path, written).unwrap();
    cluster.start_node(1).unwrap();
    drop(scene::connect(&mut cluster));
}

#[test]
fn settings_that_make_no_sense_are_refused() {
    const ALONE: &[&str] = &["--listen", "127.0.0.1:0"];
    let directory = directory();
    for (number, (listen, more, words)) in [
        (
            ALONE,
            &["--id", "4", "--cluster", "1=h:1,2=h:2,3=h:3"][..],
            "node 4 is not in the list",
        ),
        (
            &[],
            &["--id", "3", "--cluster", "1=h:1,2=h:2"],
            "--listen HOST:PORT",
        ),
        (&[], &["--cluster", "1=127.0.0.1:1,1=127.0.0.1:2"], "twice"),
        (&[], &["--cluster", "1=127.0.0.1:1,2=127.0.0.1:1"], "twice"),
        (&[], &[], "--listen HOST:PORT"),
        (ALONE, &["--id", "0"], "a number from 1"),
        (
            ALONE,
            &["--cluster", "1=127.0.0.1:1,2=127.0.0.1:2"],
            "needs a fixed port",
        ),
        (ALONE, &["--advertise-address", "h:0"], "h:0"),
        (ALONE, &["--join", "h:1,h"], "--join: \"h\" is no address"),
        (ALONE, &["--cores", "9999"], "core 9999"),
        (ALONE, &["--read-timeout", "0"], "more than 0"),
    ]
    .into_iter()
    .enumerate()
    {
        // A directory that a start has made, even one that failed, belongs to that node.
        let data = directory.path().join(number.to_string());
        let finished = serve(&[&[&*data.to_string_lossy()], listen, more].concat());
        assert_says(&finished, &[words]);
    }
}

#[test]
fn arguments_that_cannot_be_read_are_told_with_a_hint() {
    for (arguments, words) in [
        (&["d", "--id", "one"][..], "--id"),
        (&["d", "--cluster", "1=h:1,two"], "ID=HOST:PORT"),
        (&["d", "--cluster", "x=h:1"], "number from 1"),
        (&["d", "--nonsense"], "--nonsense"),
        (&["d", "--wal-size", "64"], "from 16.0 KiB to 64.0 GiB"),
        (&["d", "--wal-size", "64kilo"], "--wal-size"),
        (&["d", "--statement-timeout", "30"], "--statement-timeout"),
        (&["d", "--spin", "11ms"], "at most 10ms"),
    ] {
        let finished = serve(arguments);
        assert_eq!(finished.code, Some(2), "{finished:?}");
        assert!(finished.stderr.starts_with("error: "), "{finished:?}");
        assert!(
            finished.stderr.contains(words),
            "{words:?} not in {finished:?}"
        );
    }
}

/// Runs `serve` in a mount namespace of its own, in which `mounts` was done to `data`.
fn serve_on(mounts: &str, data: &Path) -> Finished {
    machine::require_namespaces();
    let script = format!("data=$1; {mounts}; shift; exec \"$@\"");
    let mut command = Command::new("unshare");
    command
        .args(["-m", "sh", "-e", "-c", &script, "sh"])
        .arg(data);
    command.args([PROGRAM, "serve", "--listen", &free_address()]);
    process::run(command.arg(data), b"", LIMIT)
}

#[test]
fn a_directory_that_cannot_be_written_is_named() {
    let parent = directory();
    let data = parent.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let path = data.to_string_lossy().into_owned();
    let read_only = "mount --bind \"$data\" \"$data\"; mount -o remount,bind,ro \"$data\"";
    let finished = serve_on(read_only, &data);
    assert_says(&finished, &[&path, "Read-only file system"]);
    let full = "mount -t tmpfs -o size=4k full \"$data\"";
    let finished = serve_on(full, &data);
    assert_says(&finished, &[&path, " space"]);
    let finished = serve_in(Path::new("/proc/nowhere"), &free_address());
    assert_says(&finished, &["cannot make /proc/nowhere"]);
    let file = parent.path().join("file");
    std::fs::write(&file, "").unwrap();
    let finished = serve_in(&file, &free_address());
    assert_says(&finished, &[&file.to_string_lossy()]);
}

/// Three nodes in small file systems of their own; the third one's is the smallest.
fn three_in_memory(directory: &Path) -> LocalCluster {
    machine::require_namespaces();
    let mut launch = Launch::program(PROGRAM);
    launch.wrappers = (1..=3)
        .map(|id| {
            let data: PathBuf = directory.join(format!("node-{id}"));
            std::fs::create_dir(&data).unwrap();
            let mebibytes = if id == 3 { 22 } else { 200 };
            let script = format!(
                "mount -t tmpfs -o size={mebibytes}m small '{}'; exec \"$@\"",
                data.display()
            );
            ["unshare", "-m", "sh", "-e", "-c", &script, "sh"]
                .map(str::to_owned)
                .to_vec()
        })
        .collect();
    scene::launch_nodes(directory, 3, launch)
}

#[test]
fn a_node_whose_disk_fills_up_says_so_and_the_others_go_on() {
    let directory = directory();
    let mut cluster = three_in_memory(directory.path());
    let mut client = scene::open(&mut cluster, DATABASE);
    client
        .execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)", &[])
        .unwrap();
    scene::make_leader(&mut cluster, 3);
    // Incompressible rows fill the log, and then the database.
    let rows = 300;
    for row in 0..rows {
        let insert = "INSERT OR REPLACE INTO t VALUES (?, randomblob(128 << 10))";
        // The error of a leader with a full disk must not deny what the others may have committed.
        scene::persist(&cluster.addresses(), DATABASE, |client| {
            client.execute(insert, &[Value::Integer(row)])
        });
    }
    let mut client = scene::open(&mut cluster, DATABASE);
    assert_eq!(scene::integer(&mut client, "SELECT count(*) FROM t"), rows);
    let mut full = Client::connect_to(&cluster.addresses()[2]).unwrap();
    let warnings = full.node_status().unwrap().warnings.join("; ");
    assert!(warnings.contains("node 3 is nearly full"), "{warnings}");
    assert_eq!(cluster.dead_node(), None);
}

#[test]
fn a_member_that_has_lost_its_directory_may_not_come_back_as_if_nothing_were() {
    let directory = directory();
    let (mut cluster, mut client) = scene::start_with_table(PROGRAM, directory.path(), 3, DATABASE);
    let lost = scene::leader_of(&mut cluster) % 3 + 1;
    cluster.kill(lost);
    std::fs::remove_dir_all(cluster.data_of(lost)).unwrap();
    cluster.start_node(lost).unwrap();
    let words = death_of(&mut cluster, lost);
    for word in [
        "data directory is empty",
        "started before",
        "an older copy of it can lose commits",
        "join a new one",
    ] {
        assert!(words.contains(word), "{word:?} is not in: {words}");
    }
    assert!(words.contains(&format!("node {lost}")), "{words}");
    insert(&mut client, 0..20);
}

#[test]
fn a_hard_state_with_one_good_copy_is_used_and_with_none_refused() {
    const COPY_BYTES: u64 = 4096;
    let directory = directory();
    let (mut cluster, mut client) = one_node(directory.path());
    insert(&mut client, 0..5);
    let path = cluster.data_of(1).join("shard-0").join("hard-state");
    for copy in 0..2 {
        cluster.kill(1);
        segments::flip_a_bit(&path, copy * COPY_BYTES + 24);
        cluster.start_node(1).unwrap();
        let mut client = scene::open(&mut cluster, DATABASE);
        assert_eq!(scene::integer(&mut client, "SELECT count(*) FROM t"), 5);
        let told = std::fs::read_to_string(cluster.log_of(1)).unwrap();
        assert!(told.contains("one of the two copies"), "{told}");
    }
    cluster.kill(1);
    for copy in 0..2 {
        segments::flip_a_bit(&path, copy * COPY_BYTES + 24);
    }
    let finished = serve_in(&cluster.data_of(1), &free_address());
    assert_says(
        &finished,
        &["both copies", &path.to_string_lossy(), "must not start"],
    );
    std::fs::remove_file(&path).unwrap();
    let finished = serve_in(&cluster.data_of(1), &free_address());
    assert_says(&finished, &[&path.to_string_lossy()]);
}

#[test]
fn a_record_that_was_durable_and_is_damaged_is_named_and_never_cut() {
    let directory = directory();
    let (mut cluster, mut client) = one_node(directory.path());
    let (data, deadline) = (cluster.data_of(1), Instant::now() + LIMIT);
    segments::wait_for_final_configuration(&data);
    insert(&mut client, 0..20);
    // After a rest the node notes that the last record is durable, too.
    while segments::records(&data).last().unwrap().index > segments::durable_mark(&data) {
        assert!(Instant::now() < deadline, "it notes nothing");
        std::thread::sleep(Duration::from_millis(10));
    }
    cluster.kill(1);
    let records = segments::records(&data);
    assert!(records.len() > 20, "{records:?}");
    let middle = &records[records.len() / 2];
    let last = records.last().unwrap();
    for (record, damage) in [
        (
            middle,
            segments::Record::flip_a_bit as fn(&segments::Record),
        ),
        (last, segments::Record::flip_a_bit),
        (middle, segments::Record::erase),
        (last, segments::Record::erase),
    ] {
        let good = std::fs::read(&record.path).unwrap();
        damage(record);
        let finished = serve_in(&data, &free_address());
        let offset = format!("offset {} of segment {}", record.offset, record.segment());
        let log = data.join("shard-0").join("log");
        assert_says(&finished, &[&offset, &log.to_string_lossy(), "was durable"]);
        segments::overwrite(&record.path, 0, &good);
    }
    cluster.start_node(1).unwrap();
    let mut client = scene::open(&mut cluster, DATABASE);
    assert_eq!(scene::integer(&mut client, "SELECT count(*) FROM t"), 20);
}

/// The members have changed behind the damage, so that it looks for others to repair its log from.
#[test]
fn a_node_that_may_not_be_alone_names_the_damage_too() {
    let directory = directory();
    let (mut cluster, mut client) = one_node(directory.path());
    insert(&mut client, 0..20);
    let data = cluster.data_of(1);
    let damaged = segments::records(&data).pop().unwrap();
    client.assign_role(1, Role::Voter).unwrap();
    insert(&mut client, 20..40);
    cluster.kill(1);
    damaged.flip_a_bit();
    let finished = serve_in(&data, &free_address());
    let command = format!("ringlite recover {}", data.display());
    assert_says(&finished, &["is corrupt", &command]);
}

#[test]
fn a_torn_tail_is_cut_and_the_node_starts() {
    let directory = directory();
    let (mut cluster, mut client) = one_node(directory.path());
    let data = cluster.data_of(1);
    segments::wait_for_final_configuration(&data);
    insert(&mut client, 0..20);
    // Before it notes that the last record is durable, which takes it some 50 ms.
    let mut rows = 20;
    cluster.kill(1);
    while segments::records(&data).last().unwrap().index <= segments::durable_mark(&data) {
        assert!(rows < 50, "it is always faster");
        cluster.start_node(1).unwrap();
        insert(&mut scene::open(&mut cluster, DATABASE), rows..rows + 1);
        rows += 1;
        cluster.kill(1);
    }
    let records = segments::records(&data);
    let last = records.last().unwrap();
    // That the records behind one are whole proves that it was durable, mark or no mark.
    let mut before = records.iter().rev().skip(9);
    let middle = before.find(|record| record.payload_bytes > 0).unwrap();
    middle.flip_a_bit();
    let finished = serve_in(&cluster.data_of(1), &free_address());
    assert_says(
        &finished,
        &[
            &format!("offset {} of segment", middle.offset),
            "was durable",
        ],
    );
    middle.flip_a_bit();
    last.flip_a_bit();
    cluster.start_node(1).unwrap();
    let mut client = scene::open(&mut cluster, DATABASE);
    let count = "SELECT count(*) FROM t";
    assert_eq!(scene::integer(&mut client, count), rows - 1);
    let told = std::fs::read_to_string(cluster.log_of(1)).unwrap();
    assert!(told.contains("truncated the incomplete end"), "{told}");
    // What comes after the cut lasts.
    insert(&mut client, 100..110);
    cluster.kill(1);
    cluster.start_node(1).unwrap();
    let mut client = scene::open(&mut cluster, DATABASE);
    assert_eq!(scene::integer(&mut client, count), rows + 9);
    assert_eq!(scene::integer(&mut client, "SELECT max(a) FROM t"), 109);
}

#[test]
fn a_node_whose_database_file_is_gone_says_so() {
    let directory = directory();
    let mut cluster = scene::start(PROGRAM, directory.path(), 1);
    let mut client = scene::open(&mut cluster, DATABASE);
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    drop(client);
    // Its pages are in the file soon, and the log may be cut.
    let node = cluster.process_of(1).unwrap();
    let pid = rustix::process::Pid::from_raw(node.cast_signed()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    let deadline = Instant::now() + LIMIT;
    while cluster.dead_node().is_none() {
        assert!(Instant::now() < deadline, "it does not stop");
        std::thread::sleep(Duration::from_millis(5));
    }
    cluster.kill(1);
    let file = cluster.data_of(1).join("shard-0/databases").join(DATABASE);
    std::fs::remove_file(file).unwrap();
    cluster.start_node(1).unwrap();
    let words = death_of(&mut cluster, 1);
    assert!(words.contains("is gone from this node"), "{words}");
}

/// An operator reads of a node that died in the logs of the others. A node that starts is no
/// trouble.
#[test]
fn the_log_tells_which_node_is_gone_and_that_it_is_back() {
    let directory = directory();
    let mut cluster = scene::start(PROGRAM, directory.path(), 3);
    drop(scene::connect(&mut cluster));
    let wait_for = |cluster: &LocalCluster, words: &str| {
        let deadline = Instant::now() + LIMIT;
        loop {
            let log = std::fs::read_to_string(cluster.log_of(1)).unwrap();
            assert!(!log.contains("refuses this node"), "{log}");
            if log.contains(words) {
                return;
            }
            assert!(Instant::now() < deadline, "{words:?} is not in: {log}");
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    let node = format!("node 3 at {}", cluster.addresses()[2]);
    cluster.kill(3);
    wait_for(&cluster, &format!("{node} is unreachable"));
    cluster.start_node(3).unwrap();
    wait_for(&cluster, &format!("{node} is reachable again"));
}

#[test]
fn a_demo_that_is_interrupted_leaves_nothing_behind() {
    let directory = directory();
    let is_empty = || {
        std::fs::read_dir(directory.path())
            .unwrap()
            .next()
            .is_none()
    };
    let mut demo = Command::new(PROGRAM)
        .args(["demo", "--dir"])
        .arg(directory.path())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // It says where the data is when its nodes run.
    let mut line = String::new();
    let mut told = BufReader::new(demo.stderr.take().unwrap());
    told.read_line(&mut line).unwrap();
    assert!(!is_empty(), "{line}");
    process::signal(demo.id(), Signal::INT);
    assert_eq!(process::wait(&mut demo, LIMIT), Some(Some(130)));
    assert!(is_empty());
}

/// As one that was started in a session that has ended since.
#[test]
fn a_node_outlives_whoever_reads_its_log() {
    let directory = directory();
    let mut node = Command::new(PROGRAM)
        .arg("serve")
        .arg(directory.path().join("data"))
        .args(["--listen", &free_address(), "--stop-with-parent"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(node.stderr.take().unwrap());
    let mut line = String::new();
    while !line.contains("listening") {
        line.clear();
        assert_ne!(log.read_line(&mut line).unwrap(), 0, "the node has ended");
    }
    drop(log);
    process::signal(node.id(), Signal::TERM);
    assert_eq!(process::wait(&mut node, LIMIT), Some(Some(0)));
}

/// What the status of a node says of io_uring that is started by this.
fn slow_io(wrap: &[&str]) -> Option<String> {
    let directory = directory();
    let program = [wrap, &[PROGRAM, "serve"]].concat();
    let mut node = LoneNode::spawn(&program, &directory.path().join("data"), 0);
    if let Err(finished) = node.wait_until_it_serves() {
        panic!("the node does not start: {finished:?}");
    }
    let mut command = Command::new(PROGRAM);
    command.args(["cluster", "status", node.address(), "--json"]);
    let status = process::run(&mut command, b"", LIMIT);
    let status: serde_json::Value = serde_json::from_str(&status.stdout).unwrap();
    status["slow_io"].as_str().map(ToOwned::to_owned)
}

#[test]
fn too_little_lockable_memory_is_told_with_a_remedy() {
    let limited = ["sh", "-c", "ulimit -l 64 && exec \"$0\" \"$@\""];
    let told = slow_io(&limited).unwrap();
    assert!(told.contains("65536 bytes") && told.contains("ulimit -l"));
}

/// As Docker does it unless told.
#[test]
fn a_container_that_refuses_io_uring_is_told_with_a_remedy() {
    let refuses = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/testdata/without-io-uring.json"
    );
    let told = slow_io(&[CONFINED, refuses]).unwrap();
    assert!(told.contains("docker-seccomp.json"));
    let remedy = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/docker-seccomp.json");
    assert_eq!(slow_io(&[CONFINED, remedy]), None);
}
