//! Runs a session's autocommit statements on the connection that all sessions of a database share.

use std::rc::Rc;
use std::sync::Arc;

use ringlite_replica::request::{Batch, BatchUse, SessionCounts, Source, Work};
use ringlite_syntax::statement_text::{looks_like_lone_write, starts_as_query};

use super::SqlSession;
use super::configuration::has_initial_settings;
use super::read_validation::ReadValidation;
use crate::authorizer;
use crate::statement::Statement;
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

/// A statement that the shared writer might run.
pub(crate) struct Shareable {
    pub(crate) sql: Arc<str>,
    /// Its memory use, if its session has compiled it.
    compiled_bytes: Option<usize>,
    /// The test that it must pass once the shared writer has compiled it.
    is_suitable: fn(&Statement) -> bool,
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

    /// The statement of `work`, if it executes one write, and this connection has no state.
    pub(crate) fn shareable_write(&self, work: &Work) -> Option<Shareable> {
        let is_suitable = Statement::is_lone_write;
        let sql = match work {
            Work::Execute(Source::Text { sql, from: 0, .. }) if is_candidate(sql) => sql,
            Work::Execute(prepared) => return self.shareable_prepared(prepared, is_suitable),
            Work::Batch(batch) => lone_write(batch)?,
            _ => return None,
        };
        self.shareable(sql, None, is_suitable)
    }

    /// The same for a query. One without parameters probably contains its values.
    pub(crate) fn shareable_read(&self, work: &Work) -> Option<Shareable> {
        let is_suitable = Statement::is_lone_read;
        let sql = match work {
            _ if self.has_long_reads => return None,
            Work::Query { source, .. } => match source {
                Source::Text {
                    sql, parameters, ..
                } if !parameters.is_empty() => sql,
                prepared => return self.shareable_prepared(prepared, is_suitable),
            },
            _ => return None,
        };
        let is_candidate = sql.len() <= TEXT_BYTES_MAX && starts_as_query(sql);
        is_candidate.then(|| self.shareable(sql, None, is_suitable))?
    }

    fn shareable_prepared(
        &self,
        source: &Source,
        is_suitable: fn(&Statement) -> bool,
    ) -> Option<Shareable> {
        let Source::Prepared {
            statement,
            parameters,
        } = source
        else {
            return None;
        };
        let kept = self.statements.prepared(*statement)?;
        let fits = parameters.len() <= kept.statement.parameters() as usize;
        if !fits || !is_suitable(&kept.statement) {
            return None;
        }
        let sql = kept.statement.shared_text(TEXT_BYTES_MAX)?;
        self.shareable(&sql, Some(kept.bytes), is_suitable)
    }

    fn shareable(
        &self,
        sql: &Arc<str>,
        compiled_bytes: Option<usize>,
        is_suitable: fn(&Statement) -> bool,
    ) -> Option<Shareable> {
        (self.cursor.is_none() && self.is_as_new()).then(|| Shareable {
            sql: Arc::clone(sql),
            compiled_bytes,
            is_suitable,
        })
    }

    /// Whether this connection can run a statement for any session: it must depend only on the
    /// database and the change counts. One that its session has already compiled must not evict
    /// others from the cache.
    pub(crate) fn accepts(&mut self, shareable: &Shareable, limits: &RunLimits) -> bool {
        if let Some(cached) = self.statements.cached(&shareable.sql) {
            return (shareable.is_suitable)(cached);
        }
        if (shareable.compiled_bytes).is_some_and(|bytes| !self.statements.has_space_for(bytes)) {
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
        let sqlite = Rc::clone(self.connection.sqlite());
        authorizer::without_private_state(&sqlite, || watch.trial(|| self.compiles(shareable)))
    }

    fn compiles(&mut self, shareable: &Shareable) -> bool {
        let sql = &*shareable.sql;
        let Ok(Some(ready)) = self.take_text(sql, 0) else {
            // The session's own connection will report the error.
            return false;
        };
        let takes = ready.end == sql.len() && (shareable.is_suitable)(&ready.statement);
        self.statements
            .keep(&self.connection, ready.statement, ready.home);
        // A statement that is not cached would be compiled again when it runs.
        takes && self.statements.cached(sql).is_some()
    }

    /// Prepares the shared writer for a statement of this session.
    pub(crate) fn stand_in_for(&mut self, session: &Self) {
        self.set_counts(session.session_counts());
        self.options.declares_types = session.options.declares_types;
    }

    /// Whether a query waits for its client to fetch more rows.
    pub(crate) fn has_open_query(&self) -> bool {
        self.cursor.is_some()
    }

    /// Makes the shared writer the connection of a session, whose query is still open on it.
    pub(crate) fn take_place_of(&mut self, session: &mut Self) {
        // All have their initial values, but the session's choice must outlast a new default.
        let settings = authorizer::settings(session.connection.sqlite());
        authorizer::set_settings(self.connection.sqlite(), settings);
        session.statements.drop_compiled();
        std::mem::swap(&mut self.statements, &mut session.statements);
        std::mem::swap(&mut self.configuration, &mut session.configuration);
        self.reads = ReadValidation::new(session.options.repeats_reads);
        (self.options, self.user) = (session.options, session.user.take());
        (self.is_writer, self.has_long_reads) = (false, true);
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
