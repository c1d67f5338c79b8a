//! Runs a session's autocommit writes on the connection that all sessions of a database share.

use std::sync::Arc;

use ringlite_replica::request::{Batch, BatchUse, SessionCounts, Source, Work};
use ringlite_syntax::statement_text::looks_like_lone_write;

use super::SqlSession;
use super::configuration::has_initial_settings;
use crate::authorizer;
use crate::watch::RunLimits;

/// A longer text runs on its own connection. It probably contains its values, and would evict
/// reusable statements from the cache.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// The length is checked first, so that a long text is not scanned on the event loop.
fn is_candidate(sql: &str) -> bool {
    sql.len() <= TEXT_BYTES_MAX && looks_like_lone_write(sql)
}

/// The text of a batch that consists of one autocommit write.
fn lone_write(batch: &Batch) -> Option<&Arc<str>> {
    let is_plain = !batch.is_transaction && batch.usage != BatchUse::Query;
    match &*batch.statements {
        [one] if is_plain && batch.progress.from == 0 && is_candidate(&one.sql) => Some(&one.sql),
        _ => None,
    }
}

impl SqlSession {
    /// Whether the connection has no state that its next user could notice.
    pub(crate) fn is_as_new(&self) -> bool {
        self.delegated.is_some() || (self.is_shareable() && has_initial_settings(&self.connection))
    }

    /// Whether another session can use the connection after adopting its own settings.
    pub(crate) fn is_shareable(&self) -> bool {
        !self.in_transaction()
            && !self.was_exposed
            && !authorizer::has_private_state(self.connection.sqlite())
    }

    /// Makes this the shared writer of its database.
    pub(crate) fn make_shared_writer(&mut self) {
        self.is_writer = true;
        self.statements.enlarge_for_shared_writer();
    }

    /// Loads the schema if necessary. A large one takes longer than the shared writer's time limit
    /// for a compilation, and SQLite discards a partly loaded schema when it is interrupted.
    fn load_schema(&self) {
        // If this fails, so does the next compilation.
        let _ = self
            .connection
            .sqlite()
            .table_exists(Some(c"main"), c"sqlite_schema");
    }

    /// The SQL of `work`, if the shared writer might run it: it executes one statement, and this
    /// connection has no state. Also returns the statement's memory use, if this connection has
    /// compiled it. [`SqlSession::accepts_write`] checks whether it is a lone write.
    pub(crate) fn shareable_write(&self, work: &Work) -> Option<(Arc<str>, Option<usize>)> {
        if self.cursor.is_some() || !self.is_as_new() {
            return None;
        }
        Some(match work {
            Work::Execute(Source::Prepared {
                statement,
                parameters,
            }) => match self.statements.prepared(*statement)? {
                kept if kept.statement.is_lone_write()
                    && parameters.len() <= kept.statement.parameters() as usize =>
                {
                    (
                        kept.statement.shared_text(TEXT_BYTES_MAX)?,
                        Some(kept.bytes),
                    )
                }
                _ => return None,
            },
            Work::Execute(Source::Text { sql, from: 0, .. }) if is_candidate(sql) => {
                (Arc::clone(sql), None)
            }
            Work::Batch(batch) if let Some(sql) = lone_write(batch) => (Arc::clone(sql), None),
            _ => return None,
        })
    }

    /// Whether this connection can run a text for any session: it must be a single write that
    /// depends only on the database and the change counts. A statement that its session has already
    /// compiled must not evict others from the cache.
    pub(crate) fn accepts_write(
        &mut self,
        sql: &str,
        compiled_bytes: Option<usize>,
        limits: &RunLimits,
    ) -> bool {
        if let Some(cached) = self.statements.cached(sql) {
            return cached.is_lone_write();
        }
        if compiled_bytes.is_some_and(|bytes| !self.statements.has_space_for(bytes)) {
            return false;
        }
        self.load_schema();
        // A slow compile is left to the session's own connection, whose run can move to a worker.
        let limits = RunLimits {
            statement_time: limits.event_loop_time,
            ..*limits
        };
        let watch = Arc::clone(self.connection.watch());
        watch.begin(&limits, false, false);
        watch.trial(|| self.compiles_lone_write(sql))
    }

    fn compiles_lone_write(&mut self, sql: &str) -> bool {
        let Ok(Some(ready)) = self.take_text(sql, 0) else {
            // The session's own connection will report the error.
            return false;
        };
        let takes = ready.end == sql.len() && ready.statement.is_lone_write();
        self.statements
            .keep(&self.connection, ready.statement, ready.home);
        // A statement that is not cached would be compiled again when it runs.
        takes && self.statements.cached(sql).is_some()
    }

    /// The counts of the session, on whichever connection its last statement ran.
    pub(crate) fn session_counts(&self) -> SessionCounts {
        self.delegated.unwrap_or_else(|| self.connection.counts())
    }

    /// Makes this connection continue from the counts of another one.
    pub(crate) fn set_counts(&self, counts: SessionCounts) {
        self.connection.set_counts(counts);
    }

    /// Stores the counts after the shared writer has run a statement of this session.
    pub(crate) fn note_delegated(&mut self, counts: SessionCounts) {
        // Not `is_as_new`, which depends on the cluster's default and so cannot be cached.
        let is_stateless =
            || !self.in_transaction() && !authorizer::has_state(self.connection.sqlite());
        match self.delegated.is_some() || is_stateless() {
            true => self.delegated = Some(counts),
            false => self.set_counts(counts),
        }
    }

    /// Must be called before the session's own connection runs anything.
    pub(crate) fn end_delegation(&mut self) {
        if let Some(counts) = self.delegated.take() {
            self.set_counts(counts);
        }
    }
}
