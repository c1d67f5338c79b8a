//! Runs a session's autocommit writes on the connection that all sessions of a database share.

use std::sync::Arc;

use ringlite_replica::request::{Batch, BatchUse, Source, Work};
use ringlite_syntax::statement_text::looks_like_lone_write;
use rusqlite::ffi;

use super::super::authorizer;
use super::SqlSession;
use super::statement_cache::{SHARED_CACHE_STATEMENTS, StatementCache};

/// A longer text runs on its own connection. It probably contains its values, and would evict
/// reusable statements from the cache.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// What SQLite counts for a connection.
#[derive(Clone, Copy, Default)]
pub(in super::super) struct SessionCounts {
    pub(super) last_insert_rowid: i64,
    /// `changes()` and `total_changes()`.
    pub(super) changes: (i64, i64),
}

/// The length is checked first, so that a long text is not scanned on the event loop.
fn is_candidate(sql: &str) -> bool {
    sql.len() <= TEXT_BYTES_MAX && looks_like_lone_write(sql)
}

/// The text of a batch that consists of one such write.
fn lone_write(batch: &Batch) -> Option<&Arc<str>> {
    let is_plain = !batch.is_transaction && batch.usage != BatchUse::Query;
    match &*batch.statements {
        [one] if is_plain && batch.progress.from == 0 && is_candidate(&one.sql) => Some(&one.sql),
        _ => None,
    }
}

impl SqlSession {
    /// Whether whoever has the connection next finds nothing of those before.
    pub(in super::super) fn is_as_new(&self) -> bool {
        self.delegated.is_some() || (self.is_shareable() && self.has_initial_settings())
    }

    /// Whether another session can use the connection after adopting its own settings.
    pub(in super::super) fn is_shareable(&self) -> bool {
        !self.in_transaction()
            && !self.was_exposed
            && !authorizer::has_private_state(&self.connection)
    }

    /// From now on it writes for all sessions of its database.
    pub(in super::super) fn becomes_writer(&mut self) {
        self.is_writer = true;
        self.texts = StatementCache::new(SHARED_CACHE_STATEMENTS);
    }

    /// Reads the schema, if it is not known yet. A large one takes longer than a statement may
    /// here, and SQLite forgets what it has read of it if it is stopped.
    pub(in super::super) fn load_schema(&self) {
        self.stopper.watch.forget_stop();
        // If it fails, so does what is compiled next.
        let _ = self
            .connection
            .table_exists(Some(c"main"), c"sqlite_schema");
    }

    /// The text of what another connection may run: a single one that is to be executed while
    /// nothing of the session is on its own connection; and the memory that it takes here, if this
    /// one has compiled it. Whether it is a lone write is looked at by [`SqlSession::takes`].
    pub(in super::super) fn leaves(&self, work: &Work) -> Option<(Arc<str>, Option<usize>)> {
        if self.cursor.is_some() || !self.is_as_new() {
            return None;
        }
        let (text, compiled_bytes) = match work {
            Work::Execute(Source::Prepared {
                statement,
                parameters,
            }) => match self.prepared.get(*statement)? {
                kept if kept.statement.is_lone_write()
                    && parameters.len() <= kept.statement.parameters() as usize =>
                {
                    (kept.statement.text()?, Some(kept.bytes))
                }
                _ => return None,
            },
            Work::Execute(Source::Text { sql, from: 0, .. }) if is_candidate(sql) => {
                (Arc::clone(sql), None)
            }
            Work::Batch(batch) if let Some(sql) = lone_write(batch) => (Arc::clone(sql), None),
            _ => return None,
        };
        (text.len() <= TEXT_BYTES_MAX).then_some((text, compiled_bytes))
    }

    /// Whether this connection can run a text for any session: a single write that depends on
    /// nothing but the database and what is counted. One that its session's connection has compiled
    /// is not compiled here in the place of others.
    pub(in super::super) fn takes(&mut self, sql: &str, compiled_bytes: Option<usize>) -> bool {
        if compiled_bytes.is_some_and(|bytes| !self.texts.has_room_for(sql, bytes)) {
            return false;
        }
        let Ok(Some(ready)) = self.take_text(sql, 0) else {
            // Its own connection tells what is wrong.
            return false;
        };
        let takes = ready.end == sql.len() && ready.statement.is_lone_write();
        self.keep(ready.statement, ready.home);
        // What is not kept would be compiled again when it runs.
        takes && self.texts.has(sql)
    }

    /// The counts of the session, wherever its last statement ran.
    pub(in super::super) fn session_counts(&self) -> SessionCounts {
        self.delegated.unwrap_or_else(|| SessionCounts {
            last_insert_rowid: self.connection.last_insert_rowid(),
            // SAFETY: the connection is open, and the counts are its own.
            changes: unsafe { self.counts.get(self.connection.handle()) },
        })
    }

    /// Makes this connection continue from the counts of another one.
    pub(in super::super) fn set_counts(&self, counts: SessionCounts) {
        // SAFETY: the connection is open, and the counts are its own.
        unsafe {
            let connection = self.connection.handle();
            ffi::sqlite3_set_last_insert_rowid(connection, counts.last_insert_rowid);
            self.counts.set(connection, counts.changes);
        }
    }

    /// The shared writer has run a statement of this session, and left these counts.
    pub(in super::super) fn note_delegated(&mut self, counts: SessionCounts) {
        // Not `is_as_new`, which depends on the cluster's default and so cannot be cached.
        let is_stateless = || !self.in_transaction() && !authorizer::has_state(&self.connection);
        match self.delegated.is_some() || is_stateless() {
            true => self.delegated = Some(counts),
            false => self.set_counts(counts),
        }
    }

    /// Must be called before the session's own connection runs anything.
    pub(in super::super) fn end_delegation(&mut self) {
        if let Some(counts) = self.delegated.take() {
            self.set_counts(counts);
        }
    }
}
