//! Requests that create, drop, list, back up and restore databases.

use std::rc::Rc;

use ringlite_protocol::{DatabaseEntry, FailureCode, Request, Response, dump_around};
use ringlite_replica::request::Admin;
use ringlite_types::Error;
use ringlite_users::Permissions;
use ringlite_vfs::PageSize;

use super::{ClientConnection, ShardRequest};
use crate::shard::backup::Backup;

impl ClientConnection {
    /// Serves a request about databases. Returns any other request.
    pub(super) async fn handle_databases(
        &mut self,
        request: Request,
    ) -> std::io::Result<Option<Request>> {
        let admin = match request {
            Request::Backup { database, local } => {
                self.backup(&database, local).await?;
                return Ok(None);
            }
            Request::Dump { name } => {
                self.dump(&name).await?;
                return Ok(None);
            }
            Request::Databases => {
                let response = match self.databases().await {
                    Ok(databases) => Response::Databases(databases),
                    Err(error) => Response::of_reply(Err(error)),
                };
                self.write(response).await?;
                return Ok(None);
            }
            Request::CreateDatabase { name, page_size } => match PageSize::new(page_size) {
                Ok(page_size) => Admin::Create { name, page_size },
                Err(error) => {
                    let error = Error::misuse(rusqlite::ffi::SQLITE_MISUSE, error.to_string());
                    self.write(Response::of_reply(Err(error))).await?;
                    return Ok(None);
                }
            },
            Request::StopWriter { name } => Admin::Stop { name },
            Request::DropDatabase { name } => Admin::Drop { name },
            Request::BeginRestore {
                database,
                file_bytes,
                replace,
            } => Admin::BeginRestore {
                name: database,
                file_bytes,
                replace,
            },
            Request::RestoreChunk { bytes } => Admin::RestoreChunk(bytes.into()),
            Request::FinishRestore => Admin::FinishRestore,
            other => return Ok(Some(other)),
        };
        if let Admin::RestoreChunk(_) | Admin::FinishRestore = admin {
            self.shard.wait_for_restores().await;
        }
        self.respond(ShardRequest::Admin(admin)).await?;
        self.note_restore();
        Ok(None)
    }

    /// The databases of all shards in which the caller has a permission, sorted by name.
    async fn databases(&self) -> Result<Vec<DatabaseEntry>, Error> {
        self.shard.check_is_member()?;
        let mut all = self.gateway.shards.databases().await?;
        let users = self.gateway.shards.users();
        all.retain(|at| {
            users.permissions(self.caller.account, Some(&at.name)) != Permissions::NONE
        });
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Streams a backup, one chunk per message. The next chunk is read once the previous one is
    /// sent, so the client sets the pace.
    async fn backup(&mut self, name: &str, local: bool) -> std::io::Result<()> {
        let mut backup = match Backup::begin(Rc::clone(&self.shard), name, local).await {
            Ok(backup) => backup,
            Err(error) => return self.write(Response::of_reply(Err(error))).await,
        };
        let head = backup.head();
        let head = Response::Backup {
            applied: head.applied.0,
            page_size: u64::from(head.page_size),
            page_count: u64::from(head.page_count),
        };
        self.write(head).await?;
        while !backup.is_complete() {
            let bytes = match backup.next_slice().await {
                Ok(bytes) => bytes,
                Err(error) => {
                    drop(backup);
                    return self.write(Response::of_reply(Err(error))).await;
                }
            };
            self.write(Response::BackupChunk { bytes }).await?;
        }
        Ok(())
    }

    /// Sends a backup as dqlite does: one message with the main file and an empty WAL. The message
    /// is never in memory as a whole.
    async fn dump(&mut self, name: &str) -> std::io::Result<()> {
        let mut backup = match Backup::begin(Rc::clone(&self.shard), name, true).await {
            Ok(backup) => backup,
            Err(error) if error.code() == rusqlite::ffi::SQLITE_NOTFOUND => {
                let missing =
                    Response::failure(FailureCode::NoDatabase, "database does not exists");
                return self.write(missing).await;
            }
            Err(error) => return self.write(Response::of_reply(Err(error))).await,
        };
        let (before, after) = match dump_around(name, backup.head().bytes()) {
            Ok(around) => around,
            Err(error) => return self.write(Response::from(&error)).await,
        };
        self.stream.write_all(&before).await?;
        while !backup.is_complete() {
            // Within a message, only closing the connection can report a failure.
            let read = backup.next_slice().await;
            let bytes = read.map_err(|error| std::io::Error::other(error.to_string()))?;
            // The timeout applies to the whole chunk, because the backup pins its pages meanwhile.
            self.stream.send(bytes).await?;
        }
        drop(backup);
        self.stream.write_all(&after).await
    }
}
