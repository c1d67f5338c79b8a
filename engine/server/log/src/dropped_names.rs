//! Keeps a file that an operator has put in the place of a dropped database. The replay of that
//! database's creation, restore or drop would delete the file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ringlite_entries::DatabaseFile;
use ringlite_entries::payload::DatabaseAct;
use ringlite_runtime::database_mark;
use ringlite_runtime::set_aside::SetAside;
use ringlite_vfs::{holds_data, is_companion, seems_to_match_checksums};

use super::recovery::Recovered;
use super::{Hint, StorageError};

impl Recovered {
    /// Sets such files aside.
    ///
    /// # Errors
    /// The log cannot be read, or a file cannot be moved.
    pub fn set_aside_files_of_dropped_names(&self) -> Result<(), StorageError> {
        let directory = self.directory.databases();
        for name in [self.foreign_listed()?, self.foreign_unlisted()?].concat() {
            let moved = SetAside::of(&directory).move_unlisted(&name);
            moved.map_err(|source| StorageError::io("set aside", &directory.join(name), source))?;
        }
        Ok(())
    }

    /// The foreign files whose name the manifest still lists.
    fn foreign_listed(&self) -> Result<Vec<String>, StorageError> {
        let directory = self.directory.databases();
        let mut unknown = Vec::from_iter(&self.manifest.databases);
        let missing: BTreeSet<(u32, u64)> = Hint::DroppedDatabases.load(self.directory.data());
        unknown.retain(|it| {
            let was_missing = missing.contains(&(self.directory.owner().shard, it.id.0.0));
            holds_data(&directory, &it.name) && (was_missing || !may_be_own(&directory, it))
        });
        let mut names = Vec::new();
        if unknown.is_empty() {
            return Ok(names);
        }
        // A node learns that its last entries are committed only once it has a leader.
        let ended = self.ended_up_to(self.end().index)?;
        for database in unknown.into_iter().filter(|it| ended.contains(&it.id)) {
            let path = directory.join(&database.name);
            let failed = |source| StorageError::io("examine", &path, source);
            if !database_mark::belongs_to_another(&path, database.id.0.0).map_err(failed)? {
                names.push(database.name.clone());
            }
        }
        Ok(names)
    }

    /// The foreign files whose name only the log uses. Before a manifest lists a database, its file
    /// has data only if it was restored.
    fn foreign_unlisted(&self) -> Result<Vec<String>, StorageError> {
        let mut names = self.unlisted_files();
        if names.is_empty() {
            return Ok(names);
        }
        let is_restored = self.restored_names()?;
        names.retain(|name| is_restored.get(name) == Some(&false));
        Ok(names)
    }

    /// The unlisted files, except those that the log has restored, and restores again. No manifest
    /// need follow a restore.
    pub(super) fn unknown_files(&self) -> Result<Vec<String>, StorageError> {
        let (mut names, directory) = (self.unlisted_files(), self.directory.databases());
        if !names.is_empty() {
            let is_restored = self.restored_names()?;
            names.retain(|name| {
                is_restored.get(name) != Some(&true) || !seems_to_match_checksums(&directory, name)
            });
        }
        Ok(names)
    }

    /// For each name that the log creates or restores: whether it ends with a restored database.
    fn restored_names(&self) -> Result<BTreeMap<String, bool>, StorageError> {
        // For each name: the index of its last restore, or `None` if a create came later.
        let (mut restores, mut dropped) = (BTreeMap::new(), BTreeSet::new());
        self.for_each_act(self.end().index, |index, act| match act {
            DatabaseAct::Create { name, .. } => _ = restores.insert(name, None),
            DatabaseAct::FinishRestore { name, .. } => _ = restores.insert(name, Some(index)),
            DatabaseAct::Drop { database } => _ = dropped.insert(database.0),
            _ => {}
        })?;
        let stays = |restore: Option<_>| restore.is_some_and(|it| !dropped.contains(&it));
        Ok((restores.into_iter().map(|(name, it)| (name, stays(it)))).collect())
    }

    /// The files with data that belong to no database in the manifest.
    fn unlisted_files(&self) -> Vec<String> {
        let directory = self.directory.databases();
        let listed = BTreeSet::from_iter(self.manifest.databases.iter().map(|it| &it.name));
        let files = directory.read_dir().into_iter().flatten().flatten();
        let mut names = Vec::from_iter(files.filter_map(|it| it.file_name().into_string().ok()));
        names.retain(|it| !listed.contains(it) && !is_companion(it) && holds_data(&directory, it));
        names.sort();
        names
    }
}

/// A database's own file matches its checksums, unless a checkpoint was interrupted.
fn may_be_own(directory: &Path, database: &DatabaseFile) -> bool {
    let has_checksums = directory.join(format!("{}.sum", database.name)).exists();
    seems_to_match_checksums(directory, &database.name)
        || has_checksums && database.target > database.applied
}
