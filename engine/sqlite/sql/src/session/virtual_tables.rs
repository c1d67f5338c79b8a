//! What virtual tables hold in memory. A reload of the schema reconnects them, which discards their
//! caches, and also the writes that a full-text index has buffered.

use std::ffi::CStr;

use ringlite_syntax::literal::quoted;
use ringlite_types::Error;
use rusqlite::config::DbConfig;
use rusqlite::ffi;

use super::connection::{Control, SessionConnection};
use crate::authorizer;
use crate::statement::renew_schema;

const DEFENSIVE: DbConfig = DbConfig::SQLITE_DBCONFIG_DEFENSIVE;

impl SessionConnection {
    fn writes_in(&self, schema: &CStr) -> bool {
        self.transaction_state(schema) == ffi::SQLITE_TXN_WRITE
    }

    /// Makes them write their buffers, as any savepoint does.
    pub(super) fn flush_virtual_tables(&self) -> Result<(), Error> {
        if !self.has_write_lock() && !self.writes_in(c"temp") {
            return Ok(());
        }
        let mut counts = self.counts();
        let opened = self.run_control(Control::Savepoint);
        let flushed = opened.and_then(|()| self.run_control(Control::Release));
        // As in SQLite, the total includes their own rows.
        counts.changes.1 = self.counts().changes.1;
        self.set_counts(counts);
        flushed
    }

    /// Runs `set`, which sets `schema_version`, and reloads the schema while nothing is buffered.
    pub(super) fn reload_schema_after<T>(&self, set: impl FnOnce() -> T) -> Result<T, Error> {
        self.flush_virtual_tables()?;
        let counts = self.counts();
        let result = set();
        renew_schema(self.sqlite());
        self.set_counts(counts);
        Ok(result)
    }

    /// Adds to the `schema_version` of a schema. Even 0 outdates this connection's cached schema.
    pub(super) fn raise_schema_version(&self, schema: &str, by: i32) -> Result<(), Error> {
        let pragma = format!("PRAGMA {}.schema_version", quoted(schema));
        let next = (self.internal().number(&pragma)? as i32).wrapping_add(by);
        self.set_flag(DEFENSIVE, false)?;
        let raised = self.internal().run(&format!("{pragma} = {next}"));
        self.set_flag(DEFENSIVE, true).and(raised)
    }

    /// Precedes a check of integrity. FTS5 would check the structure that it has cached for an
    /// earlier query, and report later writes as corruption.
    pub(super) fn reconnect_virtual_tables(&self) -> Result<(), Error> {
        let settings = authorizer::settings(self.sqlite());
        // A schema may not load with another LIKE.
        if settings.replaces_like() {
            return Ok(());
        }
        if !self.has_write_lock() && !self.writes_in(c"temp") {
            return self.internal().run("PRAGMA writable_schema = RESET");
        }
        if settings.is_query_only() {
            return Ok(());
        }
        // After that PRAGMA, a rollback would no longer discard the transaction's schema.
        let databases = self.databases();
        let written = databases.iter().filter(|it| self.writes_in(&it.schema));
        let mut names = written.filter_map(|it| it.schema.to_str().ok());
        self.reload_schema_after(|| names.try_for_each(|it| self.raise_schema_version(it, 0)))?
    }
}
