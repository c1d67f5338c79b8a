//! What a node meets where it is deployed: unmounted disks, proxies, signals and other users.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use ringlite::Client;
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
