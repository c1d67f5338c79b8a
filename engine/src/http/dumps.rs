//! Databases as SQL text.
//!
//! A dump is made of a copy on the disk, so that no transaction is open while its caller reads.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use flume::{Receiver, Sender};
use hyper::body::Bytes;
use ringlite_replica::{Error, rows::RowBatch, rows::Value};
use rusqlite::Connection;

use crate::client::dump::{self, Snapshot};
use crate::machine::cores::WorkerCores;
use crate::shard::commands::BackupPiece;

/// The text is handed on in pieces of this size, of which so many wait.
const PIECE_BYTES: usize = 64 * 1024;
const PIECES_IN_FLIGHT: usize = 4;
/// Rows that are looked at in one go.
const ROWS: usize = 64;

#[derive(Debug, thiserror::Error)]
pub(super) enum DumpError {
    #[error(transparent)]
    Backup(#[from] Error),
    #[error("a copy cannot be kept in the directory for temporary files: {0}")]
    Output(#[from] io::Error),
    #[error("the copy cannot be read: {0}")]
    Read(#[from] rusqlite::Error),
}

/// The text of the database whose pages come. An error is the last piece.
pub(super) fn dump(
    pages: Receiver<Result<BackupPiece, Error>>,
    cores: WorkerCores,
) -> io::Result<Receiver<Result<Bytes, DumpError>>> {
    let (pieces, text) = flume::bounded(PIECES_IN_FLIGHT);
    let thread = std::thread::Builder::new().name("ringlite-dump".into());
    thread.spawn(move || {
        let _logs = cores.settle();
        if let Err(error) = write(&pages, &pieces) {
            // Whoever asked may be gone.
            drop(pieces.send(Err(error)));
        }
    })?;
    Ok(text)
}

fn write(
    pages: &Receiver<Result<BackupPiece, Error>>,
    pieces: &Sender<Result<Bytes, DumpError>>,
) -> Result<(), DumpError> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("copy");
    let mut file = File::create(&path)?;
    for piece in pages {
        if let BackupPiece::Pages(pages) = piece? {
            file.write_all(&pages)?;
        }
    }
    let mut copy = Still(Connection::open(&path)?);
    let mut out = BufWriter::with_capacity(PIECE_BYTES, Pieces(pieces));
    dump::dump(&mut copy, &[], &mut out)?;
    Ok(out.flush()?)
}

struct Pieces<'a>(&'a Sender<Result<Bytes, DumpError>>);

impl Write for Pieces<'_> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        match self.0.send(Ok(Bytes::copy_from_slice(text))) {
            Ok(()) => Ok(text.len()),
            Err(_) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A database that nobody changes.
struct Still(Connection);

impl Snapshot for Still {
    type Error = DumpError;

    fn query(&mut self, sql: &str) -> Result<RowBatch, DumpError> {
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
    ) -> Result<(), DumpError> {
        let mut statement = self.0.prepare(sql)?;
        let columns = statement.column_count();
        let mut rows = statement.query([])?;
        let mut taken = Vec::new();
        while let Some(row) = rows.next()? {
            let row: Result<Vec<Value>, _> = (0..columns).map(|column| row.get(column)).collect();
            taken.push(row?);
            if taken.len() == ROWS {
                take(&batch(std::mem::take(&mut taken)))?;
            }
        }
        Ok(take(&batch(taken))?)
    }
}

/// Rows whose columns nobody asks for.
fn batch(rows: Vec<Vec<Value>>) -> RowBatch {
    RowBatch {
        columns: Arc::new([]),
        rows,
        complete: true,
    }
}
