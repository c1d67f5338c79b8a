//! A batch that is a whole request, whose session ends with it.
//!
//! Its client may expect state to last from one request to the next, as on one SQLite connection.
//! So a statement fails if it reads a count that the request has not set, or if it creates state
//! that the request leaves behind.

use ringlite_replica::Error;
use ringlite_replica::request::{Batch, StatementResult};
use rusqlite::ffi;

use super::SqlSession;
use super::configuration::has_no_effect;
use crate::counts;

const SETTING_ADVICE: &str =
    "its HTTP request, so send it in the same request as the statements that need it, before them";
const TEMPORARY_OBJECT: &str = "a temporary table, view or trigger lasts until the end of its \
    HTTP request, and this one was discarded: drop it in the same request, or use a permanent table";

impl SqlSession {
    /// Precedes each text of a batch.
    pub(super) fn begin_request(&mut self, batch: &Batch) {
        let (index, progress) = (batch.progress.answers.len(), &batch.progress);
        let starts = index == 0 || batch.merged_at.contains(&index);
        if batch.is_standalone && starts && progress.from == 0 {
            self.set_counts(counts::UNSET);
        }
    }

    /// Follows each text, and records which one has created the state that exists now.
    pub(super) fn note_leftovers(&self, batch: &mut Batch) {
        if batch.keeps_transaction {
            return;
        }
        let (index, exist) = (batch.progress.answers.len() - 1, self.leftovers(batch));
        for (origin, exists) in batch.progress.leftovers.iter_mut().zip(exist) {
            *origin = exists.map(|_| origin.map_or(index, |earlier| earlier.min(index)));
        }
    }

    /// Fails the statements whose state is left. The others may have committed, and keep their
    /// results unless the batch is one transaction. Returns whether there were any.
    pub(super) fn reject_leftovers(&self, batch: &mut Batch) -> bool {
        let mut has_failed = false;
        for (origin, error) in batch
            .progress
            .leftovers
            .into_iter()
            .zip(self.leftovers(batch))
        {
            let answers = &mut batch.progress.answers;
            if let (Some(origin), Some(error)) = (origin, error)
                && let Some((answer, _)) = answers.get_mut(origin)
            {
                if !matches!(answer, StatementResult::Failed(_)) {
                    *answer = StatementResult::Failed(error);
                }
                if batch.is_transaction {
                    answers.truncate(origin + 1);
                }
                has_failed = true;
            }
        }
        has_failed
    }

    /// The errors for a temporary object and for an unused setting, if the request ended now.
    fn leftovers(&self, batch: &Batch) -> [Option<Error>; 2] {
        let has_objects = batch.is_standalone && self.connection.has_temporary_objects();
        let unused = self.session.configuration.unused_setting();
        [
            has_objects.then(|| Error::misuse(ffi::SQLITE_ERROR, TEMPORARY_OBJECT)),
            unused.map(|setting| has_no_effect(setting, SETTING_ADVICE)),
        ]
    }
}
