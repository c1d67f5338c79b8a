//! Starts a statement: the checks before its first step, and the bookkeeping after it.

use ringlite_replica::{Error, rows::Value};
use rusqlite::ffi;

use super::super::statement::{Statement, Step};
use super::{SqlSession, Stop};

impl SqlSession {
    /// Checks that a statement may run now.
    pub(super) fn admit(&self, statement: &mut Statement) -> Result<(), Stop> {
        statement.renew()?;
        self.check_rights(statement)?;
        self.check_deletion(statement)?;
        self.check_transaction_settings(statement)?;
        if !statement.is_readonly() {
            if !self.stopper.watch.may_write() {
                return Err(Stop::NeedsWriteLock);
            }
            self.stopper.watch.note_write(statement.verb());
            if statement.control().is_none() {
                self.stopper.watch.note_change(statement.only_removes());
            }
        }
        if statement.optimizes() && self.joint.has_attached() {
            return Err(Stop::Failed(optimizes_beside_attached()));
        }
        if statement.creates_view() && self.count_views()? >= VIEWS_MAX {
            return Err(Stop::Failed(too_many_views()));
        }
        Ok(())
    }

    /// Binds and steps once. What may not write stops before it has done anything.
    pub(super) fn start(
        &self,
        statement: &mut Statement,
        parameters: &[Value],
    ) -> Result<Step, Stop> {
        for _ in 0..START_ATTEMPTS_MAX {
            if let Some(step) = self.try_start(statement, parameters)? {
                return Ok(step);
            }
        }
        let what = "the statement was recompiled repeatedly without running: retry it";
        Err(Error::misuse(ffi::SQLITE_SCHEMA, what).into())
    }

    /// One attempt of [`SqlSession::start`]. `None` if the statement was reset and has to be
    /// started again.
    fn try_start(
        &self,
        statement: &mut Statement,
        parameters: &[Value],
    ) -> Result<Option<Step>, Stop> {
        self.has_changed
            .update(|before| before || statement.uses_session_state());
        let defers_drops = self.apply_foreign_keys()?;
        self.admit(statement)?;
        if statement.special().is_some() {
            let stepped = self.step_special(statement, parameters);
            return match is_outdated_snapshot(&stepped) && self.moves_on()? {
                true => Ok(None),
                false => stepped.map(Some).map_err(|error| stop_of(statement, error)),
            };
        }
        let binds_first = self.bind_before_snapshots(statement, parameters)?;
        let takes_snapshots = self.take_snapshots()?;
        let was_open = self.in_transaction();
        let parent = self.before_rebuild_step(statement, defers_drops)?;
        if !binds_first {
            statement.bind(parameters)?;
        }
        let is_captured = self.begin_capture(statement);
        if statement.counts_within() && statement.is_write_of_rows() {
            // What it asks for is what the connection counts meanwhile.
            self.counts.note_write();
        }
        let times_renewed = statement.times_renewed();
        let (watch, is_costly) = (&self.stopper.watch, statement.is_costly());
        let step = || (is_captured.clone()).and_then(|_| self.step_past_drop_count(statement));
        let stepped = watch.first_step(&self.connection, is_costly, takes_snapshots, step);
        self.after_rebuild_step(statement, parent, was_open, stepped.is_ok());
        // A BEGIN or SAVEPOINT has taken no snapshot, and must not run twice.
        let is_renewed = statement.times_renewed() > times_renewed && !self.in_transaction();
        if takes_snapshots && is_renewed && statement.is_readonly() && self.stopper.watch.is_away()
        {
            // The schema has changed. While it was compiled anew the run has left the core, and has
            // taken its snapshots one after the other. If it writes, nobody else commits meanwhile.
            drop(self.reset(statement));
            return Ok(None);
        }
        if statement.take_outdated() {
            drop(self.reset(statement));
            return match self.is_writer {
                // Where it runs is judged again.
                true => Err(Stop::NeedsWriteLock),
                false => Ok(None),
            };
        }
        if is_outdated_snapshot(&stepped) {
            drop(self.reset(statement));
            if self.moves_on()? {
                return Ok(None);
            }
        }
        let stepped = self.note_first_step(statement, stepped);
        match is_captured {
            Ok(false) => stepped.map(Some),
            _ => self.note_captured_step(statement, stepped).map(Some),
        }
    }

    /// Binding can move the run off the core, and so can the recompilation that some bindings
    /// cause. Both have to be over before it returns there for the snapshots of a query. Returns
    /// whether that applies, so that the parameters are bound.
    fn bind_before_snapshots(
        &self,
        statement: &mut Statement,
        parameters: &[Value],
    ) -> Result<bool, Error> {
        let applies = self.joint.has_attached()
            && !self.in_transaction()
            && statement.is_readonly()
            && statement.parameters() > 0;
        if applies {
            statement.bind(parameters)?;
            statement.compile_for_bindings()?;
        }
        Ok(applies)
    }

    /// Records the effects of a statement's first step on the session.
    fn note_first_step(
        &self,
        statement: &mut Statement,
        stepped: Result<Step, Error>,
    ) -> Result<Step, Stop> {
        self.reads.borrow_mut().note(statement.control());
        self.note_deletion(statement.control());
        let has_run = stepped.is_ok() || !statement.is_expired();
        let stepped = stepped.map_err(|error| stop_of(statement, error));
        if has_run && statement.is_write_of_rows() && !matches!(stepped, Err(Stop::NeedsWriteLock))
        {
            self.counts.note_write();
        }
        if stepped.is_ok() {
            self.note_used(statement);
            self.note_settings(statement)?;
        }
        if matches!(stepped, Ok(Step::Done)) {
            self.take_auto_vacuum(statement)?;
        }
        stepped
    }
}

fn stop_of(statement: &Statement, error: Error) -> Stop {
    match error {
        // The write lock is with another session of this node: wait for it.
        Error::Sqlite {
            code: ffi::SQLITE_BUSY,
            ..
        } if !statement.is_readonly() => Stop::NeedsWriteLock,
        error => Stop::Failed(error),
    }
}

/// Whether a transaction cannot write because others have written since it has read.
fn is_outdated_snapshot(stepped: &Result<Step, Error>) -> bool {
    let code = stepped.as_ref().err().map(Error::code);
    code == Some(ffi::SQLITE_BUSY_SNAPSHOT)
}

/// SQLite goes through views of views by recursion, and counts how deep only for those that it
/// meets for the first time: some thousands are more than a stack holds.
const VIEWS_MAX: i64 = 1_000;
/// How often a statement may start again, as in SQLite after schema changes.
const START_ATTEMPTS_MAX: usize = 50;

fn too_many_views() -> Error {
    Error::misuse(
        ffi::SQLITE_ERROR,
        format!("there are already {VIEWS_MAX} views, which is the limit"),
    )
}

/// Such a statement commits while it runs. With several databases each commit holds the core until
/// SQLite returns, which may be long after that.
fn optimizes_beside_attached() -> Error {
    Error::misuse(
        ffi::SQLITE_ERROR,
        "what is called \"optimize\" cannot run while databases are attached: detach them, or use \
         another session",
    )
}
