//! A batch that is a whole request, whose session ends with it.
//!
//! Its client may expect state to last from one request to the next, as on one SQLite connection.
//! So a statement fails if it reads a count that the request has not set, or if it creates state
//! that the request leaves behind.

use ringlite_types::{Batch, Error, StatementResult};
use rusqlite::ffi;

use super::SqlSession;
use super::configuration::has_no_effect;
use crate::counts;

/// How many temporary objects are traced to their statements at a time.
const OBJECTS_MAX: usize = 16;
const SETTING_ADVICE: &str = "its batch or HTTP request, so send it in the same request as the \
                              statements that need it, before them";

impl SqlSession {
    /// Precedes each text of a batch.
    pub(super) fn begin_request(&mut self, batch: &Batch) -> Result<(), Error> {
        let (index, progress) = (batch.progress.answers.len(), &batch.progress);
        if index == 0 && progress.from == 0 {
            self.session.leftovers.clear();
        }
        let starts = index == 0 || batch.merged_at.contains(&index);
        if batch.is_standalone && starts && progress.from == 0 {
            // An index that wrote its buffer for an earlier request would change this one's counts.
            self.connection.flush_virtual_tables()?;
            self.set_counts(counts::UNSET);
        }
        Ok(())
    }

    /// Follows each text, and records which one has created each part of the session's state.
    pub(super) fn note_leftovers(&mut self, batch: &Batch) {
        if let Some((StatementResult::Failed(_), _)) = batch.progress.answers.last() {
            self.session.configuration.note_use();
        }
        let (now, index) = (self.leftovers(batch), batch.progress.answers.len() - 1);
        let earlier = std::mem::take(&mut self.session.leftovers);
        for error in now {
            let known = earlier.iter().find(|(_, known)| *known == error);
            let origin = known.map_or(index, |(origin, _)| index.min(*origin));
            self.session.leftovers.push((origin, error));
        }
    }

    /// Fails the first statement whose state is left, if any, and returns whether there is one. The
    /// others may have committed, and keep their results unless its transaction is open.
    pub(super) fn reject_leftovers(&mut self, batch: &mut Batch) -> bool {
        if !self.session.leftovers.is_empty() {
            // A rollback may have removed some.
            self.note_leftovers(batch);
        }
        let leftovers = std::mem::take(&mut self.session.leftovers);
        let Some((origin, mut error)) = leftovers.into_iter().min_by_key(|(origin, _)| *origin)
        else {
            return false;
        };
        let answers = &mut batch.progress.answers;
        if self.in_transaction() {
            answers.truncate(origin + 1);
        } else if let Error::Sqlite { message, .. } | Error::Misuse { what: message, .. } =
            &mut error
        {
            message.push_str("; do not repeat other statements of this request, which have run");
        }
        if !matches!(answers[origin].0, StatementResult::Failed(_)) {
            answers[origin].0 = StatementResult::Failed(error);
        }
        true
    }

    /// The errors for the temporary objects and an unused setting, if the request ended now.
    fn leftovers(&self, batch: &Batch) -> Vec<Error> {
        if batch.keeps_transaction {
            return Vec::new();
        }
        let unused = self.session.configuration.unused_setting();
        let mut errors = Vec::from_iter(unused.map(|it| has_no_effect(it, SETTING_ADVICE)));
        if batch.is_standalone {
            match self.connection.temporary_objects(OBJECTS_MAX) {
                Ok(names) => errors.extend(names.iter().map(|name| is_discarded(name))),
                Err(unknown) => errors.push(unknown),
            }
        }
        errors
    }
}

fn is_discarded(name: &str) -> Error {
    let what = format!(
        "the temporary object {name} was discarded, because it lasts until the end of its batch or \
         HTTP request: drop it in the same request, or use a permanent table"
    );
    Error::misuse(ffi::SQLITE_ERROR, what)
}
