//! Nodes that know only a name, and a real name server.
//!
//! `DISCOVERY_ORDERS` sets how many orders of starts are tried (4 unless told).

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite_tests::names::{DOMAIN, NameServer};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::{certificates, process};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const LIMIT: Duration = Duration::from_secs(60);
const BY_ADDRESSES: &str = "dns:db:9001";
const BY_SERVICES: &str = "dns-srv:_db._tcp.test";

struct Scene {
    nodes: Nodes,
    names: NameServer,
    directory: TempDir,
}

impl Scene {
    /// So many nodes, none of which runs or has a name.
    fn new(count: usize, source: &str) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let names = NameServer::new(PROGRAM, directory.path());
        let arguments = ["--expect", "3", "--discover", source];
        let mut scene = Self {
            nodes: Nodes::none(names.program(), directory.path(), &arguments),
            names,
            directory,
        };
        for number in 0..count {
            scene.nodes.add(str::to_owned);
            scene.place(number, number);
        }
        scene
    }

    /// A node is at a host from its next start on.
    fn place(&mut self, number: usize, host: usize) {
        let node = &mut self.nodes.nodes[number];
        node.listen = format!("{}:9001", self.names.host(host));
        node.address.clone_from(&node.listen);
    }

    /// Both names lead to these hosts. The SRV records are too many for a datagram.
    fn list(&mut self, hosts: &[usize]) {
        let mut records = Vec::new();
        for host in hosts {
            let address = self.names.host(*host);
            records.push(format!("--host-record=db.{DOMAIN},{address}"));
            for alias in 0..4 {
                let name = format!("{host}-{alias}-{}.{DOMAIN}", "long".repeat(10));
                records.push(format!("--host-record={name},{address}"));
                records.push(format!("--srv-host=_db._tcp.{DOMAIN},{name},9001"));
            }
        }
        self.names.serve(&records);
    }

    fn cluster_of(&self, number: usize) -> Option<String> {
        let identity = std::fs::read_to_string(self.nodes.nodes[number].data.join("identity"));
        let identity: serde_json::Value =
            serde_json::from_str(identity.ok()?.lines().next()?).ok()?;
        identity["cluster"].as_str().map(Into::into)
    }

    fn assert_one_cluster(&self) {
        let cluster = |number| {
            let cluster = || {
                self.cluster_of(number)
                    .ok_or(format!("node {number} has none"))
            };
            wait_until("a cluster", cluster)
        };
        let clusters: Vec<_> = (0..self.nodes.nodes.len()).map(cluster).collect();
        assert!(clusters.iter().all(|at| *at == clusters[0]), "{clusters:?}");
    }

    fn wait_for_words(&self, number: usize, words: &str) {
        wait_until(words, || {
            let said = self.nodes.words(number);
            said.contains(words).then_some(()).ok_or(said)
        });
    }

    fn shell(&self, address: &str, options: &[String], sql: &str) -> String {
        let mut shell = Command::new(self.names.program());
        process::run(
            shell.args(["shell", address, sql]).args(options),
            b"",
            LIMIT,
        )
        .succeeded()
    }
}

#[test]
fn three_become_one_cluster_in_any_order_of_starts_and_names() {
    for order in 0..process::size("DISCOVERY_ORDERS", 4) {
        let mut scene = Scene::new(3, [BY_ADDRESSES, BY_SERVICES][order % 2]);
        let mut random = fastrand::Rng::with_seed(order as u64);
        let mut events: Vec<_> = (0..3).flat_map(|at| [(at, true), (at, false)]).collect();
        random.shuffle(&mut events);
        let mut listed = Vec::new();
        for (number, starts) in events {
            if starts {
                scene.nodes.restart(number);
            } else {
                listed.push(number);
                scene.list(&listed);
            }
            std::thread::sleep(Duration::from_millis(random.u64(..300)));
        }
        // At any step of it.
        let killed = random.usize(..3);
        scene.nodes.kill(killed);
        scene.nodes.restart(killed);
        scene.assert_one_cluster();
        assert_eq!(scene.nodes.roles(), [3, 0, 0], "order {order}");
    }
}

#[test]
fn more_than_expected_wait_for_all_and_find_each_other_again() {
    let mut scene = Scene::new(4, BY_ADDRESSES);
    scene.list(&[0, 1, 2, 3]);
    (0..3).for_each(|number| scene.nodes.restart(number));
    let silent = format!("{} (no answer", scene.nodes.nodes[3].address);
    (0..3).for_each(|number| scene.wait_for_words(number, &silent));
    assert!((0..3).all(|number| scene.cluster_of(number).is_none()));
    scene.nodes.restart(3);
    scene.assert_one_cluster();
    scene.nodes.wait_for_roles([3, 1, 0]);
    scene.shell("db:9001", &[], "CREATE TABLE t AS SELECT 6 * 7");

    // One that has lost its disk takes its place as a new member.
    scene.nodes.kill(0);
    std::fs::remove_dir_all(&scene.nodes.nodes[0].data).unwrap();
    scene.nodes.restart(0);
    scene.assert_one_cluster();
    scene.nodes.wait_for_roles([3, 1, 0]);

    for number in 0..4 {
        scene.nodes.kill(number);
        scene.place(number, 10 + number);
    }
    scene.list(&[10, 11, 12, 13]);
    (0..4).for_each(|number| scene.nodes.restart(number));
    drop(scene.nodes.leader());
    assert!(
        scene
            .shell("db:9001", &[], "SELECT * FROM t")
            .contains("42")
    );
}

#[test]
fn an_unused_node_that_has_run_alone_joins_the_cluster_under_the_name() {
    let mut scene = Scene::new(4, BY_ADDRESSES);
    scene.nodes.set_arguments(&[]);
    scene.nodes.restart(3);
    scene.wait_for_words(3, "leads");
    scene.nodes.stop(3);
    (scene.nodes).set_arguments(&["--expect", "3", "--discover", BY_ADDRESSES]);
    scene.list(&[0, 1, 2]);
    (0..4).for_each(|number| scene.nodes.restart(number));
    scene.wait_for_words(3, "joined the cluster");
    scene.assert_one_cluster();
}

/// With the names that Kubernetes gives, and with TLS.
#[test]
fn the_pods_of_the_manifest_become_a_cluster() {
    let mut scene = Scene::new(4, BY_ADDRESSES);
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/packages/kubernetes.yaml");
    let manifest = std::fs::read_to_string(manifest).unwrap();
    let lines = manifest
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- "));
    let options: Vec<_> = lines.filter(|line| line.starts_with("--")).collect();
    let address = options[0].strip_prefix("--advertise-address=").unwrap();
    let keys = scene.directory.path().join("keys");
    let script = manifest
        .lines()
        .find(|line| line.contains("exec ringlite serve"))
        .unwrap();
    let founders = &script.replace("exec ringlite serve", "echo");
    let mut records = Vec::new();
    for number in 0..4 {
        let address = address.replace("$(NAME)", &format!("ringlite-{number}"));
        let (pod, host) = (address.split(':').next().unwrap(), scene.names.host(number));
        records.push(format!(
            "--host-record={pod}.{DOMAIN},ringlite.{DOMAIN},{host}"
        ));
        certificates::make(PROGRAM, &keys, &["--host", &format!("{pod},ringlite")]);
        let tls = certificates::options(&keys, pod);
        let tls = tls.iter().map(String::as_str);
        let mut arguments: Vec<_> = tls.chain(options[1..].iter().copied()).collect();
        let mut expect = Command::new("sh");
        expect
            .args(["-c", founders])
            .env("NAME", format!("ringlite-{number}"));
        let expect = String::from_utf8(expect.output().unwrap().stdout).unwrap();
        assert_eq!(expect.trim().is_empty(), number >= 3);
        arguments.extend(expect.split_whitespace());
        scene.nodes.set_arguments(&arguments);
        scene.nodes.nodes[number].address = address;
        scene.nodes.restart(number);
    }
    scene.wait_for_words(0, "dns:ringlite:9001 resolves to nothing");
    scene.names.serve(&records);
    scene.assert_one_cluster();
    let trusting = &certificates::options(&keys, "ringlite-0.ringlite");
    let sql = "CREATE TABLE t AS SELECT 6 * 7; SELECT * FROM t";
    assert!(scene.shell("ringlite:9001", trusting, sql).contains("42"));
}

#[test]
fn who_has_other_shards_is_told_and_may_change_them() {
    let mut scene = Scene::new(3, BY_ADDRESSES);
    scene.list(&[0, 1, 2]);
    let start = |scene: &mut Scene, number, shards| {
        let arguments = [
            "--expect",
            "3",
            "--discover",
            BY_ADDRESSES,
            "--shards",
            shards,
        ];
        scene.nodes.set_arguments(&arguments);
        scene.nodes.kill(number);
        scene.nodes.restart(number);
    };
    for (number, shards) in ["2", "2", "3"].into_iter().enumerate() {
        start(&mut scene, number, shards);
    }
    scene.wait_for_words(2, "the same --expect and --shards");
    start(&mut scene, 2, "2");
    scene.assert_one_cluster();
    assert_eq!(scene.nodes.roles(), [3, 0, 0]);
}

#[test]
fn nodes_that_listen_on_ipv4_find_each_other_under_a_dual_stack_name() {
    let mut scene = Scene::new(3, BY_ADDRESSES);
    let hosts = (0..3).map(|host| scene.names.host(host));
    let hosts = hosts.chain(["::1".to_owned()]);
    let records = hosts.map(|host| format!("--host-record=db.{DOMAIN},{host}"));
    let records: Vec<_> = records.collect();
    scene.names.serve(&records);
    for number in 0..3 {
        scene.nodes.restart(number);
    }
    scene.assert_one_cluster();
}
