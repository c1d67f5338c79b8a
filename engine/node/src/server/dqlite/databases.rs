//! Requests that create, drop, list, back up and restore databases.

use std::rc::Rc;

use ringlite_replica::{Error, request::Admin};
use ringlite_vfs::PageSize;

use super::{Ask, ClientConnection, response_to};
use crate::shard::backup::Backup;
use crate::shard::commands::ShardCommand;
use crate::users::Rights;
use crate::wire::{DatabaseEntry, FailureCode, Request, Response, dump_around};

impl ClientConnection {
    /// Answers a request about databases, and hands any other back.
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
                let response = Response::Databases(self.databases().await);
                self.write(response).await?;
                return Ok(None);
            }
            Request::CreateDatabase { name, page_size } => match PageSize::new(page_size) {
                Ok(page_size) => Admin::Create { name, page_size },
                Err(error) => {
                    let error = Error::misuse(rusqlite::ffi::SQLITE_MISUSE, error.to_string());
                    self.write(response_to(Err(error))).await?;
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
            self.shard.restores_are_written().await;
        }
        self.answer(Ask::Admin(admin)).await?;
        self.note_restore();
        Ok(None)
    }

    /// The databases of all shards in which the caller has any right, by name.
    async fn databases(&self) -> Vec<DatabaseEntry> {
        let mut all = match self.shard.place().count {
            1 => self.shard.databases(),
            _ => self
                .gateway
                .shards
                .query(ShardCommand::Databases)
                .await
                .concat(),
        };
        let users = self.gateway.shards.users();
        all.retain(|at| users.rights(self.caller.account, Some(&at.name)) != Rights::NONE);
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// Sends a copy in messages of one slice each. The client takes them as fast as it can, and
    /// the next slice is read when the last one is on its way.
    async fn backup(&mut self, name: &str, local: bool) -> std::io::Result<()> {
        let mut backup = match Backup::begin(Rc::clone(&self.shard), name, local).await {
            Ok(backup) => backup,
            Err(error) => return self.write(response_to(Err(error))).await,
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
                    return self.write(response_to(Err(error))).await;
                }
            };
            self.write(Response::BackupChunk { bytes }).await?;
        }
        Ok(())
    }

    /// Sends a copy as dqlite does: in one message, the main file and an empty WAL. The message is
    /// never in memory as a whole.
    async fn dump(&mut self, name: &str) -> std::io::Result<()> {
        let Ok(mut backup) = Backup::begin(Rc::clone(&self.shard), name, true).await else {
            let message = "database does not exists";
            return self
                .write(Response::failure(FailureCode::NoDatabase, message))
                .await;
        };
        let (before, after) = match dump_around(name, backup.head().bytes()) {
            Ok(around) => around,
            Err(error) => return self.write(Response::from(&error)).await,
        };
        self.stream.write_all(&before).await?;
        while !backup.is_complete() {
            // Nothing but the end of the connection can say that the rest will not come.
            let read = backup.next_slice().await;
            let bytes = read.map_err(|error| std::io::Error::other(error.to_string()))?;
            // The timeout is for the whole slice, because the copy is held for as long as this
            // takes.
            self.stream.send(bytes).await?;
        }
        drop(backup);
        self.stream.write_all(&after).await
    }
}
