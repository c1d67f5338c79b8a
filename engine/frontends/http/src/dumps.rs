//! Converts a backup on a dedicated thread: SQL dump, `VACUUM`, gzip.
//!
//! SQLite works on a copy on disk, so that no transaction stays open while a client reads.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use flume::{Receiver, Sender};
use futures_lite::future::block_on;
use hyper::body::Bytes;
use ringlite_node::startup::NodeHandle;
use ringlite_sql::depth::guarded;
use ringlite_sql::memory::{Reservation, reading_committed};
use ringlite_syntax::dump::{self, Snapshot};
use ringlite_types::{BusyReason, Error, RowBatch, Value};
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, ffi};

use super::backups::Pages;
use super::operations::internal;
use super::scratch::{ScratchFile, sqlite_error};
use super::slots::Slot;

/// How long a dump waits for the memory of a large row.
const MEMORY_WAIT: Duration = Duration::from_secs(30);

/// The size of the output's chunks, and how many of them wait for the client.
const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_IN_FLIGHT: usize = 4;
/// SQLite instructions between two checks whether the client is gone.
const CANCEL_CHECK_STEPS: i32 = 10_000;

/// The requested output of a backup.
#[derive(Clone)]
pub(super) struct Conversion {
    pub(super) format: Format,
    pub(super) compresses: bool,
}

#[derive(Clone)]
pub(super) enum Format {
    /// The database file as it is, in WAL mode.
    Binary,
    /// The same in rollback-journal mode.
    Delete,
    /// A file without free pages, in rollback-journal mode.
    Vacuumed,
    /// A dump of these tables, or of all if there are none.
    Sql { tables: Vec<String> },
}

/// A chunk, or `None` to confirm that the output is complete.
type Message = Result<Option<Bytes>, Error>;

/// The converted backup. Dropping it cancels the conversion.
pub(super) struct Output(Receiver<Message>);

impl Output {
    pub(super) async fn next(&self) -> Message {
        self.0.recv_async().await.map_err(|_| Error::Stopped)?
    }
}

pub(super) fn convert(
    pages: Pages,
    conversion: Conversion,
    node: NodeHandle,
    slot: Slot,
) -> Result<Output, Error> {
    let (client, output) = flume::bounded(CHUNKS_IN_FLIGHT);
    let thread = std::thread::Builder::new().name("ringlite-dump".into());
    let spawned = thread.spawn(move || {
        let (_logs, _slot) = (node.cores.move_thread(), slot);
        let chunks = BufWriter::with_capacity(CHUNK_BYTES, Chunks(&client));
        let job = Job {
            format: conversion.format,
            node: &node,
            client: &client,
        };
        if conversion.compresses {
            job.run(
                pages,
                GzEncoder::new(chunks, Compression::default()),
                |out| out.try_finish().and_then(|()| out.get_mut().flush()),
            );
        } else {
            job.run(pages, chunks, Write::flush);
        }
    });
    spawned
        .map(|_| Output(output))
        .map_err(|_| Error::busy(BusyReason::Threads))
}

/// An error with the conversions that [`dump::dump`] needs.
struct Failure(Error);

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self(internal(ffi::SQLITE_IOERR, error.to_string()))
    }
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        Self(sqlite_error(&error))
    }
}

struct Job<'a> {
    format: Format,
    node: &'a NodeHandle,
    client: &'a Sender<Message>,
}

impl Job<'_> {
    fn run<W: Write>(&self, pages: Pages, mut out: W, finish: impl Fn(&mut W) -> io::Result<()>) {
        let write = || guarded(|| self.write(pages, &mut out));
        let written = reading_committed(write).and_then(|()| Ok(finish(&mut out)?));
        // An error goes out before `out` is dropped, which would append a valid gzip trailer.
        drop(
            self.client
                .send(written.map(|()| None).map_err(|failure| failure.0)),
        );
    }

    fn write(&self, mut pages: Pages, out: &mut impl Write) -> Result<(), Failure> {
        match &self.format {
            Format::Binary | Format::Delete => {
                while let Some(chunk) = block_on(pages.next())? {
                    out.write_all(&chunk)?;
                }
            }
            Format::Vacuumed => {
                let vacuumed = self.vacuum(&self.store(pages)?)?;
                io::copy(&mut vacuumed.reopen()?, out)?;
            }
            Format::Sql { tables } => {
                let file = self.store(pages)?;
                let mut copy = DatabaseCopy(self.connect(&file)?);
                let patterns = tables.iter().map(|name| copy.pattern_of(name));
                let patterns = patterns.collect::<Result<Vec<_>, _>>()?;
                dump::dump(&mut copy, &patterns, out)?;
            }
        }
        Ok(())
    }

    fn store(&self, mut pages: Pages) -> Result<ScratchFile, Error> {
        let mut file = ScratchFile::create(self.node)?;
        while let Some(chunk) = block_on(pages.next())? {
            if self.client.is_disconnected() {
                return Err(Error::interrupted());
            }
            file.append(&chunk)?;
        }
        Ok(file)
    }

    fn connect(&self, file: &ScratchFile) -> Result<Connection, Failure> {
        let (mut connection, client) = (file.connect(self.node)?, self.client.clone());
        connection.progress_handler(CANCEL_CHECK_STEPS, Some(move || client.is_disconnected()))?;
        Ok(connection)
    }

    fn vacuum(&self, file: &ScratchFile) -> Result<ScratchFile, Failure> {
        let target = ScratchFile::create(self.node)?;
        target.check_space(file.bytes())?;
        // A path need not be UTF-8.
        let path = ValueRef::Text(target.path().as_os_str().as_encoded_bytes());
        self.connect(file)?
            .execute("VACUUM INTO ?", [ToSqlOutput::Borrowed(path)])?;
        Ok(target)
    }
}

struct Chunks<'a>(&'a Sender<Message>);

impl Write for Chunks<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        match self.0.send(Ok(Some(Bytes::copy_from_slice(chunk)))) {
            Ok(()) => Ok(chunk.len()),
            Err(_) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A database that has no writers.
struct DatabaseCopy(Connection);

impl DatabaseCopy {
    /// The `LIKE` pattern that matches only this table, which must exist.
    fn pattern_of(&self, table: &str) -> Result<String, Failure> {
        let find = "SELECT 1 FROM sqlite_schema \
                    WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE";
        if !self.0.prepare(find)?.exists([table])? {
            let what = format!("no such table: {table}");
            return Err(Error::misuse(ffi::SQLITE_NOTFOUND, what).into());
        }
        Ok(table
            .replace('\\', "\\\\")
            .replace('_', "\\_")
            .replace('%', "\\%"))
    }
}

impl Snapshot for DatabaseCopy {
    type Error = Failure;

    fn query(&mut self, sql: &str) -> Result<RowBatch, Failure> {
        let mut all = Vec::new();
        self.query_each(sql, &mut |batch| {
            all.extend_from_slice(&batch.rows);
            Ok(())
        })?;
        Ok(batch(all))
    }

    fn query_each(
        &mut self,
        sql: &str,
        take: &mut dyn FnMut(&RowBatch) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let mut statement = self.0.prepare(sql)?;
        let columns = statement.column_count();
        let mut rows = statement.query([])?;
        // One at a time, because a row may be large.
        while let Some(row) = rows.next()? {
            let bytes_of = |column| row.get_ref_unwrap(column).as_bytes().map_or(0, <[u8]>::len);
            // Once as values, and once as SQL literals.
            let bytes = 2 * (0..columns).map(bytes_of).sum::<usize>();
            let _memory =
                Reservation::wait_for_committed(bytes, MEMORY_WAIT).map_err(Error::from)?;
            let row: Result<Vec<Value>, _> = (0..columns).map(|column| row.get(column)).collect();
            take(&batch(vec![row?]))?;
        }
        Ok(())
    }
}

/// Rows without column names, which a dump does not need.
fn batch(rows: Vec<Vec<Value>>) -> RowBatch {
    RowBatch {
        columns: Arc::new([]),
        rows,
        complete: true,
    }
}
