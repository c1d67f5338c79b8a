//! A batch with an idempotency key, which stores its progress in each of its commits, and its
//! response at its end.
//!
//! An autocommit write runs in an implicit transaction, whose commit is postponed until its result
//! is stored. `VACUUM` and PRAGMAs cannot, so only the next commit covers them.

use std::sync::Arc;

use ringlite_replica::request::Outcome;
use ringlite_types::{Batch, Error, Nanoseconds, Reply, StatementResult, StoredKey, Work};
use ringlite_users::Permissions;
use rusqlite::ffi;

use super::connection::{Control, may_keep_changes};
use super::recording::batch_reply;
use super::{SqlSession, Stop};
use crate::statement::{self, Statement};
use crate::verb::Verb;

/// A statement's result, and its size in bytes.
type Ran = Result<(StatementResult, usize), Stop>;

impl SqlSession {
    /// Finds the progress of earlier attempts. A batch that has yet to run then takes the write
    /// lock, so that it can store any outcome, and no duplicate runs between its statements.
    pub(super) fn look_up_key(&mut self, work: &Work) -> Result<(), Stop> {
        let (Some(key), Work::Batch(batch)) = (self.recording.key(), work) else {
            return Ok(());
        };
        if !batch.progress.has_started() {
            self.refresh_schemas();
            if let Some(found) = self.keys.find(&self.connection, &key)? {
                self.recording.set_earlier(found);
            }
        }
        if self.recording.is_decided() || !self.may_change_own_database() {
            return Ok(());
        }
        if !self.connection.watch().write_state.may_write() {
            return Err(Stop::NeedsWriteLock);
        }
        self.connection.watch().write_state.note_write(Verb::Other);
        Ok(())
    }

    fn may_change_own_database(&self) -> bool {
        let (writes, own) = (
            Permissions::WRITE | Permissions::SCHEMA,
            self.connection.database().name(),
        );
        let access = self.session.access.as_ref();
        access.is_none_or(|it| it.check_one_of(writes, own).is_ok())
    }

    /// Precedes each statement. `rest` is the offset of the next one, if it is in the same text.
    pub(super) fn before_keyed_statement(
        &mut self,
        statement: &Statement,
        batch: &Batch,
        rest: Option<usize>,
    ) -> Result<(), Error> {
        let Some(key) = self.recording.key() else {
            return Ok(());
        };
        self.connection.postpone_commit(true);
        let may_commit = matches!(
            statement.control(),
            Some(statement::Control::Commit | statement::Control::Savepoint)
        );
        if may_commit && self.connection.has_write_lock() {
            let result = StatementResult::Executed(batch.progress.executed);
            self.store_progress(&key, batch, &result, rest)?;
        }
        Ok(())
    }

    /// Follows each statement, and commits an autocommit write together with its result.
    pub(super) fn after_keyed_statement(
        &mut self,
        statement: &mut Statement,
        ran: Ran,
        batch: &Batch,
        rest: Option<usize>,
    ) -> Ran {
        let Some(key) = self.recording.key() else {
            return ran;
        };
        // The last step has already reported any error.
        drop(self.connection.reset(statement));
        self.connection.postpone_commit(false);
        if !self.connection.has_implicit() {
            return ran;
        }
        let failure;
        let kept = match &ran {
            Ok((result, _)) => Some((result, rest)),
            Err(Stop::Failed(error)) if may_keep_changes(error) => {
                failure = StatementResult::Failed(error.clone());
                Some((&failure, None))
            }
            Err(_) => None,
        };
        // A write to a temporary table has no lock, nor one that `OR ROLLBACK` has ended.
        let stored = match kept.filter(|_| self.connection.has_write_lock()) {
            Some((result, rest)) => self.store_progress(&key, batch, result, rest),
            None => Ok(()),
        };
        let ended = (self.connection).finish_implicit(statement, kept.is_some() && stored.is_ok());
        stored.inspect_err(|_| self.connection.count_no_changes())?;
        ended.map_err(Stop::Failed).and(ran)
    }

    /// Stores the progress that the batch has after its current statement, which has this result.
    fn store_progress(
        &mut self,
        key: &StoredKey,
        batch: &Batch,
        result: &StatementResult,
        rest: Option<usize>,
    ) -> Result<(), Error> {
        let progress = (self.recording).progress_after(&self.connection, batch, result, rest);
        self.keys.put(&self.connection, key, progress)
    }

    /// Precedes the COMMIT of a batch that is one transaction.
    pub(super) fn store_last_progress(&mut self, batch: &Batch) -> Result<(), Error> {
        let key = self.recording.key();
        let Some(key) = key.filter(|_| self.connection.has_write_lock()) else {
            return Ok(());
        };
        let results = batch.progress.answers.iter().map(|it| &it.0);
        (self.keys).put(&self.connection, &key, self.recording.response(results))
    }

    /// An interrupt tells the client that nothing has committed. Otherwise the outcome is unknown,
    /// until a repetition completes the batch.
    pub(super) fn unless_stopped_after_commit(&self, outcome: Outcome) -> Outcome {
        let is_stopped = matches!(&outcome, Outcome::Failed(error) if error.is_interrupt());
        let has_key = self.recording.key().is_some();
        if is_stopped && has_key && self.recording.has_committed(&self.connection) {
            return Outcome::Reply(Reply::Expired);
        }
        outcome
    }

    /// Stores the response, unless the last commit has it already.
    pub(super) fn store_response(&mut self, outcome: Outcome) -> Outcome {
        let Some(key) = self.recording.key() else {
            return outcome;
        };
        let may_store = self.connection.watch().write_state.writes()
            && !self.deletion.is_committed()
            && (self.recording.has_committed(&self.connection) || self.may_change_own_database());
        let outcome = match outcome {
            Outcome::Failed(error) => Outcome::Failed(self.connection.explain(error)),
            outcome => outcome,
        };
        match self.unless_stopped_after_commit(outcome) {
            Outcome::Reply(Reply::Batch { answers, .. }) if may_store => {
                // On a full disk, the client still needs the results of what has committed.
                drop(self.commit_response(&key, &answers));
                Outcome::Reply(batch_reply(&self.connection, answers))
            }
            // Clients receive an error of the whole batch as its only result.
            Outcome::Failed(error) if may_store && is_final(&error) => {
                let answers = vec![(StatementResult::Failed(error.clone()), 0)];
                match self.commit_response(&key, &answers) {
                    Ok(()) => Outcome::Reply(batch_reply(&self.connection, answers)),
                    Err(_) => Outcome::Failed(error),
                }
            }
            outcome => outcome,
        }
    }

    fn commit_response(
        &mut self,
        key: &StoredKey,
        answers: &[(StatementResult, Nanoseconds)],
    ) -> Result<(), Error> {
        let response = self.recording.response(answers.iter().map(|it| &it.0));
        let watch = Arc::clone(self.connection.watch());
        watch.despite_stops(|| self.commit_if_new(key, response))
    }

    fn commit_if_new(&mut self, key: &StoredKey, response: Vec<u8>) -> Result<(), Error> {
        self.abort()?;
        self.was_outside = true;
        if self.keys.find(&self.connection, key)?.as_ref() == Some(&response) {
            return Ok(());
        }
        let committed = (self.connection.run_control(Control::Begin))
            .and_then(|()| self.keys.put(&self.connection, key, response))
            .and_then(|()| self.connection.run_control(Control::Commit));
        committed.and(self.connection.roll_back())
    }
}

/// Whether a client receives this error as the result of its request. After the others it sends
/// the request again, or has gone.
fn is_final(error: &Error) -> bool {
    matches!(error, Error::Sqlite { .. } | Error::Misuse { .. })
        && error.code() != ffi::SQLITE_AUTH
        && !error.is_retryable()
        && *error != Error::interrupted()
}
