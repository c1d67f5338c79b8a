//! The list of database files for manifests and snapshots.
//!
//! Most files hold all commits, and follow the log without being written. They share one index, so
//! that only the records of the others have to be brought up to date.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringlite_entries::DatabaseFile;
use ringlite_raft::LogIndex;
use ringlite_types::DatabaseId;

#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Ordered by id. A manifest that is being saved shares them.
    files: Arc<Vec<DatabaseFile>>,
    /// The databases whose own state counts, instead of the shared index.
    pub(super) separate: BTreeSet<DatabaseId>,
    /// The `applied` and the `target` of all others.
    pub(super) shared_index: LogIndex,
}

impl Listing {
    /// The shared index, if it applies to this database.
    pub(super) fn shared_index_of(&self, id: DatabaseId) -> Option<LogIndex> {
        (!self.separate.contains(&id)).then_some(self.shared_index)
    }

    pub(super) fn get(&self, id: DatabaseId) -> Option<&DatabaseFile> {
        let place = self.files.binary_search_by_key(&id, |file| file.id);
        self.files.get(place.ok()?)
    }

    /// The record of a database, which `new` creates if there is none.
    pub(super) fn record(
        &mut self,
        id: DatabaseId,
        new: impl FnOnce() -> DatabaseFile,
    ) -> &mut DatabaseFile {
        let files = Arc::make_mut(&mut self.files);
        let place = files.binary_search_by_key(&id, |file| file.id);
        let place = place.inspect_err(|place| files.insert(*place, new()));
        &mut files[place.unwrap_or_else(|place| place)]
    }

    pub(super) fn remove(&mut self, id: DatabaseId) {
        self.separate.remove(&id);
        if let Ok(place) = self.files.binary_search_by_key(&id, |file| file.id) {
            Arc::make_mut(&mut self.files).remove(place);
        }
    }

    /// All records.
    pub(super) fn files(&mut self) -> Arc<Vec<DatabaseFile>> {
        let mut separate = self.separate.iter().peekable();
        for file in Arc::make_mut(&mut self.files) {
            while separate.next_if(|id| **id < file.id).is_some() {}
            if separate.peek() != Some(&&file.id) {
                (file.applied, file.target) = (self.shared_index, self.shared_index);
            }
        }
        Arc::clone(&self.files)
    }
}
