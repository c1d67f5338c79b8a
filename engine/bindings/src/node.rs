//! A node that any thread may use or stop, at any time.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use ringlite::Database;
use ringlite_node::status::NodeStatus;
use ringlite_replica::BusyReason;
use serde_json::json;

use crate::process::{OfProcess, claim_process};
use crate::{Result, Settings, log};

/// A node of this process. It stops with its last clone, of which each connection has one.
#[derive(Clone, Debug)]
pub struct Node {
    running: Arc<OfProcess<RwLock<Option<ringlite::Node>>>>,
    address: Option<SocketAddr>,
}

impl Node {
    /// Starts one. A node that is alone serves when this returns.
    ///
    /// # Errors
    /// If the settings, the address or the data directory cannot be used.
    pub fn start(settings: &Settings) -> Result<Self> {
        claim_process()?;
        log::install();
        let node = settings.start()?;
        Ok(Self {
            address: node.listens_at(),
            running: Arc::new(OfProcess::new(RwLock::new(Some(node)))),
        })
    }

    /// Stops it and waits for that, unless it has stopped before.
    ///
    /// # Errors
    /// If it had stopped by itself, because it could not go on.
    pub fn stop(&self) -> Result<()> {
        let running = self.running.get()?;
        // Those who wait for a leader hold the lock until the node ends their wait.
        if let Ok(stop) = self.with(|node| Ok(node.stopper())) {
            stop();
        }
        let mut running = running.write().unwrap_or_else(PoisonError::into_inner);
        Ok(running.take().map_or(Ok(()), ringlite::Node::stop)?)
    }

    /// Where it listens, if it does.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Where it stands, as a JSON object.
    ///
    /// # Errors
    /// If it has stopped, or its cluster has not formed yet.
    pub fn status(&self) -> Result<String> {
        self.with(|node| match node.shard_statuses() {
            Ok(shards) => Ok(json!(NodeStatus::of_replicas(&shards)).to_string()),
            Err(stopped) if node.has_stopped() => Err(stopped.into()),
            Err(_) => Err(ringlite::Error::busy(BusyReason::Starting).into()),
        })
    }

    /// Waits until a leader serves, and returns its id.
    ///
    /// # Errors
    /// If none does in time, or the node stops.
    pub fn wait_for_leader(&self, timeout: Duration) -> Result<u64> {
        self.with(|node| match node.wait_for_leader(timeout) {
            Ok(leader) => Ok(leader.id.0),
            Err(_) if node.has_stopped() => Err(ringlite::Error::Stopped.into()),
            Err(error) => Err(error.into()),
        })
    }

    pub(crate) fn database(&self, name: &str) -> Result<Database> {
        self.with(|node| Ok(node.database(name)?))
    }

    fn with<T>(&self, work: impl FnOnce(&ringlite::Node) -> Result<T>) -> Result<T> {
        let running = self.running.get()?.read();
        let running = running.unwrap_or_else(PoisonError::into_inner);
        work(running.as_ref().ok_or(ringlite::Error::Stopped)?)
    }
}
