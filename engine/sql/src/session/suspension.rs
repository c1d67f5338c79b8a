//! Closes the connection of an idle session, and later continues the session on a new one.

use ringlite_replica::request::{SessionCounts, SessionOptions};
use ringlite_replica::{DatabaseId, Error};
use rusqlite::ffi;

use super::SqlSession;
use super::configuration::Configuration;
use super::recording::Recording;
use super::statement_cache::Statements;
use crate::access::Access;
use crate::authorizer;
use crate::settings::Settings;
use crate::writers::User;

/// All of a session that its client can observe between two transactions.
pub(crate) struct SuspendedSession {
    pub(crate) database_id: DatabaseId,
    pub(crate) options: SessionOptions,
    pub(crate) settings: Settings,
    counts: SessionCounts,
    has_long_reads: bool,
    configuration: Configuration,
    recording: Recording,
    /// Only their texts.
    statements: Statements,
    user: Option<User>,
    access: Option<Access>,
}

impl SqlSession {
    /// Drops the compiled statements and cached pages that are not in use.
    pub(crate) fn drop_caches(&mut self) {
        self.statements.drop_compiled();
        if !self.in_transaction() && self.cursor.is_none() && !self.statements.has_compiled() {
            authorizer::forget_temporary_tables(self.connection.sqlite(), || {
                let count = "SELECT count(*) FROM temp.sqlite_schema";
                self.connection.internal().number(count) == Ok(0)
            });
        }
        // SAFETY: the connection is open, and no other thread uses it.
        unsafe { ffi::sqlite3_db_release_memory(self.connection.sqlite().handle()) };
    }

    /// Whether a new connection could take its place. Call [`SqlSession::drop_caches`] first.
    pub(crate) fn can_suspend(&self) -> bool {
        self.is_shareable()
            && self.cursor.is_none()
            && !self.waits_for_lock
            && self.rows_memory.as_ref().is_none_or(|it| it.bytes() == 0)
            && !self.statements.has_compiled()
            && !self.is_ended()
    }

    /// Closes its connection.
    pub(crate) fn suspend(self) -> SuspendedSession {
        SuspendedSession {
            database_id: self.database_id,
            options: self.options,
            settings: authorizer::settings(self.connection.sqlite()),
            counts: self.session_counts(),
            has_long_reads: self.has_long_reads,
            configuration: self.configuration,
            recording: self.recording,
            statements: self.statements,
            user: self.user,
            access: self.access,
        }
    }

    /// Makes this new session continue a suspended one, which a failure leaves unchanged.
    pub(crate) fn resume(&mut self, suspended: &mut SuspendedSession) -> Result<(), Error> {
        self.set_settings(&suspended.settings)?;
        self.set_counts(suspended.counts);
        self.run_for(suspended.access.take());
        (self.user, self.has_long_reads) = (suspended.user.take(), suspended.has_long_reads);
        std::mem::swap(&mut self.configuration, &mut suspended.configuration);
        std::mem::swap(&mut self.recording, &mut suspended.recording);
        std::mem::swap(&mut self.statements, &mut suspended.statements);
        Ok(())
    }
}
