//! Clusters on links of 1 and 10 Mbit/s, in network namespaces.
//!
//! `SLOW_LINK_SECONDS` sets how long each transfer takes (3 by default).

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use ringlite::{Client, ClientOptions, ReadLevel};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_protocol::Role;
use ringlite_tests::netns::Network;
use ringlite_tests::nodes::wait_until;
use ringlite_tests::{process, scene};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "written";
const LEADER: usize = 1;
const STANDBY: usize = 4;

/// Three voters, and perhaps a standby. Node 1 leads.
struct Cluster {
    nodes: LocalCluster,
    network: Network,
    term: u64,
    _directory: tempfile::TempDir,
}

impl Cluster {
    fn start(count: usize) -> Self {
        let network = Network::new(count);
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        // Twice the default, so that a busy machine does not change the leader.
        let mut launch = Launch::program(PROGRAM).with_arguments(["--election-timeout", "500ms"]);
        launch.addresses = (1..=count).map(|host| network.address(host)).collect();
        launch.wrappers = (1..=count).map(|host| network.wrapper(host)).collect();
        let nodes = LocalCluster::start(directory.path(), count, launch).unwrap();
        let mut cluster = Self {
            nodes,
            network,
            term: 0,
            _directory: directory,
        };
        cluster.prepare(count);
        cluster.term = cluster.status(LEADER, "term");
        cluster
    }

    fn prepare(&mut self, count: usize) {
        self.network.on(0, || {
            scene::persist(&self.nodes.addresses(), DATABASE, |client| {
                client.execute("CREATE TABLE IF NOT EXISTS t (b)", &[])
            });
            for id in 1..=count {
                let role = if id == STANDBY {
                    Role::Standby
                } else {
                    Role::Voter
                };
                scene::persist(&self.nodes.addresses(), DATABASE, |client| {
                    client.assign_role(id as u64, role)
                });
            }
            scene::make_leader(&mut self.nodes, LEADER);
        });
    }

    /// A client on the node's own host, whose traffic is not limited.
    fn connect(&self, host: usize) -> Client {
        let options = ClientOptions {
            request_timeout: Duration::from_secs(60 * seconds()),
            ..ClientOptions::default()
        };
        let address = self.network.address(host);
        let connect = || Client::connect_to_with(&address, options).unwrap();
        self.network.on(host, connect)
    }

    fn open(&self, database: &str) -> Client {
        let mut client = self.connect(LEADER);
        client.open(database).unwrap();
        client
    }

    fn status(&self, host: usize, field: &str) -> u64 {
        let status = self.connect(host).status().unwrap();
        status[field].as_u64().unwrap()
    }

    /// Commits rows of `value`. Returns how many bytes nodes 2 to `N + 1` receive meanwhile.
    fn commit<const N: usize>(&self, rows: u64, value: &str) -> [u64; N] {
        let before: [u64; N] = std::array::from_fn(|at| self.network.received_bytes(at + 2));
        let sql = format!(
            "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < {rows}) \
             INSERT INTO t SELECT {value} FROM n"
        );
        self.open(DATABASE).execute(&sql, &[]).unwrap();
        std::array::from_fn(|at| self.network.received_bytes(at + 2) - before[at])
    }

    /// Lets TCP adapt to a new limit. Until then it sends seconds of data ahead of any heartbeat.
    fn warm_up(&mut self) {
        self.commit::<0>(64, RANDOM_KILOBYTE);
        self.assert_identical_without_election();
    }

    fn assert_identical_without_election(&mut self) {
        let nodes = &mut self.nodes;
        self.network
            .on(0, || scene::assert_identical(nodes, DATABASE));
        assert_eq!(self.status(LEADER, "term"), self.term);
    }
}

const RANDOM_KILOBYTE: &str = "randomblob(1000)";

fn seconds() -> u64 {
    process::size("SLOW_LINK_SECONDS", 3) as u64
}

/// How many kilobytes an uplink of `mbit` Mbit/s carries to each of two followers in a transfer.
fn kilobytes(mbit: u32) -> u64 {
    seconds() * u64::from(mbit) * 1_000 / 8 / 2
}

fn saturate(mbit: u32) {
    let mut cluster = Cluster::start(3);
    let mut reader = cluster.open("read");
    (1..=3).for_each(|host| cluster.network.limit_uplink(host, mbit));
    cluster.warm_up();
    // Twice the usual size, so that one slow read leaves time for the others.
    let size = 2 * kilobytes(mbit);
    thread::scope(|scope| {
        let before = cluster.network.received_bytes(2);
        let writer = scope.spawn(|| cluster.commit::<0>(size, RANDOM_KILOBYTE));
        // Each read needs a round of heartbeats, which has to overtake the transaction.
        let mut reads = 0;
        while !writer.is_finished() {
            assert_eq!(scene::integer(&mut reader, "SELECT 1"), 1);
            let received = (cluster.network.received_bytes(2) - before) / 1_000;
            reads += u32::from((size / 4..size).contains(&received));
        }
        assert!(reads >= 3, "{reads} reads during the transaction");
    });
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for _ in 0..4 {
                    cluster.commit::<0>(kilobytes(mbit) / 32, RANDOM_KILOBYTE);
                }
            });
        }
    });
    cluster.assert_identical_without_election();
}

#[test]
fn heartbeats_overtake_transactions_at_10_mbit() {
    saturate(10);
}

#[test]
fn heartbeats_overtake_transactions_at_1_mbit() {
    saturate(1);
}

#[test]
fn pages_are_compressed_on_a_slow_link() {
    let mut cluster = Cluster::start(3);
    cluster.network.limit_uplink(LEADER, 10);
    let received: [u64; 2] = cluster.commit(3_000, "replace(hex(zeroblob(50)), '0', 'some text ')");
    assert!(
        received.iter().all(|&bytes| bytes < 1_000_000),
        "{received:?}"
    );
    cluster.assert_identical_without_election();
}

impl Cluster {
    fn expanded_deltas(&self) -> f64 {
        let url = format!("http://{}/metrics", self.network.address(2));
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", &url]);
        let page = self.network.on(2, || curl.output()).unwrap().stdout;
        let page = String::from_utf8(page).unwrap();
        let mut lines = page.lines();
        let line = lines.find(|line| line.starts_with("ringlite_deltas_expanded_total"));
        line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
    }

    /// Sends bulk data, which lets the leader probe its links, until node 2 gets the next indexed
    /// inserts all as deltas, or none.
    fn wait_for_deltas(&mut self, are_wanted: bool) {
        wait_until("a verdict on the link", || {
            self.commit::<0>(200, RANDOM_KILOBYTE);
            self.assert_identical_without_election();
            let before = self.expanded_deltas();
            for _ in 0..10 {
                self.commit::<0>(1, "random()");
            }
            self.assert_identical_without_election();
            let deltas = self.expanded_deltas() - before;
            let is_reached = if are_wanted {
                deltas >= 9.0
            } else {
                deltas == 0.0
            };
            is_reached.then_some(()).ok_or(format!("{deltas} deltas"))
        });
    }
}

#[test]
fn patches_travel_as_deltas_unless_the_link_proves_fast() {
    let mut cluster = Cluster::start(3);
    (cluster
        .open(DATABASE)
        .execute("CREATE INDEX i ON t (b)", &[]))
    .unwrap();
    cluster.wait_for_deltas(false);
    cluster.network.limit_uplink(LEADER, 20);
    cluster.wait_for_deltas(true);
}

#[test]
fn a_standby_catches_up_while_commits_continue() {
    let mut cluster = Cluster::start(4);
    cluster.nodes.kill(STANDBY);
    cluster.commit::<0>(kilobytes(10), RANDOM_KILOBYTE);
    cluster.network.limit_uplink(LEADER, 10);
    let before = cluster.network.received_bytes(STANDBY);
    cluster.nodes.start_node(STANDBY).unwrap();
    let deadline = Instant::now() + Duration::from_secs(15 * seconds());
    while cluster.network.received_bytes(STANDBY) - before < kilobytes(10) * 1_000 {
        cluster.commit::<0>(1, "1");
        assert!(Instant::now() < deadline, "the standby does not catch up");
        thread::sleep(Duration::from_millis(20));
    }
    cluster.assert_identical_without_election();
}

#[test]
fn a_standby_leaves_the_uplink_to_the_quorum() {
    let mut cluster = Cluster::start(4);
    cluster.network.limit_uplink(LEADER, 10);
    let [second, third, standby] = cluster.commit(kilobytes(10), RANDOM_KILOBYTE);
    assert!(
        standby < second.max(third) / 3,
        "{second} {third} {standby}"
    );
    cluster.assert_identical_without_election();
}

#[test]
fn a_slow_standby_holds_no_commit_back_and_knows_that_it_is_stale() {
    let mut cluster = Cluster::start(4);
    cluster.network.limit_downlink(STANDBY, 1);
    cluster.warm_up();
    let rows = 3 * kilobytes(1);
    let [.., received]: [u64; 3] = cluster.commit(rows, RANDOM_KILOBYTE);
    let committed = Instant::now();
    assert!(received < rows * 1_000, "{received}");
    let level = ReadLevel::Local {
        index_min: 0,
        staleness_max: Some(Duration::from_secs(1)),
    };
    let mut standby = cluster.connect(STANDBY);
    loop {
        let age = committed.elapsed();
        assert!(
            age.as_secs() < 60 * seconds(),
            "the standby does not catch up"
        );
        match standby.query_at(level, DATABASE, "SELECT 1 FROM t LIMIT 1 OFFSET 64") {
            Ok(read) if !read.rows.is_empty() => break,
            // The bound does not cover the time in the network.
            Ok(_) => assert!(age.as_secs() < 3, "stale data after {age:?}"),
            Err(_) => {}
        }
        thread::sleep(Duration::from_millis(20));
    }
    cluster.assert_identical_without_election();
}
