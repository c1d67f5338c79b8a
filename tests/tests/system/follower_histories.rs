//! Reads at every node stay linearizable under kills, pauses, partitions and role changes.
//!
//! One writer raises a number. A read must return at least the highest number that was acknowledged
//! or read before it began. `ROUNDS` sets how often each fault happens.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use ringlite::{Client, ClientError, ClientOptions, Value};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_protocol::Role;
use ringlite_tests::netns::Network;
use ringlite_tests::nodes::wait_until;
use ringlite_tests::{process, scene};
use rustix::process::Signal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "main.db";
const NODES: usize = 4;
const BRIEFLY: ClientOptions = ClientOptions {
    find_leader_timeout: Duration::from_secs(1),
    connect_timeout: Duration::from_millis(200),
    request_timeout: Duration::from_millis(500),
};

#[derive(Default)]
struct History {
    /// The highest number that was acknowledged or read.
    known: AtomicI64,
    sent: AtomicI64,
    /// By node: reads that it has answered, and those from its own copy.
    reads: [AtomicU64; NODES],
    own_reads: AtomicU64,
    has_ended: AtomicBool,
}

/// Ends the threads also after a failure.
struct EndOnDrop<'a>(&'a History);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, SeqCst);
    }
}

impl History {
    fn write(&self, addresses: &[String]) {
        let session = || -> Result<(), ClientError> {
            let mut client = Client::connect(addresses, BRIEFLY)?;
            client.open(DATABASE)?;
            while !self.has_ended.load(SeqCst) {
                let number = self.sent.fetch_add(1, SeqCst) + 1;
                let raise = "UPDATE t SET b = max(b, ?)";
                client.execute(raise, &[Value::Integer(number)])?;
                self.known.fetch_max(number, SeqCst);
            }
            Ok(())
        };
        while !self.has_ended.load(SeqCst) {
            drop(session());
        }
    }

    fn read(&self, id: usize, address: &str) {
        let _end = EndOnDrop(self);
        while !self.has_ended.load(SeqCst) {
            let known = self.known.load(SeqCst);
            let Some((number, is_own)) = query(address) else {
                thread::sleep(Duration::from_millis(10));
                continue;
            };
            let allowed = known..=self.sent.load(SeqCst);
            assert!(
                allowed.contains(&number),
                "node {id}: {number}, not {allowed:?}"
            );
            self.known.fetch_max(number, SeqCst);
            self.reads[id - 1].fetch_add(1, SeqCst);
            self.own_reads.fetch_add(is_own.into(), SeqCst);
        }
    }

    /// Waits for further writes, and for further reads at all nodes but one.
    fn wait_for_progress(&self, except: Option<usize>) {
        let counts = || {
            let reads = (1..).zip(&self.reads).filter(|(id, _)| Some(*id) != except);
            let reads = reads.map(|(_, reads)| reads.load(SeqCst));
            Vec::from_iter(reads.chain([self.known.load(SeqCst) as u64]))
        };
        let before = counts();
        wait_until("progress", || {
            assert!(!self.has_ended.load(SeqCst), "a read has failed");
            let now = counts();
            let has_grown = now.iter().zip(&before).all(|(now, old)| *now > old + 20);
            has_grown
                .then_some(())
                .ok_or(format!("{before:?} to {now:?}"))
        });
    }
}

/// The number, and whether the node has read its own copy. `None` after any failure.
fn query(address: &str) -> Option<(i64, bool)> {
    let mut stream = TcpStream::connect(address).ok()?;
    let request = "GET /db/query?q=SELECT+b+FROM+t&timeout=1s HTTP/1.0\r\n\r\n";
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let body: serde_json::Value = serde_json::from_str(body).ok()?;
    let number = body["results"][0]["values"][0][0].as_i64()?;
    Some((number, head.contains(address)))
}

fn disturb(network: &Network, cluster: &mut LocalCluster, history: &History, hits_leader: bool) {
    let victim = |cluster: &mut LocalCluster| match scene::leader_of(cluster) {
        leader if hits_leader => leader,
        leader => leader % NODES + 1,
    };
    let id = victim(cluster);
    network.cut_off(id);
    history.wait_for_progress(Some(id));
    network.reconnect(id);
    history.wait_for_progress(None);

    let id = victim(cluster);
    process::signal(cluster.process_of(id).unwrap(), Signal::STOP);
    history.wait_for_progress(Some(id));
    process::signal(cluster.process_of(id).unwrap(), Signal::CONT);
    history.wait_for_progress(None);

    let id = victim(cluster);
    cluster.kill(id);
    history.wait_for_progress(Some(id));
    cluster.start_node(id).unwrap();
    history.wait_for_progress(None);

    let id = victim(cluster) as u64;
    for role in [Some(Role::Standby), Some(Role::Spare), None] {
        wait_until("the role is assigned", || {
            let assigned = scene::connect(cluster).assign_role(id, role);
            assigned.map_err(|error| error.to_string())
        });
        history.wait_for_progress(None);
    }
}

#[test]
fn reads_at_all_nodes_are_linearizable_under_faults() {
    let network = &Network::new(NODES);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut launch = Launch::program(PROGRAM).with_arguments(["--election-timeout", "500ms"]);
    launch.addresses = (1..=NODES).map(|host| network.address(host)).collect();
    launch.wrappers = (1..=NODES).map(|host| network.wrapper(host)).collect();
    let history = &History::default();
    network.on(0, || {
        let cluster = scene::launch_nodes(directory.path(), NODES, launch);
        let addresses = &cluster.addresses();
        let create = "CREATE TABLE IF NOT EXISTS t AS SELECT 0 AS b";
        scene::persist(addresses, DATABASE, |client| client.execute(create, &[]));
        thread::scope(|scope| {
            scope.spawn(|| history.write(addresses));
            // Readers are on their node's host, so that they reach it while it is cut off.
            for (id, address) in (1..).zip(addresses).chain((1..).zip(addresses)) {
                scope.spawn(move || network.on(id, || history.read(id, address)));
            }
            // Dropped first: a paused node would keep its readers waiting.
            let (_end, mut cluster) = (EndOnDrop(history), cluster);
            for round in 0..2 * process::size("ROUNDS", 1) {
                disturb(network, &mut cluster, history, round % 2 == 0);
            }
        });
    });
    let reads: u64 = history.reads.iter().map(|at| at.load(SeqCst)).sum();
    let own = history.own_reads.load(SeqCst);
    println!("{reads} reads, {own} of them from the node's own copy");
    assert!(own > reads / 2, "only {own} of {reads} were not forwarded");
}
