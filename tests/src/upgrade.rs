//! Upgrades of three real nodes under load, with the way back, and with what keeps an older version
//! out once the format level is raised.

mod forwarding;
mod whole_cluster;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ringlite::Client;
use ringlite_raft::FormatLevel;
use serde_json::Value;

use self::forwarding::Forwarding;
pub use self::whole_cluster::upgrade_whole_cluster;
use crate::guarding::guard;
use crate::nodes::{Nodes, wait_until};
use crate::oracle::{self, Oracle};
use crate::process::{self, Finished};

const WRITERS: i64 = 2;
const PAUSE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(60);

/// A version of Ringlite.
#[derive(Clone, Debug)]
pub struct Version {
    /// The program, which takes the arguments of `ringlite`.
    pub program: String,
    /// Arguments for `serve`.
    pub arguments: Vec<String>,
}

/// How a process ends that another version takes the place of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// By SIGTERM.
    Stopped,
    /// By SIGKILL.
    Killed,
}

impl End {
    fn apply(self, nodes: &mut Nodes, number: usize) {
        match self {
            Self::Stopped => assert_eq!(nodes.stop(number), Some(0)),
            Self::Killed => nodes.kill(number),
        }
    }
}

/// Three nodes on their way from one version to another.
struct Upgrade<'a> {
    older: &'a Version,
    newer: &'a Version,
    end: End,
    forwarding: Forwarding,
    nodes: Nodes,
    oracle: Oracle,
}

/// Upgrades three nodes below `directory` in this order, in which 0 is the one that leads at first,
/// and gives them TLS and users.
/// Returns the longest time without a commit at each change of a version: the first node goes back
/// once.
///
/// # Panics
/// If a row is lost, forwarding between the versions fails, the way back is closed before the last
/// upgrade, or a node with an older format level is let in after it.
pub fn upgrade(
    directory: &Path,
    [older, newer]: [&Version; 2],
    order: [usize; 3],
    end: End,
) -> Vec<Duration> {
    let nodes = three_voters(directory, older);
    let oracle = Oracle::new(&nodes.addresses());
    let leader = nodes.at(nodes.leader().address());
    let order = order.map(|place| (leader + place) % 3);
    let mut upgrade = Upgrade {
        older,
        newer,
        end,
        forwarding: Forwarding::start(&nodes, &directory.join("embedded"), &newer.arguments),
        nodes,
        oracle,
    };
    let older_level = upgrade.levels(leader).first().copied().unwrap_or(0);
    let mut pauses = Vec::new();
    for version in [newer, older, newer] {
        pauses.push(upgrade.change(order[0], version));
    }
    upgrade.forward_to_each(&order[..2]);
    pauses.push(upgrade.change(order[1], newer));
    for number in &order[..2] {
        assert_eq!(upgrade.levels(*number), [older_level], "{number}");
    }
    let kept = directory.join("kept");
    upgrade.keep_copy(order[2], &kept);
    pauses.push(upgrade.change(order[2], newer));
    upgrade.wait_until_raised();
    let is_raised = older_level < u64::from(FormatLevel::NEWEST.0);
    if !is_raised {
        // With the same format level, the way back stays open.
        for version in [older, newer] {
            pauses.push(upgrade.change(order[0], version));
        }
    }
    upgrade.forwarding.finish(&upgrade.nodes);
    if is_raised {
        upgrade.check_refused_directory(order[0]);
        upgrade.check_refused_newcomer(&directory.join("newcomer"));
        upgrade.check_refused_member(order[2], &kept);
    }
    check_rows(&upgrade.nodes, &upgrade.oracle);
    let Upgrade { nodes, oracle, .. } = &mut upgrade;
    guard(
        &newer.program,
        &directory.join("certificates"),
        nodes,
        oracle,
    );
    check_rows(&upgrade.nodes, &upgrade.oracle);
    pauses
}

impl Upgrade<'_> {
    /// Another version takes the place of a node's, under load; the longest time without a commit.
    fn change(&mut self, number: usize, version: &Version) -> Duration {
        let Self {
            nodes, oracle, end, ..
        } = self;
        let addresses = nodes.all_addresses();
        let load = oracle.progress();
        let (from, to) = oracle.write_while(&addresses, WRITERS, PAUSE, || {
            load.wait();
            let from = Instant::now();
            end.apply(nodes, number);
            start(nodes, number, version);
            load.wait();
            (from, Instant::now())
        });
        self.forwarding.wait();
        oracle.longest_pause(from, to)
    }

    /// Lets each of these nodes lead while the others forward to it, and then the former leader.
    fn forward_to_each(&self, numbers: &[usize]) {
        let former = self.nodes.at(self.nodes.leader().address());
        for number in numbers.iter().copied().chain([former]) {
            wait_until("a leadership transfer", || {
                let id = status(&self.nodes, number)?["id"].as_u64().expect("an id");
                let mut leader = self.nodes.leader();
                if self.nodes.at(leader.address()) == number {
                    Ok(())
                } else {
                    Err(format!("{:?}", leader.transfer_leadership(id)))
                }
            });
            self.forwarding.wait();
        }
    }

    /// Copies the directory of a node that has still the older version.
    fn keep_copy(&mut self, number: usize, kept: &Path) {
        self.nodes.stop(number);
        copy(&self.nodes.nodes[number].data, kept);
        start(&mut self.nodes, number, self.older);
    }

    fn wait_until_raised(&self) {
        let newest = [u64::from(FormatLevel::NEWEST.0)];
        wait_until("raised on all nodes", || {
            let levels = [0, 1, 2].map(|number| self.levels(number));
            let is_raised = levels.iter().all(|levels| *levels == newest);
            is_raised.then_some(()).ok_or_else(|| format!("{levels:?}"))
        });
    }

    /// The format levels that a node tells, each once; none of a version that does not know of any.
    fn levels(&self, number: usize) -> Vec<u64> {
        let status = status(&self.nodes, number).unwrap_or_default();
        let shards = status["shards"].as_array().into_iter().flatten();
        let all = [&status].into_iter().chain(shards);
        let mut levels: Vec<_> = all.filter_map(|of| of["format_level"].as_u64()).collect();
        levels.dedup();
        levels
    }

    /// The older version does not start where the log has reached the level, and changes nothing
    /// there.
    fn check_refused_directory(&mut self, number: usize) {
        self.nodes.stop(number);
        let data = self.nodes.nodes[number].data.clone();
        let before = self.logs_in(&data);
        let finished = self.serve_older(&data, &self.nodes.nodes[number].address, &[]);
        let refusal = finished.refusal();
        assert!(refusal.contains("version"), "{refusal}");
        assert_eq!(self.logs_in(&data), before);
        start(&mut self.nodes, number, self.newer);
    }

    /// From where to where the log of a node reaches that has stopped, for each shard.
    fn logs_in(&self, data: &Path) -> Vec<Value> {
        let mut command = Command::new(&self.newer.program);
        let found = process::run(command.arg("inspect").arg(data), b"", TIMEOUT).succeeded();
        let found: Value = serde_json::from_str(&found).expect("JSON");
        let shards = found.as_array().cloned().unwrap_or_else(|| vec![found]);
        let log = |shard: &Value| shard["log"]["good"].clone();
        let logs: Vec<_> = shards.iter().map(log).collect();
        assert!(logs.iter().all(Value::is_object), "{logs:?}");
        logs
    }

    /// The older version is given no place in the cluster.
    fn check_refused_newcomer(&self, data: &Path) {
        let address = ringlite_node::local_cluster::free_addresses(1).expect("there are ports");
        let seed = &self.nodes.nodes[0].address;
        let finished = self.serve_older(data, &address[0], &["--join", seed]);
        let refusal = finished.refusal();
        assert!(refusal.contains("with a newer version"), "{refusal}");
    }

    /// Runs the older version to its end.
    fn serve_older(&self, data: &Path, address: &str, more: &[&str]) -> Finished {
        let mut command = Command::new(&self.older.program);
        command.arg("serve").arg(data).args(["--listen", address]);
        command.args(&self.older.arguments).args(more);
        process::run(&mut command, b"", TIMEOUT)
    }

    /// A member went back just before the level was raised, so that its own log does not tell of
    /// it: `kept` is its directory as of then. The others have nothing to do with it, and all say
    /// what to do.
    fn check_refused_member(&mut self, number: usize, kept: &Path) {
        self.nodes.stop(number);
        let data = self.nodes.nodes[number].data.clone();
        let aside = data.with_extension("aside");
        std::fs::rename(&data, &aside).expect("a directory can be renamed");
        std::fs::rename(kept, &data).expect("a directory can be renamed");
        set_version(&mut self.nodes, self.older);
        self.nodes.restart(number);
        wait_for_advice(&self.nodes);
        self.nodes.kill(number);
        std::fs::remove_dir_all(&data).expect("a directory can be removed");
        std::fs::rename(&aside, &data).expect("a directory can be renamed");
        start(&mut self.nodes, number, self.newer);
    }
}

fn check_rows(nodes: &Nodes, oracle: &Oracle) {
    let mut client = nodes.leader();
    client.open(oracle::DATABASE).expect("it opens");
    oracle.check(&oracle::rows_of(&mut client).expect("rows"));
    nodes.assert_identical(oracle::DATABASE);
}

/// Waits until all three nodes have logged that the older one needs an upgrade.
fn wait_for_advice(nodes: &Nodes) {
    for at in 0..3 {
        wait_until("advice", || {
            let words = nodes.words(at);
            let is_advice = |it: &str| it.contains("refuses this node") && it.contains("(upgrade ");
            words.lines().any(is_advice).then_some(()).ok_or(words)
        });
    }
}

fn copy(from: &Path, to: &Path) {
    process::run(Command::new("cp").arg("-a").args([from, to]), b"", TIMEOUT).succeeded();
}

fn three_voters(directory: &Path, version: &Version) -> Nodes {
    let mut nodes = Nodes::start(&version.program, directory, &texts(&version.arguments));
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    nodes
}

fn texts(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}

fn set_version(nodes: &mut Nodes, version: &Version) {
    nodes.set_program(&version.program);
    nodes.set_arguments(&texts(&version.arguments));
}

/// Starts a node that does not run, and waits until it follows a leader and has what that has
/// committed.
fn start(nodes: &mut Nodes, number: usize, version: &Version) {
    set_version(nodes, version);
    nodes.restart(number);
    wait_until("back", || {
        let leader = nodes.leader().status().map_err(|error| error.to_string())?;
        let own = status(nodes, number)?;
        let index = |of: &Value, name: &str| of[name].as_u64().unwrap_or(0);
        let is_back = own["leader"].is_object()
            && index(&own, "applied_index") + 100 >= index(&leader, "commit_index");
        is_back.then_some(()).ok_or_else(|| own.to_string())
    });
}

fn status(nodes: &Nodes, number: usize) -> Result<Value, String> {
    let client = Client::connect_to(&nodes.nodes[number].address);
    let status = client.and_then(|mut client| client.status());
    status.map_err(|error| error.to_string())
}
