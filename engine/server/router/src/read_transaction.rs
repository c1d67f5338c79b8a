//! A read-only transaction on the leader, whose queries stream their rows.
//!
//! A session has one open query. If another statement is issued while rows remain, they are
//! buffered first, so nested queries work as they do on the caller's thread.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures_lite::future::block_on;
use ringlite_os::lock;
use ringlite_sql::direct::only_reads;
use ringlite_types::{Error, Reply, Result, RowBatch, RowLimit, Source, Value, Work};

use crate::mode::Mode;
use crate::session::NodeSession;
use crate::transaction::Transaction;

const BATCH_BYTES: usize = 64 << 10;
/// Rows are fetched this far ahead of their consumer. The leader closes a connection that is read
/// too slowly, so results of ordinary size must not depend on the consumer's speed.
const PREFETCH_BYTES: usize = 64 << 20;

/// Where the batches of the open query go, if there is one.
type OpenQuery = Option<flume::Sender<Result<RowBatch>>>;

/// A read-only transaction with blocking methods. Dropping it ends the transaction.
pub struct ReadTransaction {
    transaction: Transaction,
    begun_at: Instant,
    /// Whether the leader has ended it for exceeding the read timeout.
    has_timed_out: AtomicBool,
    /// Locked during each request.
    open_query: Mutex<OpenQuery>,
}

impl ReadTransaction {
    pub(crate) fn new(transaction: Transaction) -> Self {
        Self {
            transaction,
            begun_at: Instant::now(),
            has_timed_out: AtomicBool::new(false),
            open_query: Mutex::default(),
        }
    }

    pub(crate) fn session(&self) -> &NodeSession {
        self.transaction.session()
    }

    /// Whether a leader change has ended it, so that another attempt may succeed.
    pub(crate) fn is_lost(&self) -> bool {
        self.transaction.is_lost() && !self.has_timed_out.load(Ordering::Relaxed)
    }

    /// Runs SQL text, and returns its whole result.
    ///
    /// # Errors
    /// Those of [`Transaction::run`].
    pub fn run(&self, work: Work) -> Result<Reply> {
        let mut open = lock(&self.open_query);
        self.finish(&mut open);
        self.send(work)
    }

    /// Runs a query, and passes its rows to `each` in batches, until that fails.
    ///
    /// # Errors
    /// Those of `each` and of [`Transaction::run`].
    pub fn query_each(
        &self,
        source: Source,
        mut each: impl FnMut(RowBatch) -> Result<()>,
    ) -> Result<()> {
        let (sender, batches) = flume::unbounded();
        let mut open = lock(&self.open_query);
        self.finish(&mut open);
        *open = Some(sender);
        let limit = RowLimit::Batches { bytes: BATCH_BYTES };
        let mut bytes = self.fetch(&mut open, Work::Query { source, limit });
        while open.is_some() && bytes < PREFETCH_BYTES {
            bytes += self.fetch(&mut open, Work::Continue);
        }
        while let Ok(batch) = batches.try_recv() {
            drop(open);
            each(batch?)?;
            open = lock(&self.open_query);
            if !batches.is_disconnected() {
                self.fetch(&mut open, Work::Continue);
            }
        }
        Ok(())
    }

    /// Requests one batch of the open query. Returns its size in memory.
    fn fetch(&self, open: &mut OpenQuery, work: Work) -> usize {
        let is_continued = work == Work::Continue;
        let batch = match self.send(work) {
            Err(Error::NotLeader { .. }) if is_continued && self.exceeds_read_timeout() => {
                self.has_timed_out.store(true, Ordering::Relaxed);
                Err(Error::snapshot_too_old())
            }
            reply => reply.map(Reply::into_rows),
        };
        let bytes = batch.as_ref().map_or(0, memory_bytes);
        let has_more = batch.as_ref().is_ok_and(|batch| !batch.complete);
        if let Some(sender) = open.as_ref() {
            // If the consumer has left, the next statement cancels the rest.
            let _ = sender.send(batch);
        }
        if !has_more {
            *open = None;
        }
        bytes
    }

    fn exceeds_read_timeout(&self) -> bool {
        self.begun_at.elapsed() >= self.transaction.session().shard().readers.read_time()
    }

    /// Buffers the rest of the open query, or cancels it if its consumer has left.
    fn finish(&self, open: &mut OpenQuery) {
        while let Some(sender) = open {
            if sender.is_disconnected() {
                *open = None;
                // If the session is lost, the next request reports that.
                let _ = self.send(Work::Interrupt);
            } else {
                self.fetch(open, Work::Continue);
            }
        }
    }

    fn send(&self, work: Work) -> Result<Reply> {
        let reply = block_on(self.transaction.run(work, Mode::Blocking));
        reply.map_err(|error| match error.code() {
            rusqlite::ffi::SQLITE_READONLY => only_reads(),
            _ => error,
        })
    }
}

fn memory_bytes(batch: &RowBatch) -> usize {
    let row_bytes = size_of::<Vec<Value>>() + batch.columns.len() * size_of::<Value>();
    batch.rows.len() * row_bytes + batch.value_bytes()
}
