//! Where the nodes of a cluster run: their binary, directories and addresses.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::network::Network;
use crate::process::{Process, attached};

pub(crate) const NODES: usize = 3;

/// Nodes are numbered from 1.
pub(crate) struct Site<'a> {
    pub(super) program: PathBuf,
    pub(super) directory: &'a Path,
    /// `None` on loopback.
    pub(super) network: Option<&'a Network>,
    pub(super) clients: Vec<SocketAddr>,
    /// A second address of each node, for systems that need one.
    pub(super) peers: Vec<SocketAddr>,
}

impl<'a> Site<'a> {
    pub(crate) fn new(
        program: PathBuf,
        directory: &'a Path,
        network: Option<&'a Network>,
    ) -> Result<Self> {
        let addresses = |port| -> Result<Vec<SocketAddr>> {
            let addresses = match network {
                Some(_) => (1..=NODES)
                    .map(|id| format!("{}:{port}", Network::address(id)))
                    .collect(),
                None => ringlite_node::local_cluster::free_addresses(NODES)?,
            };
            addresses.iter().map(|it| Ok(it.parse()?)).collect()
        };
        Ok(Self {
            program,
            directory,
            network,
            clients: addresses(4001)?,
            peers: addresses(4002)?,
        })
    }

    /// The data directory of a node.
    pub(super) fn data(&self, id: usize) -> PathBuf {
        self.directory.join(format!("node-{id}"))
    }

    /// Starts a node in its network namespace.
    pub(super) fn spawn(&self, id: usize, command: &mut Command) -> Result<Process> {
        let mut start = || Process::start(command, self.data(id).with_extension("log"));
        match self.network {
            Some(network) => network.at_node(id, start),
            None => start(),
        }
    }

    /// Starts all nodes. `arguments` completes the command of each.
    pub(super) fn spawn_all(
        &self,
        arguments: impl Fn(usize, &mut Command) -> &mut Command,
    ) -> Result<Vec<Process>> {
        let spawn = |id| self.spawn(id, arguments(id, &mut attached(&self.program)));
        (1..=NODES).map(spawn).collect()
    }
}

/// One item for each node, separated by commas.
pub(super) fn list(item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((1..=NODES).map(item)).join(",")
}
