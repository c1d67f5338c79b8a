//! Keeps a file that an operator has put in the place of a dropped database. While the manifest
//! still lists that database, the replay of its drop would delete the file.

use std::collections::BTreeSet;
use std::path::Path;

use ringlite_replica::DatabaseFile;
use ringlite_runtime::database_mark;
use ringlite_runtime::set_aside::SetAside;
use ringlite_vfs::{holds_data, seems_to_match_checksums};

use super::recovery::Recovered;
use super::{Hint, StorageError};

impl Recovered {
    /// Sets such files aside.
    ///
    /// # Errors
    /// The log cannot be read, or a file cannot be moved.
    pub fn set_aside_files_of_dropped_names(&self) -> Result<(), StorageError> {
        let directory = self.directory.databases();
        let mut unknown = Vec::from_iter(&self.manifest.databases);
        let missing: BTreeSet<(u32, u64)> = Hint::DroppedDatabases.load(self.directory.data());
        unknown.retain(|it| {
            let was_missing = missing.contains(&(self.directory.owner().shard, it.id.0.0));
            holds_data(&directory, &it.name) && (was_missing || !may_be_own(&directory, it))
        });
        if unknown.is_empty() {
            return Ok(());
        }
        // A node learns that its last entries are committed only once it has a leader.
        let ended = self.ended_up_to(self.end().index)?;
        for database in unknown.into_iter().filter(|it| ended.contains(&it.id)) {
            let path = directory.join(&database.name);
            let failed = |source| StorageError::io("set aside", &path, source);
            if !database_mark::belongs_to_another(&path, database.id.0.0).map_err(failed)? {
                (SetAside::of(&directory).move_unlisted(&database.name)).map_err(failed)?;
            }
        }
        Ok(())
    }
}

/// A database's own file matches its checksums, unless a checkpoint was interrupted.
fn may_be_own(directory: &Path, database: &DatabaseFile) -> bool {
    let has_checksums = directory.join(format!("{}.sum", database.name)).exists();
    seems_to_match_checksums(directory, &database.name)
        || has_checksums && database.target > database.applied
}
