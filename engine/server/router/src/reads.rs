//! Read levels: whether a query runs on this node's copy or in the session on the leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_lite::future::block_on;
use ringlite_node::shard::readers::ReadDatabase;
use ringlite_protocol::position::Position;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_session::machine::TransactionStatus;
use ringlite_sql::reader;
use ringlite_syntax::statement_text::starts_as_query;
use ringlite_types::pragmas::Settings;
use ringlite_types::{
    Error, LogIndex, RESULT_BYTES_MAX, Reply, Result, RowBatch, RowLimit, Source, Value, Work,
};

use crate::closures::Connection;
use crate::mode::Mode;
use crate::session::NodeSession;
use crate::shortcut::Shortcut;

/// What a read requires of this node's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The copy need not catch up first. The read never runs on another node.
    LocalCopy,
    /// The copy must have all acknowledged writes, or those up to an index. Otherwise the read
    /// runs on the leader.
    Current(Option<LogIndex>),
}

impl NodeSession {
    /// A position that includes every write that this node has acknowledged in the database.
    pub fn position(&self) -> Position {
        self.shard().positions().newest()
    }

    /// Runs one statement and returns its rows. A read runs on the calling thread if it can.
    ///
    /// # Errors
    /// Those of [`NodeSession::run`]. At a weaker level, also if this node's copy does not meet it.
    pub fn query(&self, level: ReadLevel, sql: &str, parameters: Vec<Value>) -> Result<RowBatch> {
        match self.query_on_this_thread(level, sql, &parameters) {
            Shortcut::Taken(rows) => rows,
            Shortcut::Unavailable => block_on(self.query_leader(sql, parameters, Mode::Blocking)),
        }
    }

    /// [`NodeSession::query`] on the calling thread, unless the session has to run it.
    pub fn query_on_this_thread(
        &self,
        level: ReadLevel,
        sql: &str,
        parameters: &[Value],
    ) -> Shortcut<RowBatch> {
        shortcut(match self.need_of_query(level) {
            Ok(Need::Current(index)) => self.query_current_copy(index, sql, parameters),
            Ok(Need::LocalCopy) => Some(self.query_local_copy(level, sql, parameters)),
            Err(error) => Some(Err(error)),
        })
    }

    /// [`NodeSession::query`] that does not block the calling thread.
    ///
    /// # Errors
    /// See [`NodeSession::query`].
    pub async fn query_async(
        self: &Arc<Self>,
        level: ReadLevel,
        sql: &str,
        parameters: Vec<Value>,
    ) -> Result<RowBatch> {
        let read = match self.need_of_query(level)? {
            Need::Current(index) => self.query_current_copy_async(index, sql, &parameters).await,
            Need::LocalCopy => Some(self.query_local_copy_async(level, sql, &parameters).await),
        };
        match shortcut(read) {
            Shortcut::Taken(rows) => rows,
            Shortcut::Unavailable => self.query_leader(sql, parameters, Mode::Async).await,
        }
    }

    /// Reads this node's copy on this thread, without catching up.
    fn query_local_copy(
        &self,
        level: ReadLevel,
        sql: &str,
        parameters: &[Value],
    ) -> Result<RowBatch> {
        let (readers, database) = (&self.shard().readers, block_on(self.local_copy(level))?);
        let id = self.local.id;
        let Some(settings) = self.read_settings(sql) else {
            return readers.query(id, level, &database, sql, parameters, RESULT_BYTES_MAX);
        };
        readers.transact(
            readers.new_read(id),
            level,
            (&database, &settings),
            |direct| direct.query_all(sql, parameters, RESULT_BYTES_MAX),
        )
    }

    /// The same on a reader thread.
    async fn query_local_copy_async(
        self: &Arc<Self>,
        level: ReadLevel,
        sql: &str,
        parameters: &[Value],
    ) -> Result<RowBatch> {
        let (readers, sql) = (&self.shard().readers, sql.to_owned());
        let parameters = parameters.to_vec();
        if self.read_settings(&sql).is_some() {
            let read = self.read_async(level, move |connection| match connection {
                Connection::Direct(direct) => direct.query_all(&sql, &parameters, RESULT_BYTES_MAX),
                // This node has just lost its leadership.
                Connection::Read(read) => {
                    (read.run(Work::query(&sql, parameters.clone()))).map(Reply::into_rows)
                }
                Connection::Write(_) => unreachable!("the transaction is read-only"),
            });
            return Box::pin(read).await;
        }
        let database = self.local_copy(level).await?;
        let reader = (self.local.id, None);
        (readers.query_async(reader, level, database, sql, parameters, RESULT_BYTES_MAX)).await
    }

    /// Connections that read this node's copy have no attached databases, so a session with some
    /// reads on the leader at every level.
    pub(crate) fn need(&self, level: ReadLevel) -> Result<Need> {
        self.check_deadline()?;
        let shard = self.shard();
        Ok(match level {
            ReadLevel::After(position) => {
                Need::Current(Some(shard.positions().index_of(position)?))
            }
            _ if !self.scope.attached.is_empty() => Need::Current(None),
            ReadLevel::Local { .. } => Need::LocalCopy,
            ReadLevel::Leader if shard.leadership().is_serving() => Need::LocalCopy,
            _ => Need::Current(None),
        })
    }

    /// Only the session has its private state, whatever the level.
    fn need_of_query(&self, level: ReadLevel) -> Result<Need> {
        Ok(match self.need(level)? {
            Need::LocalCopy if self.has_private_state() => Need::Current(None),
            need => need,
        })
    }

    /// Runs a statement in the session on the leader.
    async fn query_leader(&self, sql: &str, values: Vec<Value>, mode: Mode) -> Result<RowBatch> {
        let work = Work::Query {
            source: Source::text(sql, values),
            limit: RowLimit::Whole {
                bytes_max: RESULT_BYTES_MAX,
            },
        };
        let reply = match mode {
            Mode::Async => self.query_apart(sql, work).await,
            Mode::Blocking => self.run(work, mode).await,
        };
        reply.map(Reply::into_rows)
    }

    /// Reads this node's copy on this thread, once it has caught up.
    fn query_current_copy(
        &self,
        index: Option<LogIndex>,
        sql: &str,
        parameters: &[Value],
    ) -> Option<Result<RowBatch>> {
        if self.needs_session(sql) {
            return None;
        }
        let (readers, id) = (&self.shard().readers, self.local.id);
        let copy = match block_on(self.current_copy(index)) {
            Ok(copy) => copy?,
            Err(error) => return Some(Err(error)),
        };
        readers.query_plain(id, &copy, sql, parameters, RESULT_BYTES_MAX)
    }

    /// The same on a reader thread. The leader's event loop serves a linearizable read sooner.
    async fn query_current_copy_async(
        &self,
        index: Option<LogIndex>,
        sql: &str,
        parameters: &[Value],
    ) -> Option<Result<RowBatch>> {
        let readers = &self.shard().readers;
        let is_for_event_loop = index.is_none() && readers.leadership().is_serving();
        if is_for_event_loop || readers.is_busy() || self.needs_session(sql) {
            return None;
        }
        let copy = match self.current_copy(index).await {
            Ok(copy) => copy?,
            Err(error) => return Some(Err(error)),
        };
        let (id, sql, values) = (self.local.id, sql.to_owned(), parameters.to_vec());
        (readers.query_plain_async(id, copy, sql, values, RESULT_BYTES_MAX)).await
    }

    /// This node's copy once it has caught up. `None`: the leader has to serve the read.
    pub(crate) async fn current_copy(
        &self,
        index: Option<LogIndex>,
    ) -> Result<Option<Arc<ReadDatabase>>> {
        let copy = self.shard().current_copy(self.database(), index);
        let prepared = self.until_deadline(self.shard().readers.prepare(self.local.id, copy));
        prepared.await.unwrap_or_else(|| Err(Error::interrupted()))
    }

    /// Whether the result of a statement can depend on the session's state.
    fn needs_session(&self, sql: &str) -> bool {
        let has_state = if self.shard().leadership().is_serving() {
            self.local.notes.has_state.load(Ordering::Relaxed)
        } else {
            self.remote.has_state()
        };
        has_state
            || self.has_private_state()
            || self.calls.transaction() != TransactionStatus::None
            || !self.scope.attached.is_empty()
            || !starts_as_query(sql)
            || self.read_settings(sql).is_some()
    }

    /// This node's copy without catching up, for a read at `level`.
    pub(crate) async fn local_copy(&self, level: ReadLevel) -> Result<Arc<ReadDatabase>> {
        self.shard().handle.hasten(level);
        self.shard().local_copy(self.database()).await
    }

    /// The session's PRAGMAs, if they can change the result of this read.
    fn read_settings(&self, sql: &str) -> Option<Settings> {
        let settings = self.calls.settings();
        let is_relevant = settings != Settings::NONE
            && (settings.for_reads().differs_from_defaults() || !starts_as_query(sql));
        is_relevant.then_some(settings)
    }
}

/// The result of a read on this node's copy, unless there is none or only the session has it.
fn shortcut(read: Option<Result<RowBatch>>) -> Shortcut<RowBatch> {
    let read = read.filter(|rows| !rows.as_ref().is_err_and(reader::needs_session));
    read.map_or(Shortcut::Unavailable, Shortcut::Taken)
}
