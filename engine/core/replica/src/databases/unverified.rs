//! Pages that a checkpoint could not rebuild from their patches, because their bases are corrupt.
//!
//! A lagging member with an intact base may be the only one that can rebuild such a page, and needs
//! the patches for that. So the log is retained for it until the page is repaired, up to a limit.

use ringlite_raft::LogIndex;
use ringlite_types::DatabaseId;

use super::{Databases, FileStatus};
use crate::DatabaseEffect;
use crate::context::Context;

impl Databases {
    pub(crate) fn note_unverified_pages(&mut self, id: DatabaseId, has_any: bool) {
        if let Some(state) = self.catalogue.get_mut(id) {
            state.file.has_unverified_pages = has_any;
        }
    }

    /// On each tick: has such pages repaired, unless later entries or the repair of a wrong file
    /// may still complete them.
    pub(crate) fn watch_unverified_pages(&self, context: &mut Context) {
        for (database, state) in self.catalogue.active() {
            if state.file.has_unverified_pages
                && state.file.applied >= state.file.first_target
                && state.status == FileStatus::Right
                && !self.checkpoints.is_writing(database)
            {
                let effect = DatabaseEffect::ReportUnverifiedPages { database };
                context.effects.push_back(effect.into());
            }
        }
    }

    /// The entry up to which the log may be compacted although a member lacks it.
    pub(super) fn end_of_retention(&self, context: &Context) -> LogIndex {
        let mut states = self.catalogue.active();
        if states.any(|(_, it)| it.file.has_unverified_pages) && !mutation!(PatchesCompacted) {
            context.log_window.start_if_held()
        } else {
            context.log_window.start()
        }
    }
}
