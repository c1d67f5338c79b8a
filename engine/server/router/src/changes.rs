//! Reads the change stream of a database from this node's copy, and waits for changes.

mod progress;
mod reading;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_lite::future::block_on;
use ringlite_changes::configuration::Configuration;
use ringlite_changes::log::ChangeLog;
use ringlite_changes::tables::{self, Captured, log_error, malformed};
use ringlite_changes::{ChangeBatch, ChangeCursor, codec};
use ringlite_node::shard::readers::ReadDatabase;
use ringlite_node::shard::watches::{Rise, Watcher};
use ringlite_protocol::position::Position;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_session::machine::{LEADER_TIMEOUT, WriteId};
use ringlite_session::workers;
use ringlite_sql::memory::{Reservation, reading_committed};
use ringlite_types::pragmas::Settings;
use ringlite_types::{BusyReason, Error, Result, SessionId};
use rusqlite::ffi;

pub use self::progress::StreamProgress;
use self::reading::{Reading, foreign_cursor};
use crate::route::Route;
use crate::shard_client::ShardClient;

/// SQLite's limit for the values of one row.
const ROW_BYTES_MAX: u64 = 64 << 20;
/// A row is in memory up to so many times while it is read: in SQLite, as stored, and decoded,
/// where an update has each unchanged value twice.
const MEMORY_FACTOR: u64 = 4;

/// Where a change stream starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeStart {
    /// After all transactions that have been acknowledged on any node.
    Now,
    /// With the oldest transaction that is retained.
    Oldest,
    /// With a transaction that creates all captured tables and inserts their current rows.
    Copy,
    /// After the batch with this cursor.
    After(ChangeCursor),
}

/// The result of a call that does not wait for changes.
pub enum Polled<T> {
    /// There is something new.
    Ready(T),
    /// Call again after this event.
    Pending(Rise),
}

/// One database on this node, for a consumer of its changes.
pub struct WatchedDatabase {
    shard: Arc<ShardClient>,
    name: String,
    session: SessionId,
    leader_timeout: Duration,
    is_counted: bool,
    _watcher: Watcher,
}

impl WatchedDatabase {
    /// Starts to watch a database of this shard.
    pub fn new(shard: &Arc<ShardClient>, name: &str) -> Self {
        Self {
            shard: Arc::clone(shard),
            name: name.to_owned(),
            session: shard.new_session_id(),
            leader_timeout: LEADER_TIMEOUT,
            is_counted: false,
            _watcher: shard.handle.watchers.join(),
        }
    }

    /// Sets how long the start of a stream waits for a leader.
    #[must_use]
    pub fn with_leader_timeout(mut self, timeout: Duration) -> Self {
        self.leader_timeout = timeout;
        self
    }

    /// Makes large rows count in the node's memory budget. See [`ChangeReader::take_memory`].
    #[must_use]
    pub fn with_memory_budget(mut self) -> Self {
        self.is_counted = true;
        self
    }

    /// The position before any change.
    pub fn origin(&self) -> Position {
        self.shard.positions().at(0)
    }

    /// A position that includes the database's last change, if that may be later than `after`.
    ///
    /// # Errors
    /// The position is of another log, the database does not exist, or the node has stopped or is
    /// cut off.
    pub async fn poll_position(&self, after: Position) -> Result<Polled<Position>> {
        let (shard, applied) = (&self.shard, self.shard.handle.watchers.applied.next_rise());
        let after = shard.positions().index_of(after)?.0;
        let has_applied = shard.readers.has_applied(after);
        match shard.local_copy(&self.name).await {
            Ok(copy) => match copy.watch().index() {
                Some(index) if index > after => Ok(Polled::Ready(shard.positions().at(index))),
                _ => self.pending(copy.watch().rise_above(after)),
            },
            Err(error) if error.is_retryable() || is_missing(&error) && !has_applied => {
                self.pending(applied)
            }
            // Only a node that keeps up can tell that the database does not exist.
            Err(error) if is_missing(&error) && shard.readers.lags() => {
                Err(shard.leadership().not_leader())
            }
            Err(error) => Err(error),
        }
    }

    /// On a node that is cut off, a consumer would take the silence for an idle database.
    fn pending<T>(&self, rise: Rise) -> Result<Polled<T>> {
        if self.shard.handle.watchers.is_cut_off() {
            Err(self.shard.leadership().not_leader())
        } else {
            Ok(Polled::Pending(rise))
        }
    }

    /// Waits for [`WatchedDatabase::poll_position`].
    ///
    /// # Errors
    /// The same.
    pub async fn changed(&self, after: Position) -> Result<Position> {
        loop {
            match self.poll_position(after).await? {
                Polled::Ready(position) => return Ok(position),
                Polled::Pending(rise) => rise.wait().await,
            }
        }
    }

    /// What the database captures, according to this node's copy. `None` if it captures nothing, or
    /// does not exist.
    ///
    /// # Errors
    /// The copy cannot be read.
    pub fn configuration(&self) -> Result<Option<Configuration>> {
        // If this fails, the copy is the best that this node has.
        drop(block_on(self.shard.handle.catch_up(None)));
        let copy = match self.copy() {
            Err(error) if is_missing(&error) => return Ok(None),
            copy => copy?,
        };
        (self.shard.readers).transact(
            self.shard.readers.new_read(self.session),
            ReadLevel::LOCAL,
            (&copy, &Settings::NONE),
            |direct| tables::configuration(&Reading(direct), "main"),
        )
    }

    fn copy(&self) -> Result<Arc<ReadDatabase>> {
        block_on(self.shard.local_copy(&self.name))
    }

    /// Waits until this node has all acknowledged writes.
    fn catch_up(&self) -> Result<()> {
        let mut route = Route::new(self.leader_timeout, WriteId::None);
        while block_on(self.shard.handle.catch_up(None)).is_err() {
            if self.shard.handle.watchers.is_cut_off() {
                return Err(self.shard.leadership().not_leader());
            }
            std::thread::sleep(route.pause(Some(&self.shard))?);
        }
        Ok(())
    }

    /// Runs `work` in a read transaction, with the origin of the database's stream.
    fn read<T>(
        &self,
        copy: &ReadDatabase,
        mut work: impl FnMut(&Reading<'_>, ChangeCursor) -> Result<T>,
    ) -> Result<T> {
        let read = (self.shard.readers).transact(
            self.shard.readers.new_read(self.session),
            ReadLevel::LOCAL,
            (copy, &Settings::NONE),
            |direct| {
                let reading = Reading(direct);
                let configuration = tables::configuration(&reading, "main")?;
                let nonce = configuration.ok_or_else(|| self.capture_is_off())?.nonce;
                let cluster = self.shard.positions().cluster();
                let origin = ChangeCursor::origin(cluster, copy.id(), nonce);
                reading_committed(|| work(&reading, origin))
            },
        );
        // A stop interrupts the read, and the consumer has to continue elsewhere.
        read.map_err(|error| {
            if self.shard.leadership().is_stopped() {
                Error::Stopped
            } else {
                error
            }
        })
    }

    /// Reserves the memory for reading a row or a batch of this size.
    fn reserve(&self, bytes: u64, timeout: Duration) -> Result<Reservation> {
        let bytes = (MEMORY_FACTOR * bytes.min(ROW_BYTES_MAX)) as usize;
        if self.is_counted {
            Ok(Reservation::wait_for_committed(bytes, timeout)?)
        } else {
            Ok(Reservation::default())
        }
    }

    /// Writes the captured tables to a log.
    fn spool(&self, reading: &Reading<'_>, copy: &ReadDatabase) -> Result<InitialCopy> {
        let mut log = ChangeLog::new(copy.temporary_directory());
        if let Some(captured) = Captured::load(reading, "main", None)? {
            let row_bytes = if self.is_counted {
                captured.row_bytes_max(reading, "main")?
            } else {
                0
            };
            let _memory = self.reserve(row_bytes, self.leader_timeout)?;
            captured.copy(reading, "main", &mut log)?;
            log.spill().map_err(log_error)?;
        }
        let (next, time) = (0, SystemTime::now());
        Ok(InitialCopy { log, next, time })
    }

    fn capture_is_off(&self) -> Error {
        let what = format!(
            "change capture is off in the database {:?}: turn it on with PRAGMA capture_changes = \
             '*', or with a list of tables",
            self.name
        );
        Error::misuse(ffi::SQLITE_MISUSE, what)
    }
}

fn is_missing(error: &Error) -> bool {
    error.code() == ffi::SQLITE_NOTFOUND
}

/// A consumer's position in a stream. Its methods block while they read.
pub struct ChangeReader {
    database: WatchedDatabase,
    origin: ChangeCursor,
    /// After the last batch that was returned, or after the copy.
    cursor: ChangeCursor,
    copy: Option<InitialCopy>,
    memory: Reservation,
}

/// The rest of an initial copy. It is spooled, so that a slow consumer holds no snapshot.
struct InitialCopy {
    log: ChangeLog,
    next: usize,
    time: SystemTime,
}

impl ChangeReader {
    /// # Errors
    /// Capture is off, the cursor has expired, or this node cannot catch up with a leader.
    pub fn open(database: WatchedDatabase, start: ChangeStart) -> Result<Self> {
        let find = || {
            let copy = database.copy()?;
            database.read(&copy, |reading, origin| {
                let cursor = match start {
                    ChangeStart::Now | ChangeStart::Copy => reading.end(origin)?,
                    ChangeStart::Oldest => reading.oldest(origin)?,
                    ChangeStart::After(cursor) => reading.check(cursor, origin)?,
                };
                let spooled = (start == ChangeStart::Copy).then(|| database.spool(reading, &copy));
                Ok((origin, cursor, spooled.transpose()?))
            })
        };
        // A node that lags can resume a stream, but cannot tell that a cursor is invalid.
        let resumed = matches!(start, ChangeStart::After(_)).then(find);
        let (origin, cursor, copy) = match resumed {
            Some(Ok(found)) => found,
            _ => database.catch_up().and_then(|()| find())?,
        };
        Ok(Self {
            database,
            origin,
            cursor,
            copy,
            memory: Reservation::default(),
        })
    }

    /// Identifies the stream. It changes when the database is restored, or capture is turned off.
    pub fn stream(&self) -> u64 {
        self.origin.stream
    }

    /// The memory that the last poll has reserved for a large batch, which it returns alone.
    pub fn take_memory(&mut self) -> Reservation {
        std::mem::take(&mut self.memory)
    }

    /// The position after the batches that were returned. There is none within a copy.
    pub fn cursor(&self) -> Option<ChangeCursor> {
        self.copy.is_none().then_some(self.cursor)
    }

    /// The next batches, until they have `bytes_min` in their stored form.
    ///
    /// # Errors
    /// The cursor has expired, capture was turned off, the database was dropped, or the node has
    /// stopped or is cut off. With a memory budget: it is used up for now.
    pub fn poll(&mut self, bytes_min: usize) -> Result<Polled<Vec<ChangeBatch>>> {
        drop(self.take_memory());
        if let Some(copy) = &mut self.copy {
            self.memory = self.database.reserve(copy.next_bytes(), Duration::ZERO)?;
            let batch = copy.next_batch(self.cursor)?;
            self.copy.take_if(|_| batch.is_last);
            return Ok(Polled::Ready(vec![batch]));
        }
        let applied = self.database.shard.handle.watchers.applied.next_rise();
        let read = self.database.copy().and_then(|copy| {
            let changed = copy.watch().next_rise();
            let batches = self.database.read(&copy, |reading, origin| {
                if origin != self.origin {
                    return Err(foreign_cursor());
                }
                reading.batches(origin, self.cursor.batch, bytes_min, |bytes| {
                    // An earlier attempt of this read may have reserved it too.
                    self.memory = Reservation::default();
                    self.memory = self.database.reserve(bytes, Duration::ZERO)?;
                    Ok(())
                })
            });
            Ok((batches?, changed))
        });
        if read.is_err() {
            drop(self.take_memory());
        }
        match read {
            Ok((batches, changed)) => match batches.last().and_then(|last| last.cursor) {
                Some(cursor) => {
                    self.cursor = cursor;
                    Ok(Polled::Ready(batches))
                }
                None => self.database.pending(changed),
            },
            Err(error) if error == Error::busy(BusyReason::Memory) => Err(error),
            // A snapshot is being installed, or a former leader is discarding its writes.
            Err(error) if error.is_retryable() => self.database.pending(applied),
            Err(error) => Err(error),
        }
    }
}

/// Runs a blocking call of this module on a worker thread.
///
/// # Errors
/// Those of `work`.
pub async fn on_worker<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    workers::run(work).await?
}

/// Calls `poll` until it is ready. `None` if the deadline has passed first.
///
/// # Errors
/// Those of `poll`.
pub fn poll_until<T>(
    deadline: Instant,
    mut poll: impl FnMut() -> Result<Polled<T>>,
) -> Result<Option<T>> {
    loop {
        match poll()? {
            Polled::Ready(value) => return Ok(Some(value)),
            Polled::Pending(rise) if rise.wait_until(deadline) => {}
            Polled::Pending(_) => return Ok(None),
        }
    }
}

impl InitialCopy {
    fn next_bytes(&self) -> u64 {
        if self.next < self.log.batch_count() {
            self.log.batch_bytes(self.next)
        } else {
            0
        }
    }

    fn next_batch(&mut self, end: ChangeCursor) -> Result<ChangeBatch> {
        // A copy of no tables is one empty batch.
        let bytes = if self.next < self.log.batch_count() {
            self.log.batch(self.next).map_err(log_error)?
        } else {
            Vec::new()
        };
        let layout = |id| self.log.layouts().get(&id).cloned();
        let changes = codec::decode(&bytes, layout).ok_or_else(malformed)?;
        self.next += 1;
        let is_last = self.next >= self.log.batch_count();
        Ok(ChangeBatch::new(
            is_last.then_some(end),
            0,
            self.time,
            is_last,
            changes,
        ))
    }
}
