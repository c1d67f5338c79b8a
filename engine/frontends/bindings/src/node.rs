//! A thread-safe node handle, which any thread may stop at any time.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use ringlite_client::{Client, ClientError};
use ringlite_embedded::Database;
use ringlite_node::replica_status;
use ringlite_protocol::Role;
use ringlite_protocol::status::NodeStatus;
use ringlite_types::{Account, BusyReason};
use serde_json::json;

use crate::process::{OfProcess, claim_process};
use crate::{Error, Result, Settings, log};

/// An embedded node. It stops when its last clone is dropped; each connection holds one.
#[derive(Clone, Debug)]
pub struct Node {
    running: Arc<OfProcess<RwLock<Option<ringlite_embedded::Node>>>>,
    address: Option<SocketAddr>,
}

impl Node {
    /// Starts a node. A standalone node is ready on return.
    ///
    /// # Errors
    /// Fails if the settings, the address or the data directory cannot be used.
    pub fn start(settings: &Settings) -> Result<Self> {
        claim_process()?;
        log::install();
        let node = settings.start()?;
        Ok(Self {
            address: node.listens_at(),
            running: Arc::new(OfProcess::new(RwLock::new(Some(node)))),
        })
    }

    /// See [`ringlite_embedded::Node::init`].
    ///
    /// # Errors
    /// The directory belongs to a node, or cannot be written.
    pub fn init(directory: &Path) -> Result<()> {
        Ok(ringlite_embedded::Node::init(directory)?)
    }

    /// Stops the node and waits for the shutdown. Does nothing if it was already stopped.
    ///
    /// # Errors
    /// Returns the fatal error that stopped the node earlier, if any.
    pub fn stop(&self) -> Result<()> {
        let running = self.running.get()?;
        // Threads that wait for a leader hold the lock until the stop wakes them.
        if let Ok(stop) = self.with(|node| Ok(node.stopper())) {
            stop();
        }
        let mut running = running.write().unwrap_or_else(PoisonError::into_inner);
        Ok(running
            .take()
            .map_or(Ok(()), ringlite_embedded::Node::stop)?)
    }

    /// Returns the listen address, if any.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the node's status as a JSON object.
    ///
    /// # Errors
    /// Fails if the node has stopped, or its cluster has not formed yet.
    pub fn status(&self) -> Result<String> {
        self.with(|node| match node.shard_statuses() {
            Ok(replicas) => {
                let shards = &node.internals().1.node().shards;
                let status = NodeStatus {
                    functions: shards.functions().signatures(),
                    backup: shards.backup(Account::NODE),
                    warnings: shards.warnings(),
                    ..replica_status::node_status(&replicas)
                };
                Ok(json!(status).to_string())
            }
            Err(stopped) if node.has_stopped() => Err(stopped.into()),
            Err(_) => Err(ringlite_types::Error::busy(BusyReason::Starting).into()),
        })
    }

    /// Waits until a leader serves requests, and returns its id.
    ///
    /// # Errors
    /// Fails on timeout, or if the node stops.
    pub fn wait_for_leader(&self, timeout: Duration) -> Result<u64> {
        self.with(|node| match node.wait_for_leader(timeout) {
            Ok(leader) => Ok(leader.id.0),
            Err(_) if node.has_stopped() => Err(ringlite_types::Error::Stopped.into()),
            Err(error) => Err(error.into()),
        })
    }

    /// Waits until the node is the leader, or until it is not. Returns false on timeout.
    ///
    /// # Errors
    /// Fails if the node stops.
    pub fn wait_for_leadership(&self, leading: bool, timeout: Duration) -> Result<bool> {
        self.with(|node| Ok(node.wait_for_leadership(leading, timeout)?))
    }

    /// Adds a member as a spare.
    ///
    /// # Errors
    /// Those of [`Client::add_member`].
    pub fn add_member(&self, id: u64, address: &str) -> Result<()> {
        self.change_members(|leader| leader.add_member(id, address))
    }

    /// Assigns a role by its name. `None` lets the leader choose.
    ///
    /// # Errors
    /// Those of [`Client::assign_role`]. Also fails if there is no such role.
    pub fn assign_role(&self, id: u64, role: Option<&str>) -> Result<()> {
        let role = match role {
            None => None,
            Some("voter") => Some(Role::Voter),
            Some("standby") => Some(Role::Standby),
            Some("spare") => Some(Role::Spare),
            Some(other) => {
                let known = r#""voter", "standby" or "spare""#;
                return Err(Error::misuse(format!(
                    "{other:.80?} is not a role: choose {known}"
                )));
            }
        };
        self.change_members(|leader| leader.assign_role(id, role))
    }

    /// Removes a member permanently.
    ///
    /// # Errors
    /// Those of [`Client::remove_member`].
    pub fn remove_member(&self, id: u64) -> Result<()> {
        self.change_members(|leader| leader.remove_member(id))
    }

    /// Transfers leadership to a voter, or for 0 to the one that the leader prefers.
    ///
    /// # Errors
    /// Those of [`Client::transfer_leadership`].
    pub fn transfer_leadership(&self, to: u64) -> Result<()> {
        self.change_members(|leader| leader.transfer_leadership(to))
    }

    fn change_members(
        &self,
        request: impl Fn(&mut Client) -> std::result::Result<(), ClientError>,
    ) -> Result<()> {
        self.with(|node| Ok(node.internals().1.change_members(request)?))
    }

    /// Creates a database from a SQLite file, or replaces it.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt, or the database exists and `replace` is false.
    pub fn restore(&self, database: &str, path: &Path, replace: bool) -> Result<()> {
        self.with(|node| Ok(node.internals().1.restore(database, path, replace)?))
    }

    /// Opens a database, and creates it if it does not exist.
    ///
    /// # Errors
    /// Those of [`ringlite_embedded::Node::database`].
    pub fn database(&self, name: &str) -> Result<Database> {
        self.with(|node| Ok(node.database(name)?))
    }

    fn with<T>(&self, work: impl FnOnce(&ringlite_embedded::Node) -> Result<T>) -> Result<T> {
        let running = self.running.get()?.read();
        let running = running.unwrap_or_else(PoisonError::into_inner);
        work(running.as_ref().ok_or(ringlite_types::Error::Stopped)?)
    }
}
