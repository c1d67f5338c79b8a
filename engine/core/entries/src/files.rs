//! Descriptions of database files and snapshots, which the replica exchanges with storage.

use bytes::{Buf, BufMut as _};
use ringlite_raft::{Configuration, EntryId, LogIndex, Term};
use ringlite_types::DatabaseId;
use ringlite_vfs::{ContentDigest, DATABASE_FILE_SUFFIXES, PageSize};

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
    /// The log's digest of the database as of `applied`, if it has one.
    pub digest: Option<ContentDigest>,
    /// Whether a snapshot has omitted the file, so that the member's own takes its place. A
    /// manifest keeps this mark until the file matches the digest.
    pub is_incomplete: bool,
}

const HAS_DIGEST: u16 = 1;
const IS_INCOMPLETE: u16 = 2;

impl DatabaseFile {
    /// Appends its record, which is the same in a manifest and in a snapshot's head.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let name = self.name.as_bytes();
        out.put_u64_le(self.id.0.0);
        out.put_u64_le(self.applied.0);
        out.put_u64_le(self.target.0);
        out.put_u32_le(self.page_size.bytes());
        out.put_u16_le(name.len() as u16);
        let flag = |is_set: bool, flag: u16| u16::from(is_set) * flag;
        out.put_u16_le(
            flag(self.digest.is_some(), HAS_DIGEST) | flag(self.is_incomplete, IS_INCOMPLETE),
        );
        out.put_slice(name);
        out.extend(self.digest.iter().flat_map(|digest| digest.0.to_le_bytes()));
    }

    /// Takes a record from the start of `from`; `None` if it is invalid.
    pub fn decode(from: &mut impl Buf) -> Option<Self> {
        let id = DatabaseId(LogIndex(from.try_get_u64_le().ok()?));
        let applied = LogIndex(from.try_get_u64_le().ok()?);
        let target = LogIndex(from.try_get_u64_le().ok()?);
        let page_size = PageSize::new(from.try_get_u32_le().ok()?).ok()?;
        let mut name = vec![0; from.try_get_u16_le().ok()?.into()];
        let flags = from.try_get_u16_le().ok()?;
        from.try_copy_to_slice(&mut name).ok()?;
        let digest = match flags & !IS_INCOMPLETE {
            0 => None,
            HAS_DIGEST => Some(ContentDigest(from.try_get_u64_le().ok()?)),
            _ => return None,
        };
        (applied <= target).then_some(Self {
            id,
            name: String::from_utf8(name).ok()?,
            page_size,
            applied,
            target,
            digest,
            is_incomplete: flags & IS_INCOMPLETE != 0,
        })
    }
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
    /// The size of the leader's right databases when the copy began; 0 below format level 10.
    pub bytes: u64,
    /// Whether it omits all files, because the member has no space for a second copy. The member
    /// then overwrites its own files, by repairing them.
    pub overwrites: bool,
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
    /// The node follows no leader, or lacks a file that the snapshot omits. The sender may retry.
    Rejected,
}
