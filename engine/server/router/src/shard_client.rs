//! The session layer's access to one shard: on this node, and on its leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_lock::Semaphore;
use ringlite_node::shard::commands::{BackupChunk, ShardCommand, query};
use ringlite_node::shard::handles::ShardHandle;
use ringlite_node::shard::leadership::Leadership;
use ringlite_node::shard::link::Connection;
use ringlite_node::shard::positions::Positions;
use ringlite_node::shard::readers::{ReadDatabase, Readers};
use ringlite_os::transport::Transport;
use ringlite_protocol::backup_head::BackupHead;
use ringlite_replica::Status;
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_session::{Upstream, machine};
use ringlite_types::{Error, LogIndex, Result, SessionId, WriteIds};
use ringlite_wire::link::{Job, LinkEnd};

use crate::leader_connection::LeaderDialer;

/// Chunks of a backup between the shard and their consumer.
const CHUNKS_IN_FLIGHT: usize = 2;
pub(crate) const READ_CLOSURES_MAX: usize = 32;

/// One shard, as any thread of the process reaches it.
pub struct ShardClient {
    pub(crate) handle: ShardHandle,
    pub(crate) readers: Arc<Readers>,
    pub(crate) dialer: LeaderDialer,
    /// Bounds the threads that run read-only closures of asynchronous callers.
    pub(crate) read_closures: Arc<Semaphore>,
    /// Has the span of the node's log lines.
    pub(crate) cores: WorkerCores,
    /// Shared by all shards of the node.
    session_ids: Arc<AtomicU64>,
}

impl Upstream for ShardClient {
    fn link(&self) -> Option<Arc<dyn LinkEnd>> {
        Some(ShardClient::link(self)?)
    }

    fn offload(&self, job: Job) {
        self.cores.spawn(job);
    }
}

impl ShardClient {
    pub(crate) fn new(
        handle: ShardHandle,
        transport: Transport,
        cores: WorkerCores,
        session_ids: Arc<AtomicU64>,
    ) -> Self {
        let readers = Arc::clone(&handle.readers);
        let dialer = LeaderDialer { readers, transport };
        Self {
            readers: Arc::clone(&handle.readers),
            handle,
            dialer,
            read_closures: Arc::new(Semaphore::new(READ_CLOSURES_MAX)),
            cores,
            session_ids,
        }
    }

    /// What this node knows about the shard's leader.
    pub fn leadership(&self) -> &Leadership {
        self.readers.leadership()
    }

    /// Whether this node knows a leader, and does not serve itself.
    pub fn follows(&self) -> bool {
        let leadership = self.leadership();
        !leadership.is_serving() && !leadership.is_stopped() && leadership.leader().is_some()
    }

    pub(crate) fn leadership_now(&self) -> machine::Leadership {
        machine::Leadership {
            is_stopped: self.leadership().is_stopped(),
            stable_for: self.leadership().stable_for(),
        }
    }

    /// Adds the leader to a "not leader" that names none.
    pub(crate) fn name_leader(&self, error: Error) -> Error {
        match error {
            Error::NotLeader { leader: None } => self.leadership().not_leader(),
            error => error,
        }
    }

    /// The source of ids for writes. A sole voter has no successor that could look one up.
    pub(crate) fn write_ids(&self) -> Option<&WriteIds> {
        (!self.readers.is_sole_voter()).then(|| self.readers.write_ids())
    }

    /// The link to the leader, if that is another node. It may still be connecting.
    pub fn link(&self) -> Option<Arc<Connection>> {
        self.handle.link.connection()
    }

    /// Waits for `time`, or until leadership changes.
    pub async fn pause(&self, time: Duration) {
        self.handle.link.pause(time).await;
    }

    /// The position of the writes that this node has acknowledged.
    pub fn positions(&self) -> &Positions {
        &self.handle.positions
    }

    pub(crate) fn new_session_id(&self) -> SessionId {
        SessionId(self.session_ids.fetch_add(1, Ordering::Relaxed))
    }

    /// Sends a command that has no reply. A shard that has stopped needs none of them.
    pub(crate) fn notify(&self, command: ShardCommand) {
        drop(self.handle.commands.send(command));
    }

    /// The shard's status.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn status(&self) -> Result<Status> {
        self.handle.status().await.ok_or(Error::Stopped)
    }

    /// Waits until the disk has taken the chunks of restores that were sent so far.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn flush_restores(&self) -> Result<()> {
        query(&self.handle.commands, ShardCommand::AwaitRestoreWrites).await
    }

    /// This node's copy of a database, for reads outside the event loop.
    pub(crate) async fn local_copy(&self, name: &str) -> Result<Arc<ReadDatabase>> {
        if let Some(database) = self.readers.find(name) {
            return Ok(database);
        }
        let name = name.to_owned();
        let read = |reply| ShardCommand::Read { name, reply };
        query(&self.handle.commands, read).await?
    }

    /// This node's copy of a database, once it has every write that was acknowledged before the
    /// call, or those up to `index`. `None`: the leader has to serve the read.
    pub(crate) async fn current_copy(
        &self,
        name: &str,
        index: Option<LogIndex>,
    ) -> Option<Arc<ReadDatabase>> {
        self.handle.catch_up(index).await.ok()?;
        // Only now, since the name may have changed its meaning.
        let database = self.local_copy(name).await.ok()?;
        (!database.is_corrupt()).then_some(database)
    }

    /// Starts a backup of a database: of what this node has applied if `is_local`, and otherwise of
    /// all that is committed.
    ///
    /// # Errors
    /// The database does not exist, or this node would have to be the leader.
    pub async fn backup(&self, database: &str, is_local: bool) -> Result<BackupStream> {
        let (database, (sender, chunks)) = (database.to_owned(), flume::bounded(CHUNKS_IN_FLIGHT));
        self.notify(if is_local {
            ShardCommand::LocalBackup {
                database,
                chunks: sender,
            }
        } else {
            ShardCommand::Backup {
                database,
                chunks: sender,
            }
        });
        let first = chunks.recv_async().await.map_err(|_| Error::Stopped)?;
        let BackupChunk::Head(head) = first? else {
            unreachable!("a backup starts with its head");
        };
        Ok(BackupStream {
            head,
            received_bytes: 0,
            chunks,
        })
    }
}

/// A database file, as its shard reads it.
pub struct BackupStream {
    /// The size and the log index of the copy.
    pub head: BackupHead,
    /// How much of the file has been returned.
    pub received_bytes: u64,
    chunks: flume::Receiver<Result<BackupChunk>>,
}

impl BackupStream {
    /// The next chunk, or `None` after the whole file.
    ///
    /// # Errors
    /// The backup was aborted, or the shard has stopped.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        if self.received_bytes >= self.head.bytes() {
            return Ok(None);
        }
        let next = self.chunks.recv_async().await.map_err(|_| Error::Stopped)?;
        let BackupChunk::Pages(chunk) = next? else {
            unreachable!("a backup has one head");
        };
        self.received_bytes += chunk.len() as u64;
        Ok(Some(chunk))
    }
}
