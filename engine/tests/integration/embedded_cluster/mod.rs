//! Three nodes in this process, with the database `app` and its table `t(x)`.

use std::time::{Duration, Instant};

use ringlite::{Node, NodeBuilder, ReadLevel};
use ringlite_node::local_cluster::free_addresses;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(50);
/// Long, because many nodes share the cores.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// For tests that any unplanned election would fail.
pub(crate) const STABLE_ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Option<Node>>,
    _directory: TempDir,
}

impl Cluster {
    pub(crate) fn start() -> Self {
        Self::start_each(|_, builder| builder)
    }

    pub(crate) fn start_with(election: Duration) -> Self {
        Self::start_each(|_, builder| builder.timeouts(HEARTBEAT, election))
    }

    /// `configure` gets the id and the builder of each node.
    pub(crate) fn start_each(configure: impl Fn(u64, NodeBuilder) -> NodeBuilder) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let members: Vec<_> = (1..).zip(free_addresses(3).unwrap()).collect();
        let nodes = members
            .iter()
            .map(|(id, address)| {
                let builder = Node::builder(directory.path().join(id.to_string()))
                    .id(*id)
                    .listen(address)
                    .cluster(members.clone())
                    .timeouts(HEARTBEAT, ELECTION_TIMEOUT);
                Some(configure(*id, builder).start().unwrap())
            })
            .collect();
        let cluster = Self {
            nodes,
            _directory: directory,
        };
        let database = cluster.leader().database("app").unwrap();
        database.execute("CREATE TABLE t (x)", ()).unwrap();
        cluster.wait_for_the_database();
        cluster
    }

    /// Waits until every node has applied the creation of the database and of its table.
    pub(crate) fn wait_for_the_database(&self) {
        let deadline = Instant::now() + TIMEOUT;
        for node in self.nodes.iter().flatten() {
            let has_table = || {
                let database = node.database("app")?;
                database.query_with(ReadLevel::LOCAL, "SELECT x FROM t", ())
            };
            while let Err(error) = has_table() {
                assert!(Instant::now() < deadline, "{error}");
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }

    pub(crate) fn leader_place(&self) -> usize {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let leads = |node: &Option<Node>| {
                let status = node.as_ref().and_then(Node::status);
                status.is_some_and(|status| {
                    status.leader.is_some_and(|leader| leader.id == status.id)
                })
            };
            if let Some(place) = self.nodes.iter().position(leads) {
                return place;
            }
            assert!(Instant::now() < deadline, "no leader");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    pub(crate) fn leader(&self) -> &Node {
        self.nodes[self.leader_place()].as_ref().unwrap()
    }

    pub(crate) fn followers(&self) -> Vec<&Node> {
        let leader = self.leader_place();
        let others = self.nodes.iter().enumerate();
        others
            .filter(|(place, _)| *place != leader)
            .map(|(_, node)| node.as_ref().unwrap())
            .collect()
    }
}

/// Stops the nodes in the order of their ids. A leader that has not yet noticed the end of an
/// earlier node would transfer its leadership to that one, and wait for two election timeouts.
impl Drop for Cluster {
    fn drop(&mut self) {
        for node in std::mem::take(&mut self.nodes).into_iter().flatten() {
            // A test may have taken an earlier node, and keep it running.
            let deadline = Instant::now() + Duration::from_millis(500);
            while counts_on_an_earlier_node(&node) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }
}

/// Whether a node leads, and has acknowledgements of a node with a lower id. It forgets them when
/// their connection ends.
fn counts_on_an_earlier_node(node: &Node) -> bool {
    node.status().is_some_and(|status| {
        let members = status.members.iter();
        let mut earlier = members.filter(|it| it.member.id.0 < status.id.0);
        earlier.any(|it| it.matched.is_some_and(|index| index.0 > 0))
    })
}
