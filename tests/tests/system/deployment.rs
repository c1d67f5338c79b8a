//! What a node meets where it is deployed: unmounted disks, proxies, signals and other users.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use ringlite::{Client, Value};
use ringlite_tests::nodes::{Nodes, wait_until};
use rustix::process::Signal;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "main";

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn execute(nodes: &Nodes, sql: &str) {
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    client.execute(sql, &[]).unwrap();
}

fn wait_for_words(nodes: &Nodes, number: usize, wanted: &str) {
    wait_until(wanted, || {
        let words = nodes.words(number);
        words.contains(wanted).then_some(()).ok_or(words)
    });
}

#[test]
fn the_status_and_the_version_option_identify_the_build() {
    let directory = directory();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let build = nodes.leader().node_status().unwrap().build.unwrap();
    assert_eq!(build.version, env!("CARGO_PKG_VERSION"));
    let (commit, level) = (&build.commit, ringlite_raft::FormatLevel::NEWEST.0);
    let printed = std::process::Command::new(PROGRAM)
        .arg("--version")
        .output();
    assert_eq!(
        String::from_utf8(printed.unwrap().stdout).unwrap(),
        format!(
            "ringlite {} (commit {commit}, format level {level})\n",
            build.version
        )
    );
}

/// Three nodes with one row after a power loss, of which the first two have lost their disks.
fn with_two_disks_unmounted(directory: &TempDir) -> Nodes {
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    execute(&nodes, "CREATE TABLE t AS SELECT 1 AS a");
    wait_until("the homes of both others", || {
        let homes = std::fs::read_to_string(nodes.nodes[2].data.join("peer-homes"));
        let homes = homes.unwrap_or_default();
        homes.contains(',').then_some(()).ok_or(homes)
    });
    for number in 0..3 {
        nodes.kill(number);
    }
    for node in &nodes.nodes[..2] {
        std::fs::rename(&node.data, node.data.with_extension("disk")).unwrap();
    }
    nodes
}

/// Starts the first two nodes, which form a new cluster, and only then the third.
fn start_after_power_loss(nodes: &mut Nodes) {
    nodes.restart(0);
    nodes.join_as(1);
    nodes.wait_for_roles([1, 1, 0]);
    wait_for_words(nodes, 1, "joined the cluster");
    nodes.restart(2);
}

#[test]
fn a_new_cluster_on_the_unmounted_disks_of_an_old_one_gives_way() {
    let directory = directory();
    let mut nodes = with_two_disks_unmounted(&directory);
    start_after_power_loss(&mut nodes);
    for number in 0..2 {
        wait_for_words(&nodes, number, "the node stopped");
        assert!(nodes.words(number).contains("steps aside"));
        nodes.kill(number);
    }
    // A supervisor restarts them: they keep what they have written, and do not serve it.
    nodes.restart(0);
    nodes.join_as(1);
    for number in 0..2 {
        wait_for_words(&nodes, number, "set-aside-");
        nodes.kill(number);
        let data = &nodes.nodes[number].data;
        assert_private(data);
        std::fs::remove_dir_all(data).unwrap();
        std::fs::rename(data.with_extension("disk"), data).unwrap();
    }
    nodes.restart(0);
    nodes.restart(1);
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    let rows = client.query("SELECT a FROM t", &[]).unwrap().rows;
    assert_eq!(rows, [[Value::Integer(1)]]);
}

#[test]
fn a_new_cluster_at_reused_addresses_continues_unless_all_members_are_recognised() {
    let directory = directory();
    let mut nodes = with_two_disks_unmounted(&directory);
    nodes.nodes[1].data = directory.path().join("elsewhere");
    let old_words = nodes.words(2).len();
    start_after_power_loss(&mut nodes);
    wait_until("two refusals", || {
        let words = nodes.words(2).split_off(old_words);
        let are_refused = words.matches("listens at this address").count() >= 2;
        are_refused.then_some(()).ok_or(words)
    });
    nodes.kill(2);
    execute(&nodes, "CREATE TABLE other (a)");
    nodes.assert_identical(DATABASE);
    assert_eq!((nodes.stop(1), nodes.stop(0)), (Some(0), Some(0)));
}

#[test]
fn a_cluster_that_moves_to_a_reused_machine_continues() {
    let (old_directory, directory) = (directory(), directory());
    let mut old = Nodes::start(PROGRAM, old_directory.path(), &[]);
    old.join();
    let homes = old.nodes[0].data.join("peer-homes");
    wait_until("the member's home", || {
        let read = |path: &Path| {
            let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
            let json = text.lines().next().unwrap_or_default();
            serde_json::from_str::<serde_json::Value>(json).map_err(|error| error.to_string())
        };
        let (homes, identity) = (read(&homes)?, read(&old.nodes[1].data.join("identity"))?);
        let home = homes.get(identity["incarnation"].to_string());
        home.map(drop).ok_or_else(|| homes.to_string())
    });
    // The machine is retired and wiped, but the old cluster keeps calling it.
    old.kill(1);
    let retired = &old.nodes[1];
    std::fs::remove_dir_all(&retired.data).unwrap();

    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    execute(&nodes, "CREATE TABLE t (a)");
    nodes.add(|_| retired.address.clone());
    nodes.nodes[1].listen.clone_from(&retired.listen);
    nodes.nodes[1].data.clone_from(&retired.data);
    nodes.join_as(1);
    nodes.wait_for_roles([1, 1, 0]);
    wait_for_words(&old, 0, "listens at this address");
    nodes
        .cluster(&["assign", &retired.address, "voter"])
        .succeeded();
    nodes.cluster(&["remove", "1"]).succeeded();
    nodes.kill(0);
    // Nothing signals that a node has decided to stay, so it gets time to decide otherwise.
    thread::sleep(std::time::Duration::from_secs(1));
    execute(&nodes, "INSERT INTO t VALUES (1)");
    assert_eq!(nodes.stop(1), Some(0));
}

/// Forwards connections to `address`. When `generation` changes, the existing ones stay open and
/// discard their bytes.
fn proxy(address: &str, generation: &Arc<AtomicUsize>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = listener.local_addr().unwrap().to_string();
    let (address, generation) = (address.to_owned(), Arc::clone(generation));
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let Ok(node) = TcpStream::connect(&address) else {
                continue;
            };
            let back = (node.try_clone().unwrap(), caller.try_clone().unwrap());
            for (from, to) in [(caller, node), back] {
                let generation = Arc::clone(&generation);
                thread::spawn(move || forward(from, to, &generation));
            }
        }
    });
    own
}

fn forward(mut from: TcpStream, mut to: TcpStream, generation: &AtomicUsize) {
    let own = generation.load(Ordering::Relaxed);
    let is_alive = || generation.load(Ordering::Relaxed) == own;
    let mut buffer = [0; 4096];
    while let Ok(bytes @ 1..) = from.read(&mut buffer) {
        if is_alive() && to.write_all(&buffer[..bytes]).is_err() {
            break;
        }
    }
    if is_alive() {
        drop(to.shutdown(std::net::Shutdown::Both));
    }
}

#[test]
fn a_link_through_a_proxy_that_drops_bytes_is_redialled() {
    let directory = directory();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let generation = Arc::default();
    let standby = nodes.add(|listens| proxy(listens, &generation));
    nodes.join_as(standby);
    nodes.wait_for_roles([1, 1, 0]);
    execute(&nodes, "CREATE TABLE t (a)");
    nodes.assert_identical(DATABASE);
    generation.fetch_add(1, Ordering::Relaxed);
    execute(&nodes, "INSERT INTO t VALUES (1)");
    let written = nodes.leader().digest(DATABASE, 0).unwrap().applied;
    wait_until("the write at the standby", || {
        let node = Client::connect_to(&nodes.nodes[standby].listen);
        let status = node.and_then(|mut node| node.status()).unwrap();
        let has_it = status["applied_index"].as_u64() >= Some(written);
        has_it.then_some(()).ok_or_else(|| status.to_string())
    });
}

#[test]
fn sighup_does_not_stop_a_node_and_the_last_listen_counts() {
    let directory = directory();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    nodes.add(str::to_owned);
    let address = std::mem::replace(&mut nodes.nodes[0].listen, "127.0.0.1:0".into());
    nodes.set_arguments(&["--listen", &address]);
    nodes.restart(0);
    drop(nodes.leader());
    nodes.signal(0, Signal::HUP);
    wait_for_words(&nodes, 0, "SIGHUP");
    execute(&nodes, "CREATE TABLE t (a)");
    assert_eq!(nodes.stop(0), Some(0));
}

fn assert_private(directory: &Path) {
    let mode = directory.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700, "{}", directory.display());
    let paths = directory.read_dir().unwrap().map(|it| it.unwrap().path());
    for path in paths.filter(|path| path.is_dir()) {
        assert_private(&path);
    }
}

#[test]
fn the_directories_that_a_node_creates_are_private() {
    let directory = directory();
    let parent = directory.path().join("parent");
    let node = ringlite::Node::builder(parent.join("data")).shards(2);
    node.start().unwrap().stop().unwrap();
    assert_private(&parent);
}
