//! Membership changes and restores that an embedding application asks for.

use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;

use futures_lite::future::block_on;
use ringlite_replica::RESTORE_CHUNK_BYTES_MAX;
use ringlite_replica::request::{Admin, Request};
use ringlite_types::{Error, Result, SessionOptions};
use ringlite_wire::{Client, ClientError, ClientOptions, RestoreSource as _};
use rusqlite::ffi;

use crate::local_session::LocalSession;
use crate::router::{Router, on_leader};
use crate::shard_client::ShardClient;
use crate::{SourceFile, WatchedDatabase};

impl Router {
    /// Sends a request about the members to the leader, which may be this node.
    ///
    /// # Errors
    /// Those of the request. Also fails if this node does not listen, or finds no leader in time.
    pub fn change_members(
        &self,
        request: impl Fn(&mut Client) -> std::result::Result<(), ClientError>,
    ) -> Result<()> {
        let node = self.node();
        if node.address.is_empty() {
            let what = "this node does not listen, so it cannot have other members: set `listen`";
            return Err(Error::misuse(ffi::SQLITE_MISUSE, what));
        }
        let shard = &self.wait_for_shards()?[0];
        let local = || {
            let own = Client::dial_to(
                &node.address,
                ClientOptions::default(),
                node.transport.clone(),
            );
            let mut own = own.map_err(|error| local_error(&error))?;
            request(&mut own).map_err(|error| own.typed_error(error))
        };
        on_leader(shard, true, local, &request)
    }

    /// Creates a database from a SQLite file, or replaces it. A replaced database keeps its capture
    /// settings, unless the file has its own.
    ///
    /// # Errors
    /// The file is unreadable or corrupt, the database exists and `replace` is false, or no leader
    /// is found in time. After `OutcomeUnknown` the restore may or may not have happened.
    pub fn restore(&self, name: &str, path: &Path, replace: bool) -> Result<()> {
        let mut file = SourceFile::open(path, true).map_err(|error| local_error(&error))?;
        let shard = self.wait_for_shard(name)?;
        // A restore also has to replace a database that cannot be read.
        let settings = || {
            WatchedDatabase::new(shard, name)
                .configuration()
                .ok()
                .flatten()
        };
        let copy = file.copy_with_capture(|| Ok::<_, Error>(replace.then(settings).flatten()));
        let copy = copy.map_err(|error| {
            let what = format!(
                "cannot copy the file to add the capture settings of {name} ({error}): set TMPDIR \
                 to a directory with enough space, or turn capture off first"
            );
            Error::misuse(ffi::SQLITE_CANTOPEN, what)
        })?;
        let (copy, _temporary) = copy.unzip();
        let file = RefCell::new(copy.unwrap_or(file));
        let local = || restore_locally(shard, name, &mut file.borrow_mut(), replace);
        on_leader(shard, true, local, |leader| {
            leader.send_restore(name, &mut *file.borrow_mut(), replace, |_, _| {})?;
            leader.finish_restore()
        })
    }
}

fn restore_locally(
    shard: &Arc<ShardClient>,
    name: &str,
    file: &mut SourceFile,
    replace: bool,
) -> Result<()> {
    let session = LocalSession::new(shard, SessionOptions::default());
    let send = |request| {
        block_on(shard.flush_restores())?;
        block_on(session.send(Request::Admin(request)).wait()).map(drop)
    };
    send(Admin::BeginRestore {
        name: name.to_owned(),
        file_bytes: file.bytes(),
        replace,
    })?;
    for offset in (0..file.bytes()).step_by(RESTORE_CHUNK_BYTES_MAX) {
        let chunk = file.read_chunk(offset, RESTORE_CHUNK_BYTES_MAX);
        let chunk = chunk.map_err(|error| local_error(&error))?;
        send(Admin::RestoreChunk(chunk.unwrap_or_default().into()))?;
    }
    (file.check_is_unchanged()).map_err(|error| local_error(&error))?;
    send(Admin::FinishRestore)
}

/// A failure on this machine, before anything was changed.
fn local_error(error: &ClientError) -> Error {
    Error::misuse(ffi::SQLITE_CANTOPEN, error.to_string())
}
