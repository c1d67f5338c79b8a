//! Descriptions of database files and snapshots, which the replica exchanges with storage.

use ringlite_raft::{Configuration, EntryId, LogIndex, Term};
use ringlite_vfs::{DATABASE_FILE_SUFFIXES, PageSize};

use crate::DatabaseId;
use crate::writes::SavedWrites;

/// The manifest's record of a database and its file, which a restart needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseFile {
    /// The database.
    pub id: DatabaseId,
    /// Its name, which is also the name of its file. At most 65,535 bytes.
    pub name: String,
    /// The size of its pages.
    pub page_size: PageSize,
    /// The file holds the state at this index, unless later pages were already written.
    pub applied: LogIndex,
    /// No entry above this index was written to the file. It is at least `applied`. If it is
    /// greater, the file is consistent only once everything up to here is applied.
    pub target: LogIndex,
}

/// The metadata of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// Its id.
    pub id: SnapshotId,
    /// The entries after this one are in the log.
    pub base: EntryId,
    /// The members as of the base.
    pub configuration: Configuration,
    /// The databases, ordered by id. While the files are being copied, the targets are those from
    /// the start of the copy.
    pub databases: Vec<DatabaseFile>,
    /// The table of writes, as of the base or a later entry.
    pub writes: SavedWrites,
}

impl SnapshotHead {
    /// The file at a position in the list of all files: its database, and the suffix of its name.
    /// `None` after the last one.
    pub fn file(&self, place: u32) -> Option<(&DatabaseFile, &'static str)> {
        let place = place as usize;
        let suffix = DATABASE_FILE_SUFFIXES[place % DATABASE_FILE_SUFFIXES.len()];
        let database = self.databases.get(place / DATABASE_FILE_SUFFIXES.len())?;
        Some((database, suffix))
    }
}

/// Identifies a snapshot by its sender's term and a serial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    /// The leader's term.
    pub term: Term,
    /// Grows with each snapshot that the leader sends.
    pub serial: u64,
}

/// The outcome of a received snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// It has replaced this node's state.
    Installed,
    /// The node already has all of its contents.
    NotNeeded,
    /// The node follows no leader at the moment. The sender may retry.
    Rejected,
}
