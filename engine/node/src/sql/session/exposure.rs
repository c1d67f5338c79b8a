//! Lets application code use a session's `rusqlite::Connection` within a transaction.
//!
//! Its statements bypass the session's bookkeeping. So the authorizer rejects those that need it,
//! the commit hook rejects every commit, and the connection is discarded after the transaction.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::c_void;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ringlite_replica::Error;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ffi};

use super::super::authorizer::{self, Exposure, Refusal};
use super::super::subject::TableName;
use super::super::watch::RunLimits;
use super::{SqlSession, rolled_back};

/// The names of tables, by their rowid in `sqlite_schema`.
type TableNames = BTreeMap<i64, String>;

impl SqlSession {
    /// Whether application code has had the connection, and may have changed it in any way.
    pub(in super::super) fn was_exposed(&self) -> bool {
        self.was_exposed
    }

    /// Calls `work` with the connection. The outer error is its panic.
    pub(in super::super) fn expose<T>(
        &mut self,
        limits: &RunLimits,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> std::thread::Result<Result<T, Error>> {
        self.begin_here(limits);
        let (exposure, tables) = match self.prepare_exposure() {
            Ok(prepared) => prepared,
            Err(error) => return Ok(Err(error)),
        };
        let connection = &self.connection;
        self.was_exposed = true;
        self.joint.forbid_commits(true);
        let ((result, has_rolled_back), refusal) = authorizer::expose(connection, exposure, || {
            watch_rollbacks(connection, || {
                catch_unwind(AssertUnwindSafe(|| work(connection)))
            })
        });
        self.reset_leaked_statements();
        self.joint.forbid_commits(false);
        if self.stopper.watch.has_failed_comparison() {
            let error = self.joint.roll_back_failed_comparison(connection);
            return result.map(|_| Err(error));
        }
        let settled = match has_rolled_back {
            // A SAVEPOINT may have begun another transaction since.
            true => self.abort().and(Err(rolled_back())),
            false => self.note_renames(&tables),
        };
        let result = result?.map_err(|error| self.told(error_of(&error, refusal)));
        Ok(result.and_then(|value| settled.map(|()| value)))
    }

    /// Also returns the tables whose renames a later DROP has to know about.
    fn prepare_exposure(&self) -> Result<(Exposure, TableNames), Error> {
        let defers_drops = self.apply_foreign_keys()? && self.has_write_lock();
        let foreign_keys = (self.connection).db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY);
        let tables = match defers_drops {
            true => self.table_names()?,
            false => TableNames::new(),
        };
        let captures = self.begin_exposed_capture()?;
        let exposure = Exposure::new(foreign_keys.unwrap_or(true), defers_drops, captures);
        Ok((exposure, tables))
    }

    fn table_names(&self) -> Result<TableNames, Error> {
        let select = "SELECT rowid, name FROM main.sqlite_schema WHERE type = 'table'";
        let entry = |row: Vec<String>| Some((row[0].parse().ok()?, row[1].clone()));
        Ok(self
            .own_texts(select)?
            .into_iter()
            .filter_map(entry)
            .collect())
    }

    fn note_renames(&self, before: &TableNames) -> Result<(), Error> {
        if before.is_empty() {
            return Ok(());
        }
        for (rowid, name) in self.table_names()? {
            if let Some(former) = before.get(&rowid).filter(|former| **former != name) {
                let (schema, name) = ("main".to_owned(), former.clone());
                self.rebuilds
                    .borrow_mut()
                    .altered
                    .push((TableName { schema, name }, rowid));
            }
        }
        Ok(())
    }

    /// A statement that is still running would keep its snapshot, or prevent the commit.
    fn reset_leaked_statements(&self) {
        // SAFETY: the connection is open, and the session runs none of its own statements now.
        unsafe {
            let connection = self.connection.handle();
            let mut statement = ffi::sqlite3_next_stmt(connection, std::ptr::null_mut());
            while !statement.is_null() {
                ffi::sqlite3_reset(statement);
                statement = ffi::sqlite3_next_stmt(connection, statement);
            }
        }
    }
}

/// Runs `body`, which must not unwind. Also returns whether a whole transaction was rolled back.
///
/// rusqlite's hook is not used, because SQLite frees its closure before the rollback of a close.
fn watch_rollbacks<T>(connection: &Connection, body: impl FnOnce() -> T) -> (T, bool) {
    unsafe extern "C" fn note(flag: *mut c_void) {
        // SAFETY: the argument is the flag below.
        unsafe { &*flag.cast::<Cell<bool>>() }.set(true);
    }
    let flag = Cell::new(false);
    // SAFETY: the connection is open, and the hook is removed while the flag still exists.
    unsafe {
        let argument = std::ptr::from_ref(&flag).cast_mut().cast();
        ffi::sqlite3_rollback_hook(connection.handle(), Some(note), argument);
    }
    let result = body();
    // SAFETY: the connection is open.
    unsafe { ffi::sqlite3_rollback_hook(connection.handle(), None, std::ptr::null_mut()) };
    (result, flag.get())
}

pub(super) fn error_of(error: &rusqlite::Error, refusal: Option<Refusal>) -> Error {
    let failure = match error {
        rusqlite::Error::SqliteFailure(failure, _)
        | rusqlite::Error::SqlInputError { error: failure, .. } => failure,
        _ => return Error::misuse(ffi::SQLITE_MISUSE, error.to_string()),
    };
    match (failure.extended_code, refusal) {
        (code @ ffi::SQLITE_AUTH, Some(Refusal::Because(message))) => {
            Error::Sqlite { code, message }
        }
        (ffi::SQLITE_CONSTRAINT_COMMITHOOK, _) => rolled_back(),
        (code, _) => {
            let message = error.to_string();
            Error::Sqlite { code, message }
        }
    }
}
