//! Reads a data directory of dqlite or cowsql, without changing it.
//!
//! [`read`] applies the whole log to the newest snapshot. dqlite does not store its commit index,
//! so the result may include transactions that were never acknowledged. Like dqlite, it holds the
//! databases in memory.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

mod database;
mod fields;
mod names;
mod segment;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use ringlite_raft::{EntryId, LogIndex, Term};

pub use self::database::Database;
use self::fields::{Fields, Parsed};
use self::names::{Kind, Listing};
use self::state::State;
pub use self::state::{Contents, Member};

/// The first word of metadata files, segments and snapshots.
const FORMAT: u64 = 1;
const METADATA_BYTES: usize = 32;

/// Why a directory cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot read {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory has none of dqlite's files.
    #[error(
        "{} is not a data directory of dqlite: name the one that contains metadata1",
        path.display()
    )]
    NotDqlite {
        /// The directory.
        path: PathBuf,
    },
    /// A file is corrupt or missing, or has an unknown format.
    #[error(
        "{} is corrupt, or from an unknown version of dqlite: {problem}; start and stop the \
         application once with dqlite's own library, or use another member's directory",
        path.display()
    )]
    Corrupt {
        /// The file or directory.
        path: PathBuf,
        /// The defect.
        problem: String,
    },
}

/// Whether dqlite stores a part of its state in a file of this name.
pub fn is_dqlite_file(name: &str) -> bool {
    Kind::of(name).is_some()
}

/// Reads a directory whose node is stopped.
///
/// # Errors
/// Any defect other than an incomplete write at the end of the log.
pub fn read(directory: &Path) -> Result<Contents, Error> {
    let listing = Listing::of(directory).map_err(io_error(directory))?;
    if listing.is_empty() {
        let path = directory.to_owned();
        return Err(Error::NotDqlite { path });
    }
    for name in &listing.metadata {
        parse_file(&directory.join(name), check_metadata)?;
    }
    let mut state = State::default();
    if let Some((last, name)) = listing.newest_snapshot() {
        let meta = directory.join(format!("{name}.meta"));
        state.contents.members = parse_file(&meta, snapshot::members_in_meta)?;
        let path = directory.join(name);
        let file = BufReader::new(File::open(&path).map_err(io_error(&path))?);
        state.contents.databases = snapshot::databases_in(file).map_err(corrupt(&path))?;
        state.contents.last = last;
    }
    apply_log(directory, &listing, &mut state)?;
    state.finish().map_err(corrupt(directory))
}

fn apply_log(directory: &Path, listing: &Listing, state: &mut State) -> Result<(), Error> {
    let snapshot = state.contents.last.index.0;
    // Open segments do not record their first index: they continue the closed ones.
    let mut next = snapshot + 1;
    for (&(first, last), name) in &listing.closed {
        let path = directory.join(name);
        if last > snapshot {
            let expected = state.contents.last.index.0 + 1;
            if first > expected || (first < expected && expected > snapshot + 1) {
                return Err(corrupt(&path)(format!(
                    "the log needs entry {expected} next"
                )));
            }
            parse_file(&path, |bytes| {
                let entries = segment::closed(bytes, last - first + 1)?;
                state.apply_all(first, &entries)
            })?;
        }
        next = last + 1;
    }
    let (first_open, mut is_torn) = (next, false);
    for name in listing.open.values() {
        parse_file(&directory.join(name), |bytes| {
            let (entries, ends_torn) = segment::open(bytes)?;
            if is_torn && !entries.is_empty() {
                return Err("it follows a segment whose end is unreadable".to_owned());
            }
            is_torn |= ends_torn;
            state.apply_all(next, &entries)?;
            next += entries.len() as u64;
            Ok(())
        })?;
    }
    // They may really follow the snapshot, and must not be skipped.
    if next > first_open && next <= snapshot {
        let problem = "its open segments end before its snapshot".to_owned();
        return Err(corrupt(directory)(problem));
    }
    Ok(())
}

/// The term and the vote in the file are not needed. A shorter file is an interrupted write.
fn check_metadata(bytes: &[u8]) -> Parsed<()> {
    match bytes.len() {
        ..METADATA_BYTES => Ok(()),
        METADATA_BYTES => Fields(bytes).format(),
        length => Err(format!("it has {length} bytes instead of {METADATA_BYTES}")),
    }
}

fn entry_id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: LogIndex(index),
    }
}

fn parse_file<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Parsed<T>) -> Result<T, Error> {
    let bytes = std::fs::read(path).map_err(io_error(path))?;
    parse(&bytes).map_err(corrupt(path))
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    |source| Error::Io { path, source }
}

fn corrupt(path: &Path) -> impl FnOnce(String) -> Error {
    let path = path.to_owned();
    |problem| Error::Corrupt { path, problem }
}

/// Parses arbitrary bytes as each kind of file, and as what the checksums in them protect.
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz(bytes: &[u8]) {
    let _ = Kind::of(&String::from_utf8_lossy(bytes));
    drop(check_metadata(bytes));
    drop(snapshot::members_in_meta(bytes));
    drop(snapshot::databases_in(bytes));
    drop(segment::closed(bytes, 1));
    let mut state = State::default();
    if let Ok((entries, _)) = segment::open(bytes) {
        drop(state.apply_all(1, &entries));
    }
    for kind in [segment::COMMAND, segment::CONFIGURATION] {
        let entry = segment::Entry {
            term: 1,
            kind,
            payload: bytes,
        };
        drop(state.apply_all(state.contents.last.index.0 + 1, &[entry]));
    }
    drop(state.finish());
}
