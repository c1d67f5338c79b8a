//! Creating and dropping databases: the checks before a proposal, and the result of its commit.

use ringlite_entries::DatabaseFile;
use ringlite_entries::payload::{DatabaseAct, encode_act};
use ringlite_raft::{EntryKind, LogIndex};
use ringlite_types::{DatabaseId, Error};
use ringlite_vfs::{PageSize, PageSumsBuilder, first_page};
use rusqlite::ffi;

use super::content::has_digests;
use super::file::FileState;
use super::{Catalogue, Databases};
use crate::DatabaseEffect;
use crate::context::Context;

/// How to let a node hold more databases.
const REMEDY: &str = "raise its --memory, or if it runs a version before 0.4, its limit of file \
                      descriptors (ulimit -n)";

impl Catalogue {
    /// Proposes an act; `None` if Raft has stepped down in this iteration.
    pub(crate) fn propose_act(
        &mut self,
        context: &mut Context,
        act: DatabaseAct,
    ) -> Option<LogIndex> {
        let index = context.propose_all(vec![(EntryKind::Data, encode_act(&act))])?;
        self.act_proposed(index, act);
        Some(index)
    }

    pub(crate) fn check_is_free(&self, context: &Context, name: &str) -> Result<(), Error> {
        if self.find_live(name).is_some() || self.is_creating(name) {
            return Err(Error::misuse(
                ffi::SQLITE_CANTOPEN,
                format!("a database named {name:?} already exists"),
            ));
        }
        self.check_one_more(context)
    }

    /// Checks that every member allows one more database. Once it is in the log, each node must
    /// hold it.
    pub(crate) fn check_one_more(&self, context: &Context) -> Result<(), Error> {
        let own = (context.config.databases_max, context.raft.id().0);
        let members = context.members().into_iter();
        let allowed =
            members.map(|member| (allowed_by(context, member.databases_max), member.id.0));
        let (databases_max, node) = allowed.fold(own, Ord::min);
        if self.len() < databases_max {
            return Ok(());
        }
        Err(Error::misuse(
            ffi::SQLITE_CANTOPEN,
            format!(
                "there are {databases_max} databases{}, the maximum that node {node} allows: \
                 drop some, or {REMEDY}",
                shard_suffix(context,)
            ),
        ))
    }

    /// Checks that a joining node allows the existing databases.
    pub(crate) fn check_allows_all(
        &self,
        context: &Context,
        databases_max: u16,
    ) -> Result<(), Error> {
        let (allowed, databases) = (allowed_by(context, databases_max), self.len());
        if databases <= allowed {
            return Ok(());
        }
        Err(Error::misuse(
            ffi::SQLITE_CANTOPEN,
            format!(
                "the node allows {allowed} databases, and there are {databases}{}: {REMEDY}",
                shard_suffix(context,)
            ),
        ))
    }

    fn create_database(
        &mut self,
        context: &mut Context,
        id: DatabaseId,
        name: &str,
        page_size: PageSize,
        is_optional: bool,
    ) {
        let digest = has_digests(context, id.0).then(|| {
            let mut sums = PageSumsBuilder::new(page_size);
            sums.update(&first_page(page_size));
            sums.content_digest()
        });
        let file = FileState::new(id.0, id.0);
        if self.insert(id, name, page_size, Some(id.0), file, digest) {
            context.effects.push_back(
                DatabaseEffect::Create {
                    id,
                    name: name.to_owned(),
                    page_size,
                    is_optional,
                }
                .into(),
            );
        }
    }

    /// Adds databases whose files exist, and has them opened.
    pub(crate) fn open_databases(&mut self, context: &mut Context, databases: &[DatabaseFile]) {
        for database in databases {
            let file = FileState::new(database.applied, database.target);
            let (id, name) = (database.id, &database.name);
            if self.insert(id, name, database.page_size, None, file, database.digest)
                && let Some(state) = self.get_mut(id)
            {
                state.is_incomplete = database.is_incomplete;
                context.effects.push_back(
                    DatabaseEffect::Open {
                        id: database.id,
                        name: database.name.clone(),
                        page_size: database.page_size,
                        has_digest: database.digest.is_some(),
                    }
                    .into(),
                );
            }
        }
    }
}

impl Databases {
    pub(crate) fn create_database(
        &mut self,
        context: &mut Context,
        id: DatabaseId,
        name: &str,
        page_size: PageSize,
    ) {
        let is_optional = self.ends_in_replay(id);
        (self.catalogue).create_database(context, id, name, page_size, is_optional);
    }

    /// Whether the log that is being replayed drops or replaces a database later.
    pub(crate) fn ends_in_replay(&self, id: DatabaseId) -> bool {
        self.ended.contains(&id)
    }

    /// Removes a database whose drop is committed. Returns its name, unless it was removed before.
    pub(crate) fn forget_database(&mut self, database: DatabaseId) -> Option<String> {
        let name = self.catalogue.remove(database)?;
        self.staged.forget(database);
        // While the manifest lists the database, a restart deletes any file of its name.
        self.checkpoints.is_unrecorded = true;
        Some(name)
    }
}

/// Checks that the name is valid, and belongs to this shard.
pub(crate) fn check_name(context: &Context, name: &str) -> Result<(), Error> {
    ringlite_vfs::validate_database_name(name)
        .map_err(|error| Error::misuse(ffi::SQLITE_MISUSE, error.to_string()))?;
    let place = context.config.shard;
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

/// The number of databases in this shard that a node's reported limit allows.
fn allowed_by(context: &Context, databases_max: u16) -> usize {
    match databases_max {
        0 | u16::MAX => usize::MAX,
        max => (usize::from(max) / context.config.shard.count as usize).max(1),
    }
}

fn shard_suffix(context: &Context) -> String {
    match context.config.shard.count {
        1 => String::new(),
        _ => format!(" in {}", context.config.shard),
    }
}

/// The error for the sessions of a database that was dropped or replaced.
pub(crate) fn gone(name: &str, how: &'static str) -> Error {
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
