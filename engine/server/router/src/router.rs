//! The entry point of the session layer, and the operations on whole databases.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use futures_lite::future::block_on;
use ringlite_node::startup::NodeHandle;
use ringlite_os::whole_file::WholeFile;
use ringlite_protocol::backup_head::BackupHead;
use ringlite_replica::request::{Admin, Request};
use ringlite_session::machine::{Attempted, Failure, LEADER_TIMEOUT, WriteId};
use ringlite_types::{Error, Result, SessionOptions, shard_of};
use ringlite_vfs::PageSize;
use ringlite_wire::{Client, ClientError};
use rusqlite::ffi;

use crate::local_session::LocalSession;
use crate::route::{Route, Step};
use crate::session::NodeSession;
use crate::shard_client::ShardClient;

/// The session layer of one node. It does not keep the node running.
pub struct Router {
    node: NodeHandle,
    shards: OnceLock<Box<[Arc<ShardClient>]>>,
}

impl Router {
    /// Creates it. One is enough for a node.
    pub fn new(node: NodeHandle) -> Self {
        Self {
            node,
            shards: OnceLock::new(),
        }
    }

    /// The node.
    pub fn node(&self) -> &NodeHandle {
        &self.node
    }

    /// All shards, in order. There are none until the node's cluster has formed.
    pub fn shards(&self) -> &[Arc<ShardClient>] {
        let Some(handles) = self.node.shards.all() else {
            return &[];
        };
        self.shards.get_or_init(|| {
            let clients = handles.iter().map(|handle| {
                let (handle, node) = (handle.clone(), &self.node);
                let (transport, cores) = (node.transport.clone(), node.cores.clone());
                let session_ids = Arc::clone(&node.sessions);
                Arc::new(ShardClient::new(handle, transport, cores, session_ids))
            });
            clients.collect()
        })
    }

    /// The shard of a database.
    pub fn shard(&self, database: &str) -> Option<&Arc<ShardClient>> {
        let shards = self.shards();
        shards.get(shard_of(database, shards.len().max(1) as u32) as usize)
    }

    pub(crate) fn wait_for_shard(&self, database: &str) -> Result<&Arc<ShardClient>> {
        let shards = self.wait_for_shards()?;
        Ok(&shards[shard_of(database, shards.len() as u32) as usize])
    }

    /// Waits for the cluster to form, as for a leader.
    pub(crate) fn wait_for_shards(&self) -> Result<&[Arc<ShardClient>]> {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            if let shards @ [_, ..] = self.shards() {
                return Ok(shards);
            }
            if self.node.has_stopped() {
                return Err(Error::Stopped);
            }
            std::thread::sleep(route.pause(None)?);
        }
    }

    /// Opens a session on a database, which is created if it does not exist.
    ///
    /// # Errors
    /// This node has no copy of the database, and no leader is found in time.
    pub fn connect(&self, database: &str) -> Result<NodeSession> {
        let shard = self.wait_for_shard(database)?;
        block_on(NodeSession::connect(shard, database))
    }

    /// A session that opens its database at its first request, and does not create it.
    ///
    /// # Errors
    /// The node's cluster does not form in time.
    pub fn session(&self, database: &str) -> Result<NodeSession> {
        Ok(NodeSession::lazy(self.wait_for_shard(database)?, database))
    }

    /// Creates a database.
    ///
    /// # Errors
    /// It exists, the page size is invalid, or no leader is found in time.
    pub fn create_database(&self, name: &str, page_size_bytes: u32) -> Result<()> {
        let page_size = PageSize::new(page_size_bytes)
            .map_err(|error| Error::misuse(ffi::SQLITE_MISUSE, error.to_string()))?;
        let request = Admin::Create {
            name: name.to_owned(),
            page_size,
        };
        self.administer(name, &request, |leader| {
            leader.create_database(name, page_size_bytes)
        })
    }

    /// Drops a database.
    ///
    /// # Errors
    /// It does not exist, or no leader is found in time.
    pub fn drop_database(&self, name: &str) -> Result<()> {
        let request = Admin::Drop {
            name: name.to_owned(),
        };
        self.administer(name, &request, |leader| leader.drop_database(name))
    }

    fn administer(
        &self,
        name: &str,
        request: &Admin,
        remote: impl Fn(&mut Client) -> std::result::Result<(), ClientError>,
    ) -> Result<()> {
        let shard = self.wait_for_shard(name)?;
        let session = LocalSession::new(shard, SessionOptions::default());
        let local = || block_on(session.send(Request::Admin(request.clone())).wait()).map(drop);
        on_leader(shard, true, local, |leader| {
            remote(leader)?;
            // The response has no position. Without this one, later writes supply it.
            if let Ok(status) = leader.node_status() {
                let number = ringlite_types::shard_of(name, status.shards.len().max(1) as u32);
                let status = status.shards.get(number as usize).unwrap_or(&status.first);
                shard.positions().raise(status.commit_index);
            }
            Ok(())
        })
    }
}

impl NodeSession {
    /// Writes a backup of all that is committed to `path`.
    ///
    /// # Errors
    /// The file cannot be written, or no leader is found in time.
    pub fn backup(&self, path: &Path) -> Result<BackupHead> {
        let cannot_write = |error: std::io::Error| {
            let message = format!("cannot write {}: {error}", path.display());
            Error::misuse(ffi::SQLITE_IOERR, message)
        };
        let local = || {
            let mut backup = block_on(self.shard().backup(self.database(), false))?;
            let mut file = WholeFile::create_copy(path).map_err(cannot_write)?;
            while let Some(chunk) = block_on(backup.next())? {
                file.write(&chunk).map_err(cannot_write)?;
            }
            file.finish().map_err(cannot_write)?;
            Ok(backup.head)
        };
        on_leader(self.shard(), false, local, |leader| {
            leader.backup(self.database(), false, path, |_, _| {})
        })
    }
}

/// Runs an operation that needs no session: `local` if this node leads, and otherwise `remote`.
pub(crate) fn on_leader<T>(
    shard: &ShardClient,
    may_commit: bool,
    local: impl Fn() -> Result<T>,
    remote: impl Fn(&mut Client) -> std::result::Result<T, ClientError>,
) -> Result<T> {
    let remote = || -> Attempted<T> {
        let mut leader = shard.dialer.connect()?;
        remote(&mut leader).map_err(|error| match error.ends_session() {
            true if may_commit && !has_not_run(&error) => Error::OutcomeUnknown.into(),
            true => Failure::NotExecuted,
            false => Failure::Final(leader.typed_error(error)),
        })
    };
    let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
    loop {
        let attempted = match route.next(Some(shard))? {
            Step::Local => local().map_err(Failure::from),
            Step::Leader => remote(),
            Step::Wait(time) => {
                block_on(shard.pause(time));
                continue;
            }
        };
        if let Some(result) = route.settle(attempted) {
            return result;
        }
    }
}

/// Whether an error that ends the session shows that the request had no effect.
fn has_not_run(error: &ClientError) -> bool {
    error.is_not_leader() || matches!(error, ClientError::NotConnected { .. })
}
