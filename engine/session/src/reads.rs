//! Read levels: whether a query runs on this node's copy or in the session on the leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_lite::future::block_on;
use ringlite_node::shard::readers::ReadDatabase;
use ringlite_node::sql::direct::Direct;
use ringlite_node::sql::settings::Settings;
use ringlite_node::wire::read_level::ReadLevel;
use ringlite_replica::Result;
use ringlite_replica::request::{Admin, Reply, Request, RowLimit, Source, Work};
use ringlite_replica::rows::{RowBatch, Value};
use ringlite_syntax::statement_text::starts_as_query;

use crate::session::Session;
use crate::workers::Mode;

/// The limit for the result of one query outside a transaction.
const RESULT_BYTES_MAX: usize = 64 << 20;

impl Session {
    /// Runs one statement and returns its rows. A read runs on the calling thread if it can.
    ///
    /// # Errors
    /// Those of [`Session::run`]. At a weaker level, also if this node's copy does not meet it.
    pub fn query(&self, level: ReadLevel, sql: &str, parameters: Vec<Value>) -> Result<RowBatch> {
        if self.needs_leader(level) {
            return match self.query_without_session(sql, &parameters) {
                Some(rows) => rows,
                None => block_on(self.query_leader(sql, parameters, Mode::Blocking)),
            };
        }
        let (readers, database) = (&self.shard().readers, self.local_copy()?);
        let id = self.local.id;
        let Some(settings) = self.read_settings(sql) else {
            return readers.query(id, level, &database, sql, &parameters, RESULT_BYTES_MAX);
        };
        // A transaction has the shared connection to itself, and can configure it.
        readers.transact(id, level, &database, |direct| {
            direct.adopt_for_reads(&settings)?;
            direct.query_all(sql, &parameters, RESULT_BYTES_MAX)
        })
    }

    /// [`Session::query`] that does not block the calling thread.
    ///
    /// # Errors
    /// See [`Session::query`].
    pub async fn query_async(
        self: &Arc<Self>,
        level: ReadLevel,
        sql: &str,
        parameters: Vec<Value>,
    ) -> Result<RowBatch> {
        if self.needs_leader(level) {
            return self.query_leader(sql, parameters, Mode::Async).await;
        }
        let (readers, sql) = (&self.shard().readers, sql.to_owned());
        if self.read_settings(&sql).is_some() {
            let session = Arc::clone(self);
            let read = move || session.query(level, &sql, parameters);
            return readers.run_beside(read).await?;
        }
        let database = self.shard().local_copy(self.database()).await?;
        let reader = (self.local.id, None);
        (readers.query_async(reader, level, database, sql, parameters, RESULT_BYTES_MAX)).await
    }

    /// Whether a read has to be confirmed or served by the leader. Connections that read this
    /// node's copy have no attached databases.
    pub(crate) fn needs_leader(&self, level: ReadLevel) -> bool {
        match level {
            _ if !self.scope.attached.is_empty() => true,
            ReadLevel::Local { .. } => false,
            ReadLevel::Leader => !self.shard().leadership().is_serving(),
            _ => true,
        }
    }

    /// Runs `work` in a read transaction on this thread.
    pub(crate) fn read_directly<T>(
        &self,
        level: ReadLevel,
        mut work: impl FnMut(&Direct) -> Result<T>,
    ) -> Result<T> {
        if level == ReadLevel::Linearizable {
            self.confirm_leadership()?;
        }
        let (database, settings) = (self.local_copy()?, self.scope.settings.get());
        (self.shard().readers).transact(self.local.id, level, &database, |direct| {
            direct.adopt_for_reads(&settings)?;
            work(direct)
        })
    }

    async fn query_leader(&self, sql: &str, values: Vec<Value>, mode: Mode) -> Result<RowBatch> {
        let work = Work::Query {
            source: Source::text(sql, values),
            limit: RowLimit::Whole {
                bytes_max: RESULT_BYTES_MAX,
            },
        };
        self.run(work, mode).await.map(Reply::into_rows)
    }

    /// Runs a linearizable read on this thread, if this node leads and the result cannot depend on
    /// the session's state.
    fn query_without_session(&self, sql: &str, parameters: &[Value]) -> Option<Result<RowBatch>> {
        let readers = &self.shard().readers;
        let has_state = self.local.notes.has_state.load(Ordering::Relaxed)
            || self.remote.in_transaction()
            || !self.scope.attached.is_empty()
            || self.read_settings(sql).is_some();
        if has_state || !readers.leadership().is_serving() || !starts_as_query(sql) {
            return None;
        }
        self.confirm_leadership().ok()?;
        let database = self.local_copy().ok()?;
        readers.query_plain(self.local.id, &database, sql, parameters, RESULT_BYTES_MAX)
    }

    /// After this, the local copy has every write that was acknowledged before the call.
    fn confirm_leadership(&self) -> Result<()> {
        if self.shard().readers.leads_alone() {
            return Ok(());
        }
        block_on(self.local.send(Request::Admin(Admin::Confirm)).wait()).map(drop)
    }

    fn local_copy(&self) -> Result<Arc<ReadDatabase>> {
        match self.shard().readers.find(self.database()) {
            Some(database) => Ok(database),
            None => block_on(self.shard().local_copy(self.database())),
        }
    }

    /// The session's PRAGMAs, if they can change the result of this read.
    fn read_settings(&self, sql: &str) -> Option<Settings> {
        let settings = self.scope.settings.get();
        let is_relevant = settings != Settings::NONE
            && (settings.for_reads().differs_from_defaults() || !starts_as_query(sql));
        is_relevant.then_some(settings)
    }
}
