//! Keeps a file that an operator has put in the place of a dropped database. While the manifest
//! still lists that database, the replay of its drop would delete the file.

use ringlite_runtime::database_mark;
use ringlite_runtime::set_aside::SetAside;
use ringlite_vfs::{holds_data, seems_to_match_checksums};

use super::StorageError;
use super::recovery::Recovered;

impl Recovered {
    /// Sets such files aside. A database's own file has its checksums next to it.
    ///
    /// # Errors
    /// The log cannot be read, or a file cannot be moved.
    pub fn set_aside_files_of_dropped_names(&self) -> Result<(), StorageError> {
        let directory = self.directory.databases();
        let mut unknown = Vec::from_iter(&self.manifest.databases);
        unknown.retain(|it| {
            holds_data(&directory, &it.name) && !seems_to_match_checksums(&directory, &it.name)
        });
        if unknown.is_empty() {
            return Ok(());
        }
        // A single node commits its whole log, including the drops of `ringlite recover`.
        let ended = self.ended_up_to(match self.configuration()?.members().len() {
            1 => self.end().index,
            _ => self.log().commit,
        })?;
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
