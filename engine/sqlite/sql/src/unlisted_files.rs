//! Protects files that belong to no database, such as those that an operator has copied in.

use std::collections::HashSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;

use ringlite_entries::DatabaseFile;
use ringlite_runtime::set_aside::SetAside;
use ringlite_types::{DatabaseId, LogIndex};
use ringlite_vfs::{
    DATABASE_FILE_SUFFIXES, Database, VfsError, holds_data, is_companion, seems_to_match_checksums,
};

use super::{Sql, io_error};

impl Sql {
    /// Sets the last entry that the log had at the start.
    pub fn set_replayed_up_to(&mut self, index: LogIndex) {
        self.replayed_up_to = index;
    }

    /// Whether the file `name` is one that the log has restored before this start, and restores
    /// again. No other file has data before a manifest lists it.
    pub(crate) fn is_leftover(&self, id: DatabaseId, name: &str) -> bool {
        id.0 <= self.replayed_up_to && seems_to_match_checksums(&self.directory, name)
    }

    /// Prepares the creation of a database's file.
    pub(crate) fn free_name(&self, name: &str, is_leftover: bool) -> Result<(), VfsError> {
        self.restore_directories()?;
        if !is_leftover {
            self.set_aside(name)?;
        }
        self.vfs.remove(name)
    }

    /// Puts empty files in the place of those of a database that are
    /// [gone](Database::is_file_gone), for a repair. Another database file there is set aside.
    pub fn replace_gone_files(&self, id: DatabaseId) -> Result<(), VfsError> {
        let Some(database) = self.databases.get(&id) else {
            return Ok(());
        };
        // The files of a directory that was moved must stay intact.
        (self.directory.metadata()).map_err(io_error("examine", &self.directory))?;
        for suffix in DATABASE_FILE_SUFFIXES.into_iter().rev() {
            if !database.is_file_gone(suffix) {
                continue;
            }
            if suffix.is_empty() {
                self.set_aside(database.name())?;
            }
            let path = self.directory.join(format!("{}{suffix}", database.name()));
            // If a file stays, the next call reports that.
            drop(std::fs::remove_file(path));
            database.replace_gone_file(suffix)?;
        }
        Ok(())
    }

    /// Creates directories again that an operator has removed while the node runs. Otherwise the
    /// node would stop, and lose its open files. A data directory that was only moved is complete,
    /// and must not get a second part.
    pub(crate) fn restore_directories(&self) -> Result<(), VfsError> {
        for path in [&self.directory, &self.temporary_directory] {
            let is_deleted = !path.exists() && self.databases.values().any(Database::is_deleted);
            let created = DirBuilder::new()
                .recursive(is_deleted)
                .mode(0o700)
                .create(path);
            if let (Ok(()), Some(parent)) = (created, path.parent()) {
                super::sync_directory(parent)?;
            }
        }
        Ok(())
    }

    /// Sets aside the unknown files that a snapshot with the databases `new` would remove.
    pub fn set_aside_unlisted(&self, new: &[DatabaseFile]) -> Result<(), VfsError> {
        let omitted = new.iter().filter(|file| file.is_incomplete);
        let open = self.databases.values().map(Database::name);
        let listed: HashSet<_> = open.chain(omitted.map(|it| it.name.as_str())).collect();
        let files = self.directory.read_dir().into_iter().flatten().flatten();
        let mut names = Vec::from_iter(files.filter_map(|it| it.file_name().into_string().ok()));
        names.retain(|name| !listed.contains(name.as_str()) && !is_companion(name));
        names.iter().try_for_each(|name| self.set_aside(name))
    }

    fn set_aside(&self, name: &str) -> Result<(), VfsError> {
        if !holds_data(&self.directory, name) {
            return Ok(());
        }
        let moved = SetAside::of(&self.directory).move_unlisted(name);
        let path = self.directory.join(name);
        moved.map_err(io_error("set aside the unknown file", &path))
    }
}
