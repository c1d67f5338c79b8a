//! A cluster whose nodes are processes and whose clients come over the network. Every benchmark
//! starts its servers through this.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringlite::ClientOptions;
use ringlite_types::statistics::StageTimes;
use rustix::process::Signal;
use smol::Timer;

use crate::error::{LoadError, MeasureError};
use crate::load::{self, Client, Load};
use crate::network::Network;
use crate::operation::Operation;
use crate::outcome::Outcome;
use crate::process::Process;
use crate::systems::{Server, System};
use crate::workload::Workload;

/// The ports of each node on a private network.
const CLIENT_PORT: u16 = 4001;
const PEER_PORT: u16 = 4002;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A client that can inspect individual nodes.
pub(crate) trait Replicated: Client {
    /// Writes a marker. A node that has applied it has applied all earlier commits.
    fn write_marker(number: i64) -> Operation;

    /// Whether the node at `address` has applied the marker.
    async fn has_marker(address: SocketAddr, number: i64) -> Result<bool, LoadError>;

    /// The Raft term of the node at `address`.
    async fn term(address: SocketAddr) -> Result<u64, LoadError>;
}

/// The nodes, which end when it is dropped.
pub(crate) struct Remote<C> {
    nodes: Vec<Process>,
    /// `None` on loopback.
    network: Option<Network>,
    program: PathBuf,
    directory: PathBuf,
    arguments: Vec<Vec<String>>,
    addresses: Vec<SocketAddr>,
    /// The number of the latest marker.
    marker: i64,
    /// A PRAGMA for the connection that fills the tables.
    pub(super) fill_setting: Option<&'static str>,
    client: PhantomData<C>,
}

impl<C: Client> Remote<C> {
    /// Starts `count` nodes with their data and logs in `directory`, and waits until one leads.
    pub(crate) fn start(
        server: &Server,
        directory: &Path,
        count: usize,
        network: Option<Network>,
    ) -> Result<Self, MeasureError> {
        let private = |port| (1..=count).map(move |id| format!("{}:{port}", Network::address(id)));
        let addresses = match network {
            Some(_) => vec![private(CLIENT_PORT).collect(), private(PEER_PORT).collect()],
            None => free_addresses(2, count)?,
        };
        let (clients, peers) = (&addresses[0], &addresses[1]);
        let mut remote = Self {
            nodes: Vec::new(),
            network,
            program: server.program().to_owned(),
            directory: directory.to_owned(),
            arguments: (1..=count)
                .map(|id| server.arguments(directory, clients, peers, id))
                .collect(),
            addresses: clients.iter().flat_map(|address| address.parse()).collect(),
            marker: 0,
            fill_setting: None,
            client: PhantomData,
        };
        for index in 0..count {
            remote.nodes.push(remote.start_node(index)?);
        }
        remote.leader()?;
        Ok(remote)
    }

    /// Replaces the process of a node that has ended.
    pub(crate) fn restart(&mut self, index: usize) -> Result<(), MeasureError> {
        self.nodes[index] = self.start_node(index)?;
        Ok(())
    }

    fn start_node(&self, index: usize) -> Result<Process, MeasureError> {
        let (id, arguments) = (index + 1, &self.arguments[index]);
        let log = self.directory.join(format!("node-{id}.log"));
        let start = || {
            Process::start(&self.program, arguments, &log, false).map_err(MeasureError::Processes)
        };
        match &self.network {
            Some(network) => network.at_node(id, start),
            None => start(),
        }
    }

    /// Limits the links of a cluster on a private network, and makes this thread reach it.
    pub(crate) fn limit_links(&mut self, mbit: u32) -> Result<(), MeasureError> {
        (self.network.as_mut()).map_or(Ok(()), |network| network.limit(mbit))
    }

    /// Waits for a leader, and returns its process.
    pub(crate) fn leader(&mut self) -> Result<&mut Process, MeasureError> {
        let index = self.leader_index()?;
        Ok(&mut self.nodes[index])
    }

    /// Waits for a leader, and returns its position among the nodes.
    pub(crate) fn leader_index(&mut self) -> Result<usize, MeasureError> {
        let found = load::wait_for_leader::<C>(&self.addresses);
        let leader = found.map_err(|error| self.blamed(error))?;
        let position = self.addresses().position(|address| address == leader);
        let unknown = || LoadError::Answer(format!("the leader {leader} is not one of the nodes"));
        Ok(position.ok_or_else(unknown)?)
    }

    /// The nodes' processes, in the order of their addresses.
    pub(crate) fn nodes(&mut self) -> &mut [Process] {
        &mut self.nodes
    }

    /// Executes operations in order, with retries.
    pub(crate) fn execute(&mut self, operations: Vec<Operation>) -> Result<(), MeasureError> {
        load::prepare::<C>(&self.addresses, operations).map_err(|error| self.blamed(error))
    }

    /// Where its nodes are.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.addresses.iter().copied()
    }

    /// The death of a node explains any other error.
    pub(crate) fn blamed(&mut self, error: MeasureError) -> MeasureError {
        let died = (1..).zip(&mut self.nodes).find_map(|(id, node)| {
            let words = node.last_words_if_ended()?;
            Some(MeasureError::Died { id, words })
        });
        died.unwrap_or(error)
    }
}

impl<C: Replicated> Remote<C> {
    /// Waits until every node has applied all commits.
    pub(crate) fn wait_for_followers(&mut self) -> Result<(), MeasureError> {
        self.marker += 1;
        self.execute(vec![C::write_marker(self.marker)])?;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        for address in self.addresses.clone() {
            loop {
                let timeout = async {
                    Timer::at(deadline).await;
                    Ok(false)
                };
                let found = futures_lite::future::or(C::has_marker(address, self.marker), timeout);
                let words = match smol::block_on(found) {
                    Ok(true) => break,
                    Ok(false) => "it has not applied the latest commit".to_owned(),
                    // A node that is starting rejects requests.
                    Err(error) => error.to_string(),
                };
                let error = self.blamed(MeasureError::NotReady {
                    system: "a follower",
                    waited: CATCH_UP_TIMEOUT,
                    words,
                });
                if matches!(error, MeasureError::Died { .. }) || Instant::now() >= deadline {
                    return Err(error);
                }
                std::thread::sleep(CATCH_UP_POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

impl<C: Client> System for Remote<C> {
    fn prepare(&mut self, workloads: &[Workload], tables: usize) -> Result<(), MeasureError> {
        let setting = self.fill_setting.map(Operation::Define).into_iter();
        self.execute(
            setting
                .chain(Operation::other_tables(tables).chain(Operation::preparation(workloads)))
                .collect(),
        )
    }

    fn load(&mut self, load: Load, length: Duration) -> Result<Outcome, MeasureError> {
        load::run::<C>(&self.addresses, load, length).map_err(|error| self.blamed(error))
    }

    fn leader_process(&mut self) -> Result<Option<u32>, MeasureError> {
        Ok(Some(self.leader()?.id()))
    }

    fn leader_address(&mut self) -> Result<SocketAddr, MeasureError> {
        let index = self.leader_index()?;
        Ok(self.addresses[index])
    }

    fn fail_over(&mut self, signal: Signal) -> Result<Duration, MeasureError> {
        let Self {
            nodes, addresses, ..
        } = self;
        load::fail_over::<C>(addresses, |leader| {
            let mut all = nodes.iter_mut().zip(&*addresses);
            all.try_for_each(|(node, address)| {
                if *address == leader {
                    node.signal(signal)
                } else {
                    Ok(())
                }
            })
        })
    }

    fn stages(&self) -> Result<Vec<StageTimes>, MeasureError> {
        let addresses = Vec::from_iter(self.addresses().map(|address| address.to_string()));
        let mut leader = ringlite::Client::connect(&addresses, ClientOptions::default())?;
        Ok(leader.node_status()?.first.stages.unwrap_or_default())
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }
}

/// `count` times `per_node` addresses of the loopback interface that nobody uses.
pub(crate) fn free_addresses(
    count: usize,
    per_node: usize,
) -> Result<Vec<Vec<String>>, MeasureError> {
    let all = ringlite_node::local_cluster::free_addresses(count * per_node);
    let all = all.map_err(MeasureError::Processes)?;
    Ok(all.chunks(per_node).map(<[String]>::to_vec).collect())
}
