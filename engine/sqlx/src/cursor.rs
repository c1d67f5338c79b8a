//! Runs the statements of a query, and yields their rows and results in order.

use std::sync::Arc;

use ringlite_types::{Reply, RowBatch, RowLimit, Source, Value, Work};
use sqlx_core::connection::Connection as _;
use sqlx_core::executor::Execute;
use sqlx_core::logger::QueryLogger;
use sqlx_core::{Either, Error};

use crate::error::is_not_leader;
use crate::plan::{Plan, StepKind};
use crate::{Ringlite, RingliteColumn, RingliteConnection, RingliteQueryResult, RingliteRow};

const BATCH_BYTES: usize = 256 << 10;

/// This many batches are read before the first row is yielded. Until then, a query outside a
/// transaction can start over on a new leader.
const RESTARTABLE_BATCHES: usize = 8;

pub(crate) type Item = Either<RingliteQueryResult, RingliteRow>;

/// How much of a query's result the caller uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    FirstRow,
    Everything,
}

/// The progress through a query's statements. Dropping it ends the running one, and skips the rest.
pub(crate) struct Cursor<'c> {
    connection: &'c mut RingliteConnection,
    wanted: Wanted,
    plan: Plan,
    arguments: Vec<Value>,
    /// The first statement that has not returned.
    next_step: usize,
    has_failed: bool,
    columns: Arc<[RingliteColumn]>,
    rows: std::vec::IntoIter<Vec<Value>>,
    /// Whether the leader may have more rows of the current statement.
    is_query_open: bool,
    /// The changes of the current statement, until its result is yielded.
    changes: Option<u64>,
    logger: QueryLogger,
}

impl<'c> Cursor<'c> {
    pub(crate) fn new<'q>(
        connection: &'c mut RingliteConnection,
        mut query: impl Execute<'q, Ringlite>,
        wanted: Wanted,
    ) -> Result<Self, Error> {
        let arguments = query.take_arguments().map_err(Error::Encode)?;
        let is_persistent = query.persistent() && arguments.is_some();
        let sql = query.sql();
        Ok(Self {
            plan: connection.plan(&sql, is_persistent)?,
            logger: QueryLogger::new(sql, connection.log_settings.clone()),
            connection,
            wanted,
            arguments: arguments.unwrap_or_default().0,
            next_step: 0,
            has_failed: false,
            columns: Arc::default(),
            rows: Vec::new().into_iter(),
            is_query_open: false,
            changes: None,
        })
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Item>, Error> {
        let item = self.advance().await;
        self.has_failed = item.is_err();
        item
    }

    async fn advance(&mut self) -> Result<Option<Item>, Error> {
        loop {
            if let Some(values) = self.rows.next() {
                self.logger.increment_rows_returned();
                let columns = Arc::clone(&self.columns);
                return Ok(Some(Either::Right(RingliteRow { columns, values })));
            }
            if self.is_query_open {
                let batch = self.read(Work::Continue).await?;
                self.rows = batch.rows.into_iter();
            } else if let Some(changes) = self.changes.take() {
                self.logger.increase_rows_affected(changes);
                return Ok(Some(Either::Left(RingliteQueryResult {
                    changes,
                    last_insert_rowid: self.connection.last_insert_rowid,
                })));
            } else if self.next_step < self.plan.len() {
                let ran = self.run_step().await;
                self.next_step += 1;
                ran?;
            } else {
                return Ok(None);
            }
        }
    }

    async fn run_step(&mut self) -> Result<(), Error> {
        let step = &self.plan[self.next_step];
        let values = step.bind(&mut self.arguments, self.next_step + 1 == self.plan.len())?;
        // As with SQLite, the PRAGMA succeeds, and the connection stays read-only.
        let sql = if self.connection.is_read_only && step.sets_query_only() {
            "PRAGMA query_only = ON".into()
        } else {
            Arc::clone(&step.sql)
        };
        let (source, kind) = (Source::text(sql, values), step.kind);
        let batch = match (kind, self.wanted) {
            (StepKind::Write, _) => {
                let executed = self.connection.write(Work::Execute(source)).await?;
                let executed = executed.into_executed();
                self.connection.last_insert_rowid = executed.last_insert_rowid;
                self.changes = Some(executed.changes);
                return Ok(());
            }
            (StepKind::Control, _) => {
                self.connection.control(&step.sql).await?;
                self.changes = Some(0);
                return Ok(());
            }
            (StepKind::Select, Wanted::Everything) => self.read_start(source).await?,
            (StepKind::Select, Wanted::FirstRow) => {
                let limit = RowLimit::FIRST_ROW;
                self.read(Work::Query { source, limit }).await?
            }
            // The statement commits before it returns a row, so the caller may skip rows.
            (StepKind::WriteReturning | StepKind::Other, _) => {
                let bytes_max = ringlite_types::RESULT_BYTES_MAX;
                let limit = RowLimit::Whole { bytes_max };
                let work = Work::Query { source, limit };
                self.connection.write(work).await?.into_rows()
            }
        };
        let has_written = kind == StepKind::WriteReturning;
        if has_written && self.wanted == Wanted::Everything {
            self.read_last_insert_rowid().await?;
        }
        // RETURNING yields one row for each changed row.
        let changes = if has_written { batch.rows.len() } else { 0 };
        self.changes = Some(changes as u64);
        self.columns = RingliteColumn::all_of(&batch);
        self.rows = batch.rows.into_iter();
        Ok(())
    }

    async fn read(&mut self, work: Work) -> Result<RowBatch, Error> {
        // If this future is dropped, the reply may already be on its way.
        self.is_query_open = true;
        let batch = self.connection.read(work).await.map(Reply::into_rows);
        self.is_query_open = batch.as_ref().is_ok_and(|batch| !batch.complete);
        batch
    }

    async fn read_start(&mut self, source: Source) -> Result<RowBatch, Error> {
        'query: loop {
            let mut all = self.read(in_batches(source.clone())).await?;
            let may_restart = !self.connection.session.in_transaction();
            for _ in 1..RESTARTABLE_BATCHES {
                if !self.is_query_open {
                    break;
                }
                match self.read(Work::Continue).await {
                    Err(error) if may_restart && is_not_leader(&error) => {
                        continue 'query;
                    }
                    batch => all.rows.append(&mut batch?.rows),
                }
            }
            return Ok(all);
        }
    }

    /// A reply with rows does not include the last inserted rowid, so this requests it.
    async fn read_last_insert_rowid(&mut self) -> Result<(), Error> {
        let has_committed = !self.connection.session.in_transaction();
        let work = Work::query("SELECT last_insert_rowid()", Vec::new());
        let rows = match self.connection.read(work).await {
            // An error would claim that the write has failed.
            Err(_) if has_committed => Vec::new(),
            reply => reply?.into_rows().rows,
        };
        if let Some(Value::Integer(rowid)) = rows.first().and_then(|row| row.first()) {
            self.connection.last_insert_rowid = *rowid;
        }
        Ok(())
    }
}

impl Drop for Cursor<'_> {
    fn drop(&mut self) {
        // With an operation pending, the query was never sent.
        if self.is_query_open && !self.connection.should_flush() {
            self.connection.session.end_query();
        }
        (self.connection).skip(&self.plan[self.next_step..], self.has_failed);
    }
}

fn in_batches(source: Source) -> Work {
    let limit = RowLimit::Batches { bytes: BATCH_BYTES };
    Work::Query { source, limit }
}
