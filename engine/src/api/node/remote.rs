//! What can be asked of a node from any thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_replica::{
    Error, NodeAddress, Result, Status,
    request::{Admin, Request, RequestId, SessionId, SessionOptions},
};
use ringlite_vfs::PageSize;

use super::NodeError;
use crate::api::Database;
use crate::client::leadership::LEADER_TIMEOUT;
use crate::deadline;
use crate::machine::cores::WorkerCores;
use crate::server::Admission;
use crate::server::http::HttpAccess;
use crate::shard::commands::{Commands, ShardCommand};
use crate::shard::handles::{ShardHandle, Shards};
use crate::shard::waiting::Asker;
use crate::tls::Tls;

/// A node as other parts of its process reach it, which do not keep it alive.
#[derive(Clone)]
pub(crate) struct Remote {
    /// Those of its first shard, which forms the cluster and lives as long as the node.
    pub(super) commands: Commands,
    pub(crate) shards: Shards,
    /// Counts the sessions of this process.
    pub(crate) sessions: Arc<AtomicU64>,
    /// Counts the connections.
    pub(crate) admission: Arc<Admission>,
    /// The data directory.
    pub(crate) data: PathBuf,
    pub(crate) tls: Option<Arc<Tls>>,
    /// For threads beside the shards.
    pub(crate) cores: WorkerCores,
    pub(crate) http_access: Arc<HttpAccess>,
    /// The SQLite extensions that the node loads.
    pub(crate) extensions: Arc<[ringlite_vfs::Extension]>,
}

impl Remote {
    /// Where this node is reached, if it leads the shard of a database.
    pub(crate) fn serves_at(&self, database: &str) -> Option<String> {
        let is_serving = self.shards.of(database)?.readers.leadership().is_serving();
        is_serving.then(|| self.leader_of(database)).flatten()
    }

    /// Where the node is reached that leads the shard of a database.
    pub(crate) fn leader_of(&self, database: &str) -> Option<String> {
        let leader = self.shards.of(database)?.readers.leadership().leader()?;
        Some(leader.address)
    }

    pub(super) fn database(&self, name: &str) -> Result<Database> {
        let session = SessionId(self.sessions.fetch_add(1, Ordering::Relaxed));
        let shard = self.shard_of(name)?;
        let database = Database::new(
            shard.commands.clone(),
            Arc::clone(&self.sessions),
            session,
            name,
            Arc::clone(&shard.readers),
        );
        database.open()?;
        Ok(database)
    }

    pub(super) fn create_database(&self, name: &str, page_size_bytes: u32) -> Result<()> {
        let page_size = PageSize::new(page_size_bytes)
            .map_err(|error| Error::misuse(rusqlite::ffi::SQLITE_MISUSE, error.to_string()))?;
        let name = name.to_owned();
        self.administer(self.shard_of(&name)?, &Admin::Create { name, page_size })
    }

    pub(super) fn drop_database(&self, name: &str) -> Result<()> {
        let name = name.to_owned();
        self.administer(self.shard_of(&name)?, &Admin::Drop { name })
    }

    /// The shard that a database of this name is in. A node whose cluster has not formed waits for
    /// that as for a leader.
    fn shard_of(&self, name: &str) -> Result<&ShardHandle> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            if let Some(shard) = self.shards.of(name) {
                return Ok(shard);
            }
            if self.commands.is_closed() {
                return Err(Error::Stopped);
            }
            if Instant::now() >= deadline {
                return Err(Error::NotLeader { leader: None });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn administer(&self, shard: &ShardHandle, admin: &Admin) -> Result<()> {
        let (reply, answer) = flume::bounded(1);
        let session = SessionId(self.sessions.fetch_add(1, Ordering::Relaxed));
        let asked = shard.commands.send(ShardCommand::Ask {
            id: RequestId { session, serial: 0 },
            options: SessionOptions::default(),
            request: Request::Admin(admin.clone()),
            asker: Asker::of(reply),
        });
        asked.map_err(|_| Error::Stopped)?;
        match answer.recv().map_err(|_| Error::Stopped)? {
            Err(Error::NotLeader { .. }) => shard.readers.leadership().administer(admin),
            reply => reply.map(|_| ()),
        }
    }

    pub(super) fn status(&self) -> Option<Status> {
        block_on(ask(&self.commands, ShardCommand::Status)).ok()
    }

    /// Asks each shard, in order.
    pub(super) async fn ask_all<T>(
        &self,
        question: fn(flume::Sender<T>) -> ShardCommand,
    ) -> Result<Vec<T>> {
        let mut answers = Vec::new();
        for shard in self.shards.all().ok_or(Error::Stopped)? {
            answers.push(ask(&shard.commands, question).await?);
        }
        Ok(answers)
    }

    /// Gives up as soon as the leader is not wanted any more.
    pub(super) fn wait_for_leader(
        &self,
        timeout: Duration,
        is_wanted: impl Fn() -> bool,
    ) -> std::result::Result<NodeAddress, NodeError> {
        let start = Instant::now();
        let deadline = deadline::after(timeout);
        loop {
            if let Some(leader) = self.status().and_then(|status| status.leader) {
                return Ok(leader);
            }
            if Instant::now() >= deadline || self.commands.is_closed() || !is_wanted() {
                return Err(NodeError::NoLeader {
                    waited: start.elapsed(),
                });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Asks a shard.
pub(super) async fn ask<T>(
    shard: &Commands,
    question: fn(flume::Sender<T>) -> ShardCommand,
) -> Result<T> {
    let (reply, answer) = flume::bounded(1);
    shard.send(question(reply)).map_err(|_| Error::Stopped)?;
    answer.recv_async().await.map_err(|_| Error::Stopped)
}
