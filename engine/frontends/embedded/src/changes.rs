//! Consuming a database's changes.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::future::block_on;
use futures_lite::stream::{self, Boxed, Stream, StreamExt as _};
use ringlite_changes::{ChangeBatch, ChangeCursor};
use ringlite_os::deadline;
use ringlite_protocol::position::Position;
use ringlite_router::{ChangeReader, ChangeStart, Polled, on_worker, poll_until};
use ringlite_types::{Error, Result};

use crate::database::Database;

/// How much a consumer reads ahead.
const READ_BYTES: usize = 64 << 10;

impl Database {
    /// Waits until the database has changed after a position, and returns a position that includes
    /// the change. Returns `None` after `timeout`. It works on any node, and needs no capture.
    ///
    /// It can return a position although only other databases have changed.
    ///
    /// ```no_run
    /// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
    /// let mut seen = database.position()?;
    /// while let Some(position) = database.wait_for_change(seen, std::time::Duration::MAX)? {
    ///     let level = ringlite::ReadLevel::After(position);
    ///     let settings = database.query_with(level, "SELECT * FROM settings", ())?;
    ///     seen = position;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The position is from another cluster or shard, the database was dropped, or the node has
    /// stopped. [`Error::NotLeader`] while this node has been cut off from its cluster for 10 s.
    pub fn wait_for_change(&self, after: Position, timeout: Duration) -> Result<Option<Position>> {
        let watched = self.session.watch();
        poll_until(deadline::after(timeout), || {
            block_on(watched.poll_position(after))
        })
    }

    /// [`Database::wait_for_change`] without a timeout. Drop the future to stop waiting.
    ///
    /// # Errors
    /// The same.
    pub async fn wait_for_change_async(&self, after: Position) -> Result<Position> {
        self.session.watch().changed(after).await
    }

    /// The committed changes of the tables that `PRAGMA capture_changes` has selected, from this
    /// node's copy.
    ///
    /// # Errors
    /// Capture is off, or this node cannot catch up with a leader within 10 s. For a cursor that is
    /// too old, from before a restore, or lost because a disk was reset to an older state, the
    /// error's kind is `ErrorKind::CursorExpired`.
    pub fn changes(&self, start: ChangeStart) -> Result<Changes> {
        let reader = ChangeReader::open(self.session.watch(), start)?;
        Ok(Changes {
            cursor: reader.cursor(),
            reader: Some(reader),
            ready: Vec::new().into_iter(),
        })
    }

    /// [`Database::changes`] as an async stream.
    ///
    /// # Errors
    /// The same.
    pub async fn changes_async(&self, start: ChangeStart) -> Result<ChangeStream> {
        let watched = self.session.watch();
        let reader = on_worker(move || ChangeReader::open(watched, start)).await?;
        let cursor = reader.cursor();
        let reads = stream::try_unfold(reader, async |reader| read(reader).await.map(Some));
        let batches = reads.flat_map(|read| {
            stream::iter(match read {
                Ok(batches) => batches.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            })
        });
        let batches = batches.boxed();
        Ok(ChangeStream { batches, cursor })
    }
}

/// Waits for the next batches.
async fn read(mut reader: ChangeReader) -> Result<(Vec<ChangeBatch>, ChangeReader)> {
    loop {
        let polled;
        (polled, reader) = on_worker(move || Ok((reader.poll(READ_BYTES)?, reader))).await?;
        match polled {
            Polled::Ready(batches) => return Ok((batches, reader)),
            Polled::Pending(rise) => rise.wait().await,
        }
    }
}

/// A blocking iterator over a database's changes, from [`Database::changes`]. It ends only after an
/// error.
///
/// ```no_run
/// use ringlite::{Change, ChangeStart};
///
/// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
/// database.execute("PRAGMA capture_changes = 'orders'", ())?;
/// for batch in database.changes(ChangeStart::Copy)? {
///     let batch = batch?;
///     for change in &batch.changes {
///         if let Change::Row { table, old, new } = change {
///             println!("{}: {old:?} became {new:?}", table.name);
///         }
///     }
///     // Store `batch.cursor` with the effects, and resume with `ChangeStart::After`.
/// }
/// # Ok(())
/// # }
/// ```
pub struct Changes {
    /// `None` after an error.
    reader: Option<ChangeReader>,
    ready: std::vec::IntoIter<ChangeBatch>,
    cursor: Option<ChangeCursor>,
}

impl Changes {
    /// The position after the last batch that was returned, or the start. After
    /// `ChangeStart::Copy`, it is `None` until the last batch of the copy.
    pub fn cursor(&self) -> Option<ChangeCursor> {
        self.cursor
    }

    /// The next batch, or `None` if there is none within `timeout`.
    ///
    /// # Errors
    /// The cursor has expired, capture was turned off, the database was dropped, or the node has
    /// stopped. [`Error::NotLeader`] while this node has been cut off from its cluster for 10 s;
    /// a later call then continues without a gap.
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<ChangeBatch>> {
        if self.ready.len() == 0 {
            let reader = self.reader.as_mut().ok_or(Error::Stopped)?;
            let batches = poll_until(deadline::after(timeout), || reader.poll(READ_BYTES))?;
            self.ready = batches.unwrap_or_default().into_iter();
        }
        Ok(self
            .ready
            .next()
            .inspect(|batch| self.cursor = batch.cursor))
    }
}

impl Iterator for Changes {
    type Item = Result<ChangeBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        self.reader.as_ref()?;
        let next = self.next_timeout(Duration::MAX);
        self.reader.take_if(|_| next.is_err());
        next.transpose()
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        (out.debug_struct("Changes").field("cursor", &self.cursor)).finish_non_exhaustive()
    }
}

/// A `futures_core::Stream` of a database's changes, from [`Database::changes_async`]. It ends only
/// after an error. Cancelling a wait for the next batch loses nothing.
pub struct ChangeStream {
    batches: Boxed<Result<ChangeBatch>>,
    cursor: Option<ChangeCursor>,
}

impl ChangeStream {
    /// As [`Changes::cursor`].
    pub fn cursor(&self) -> Option<ChangeCursor> {
        self.cursor
    }
}

impl Stream for ChangeStream {
    type Item = Result<ChangeBatch>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let polled = self.batches.as_mut().poll_next(context);
        if let Poll::Ready(Some(Ok(batch))) = &polled {
            self.cursor = batch.cursor;
        }
        polled
    }
}

impl fmt::Debug for ChangeStream {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        (out.debug_struct("ChangeStream")
            .field("cursor", &self.cursor))
        .finish_non_exhaustive()
    }
}
