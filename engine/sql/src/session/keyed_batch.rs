//! A batch with an idempotency key, which stores its progress in each of its commits, and its
//! response at its end.
//!
//! An autocommit write runs in an implicit transaction, whose commit is postponed until its result
//! is stored. `VACUUM` and PRAGMAs cannot, so only the next commit covers them.

use ringlite_replica::Error;
use ringlite_replica::request::{Batch, Outcome, Reply, StatementResult, Work};
use ringlite_replica::writes::StoredKey;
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
        let (writes, own) = (
            Permissions::WRITE | Permissions::SCHEMA,
            self.connection.database().name(),
        );
        let access = self.session.access.as_ref();
        if self.recording.is_decided()
            || access.is_some_and(|it| it.check_one_of(writes, own).is_err())
        {
            return Ok(());
        }
        if !self.connection.watch().may_write() {
            return Err(Stop::NeedsWriteLock);
        }
        self.connection.watch().note_write(Verb::Other);
        Ok(())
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
        let stored = match &ran {
            // `OR ROLLBACK` has ended the transaction.
            _ if self.connection.sqlite().is_autocommit() => None,
            Ok((result, _)) => Some(self.store_progress(&key, batch, result, rest)),
            Err(Stop::Failed(error)) if may_keep_changes(error) => {
                let result = StatementResult::Failed(error.clone());
                Some(self.store_progress(&key, batch, &result, None))
            }
            Err(_) => None,
        };
        let ended = (self.connection).finish_implicit(statement, stored == Some(Ok(())));
        if let Some(Err(error)) = stored {
            self.connection.count_no_changes();
            return Err(error.into());
        }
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

    /// Stores the response, unless the last commit has it already.
    pub(super) fn store_response(&mut self, outcome: Outcome) -> Outcome {
        let may_store = self.connection.watch().writes() && !self.deletion.is_committed();
        let Some(key) = self.recording.key().filter(|_| may_store) else {
            return outcome;
        };
        match outcome {
            Outcome::Reply(Reply::Batch { ref answers, .. }) => {
                let response = self.recording.response(answers.iter().map(|it| &it.0));
                // On a full disk, the client still needs the results of what has committed.
                drop(self.commit_response(&key, response, true));
                outcome
            }
            Outcome::Failed(error) => self.store_failure(&key, self.connection.explain(error)),
            outcome => outcome,
        }
    }

    /// Stores an error of the whole batch as its only result, which is how clients receive it.
    fn store_failure(&mut self, key: &StoredKey, error: Error) -> Outcome {
        let result = StatementResult::Failed(error.clone());
        let response = self.recording.response([&result]);
        // If it was stopped after a commit, its outcome is unknown until a repetition completes it.
        let replaces = !error.is_interrupt();
        if is_final(&error) && self.commit_response(key, response, replaces) == Ok(true) {
            return Outcome::Reply(batch_reply(&self.connection, vec![(result, 0)]));
        }
        Outcome::Failed(error)
    }

    /// Returns whether the key now has this response. `replaces`: even if it had other progress.
    fn commit_response(
        &mut self,
        key: &StoredKey,
        response: Vec<u8>,
        replaces: bool,
    ) -> Result<bool, Error> {
        self.connection.watch().resume_after_stop();
        self.abort()?;
        self.was_outside = true;
        match self.keys.find(&self.connection, key)? {
            Some(stored) if stored == response => return Ok(true),
            Some(_) if !replaces => return Ok(false),
            _ => {}
        }
        let committed = (self.connection.run_control(Control::Begin))
            .and_then(|()| self.keys.put(&self.connection, key, response))
            .and_then(|()| self.connection.run_control(Control::Commit));
        committed.and(self.connection.roll_back()).map(|()| true)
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
