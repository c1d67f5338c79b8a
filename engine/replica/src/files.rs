//! Descriptions of database files and snapshots, which the replica exchanges with storage.

use ringlite_raft::{Configuration, EntryId, LogIndex, Term};
use ringlite_vfs::{DATABASE_FILE_SUFFIXES, PageSize};

use crate::DatabaseId;
use crate::writes::SavedWrites;

/// What a restart has to know of a database and its file; the manifest tells it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseFile {
    /// Which database.
    pub id: DatabaseId,
    /// Its name, which is also the name of its file. At most 65,535 bytes.
    pub name: String,
    /// The size of its pages.
    pub page_size: PageSize,
    /// The file is the state at this index, unless something above it was written already.
    pub applied: LogIndex,
    /// Nothing above this index was written to the file. At least `applied`; if it is above, the
    /// file is whole only once it holds everything up to here.
    pub target: LogIndex,
}

/// What a snapshot consists of, besides the bytes of the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// Which one it is.
    pub id: SnapshotId,
    /// What comes behind this entry is in the log.
    pub base: EntryId,
    /// The members as of the base.
    pub configuration: Configuration,
    /// The databases, by their ids. As long as their files are being copied, the targets are those
    /// of the beginning.
    pub databases: Vec<DatabaseFile>,
    /// The table of writes, as of the base or a later entry.
    pub writes: SavedWrites,
}

impl SnapshotHead {
    /// The file at a place in the list of all files: its database, and what its name has behind
    /// that of the database. `None` behind the last one.
    pub fn file(&self, place: u32) -> Option<(&DatabaseFile, &'static str)> {
        let place = place as usize;
        let suffix = DATABASE_FILE_SUFFIXES[place % DATABASE_FILE_SUFFIXES.len()];
        let database = self.databases.get(place / DATABASE_FILE_SUFFIXES.len())?;
        Some((database, suffix))
    }
}

/// Which snapshot: the term of the leader that sends it, and a number of that leader's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    /// The leader's term.
    pub term: Term,
    /// Grows with each snapshot that the leader sends.
    pub serial: u64,
}

/// What became of a snapshot that has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// It is what this node consists of now.
    Installed,
    /// The node has all of it already.
    NotNeeded,
    /// The node does not follow a leader now. It may be tried again.
    Refused,
}
