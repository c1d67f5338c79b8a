//! Three nodes of Ringlite or rqlite on a private network, with clients over HTTP.

use std::path::{Path, PathBuf};
use std::time::Duration;

use smol::Timer;
use tempfile::TempDir;

use crate::error::MeasureError;
use crate::links::network::{self, Network};
use crate::load::Load;
use crate::operation::{Operation, Parameter, Statement};
use crate::outcome::{Failure, Outcome};
use crate::process;
use crate::systems::remote::{Remote, start_node};
use crate::systems::rqlite::{self, Rqlite};
use crate::systems::{System as _, served};
use crate::usage::Usage;

const NODES: usize = 3;
const CLIENT_PORT: u16 = 4001;
const RQLITE_RAFT_PORT: u16 = 4002;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node that has applied the latest marker has applied all earlier commits.
const MARKER_TABLE: &str = "CREATE TABLE marker (id INTEGER PRIMARY KEY, number INTEGER)";
const WRITE_MARKER: &str = "INSERT OR REPLACE INTO marker VALUES (1, ?)";
const FIND_MARKER: &str = "SELECT id FROM marker WHERE number = ?";

/// A server binary.
#[derive(Clone, Debug)]
pub(crate) enum Server {
    /// A Ringlite binary, with additional options for `serve`.
    Ringlite(PathBuf, Vec<String>),
    /// An `rqlited` binary.
    Rqlite(PathBuf),
}

impl Server {
    /// rqlite, if it is installed.
    pub(crate) fn find_rqlite(peers: Option<&Path>) -> Option<Self> {
        process::find(rqlite::PROGRAM, peers).map(Self::Rqlite)
    }

    /// The path of the binary.
    pub(crate) fn program(&self) -> &Path {
        let (Self::Ringlite(program, _) | Self::Rqlite(program)) = self;
        program
    }

    /// The version that the binary reports. `None` if it does not run.
    pub(crate) fn version(&self) -> Option<String> {
        let option = match self {
            Self::Ringlite(..) => "--version",
            Self::Rqlite(_) => "-version",
        };
        process::first_line(self.program(), &[option])
    }

    /// Its configuration, for the report.
    pub(crate) fn settings(&self) -> String {
        match self {
            Self::Ringlite(_, options) if options.is_empty() => served::SETTINGS.to_owned(),
            Self::Ringlite(_, options) => options.join(" "),
            Self::Rqlite(_) => rqlite::SETTINGS.to_owned(),
        }
    }

    fn arguments(&self, directory: &Path, id: usize) -> Vec<String> {
        let clients = addresses(CLIENT_PORT);
        match self {
            Self::Ringlite(_, options) => {
                [served::arguments(directory, &clients, id), options.clone()].concat()
            }
            Self::Rqlite(_) => {
                rqlite::arguments(directory, &clients, &addresses(RQLITE_RAFT_PORT), id)
            }
        }
    }
}

fn addresses(port: u16) -> Vec<String> {
    let address = |id| format!("{}:{port}", Network::address(id));
    (1..=NODES).map(address).collect()
}

/// The result of a load. The byte counts are `None` if the leader changed or nothing committed.
pub(crate) struct Traffic {
    pub(crate) outcome: Outcome,
    /// Bytes that the leader sent, per commit and follower.
    pub(crate) network_bytes: Option<f64>,
    /// Bytes that the leader wrote per commit, if the load ended with a clean stop.
    pub(crate) disk_bytes: Option<f64>,
}

/// A running cluster. Dropping it removes its nodes, network and data, in this order.
pub(crate) struct LinkedCluster {
    remote: Remote<Rqlite>,
    network: Network,
    _directory: TempDir,
    marker: i64,
}

impl LinkedCluster {
    /// Starts the nodes, executes `preparation`, and waits until every node has applied it.
    pub(crate) fn start(
        server: &Server,
        directory: TempDir,
        preparation: &[Operation],
    ) -> Result<Self, MeasureError> {
        let network = Network::new(NODES)?;
        let nodes = (1..=NODES).map(|id| {
            let arguments = server.arguments(directory.path(), id);
            network.at_node(id, || {
                start_node(server.program(), directory.path(), id, &arguments)
            })
        });
        let nodes = nodes.collect::<Result<_, _>>()?;
        let mut cluster = Self {
            remote: Remote::of_nodes(nodes, &addresses(CLIENT_PORT))?,
            network,
            _directory: directory,
            marker: 0,
        };
        cluster
            .remote
            .execute([&[Operation::Define(MARKER_TABLE)], preparation].concat())?;
        cluster.wait_for_followers()?;
        Ok(cluster)
    }

    /// Applies a load over links of `mbit` Mbit/s. The byte counts cover the warm-up, and the time
    /// that followers need to catch up. With `clean_stop`, the cluster is unusable afterwards.
    pub(crate) fn measure(
        &mut self,
        mbit: u32,
        load: Load,
        length: Duration,
        clean_stop: bool,
    ) -> Result<Traffic, MeasureError> {
        self.network.limit(mbit)?;
        let leader = self.remote.leader()?.id();
        let sent = || network::sent_bytes(leader).map_err(MeasureError::Processes);
        let sent_before = sent()?;
        let usage_before = Usage::of(leader).map_err(MeasureError::Processes)?;
        let mut traffic = Traffic {
            outcome: self.remote.load(load, length)?,
            network_bytes: None,
            disk_bytes: None,
        };
        self.wait_for_followers()?;
        let commits = traffic.outcome.answered_in_all;
        let per_commit = |bytes: u64| (commits > 0).then(|| bytes as f64 / commits as f64);
        let current = self.remote.leader()?;
        if current.id() != leader {
            let failure = Failure {
                kind: "leader change".to_owned(),
                words: "the leader changed, so bytes were not counted".to_owned(),
            };
            traffic.outcome.fail(failure, 1);
            return Ok(traffic);
        }
        traffic.network_bytes = per_commit((sent()? - sent_before) / (NODES as u64 - 1));
        if clean_stop {
            let written = current.stop().map_err(MeasureError::Processes)?;
            traffic.disk_bytes = per_commit(written.saturating_sub(usage_before.written_bytes));
        }
        Ok(traffic)
    }

    fn wait_for_followers(&mut self) -> Result<(), MeasureError> {
        self.marker += 1;
        let [write, find] = [WRITE_MARKER, FIND_MARKER].map(|sql| Statement {
            sql,
            parameters: vec![Parameter::Integer(self.marker)],
        });
        self.remote.execute(vec![Operation::Execute(write)])?;
        let caught_up = async {
            for address in self.remote.addresses() {
                while !rqlite::has_local_row(address, &find).await? {
                    Timer::after(CATCH_UP_POLL_INTERVAL).await;
                }
            }
            Ok(())
        };
        let timeout = async {
            Timer::after(CATCH_UP_TIMEOUT).await;
            Err(MeasureError::NotReady {
                system: "a follower",
                waited: CATCH_UP_TIMEOUT,
                words: "it has not applied the latest commit".to_owned(),
            })
        };
        let result = smol::block_on(futures_lite::future::or(caught_up, timeout));
        result.map_err(|error| self.remote.blamed(error))
    }
}
