//! Requests that create, drop or restore a database.
//!
//! Each is a [`DatabaseAct`] in the log, and takes effect when it is committed. The leader closes
//! the sessions of a database as soon as it proposes to drop or replace it, since their later
//! writes would follow that entry in the log.

use bytes::Bytes;
use ringlite_entries::payload::{DatabaseAct, RestoreId};
use ringlite_raft::Role;
use ringlite_types::{DROPPED, DatabaseId, Error, REPLACED, Reply, RequestId};
use ringlite_vfs::PageSize;
use rusqlite::ffi;

use super::Replica;
use crate::databases::{check_name, gone, no_database};
use crate::request::{Admin, Until};

impl Replica {
    pub(super) fn administer(&mut self, id: RequestId, request: Admin) {
        if self.context.raft.role() != Role::Leader {
            // Raft has stepped down in this iteration, and its effects will report that.
            self.reject(id, self.context.not_leader());
            return;
        }
        let changes_nothing = matches!(request, Admin::Confirm | Admin::Stop { .. });
        if !changes_nothing
            && let Err(error) = self.members.recovered.check_not_superseded(&self.context)
        {
            return self.reject(id, error);
        }
        let done = match request {
            Admin::Confirm => {
                self.respond(id, Ok(Reply::Done), Until::Confirmed);
                return;
            }
            Admin::Create { name, page_size } => self.request_creation(id, &name, page_size),
            Admin::Drop { name } => self.request_drop(id, &name),
            Admin::Stop { name } => self.request_stop(id, &name),
            Admin::BeginRestore {
                name,
                file_bytes,
                replace,
            } => self.begin_restore(id, name, file_bytes, replace),
            Admin::RestoreChunk(bytes) => self.continue_restore(id, bytes),
            Admin::FinishRestore => self.finish_restore(id),
        };
        if let Err(error) = done {
            self.respond(id, Err(error), Until::AllOfTheLog);
        }
    }

    /// Proposes an act, and responds when it is committed.
    fn propose_and_answer(&mut self, id: RequestId, act: DatabaseAct) {
        self.propose_and_answer_with(id, act, Reply::Done);
    }

    fn propose_and_answer_with(&mut self, id: RequestId, act: DatabaseAct, reply: Reply) {
        // The next leader discards the chunks of a restore, so a rejection would still be true.
        let survives_failover = !matches!(act, DatabaseAct::RestoreChunk { .. });
        match self.databases.catalogue.propose_act(&mut self.context, act) {
            Some(index) => {
                if survives_failover {
                    self.clients.proposed(id);
                }
                self.respond(id, Ok(reply), Until::Committed(index));
            }
            None => self.reject(id, self.context.not_leader()),
        }
    }

    fn request_creation(
        &mut self,
        id: RequestId,
        name: &str,
        page_size: PageSize,
    ) -> Result<(), Error> {
        check_name(&self.context, name)?;
        self.databases
            .catalogue
            .check_is_free(&self.context, name)?;
        self.check_creation()?;
        let name = name.to_owned();
        self.propose_and_answer(id, DatabaseAct::Create { name, page_size });
        Ok(())
    }

    fn request_stop(&mut self, id: RequestId, name: &str) -> Result<(), Error> {
        let database = self.databases.catalogue.find_live(name);
        if !self.clients.stop_writer(
            &mut self.context,
            database.ok_or_else(|| no_database(name))?,
        ) {
            let what = format!("no transaction is writing to {name:?}, so none was cancelled");
            return Err(Error::misuse(ffi::SQLITE_ERROR, what));
        }
        self.respond(id, Ok(Reply::Done), Until::Confirmed);
        Ok(())
    }

    fn request_drop(&mut self, id: RequestId, name: &str) -> Result<(), Error> {
        let database = self
            .databases
            .catalogue
            .find_live(name)
            .ok_or_else(|| no_database(name))?;
        self.propose_drop(id, database, Reply::Done);
        self.clients
            .end_sessions_of(&mut self.context, database, &gone(name, DROPPED));
        Ok(())
    }

    /// Drops a session's own database at the request of its SQL. As with dqlite, clients get no
    /// special error: they find no database open, open it again, and it is empty.
    pub(super) fn delete_database(&mut self, id: RequestId, database: DatabaseId, reply: Reply) {
        self.propose_drop(id, database, reply);
        self.clients
            .end_sessions_of(&mut self.context, database, &Error::NoDatabaseOpened);
    }

    fn propose_drop(&mut self, id: RequestId, database: DatabaseId, reply: Reply) {
        // The commits of its sessions must precede the drop in the log.
        self.seal_batch();
        self.propose_and_answer_with(id, DatabaseAct::Drop { database }, reply);
    }

    fn begin_restore(
        &mut self,
        id: RequestId,
        name: String,
        file_bytes: u64,
        replace: bool,
    ) -> Result<(), Error> {
        match self.databases.restores.begin_upload(
            &mut self.context,
            &mut self.databases.catalogue,
            id.session,
            name,
            file_bytes,
            replace,
        )? {
            Some(index) => self.respond(id, Ok(Reply::Done), Until::Committed(index)),
            None => self.reject(id, self.context.not_leader()),
        }
        Ok(())
    }

    fn continue_restore(&mut self, id: RequestId, bytes: Bytes) -> Result<(), Error> {
        let act = self.databases.restores.take_chunk(
            &mut self.context,
            &mut self.databases.catalogue,
            id.session,
            bytes,
        )?;
        self.propose_and_answer(id, act);
        Ok(())
    }

    fn finish_restore(&mut self, id: RequestId) -> Result<(), Error> {
        let (restore, replaces, name) = self.databases.restores.finish_upload(
            &mut self.context,
            &mut self.databases.catalogue,
            id.session,
        )?;
        self.seal_batch();
        let act = DatabaseAct::FinishRestore {
            restore,
            replaces,
            name: name.clone(),
        };
        self.propose_and_answer(id, act);
        if let Some(database) = replaces {
            self.clients
                .end_sessions_of(&mut self.context, database, &gone(&name, REPLACED));
        }
        Ok(())
    }

    pub(super) fn abort_failed_restore(&mut self, restore: RestoreId) {
        if let Some((session, error)) = self.databases.restores.restore_failed(
            &mut self.context,
            &mut self.databases.catalogue,
            restore,
        ) {
            self.clients.set_close_reason(session, error);
        }
    }

    pub(super) fn abort_expired_uploads(&mut self) {
        for (session, error) in self
            .databases
            .restores
            .expire_uploads(&mut self.context, &mut self.databases.catalogue)
        {
            self.clients.set_close_reason(session, error);
        }
    }
}
