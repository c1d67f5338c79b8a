//! Reads the change stream of a database from this node's copy, and waits for changes.

mod progress;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_lite::future::block_on;
use ringlite_node::changes::log::ChangeLog;
use ringlite_node::changes::tables::{self, Captured, Queries, log_error};
use ringlite_node::changes::{ChangeBatch, ChangeCursor, TABLE, codec};
use ringlite_node::shard::readers::ReadDatabase;
use ringlite_node::shard::watches::{Rise, Watcher};
use ringlite_node::sql::direct::Direct;
use ringlite_node::wire::position::Position;
use ringlite_node::wire::read_level::ReadLevel;
use ringlite_replica::request::SessionId;
use ringlite_replica::rows::Value;
use ringlite_replica::{Error, Result};
use rusqlite::ffi;

pub use self::progress::StreamProgress;
use crate::route::{LEADER_TIMEOUT, Route, WriteId};
use crate::shard_client::ShardClient;
use crate::workers::{JobQueue, Mode};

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
            _watcher: shard.handle.watchers.join(),
        }
    }

    /// Sets how long the start of a stream waits for a leader.
    #[must_use]
    pub fn with_leader_timeout(mut self, timeout: Duration) -> Self {
        self.leader_timeout = timeout;
        self
    }

    /// The position before any change.
    pub fn origin(&self) -> Position {
        self.shard.positions().at(0)
    }

    /// A position that includes the database's last change, if that may be later than `after`.
    ///
    /// # Errors
    /// The position is of another log, the database does not exist, or the node has stopped.
    pub async fn poll_position(&self, after: Position) -> Result<Polled<Position>> {
        let (shard, applied) = (&self.shard, self.shard.handle.watchers.applied.next_rise());
        let after = shard.positions().index_of(after)?.0;
        let has_applied = shard.readers.has_applied(after);
        match shard.local_copy(&self.name).await {
            Ok(copy) => Ok(match copy.watch().index() {
                Some(index) if index > after => Polled::Ready(shard.positions().at(index)),
                _ => Polled::Pending(copy.watch().rise_above(after)),
            }),
            Err(error) if error.is_retryable() || is_missing(&error) && !has_applied => {
                Ok(Polled::Pending(applied))
            }
            Err(error) => Err(error),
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

    fn copy(&self) -> Result<Arc<ReadDatabase>> {
        block_on(self.shard.local_copy(&self.name))
    }

    /// Waits until this node has all acknowledged writes.
    fn catch_up(&self) -> Result<()> {
        let mut route = Route::new(self.leader_timeout, WriteId::None);
        while block_on(self.shard.handle.catch_up(None)).is_err() {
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
        (self.shard.readers).transact(self.session, ReadLevel::LOCAL, copy, |direct| {
            let reading = Reading(direct);
            let configuration = tables::configuration(&reading, "main")?;
            let nonce = configuration.ok_or_else(|| self.capture_is_off())?.nonce;
            let cluster = self.shard.positions().cluster();
            work(&reading, ChangeCursor::origin(cluster, copy.id(), nonce))
        })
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
    /// After the last batch that was returned, or after the copy.
    cursor: ChangeCursor,
    copy: Option<InitialCopy>,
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
            database.read(&copy, |reading, origin| reading.find(start, origin, &copy))
        };
        // A node that lags can resume a stream, but cannot tell that a cursor is invalid.
        let resumed = matches!(start, ChangeStart::After(_)).then(find);
        let (cursor, copy) = match resumed {
            Some(Ok(found)) => found,
            _ => database.catch_up().and_then(|()| find())?,
        };
        Ok(Self {
            database,
            cursor,
            copy,
        })
    }

    /// The position after the batches that were returned. There is none within a copy.
    pub fn cursor(&self) -> Option<ChangeCursor> {
        self.copy.is_none().then_some(self.cursor)
    }

    /// The next batches, until they have `bytes_min` in their stored form.
    ///
    /// # Errors
    /// The cursor has expired, capture was turned off, the database was dropped, or the node has
    /// stopped.
    pub fn poll(&mut self, bytes_min: usize) -> Result<Polled<Vec<ChangeBatch>>> {
        if let Some(copy) = &mut self.copy {
            let batch = copy.next_batch(self.cursor)?;
            self.copy.take_if(|_| batch.is_last);
            return Ok(Polled::Ready(vec![batch]));
        }
        let applied = self.database.shard.handle.watchers.applied.next_rise();
        let read = self.database.copy().and_then(|copy| {
            let changed = copy.watch().next_rise();
            let batches = self.database.read(&copy, |reading, origin| {
                check_stream(self.cursor, origin)?;
                reading.batches(self.cursor, bytes_min)
            });
            Ok((batches?, changed))
        });
        match read {
            Ok((batches, changed)) => Ok(match batches.last().and_then(|last| last.cursor) {
                Some(cursor) => {
                    self.cursor = cursor;
                    Polled::Ready(batches)
                }
                None => Polled::Pending(changed),
            }),
            // A snapshot is being installed, or a former leader is discarding its writes.
            Err(error) if error.is_retryable() => Ok(Polled::Pending(applied)),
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
    JobQueue::default().run(Mode::Async, work).await?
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
    fn next_batch(&mut self, end: ChangeCursor) -> Result<ChangeBatch> {
        // A copy of no tables is one empty batch.
        let bytes = match self.next < self.log.batch_count() {
            true => self.log.batch(self.next).map_err(log_error)?,
            false => Vec::new(),
        };
        let changes = codec::decode(&bytes).ok_or_else(malformed)?;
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

/// A read transaction in a database with a stream.
struct Reading<'a>(&'a Direct);

impl Queries for Reading<'_> {
    fn for_each(&self, sql: &str, each: &mut dyn FnMut(Vec<Value>) -> Result<()>) -> Result<()> {
        let mut rows = self.0.query(sql, |_| Ok(Vec::new()))?;
        while let Some(row) = rows.next_row()? {
            each(row)?;
        }
        Ok(())
    }
}

impl Reading<'_> {
    fn find(
        &self,
        start: ChangeStart,
        origin: ChangeCursor,
        database: &ReadDatabase,
    ) -> Result<(ChangeCursor, Option<InitialCopy>)> {
        let id = |clause: &str| {
            let rows = self.rows(&format!(
                "SELECT id FROM {TABLE} WHERE id > 0 {clause} LIMIT 1"
            ))?;
            Ok::<_, Error>(rows.concat().first().and_then(unsigned))
        };
        let last = id("ORDER BY id DESC")?.unwrap_or(0);
        let at = |batch| ChangeCursor { batch, ..origin };
        match start {
            ChangeStart::Now => Ok((at(last), None)),
            ChangeStart::Oldest => {
                let first = id("AND first_id IS NULL ORDER BY id")?;
                Ok((at(first.map_or(last, |first| first - 1)), None))
            }
            ChangeStart::After(cursor) => {
                check_stream(cursor, origin)?;
                match id("ORDER BY id")? {
                    _ if cursor.batch > last => {
                        Err(Error::cursor_expired("it is beyond the end of the stream"))
                    }
                    Some(first) if first > cursor.batch + 1 => Err(not_retained()),
                    _ => Ok((cursor, None)),
                }
            }
            ChangeStart::Copy => {
                let mut log = ChangeLog::new(database.temporary_directory());
                if let Some(captured) = Captured::load(self, "main", None)? {
                    captured.copy(self, "main", &mut log)?;
                }
                let (next, time) = (0, SystemTime::now());
                Ok((at(last), Some(InitialCopy { log, next, time })))
            }
        }
    }

    fn batches(&self, mut cursor: ChangeCursor, bytes_min: usize) -> Result<Vec<ChangeBatch>> {
        let select = format!(
            "SELECT id, coalesce(first_id, id), is_last, time, data FROM {TABLE} WHERE id > ? \
             ORDER BY id"
        );
        let after = Value::Integer(cursor.batch.cast_signed());
        let mut rows = self.0.query(&select, |_| Ok(vec![after]))?;
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_min
            && let Some(row) = rows.next_row()?
        {
            let numbers = [0, 1, 2, 3].map(|column| unsigned(&row[column]));
            let ([Some(id), Some(first), Some(is_last), Some(ms)], Value::Blob(data)) =
                (numbers, &row[4])
            else {
                return Err(malformed());
            };
            cursor.batch += 1;
            if id != cursor.batch {
                return Err(not_retained());
            }
            bytes += data.len();
            let time = UNIX_EPOCH + Duration::from_millis(ms);
            let changes = codec::decode(data).ok_or_else(malformed)?;
            batches.push(ChangeBatch::new(
                Some(cursor),
                first,
                time,
                is_last != 0,
                changes,
            ));
        }
        Ok(batches)
    }
}

fn unsigned(value: &Value) -> Option<u64> {
    match value {
        Value::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn check_stream(cursor: ChangeCursor, origin: ChangeCursor) -> Result<()> {
    match cursor.stream == origin.stream {
        true => Ok(()),
        false => Err(Error::cursor_expired(
            "it belongs to another database or cluster, or is from before a restore, or capture \
             was turned off in between",
        )),
    }
}

fn not_retained() -> Error {
    Error::cursor_expired("the changes after it are older than PRAGMA change_retention allows")
}

fn malformed() -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_CORRUPT,
        message: format!("a row of {TABLE} is malformed: turn PRAGMA capture_changes off and on"),
    }
}
