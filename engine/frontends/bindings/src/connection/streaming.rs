//! Queries whose rows are fetched in batches, so that their size is not limited.

use ringlite_syntax::statement_kind::StatementText;
use ringlite_types::{Reply, RowBatch, RowLimit, Source, Value, Work};

use super::{Connection, check_count};
use crate::{Error, Result, Waiting};

const BATCH_BYTES: usize = 256 << 10;

/// A query that has more rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stream {
    InCallersTransaction,
    /// A follower keeps its connection to the leader only during a transaction.
    InOwnTransaction,
}

impl Connection {
    /// Starts a SELECT on the leader, and returns its first rows. Until a batch is complete, the
    /// next call is [`Connection::next_rows`]; any other statement discards the rest.
    ///
    /// # Errors
    /// Those of [`Connection::query`].
    pub fn start_stream(
        &mut self,
        text: &StatementText,
        values: Vec<Value>,
        waiting: &mut Waiting,
    ) -> Result<RowBatch> {
        check_count(text, &values)?;
        self.end_stream(waiting);
        self.interrupter.reset();
        let mut stream = Stream::InCallersTransaction;
        if !self.in_transaction() {
            self.privately(|this| this.control("BEGIN DEFERRED", waiting))?;
            stream = Stream::InOwnTransaction;
        }
        let work = Work::Query {
            source: Source::text(text.sql(), values),
            limit: RowLimit::Batches { bytes: BATCH_BYTES },
        };
        self.fetch(stream, work, waiting)
    }

    /// Returns the next rows of the open stream. An error ends it.
    ///
    /// # Errors
    /// Those of [`Connection::query`]. Also fails if no stream is open.
    pub fn next_rows(&mut self, waiting: &mut Waiting) -> Result<RowBatch> {
        let ended = || Error::misuse("the query has ended: run it again");
        if self.stream.is_some() {
            (self.interrupter.check()).inspect_err(|_| self.end_stream(waiting))?;
        }
        let stream = self.stream.take().ok_or_else(ended)?;
        self.fetch(stream, Work::Continue, waiting)
    }

    /// Discards the remaining rows of the open stream, if there is one.
    pub fn end_stream(&mut self, waiting: &mut Waiting) {
        if let Some(stream) = self.stream.take() {
            // If this fails, the query has ended with its session.
            drop(self.send(false, |backend| backend.run(Work::Interrupt, waiting)));
            self.leave(stream, waiting);
        }
    }

    fn fetch(&mut self, stream: Stream, work: Work, waiting: &mut Waiting) -> Result<RowBatch> {
        let reply = self.send(false, |backend| backend.run(work, waiting));
        let batch = reply.map(Reply::into_rows);
        match &batch {
            Ok(batch) if !batch.complete => self.stream = Some(stream),
            _ => self.leave(stream, waiting),
        }
        batch
    }

    fn leave(&mut self, stream: Stream, waiting: &mut Waiting) {
        if stream == Stream::InOwnTransaction {
            self.rollback(waiting);
        }
    }
}
