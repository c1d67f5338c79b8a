//! Asks SQLite what a session has left in its connection.

use ringlite_types::pragmas::Setting;
use ringlite_types::{Error, Value};
use rusqlite::ffi;

use super::configuration::defers_foreign_keys;
use super::connection::{Control, SessionConnection};
use crate::authorizer;
use crate::statement::Step;

impl SessionConnection {
    /// Whether, outside a transaction, it differs from a new connection by more than its session's
    /// value. Other sessions could notice that.
    pub(super) fn has_own_state(&self) -> bool {
        self.has_temporary_database() || self.is_irreplaceable()
    }

    /// Whether its own session could notice if a new connection took its place.
    pub(super) fn is_irreplaceable(&self) -> bool {
        // SAFETY: the connection is open. The first two databases are `main` and `temp`.
        let has_attached = !unsafe { ffi::sqlite3_db_name(self.sqlite().handle(), 2) }.is_null();
        has_attached
            || authorizer::has_untracked_pragma(self.sqlite())
            || defers_foreign_keys(self).unwrap_or(true)
            || self.has_temporary_objects()
    }

    /// SQLite opens it on first use, and never closes it.
    fn has_temporary_database(&self) -> bool {
        // SAFETY: the connection is open, and the name is NUL-terminated.
        !unsafe { ffi::sqlite3_db_filename(self.sqlite().handle(), c"temp".as_ptr()) }.is_null()
    }

    /// Whether the session has a temporary table, view or trigger. True if that is unknown.
    pub(super) fn has_temporary_objects(&self) -> bool {
        !self
            .temporary_objects(1)
            .is_ok_and(|names| names.is_empty())
    }

    /// The names of up to `count` of them.
    pub(super) fn temporary_objects(&self, count: usize) -> Result<Vec<String>, Error> {
        if !self.has_temporary_database() {
            return Ok(Vec::new());
        }
        // The run must not pause here: it may have committed, and not yet recorded its result.
        self.watch().commits.set_committing(true);
        let names = self.list_temporary_objects(count);
        self.watch().commits.set_committing(false);
        names
    }

    fn list_temporary_objects(&self, count: usize) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        // Outside a transaction, any query ends a `PRAGMA defer_foreign_keys`.
        let defers = defers_foreign_keys(self)?;
        let mut query = self.control(Control::ListTemporaryObjects)?;
        let mut list = || {
            while names.len() < count && query.step()? == Step::Row {
                if let Some(Value::Text(name)) = query.row()?.0.pop() {
                    names.push(name);
                }
            }
            Ok(())
        };
        list().and(query.reset())?;
        if defers {
            (self.internal()).run(&Setting::defer_foreign_keys(true).statement())?;
        }
        Ok(names)
    }

    /// Whether no schema has a transaction. Each running statement that uses a database holds one,
    /// including those of virtual tables.
    pub(super) fn has_no_snapshot(&self) -> bool {
        // SAFETY: the connection is open. A null name stands for all of its schemas.
        let state = unsafe { ffi::sqlite3_txn_state(self.sqlite().handle(), std::ptr::null()) };
        state == ffi::SQLITE_TXN_NONE
    }

    /// Whether nothing of an earlier statement can affect the next one.
    pub(super) fn is_at_rest(&self) -> bool {
        self.sqlite().is_autocommit()
            && self.has_no_snapshot()
            && !self.has_unsure_memory()
            && !self.is_ended()
    }

    /// Whether it may remember something that has failed, or was rolled back.
    pub(super) fn has_unsure_memory(&self) -> bool {
        self.watch().has_failed_comparison() || authorizer::has_configured_table(self.sqlite())
    }

    /// Whether a WAL rollback, or the removal of the database, has invalidated it.
    pub(super) fn is_ended(&self) -> bool {
        ringlite_vfs::is_ended(self.sqlite(), "main")
    }
}
