//! Creating, dropping and restoring databases.
//!
//! Each operation is a [`DatabaseAct`] in the log, and takes effect when it is committed. The
//! leader closes the sessions of a database as soon as it proposes to drop or replace it, since
//! their later writes would follow that entry in the log.

use ringlite_raft::{EntryKind, LogIndex, Role};
use ringlite_vfs::PageSize;
use rusqlite::ffi;

use super::file::FileState;
use crate::error::DROPPED;
use crate::payload::{DatabaseAct, RestoreId, encode_act};
use crate::request::{Admin, Reply, RequestId, Until};
use crate::{DatabaseEffect, DatabaseId, Effect, Error, Replica};

impl Replica {
    pub(crate) fn administer(&mut self, id: RequestId, request: Admin) {
        if self.raft.role() != Role::Leader {
            // The core has stepped down in this turn; its effects will tell.
            self.refuse(id, self.not_leader());
            return;
        }
        let changes_nothing = matches!(request, Admin::Confirm | Admin::Stop { .. });
        if !changes_nothing && let Err(error) = self.check_not_superseded() {
            return self.refuse(id, error);
        }
        let done = match request {
            Admin::Confirm => {
                self.answer(id, Ok(Reply::Done), Until::Confirmed);
                return;
            }
            Admin::Create { name, page_size } => self.ask_creation(id, &name, page_size),
            Admin::Drop { name } => self.ask_drop(id, &name),
            Admin::Stop { name } => self.ask_stop(id, &name),
            Admin::BeginRestore {
                name,
                file_bytes,
                replace,
            } => self.begin_upload(id, name, file_bytes, replace),
            Admin::RestoreChunk(bytes) => self.take_chunk(id, bytes),
            Admin::FinishRestore => self.finish_upload(id),
        };
        if let Err(error) = done {
            self.answer(id, Err(error), Until::AllOfTheLog);
        }
    }

    /// Proposes an act; `None` if the core has stepped down in this turn.
    pub(crate) fn propose_act(&mut self, act: DatabaseAct) -> Option<LogIndex> {
        let index = self.raft.propose(EntryKind::Data, encode_act(&act)).ok()?;
        self.databases.catalogue.act_proposed(index, act);
        Some(index)
    }

    /// Proposes an act and answers when it is committed.
    pub(crate) fn propose_and_answer(&mut self, id: RequestId, act: DatabaseAct) {
        self.propose_and_answer_with(id, act, Reply::Done);
    }

    fn propose_and_answer_with(&mut self, id: RequestId, act: DatabaseAct, reply: Reply) {
        // The next leader discards the pieces of a file: its client may be told that nothing was
        // done.
        let is_lasting = !matches!(act, DatabaseAct::RestoreChunk { .. });
        match self.propose_act(act) {
            Some(index) => {
                if is_lasting {
                    self.clients.proposed(id);
                }
                self.answer(id, Ok(reply), Until::Committed(index));
            }
            None => self.refuse(id, self.not_leader()),
        }
    }

    fn ask_creation(
        &mut self,
        id: RequestId,
        name: &str,
        page_size: PageSize,
    ) -> Result<(), Error> {
        self.check_name(name)?;
        self.check_is_free(name)?;
        self.check_creation()?;
        let name = name.to_owned();
        self.propose_and_answer(id, DatabaseAct::Create { name, page_size });
        Ok(())
    }

    /// Whether there may be a database of this name here.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), Error> {
        ringlite_vfs::validate_database_name(name)
            .map_err(|error| Error::misuse(ffi::SQLITE_MISUSE, error.to_string()))?;
        let place = self.config.shard;
        if !place.owns(name) {
            return Err(Error::misuse(
                ffi::SQLITE_MISUSE,
                format!(
                    "the database {name:?} is not in {place}, which received a request for it: \
                     this is a bug"
                ),
            ));
        }
        Ok(())
    }

    pub(crate) fn check_is_free(&self, name: &str) -> Result<(), Error> {
        if self.databases.catalogue.find_lasting(name).is_some()
            || self.databases.catalogue.is_creating(name)
        {
            return Err(Error::misuse(
                ffi::SQLITE_CANTOPEN,
                format!("a database named {name:?} already exists"),
            ));
        }
        self.check_one_more()
    }

    /// Whether there may be one more database. Once it were in the log, each node would have to
    /// have it.
    pub(crate) fn check_one_more(&self) -> Result<(), Error> {
        let own = (self.config.databases_max, self.raft.id().0);
        let members = self.members().into_iter();
        let allowed = members.map(|member| (self.allowed_by(member.databases_max), member.id.0));
        let (databases_max, node) = allowed.fold(own, Ord::min);
        if self.databases.catalogue.len() < databases_max {
            return Ok(());
        }
        Err(Error::misuse(
            ffi::SQLITE_CANTOPEN,
            format!(
                "there are {databases_max} databases{}, the maximum that the limit of file \
                 descriptors of node {node} allows: drop some, or start it with a higher limit \
                 (ulimit -n)",
                self.in_which_shard()
            ),
        ))
    }

    /// Whether a node that wants to join has file descriptors for the databases that there are.
    pub(crate) fn check_has_descriptors(&self, databases_max: u16) -> Result<(), Error> {
        let (allowed, databases) = (
            self.allowed_by(databases_max),
            self.databases.catalogue.len(),
        );
        if databases <= allowed {
            return Ok(());
        }
        Err(Error::misuse(
            ffi::SQLITE_CANTOPEN,
            format!(
                "the node has file descriptors for {allowed} databases, and there are \
                 {databases}{}: start it with a higher limit (ulimit -n)",
                self.in_which_shard()
            ),
        ))
    }

    /// How many databases of this shard a node allows, by what it has told of its descriptors.
    fn allowed_by(&self, databases_max: u16) -> usize {
        match databases_max {
            0 | u16::MAX => usize::MAX,
            max => (usize::from(max) / self.config.shard.count as usize).max(1),
        }
    }

    fn in_which_shard(&self) -> String {
        match self.config.shard.count {
            1 => String::new(),
            _ => format!(" in {}", self.config.shard),
        }
    }

    fn ask_stop(&mut self, id: RequestId, name: &str) -> Result<(), Error> {
        let database = self.databases.catalogue.find_lasting(name);
        if !self.stop_writer(database.ok_or_else(|| no_database(name))?) {
            let what = format!("no transaction is writing to {name:?}, so none was cancelled");
            return Err(Error::misuse(ffi::SQLITE_ERROR, what));
        }
        self.answer(id, Ok(Reply::Done), Until::Confirmed);
        Ok(())
    }

    fn ask_drop(&mut self, id: RequestId, name: &str) -> Result<(), Error> {
        let database = self
            .databases
            .catalogue
            .find_lasting(name)
            .ok_or_else(|| no_database(name))?;
        self.propose_drop(id, database, Reply::Done);
        self.end_sessions_of(database, &gone(name, DROPPED));
        Ok(())
    }

    /// A session has asked by SQL for the end of its own database. As with dqlite its clients
    /// notice nothing: they find no database open, open it again, and it is empty.
    pub(crate) fn delete_database(&mut self, id: RequestId, database: DatabaseId, reply: Reply) {
        self.propose_drop(id, database, reply);
        self.end_sessions_of(database, &Error::NoDatabaseOpened);
    }

    fn propose_drop(&mut self, id: RequestId, database: DatabaseId, reply: Reply) {
        // What its sessions have committed comes before its end in the log.
        self.seal_batch();
        self.propose_and_answer_with(id, DatabaseAct::Drop { database }, reply);
    }

    /// An act is committed: it takes effect.
    pub(super) fn perform_act(&mut self, index: LogIndex, act: DatabaseAct) {
        match act {
            DatabaseAct::Create { name, page_size } => {
                self.create_database(DatabaseId(index), &name, page_size);
            }
            DatabaseAct::Drop { database } => self.remove_database(database, DROPPED),
            DatabaseAct::BeginRestore { file_bytes } => {
                self.restore_begun(RestoreId(index), file_bytes);
            }
            DatabaseAct::RestoreChunk {
                restore,
                offset,
                bytes,
            } => self.chunk_arrived(restore, offset, bytes),
            DatabaseAct::FinishRestore {
                restore,
                replaces,
                name,
            } => self.file_arrived(DatabaseId(index), restore, replaces, &name),
            DatabaseAct::AbortRestore { restore } => self.restore_aborted(restore),
        }
    }

    pub(crate) fn remove_database(&mut self, database: DatabaseId, how: &'static str) {
        // Two leaders may have been asked to end it.
        if let Some(name) = self.databases.catalogue.remove(database) {
            self.databases.ahead.forget(database);
            self.end_sessions_of(database, &gone(&name, how));
            self.effects.push_back(Effect::RemoveDatabase { database });
        }
    }

    pub(crate) fn create_database(&mut self, id: DatabaseId, name: &str, page_size: PageSize) {
        if self.databases.catalogue.insert(
            id,
            name,
            page_size,
            Some(id.0),
            FileState::new(id.0, id.0),
        ) {
            self.effects.push_back(
                DatabaseEffect::Create {
                    id,
                    name: name.to_owned(),
                    page_size,
                }
                .into(),
            );
        }
        self.resume_opening(name);
    }
}

/// What the sessions of a database hear that has ended.
pub(super) fn gone(name: &str, how: &'static str) -> Error {
    Error::DatabaseGone {
        name: name.to_owned(),
        how,
    }
}

pub(crate) fn no_database(name: &str) -> Error {
    Error::misuse(
        ffi::SQLITE_NOTFOUND,
        format!("there is no database named {name:?}"),
    )
}
