//! The manifest: where a shard's log begins, and what the files of its databases hold.
//!
//! It is stored in two copies of any length, `manifest.a` and `manifest.b`. A change is durable
//! before anything depends on it: a segment is reused only after the manifest no longer needs it,
//! and a database file is written only after its `target` is saved.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, BufMut as _, Bytes};
use ringlite_entries::DatabaseFile;
use ringlite_entries::writes::SavedWrites;
use ringlite_raft::{Configuration, EntryId, LogIndex, Term};

use super::{StorageError, redundant_copies};

pub(super) const MAGIC: [u8; 8] = *b"RNGLMANI";
/// The version of a manifest with digests and many databases. It states the index of the idle ones
/// only once, so that a save leaves their blocks unchanged.
pub(super) const VERSION: u32 = 5;
/// The version in which a database has a digest, or is incomplete.
const VERSION_WITH_DIGESTS: u32 = 4;
const VERSION_WITH_WRITES: u32 = 3;
const VERSION_WITHOUT_WRITES: u32 = 2;
/// Files are written in whole blocks.
pub(super) const BLOCK_BYTES: usize = 4096;

/// The records of this many databases take about one block.
pub(super) const FEW_DATABASES_MAX: usize = 64;
/// In version 5, the `applied` and `target` of a database that has the shared index.
const AT_SHARED_INDEX: LogIndex = LogIndex(u64::MAX);
/// Where these two are in its record.
const INDEX_FIELDS: Range<usize> = 8..24;

const HEADER_BYTES: usize = 96;
const CRC_BYTES: usize = 4;

const NAMES: [&str; 2] = ["manifest.a", "manifest.b"];

/// Where the log on disk begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStart {
    /// The log starts after this entry.
    pub base: EntryId,
    /// The segment with that entry's record. Older segments are not part of the log. It is 0 for a
    /// log that has never been compacted.
    pub segment: u64,
}

/// The manifest of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// Where the log begins.
    pub log: LogStart,
    /// Targets up to this index belong to an installed snapshot. Those files came from another
    /// node, so they do not prove that this node's log ever held the entries. It is 0 once the log
    /// holds them durably. In a manifest without databases, it is the applied index.
    pub owed: LogIndex,
    /// Whether the databases are those of a snapshot whose files may not have been renamed yet. See
    /// [`StagingArea::install`](crate::StagingArea::install).
    pub installs: bool,
    /// The members as of the log's base. It is empty until a compaction or a snapshot records them.
    pub configuration: Configuration,
    /// All databases, in the caller's order.
    pub databases: Vec<DatabaseFile>,
    /// The table of writes, as of the base of the log or a later entry.
    pub writes: SavedWrites,
}

/// The owner and the sequence number of a copy of the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Increases with each save.
    pub sequence: u64,
    /// The id of the node's cluster.
    pub cluster: u128,
    /// The incarnation of its data directory.
    pub incarnation: u64,
}

/// Encodes one copy, padded to whole blocks.
pub fn encode(stamp: &Stamp, manifest: &Manifest) -> Vec<u8> {
    encode_with(stamp, manifest, &manifest.databases)
}

/// The same, with other databases than its own.
pub(super) fn encode_with(
    stamp: &Stamp,
    manifest: &Manifest,
    databases: &[DatabaseFile],
) -> Vec<u8> {
    let Manifest {
        log,
        owed,
        installs,
        configuration,
        databases: _,
        writes,
    } = manifest;
    let writes = writes.as_bytes();
    let configuration = configuration.encode();
    let mut out =
        Vec::with_capacity(BLOCK_BYTES * (1 + databases.len() / FEW_DATABASES_MAX) + writes.len());
    out.put_slice(&MAGIC);
    let version = version_for(databases, writes);
    out.put_u32_le(version);
    out.put_u32_le(0); // the length, once it is known
    out.put_u64_le(stamp.sequence);
    out.put_u128_le(stamp.cluster);
    out.put_u64_le(stamp.incarnation);
    out.put_u64_le(log.base.index.0);
    out.put_u64_le(log.base.term.0);
    out.put_u64_le(log.segment);
    out.put_u32_le(databases.len() as u32);
    out.put_u32_le(configuration.len() as u32);
    out.put_u64_le(owed.0);
    out.put_u8(u8::from(*installs));
    out.put_bytes(0, HEADER_BYTES - out.len());
    out.put_slice(&configuration);
    put_databases(&mut out, databases, version);
    out.put_slice(writes);
    let record_bytes = out.len() + CRC_BYTES;
    out[12..16].copy_from_slice(&(record_bytes as u32).to_le_bytes());
    out.put_u32_le(crc32fast::hash(&out));
    out.resize(record_bytes.next_multiple_of(BLOCK_BYTES), 0);
    out
}

fn put_databases(out: &mut Vec<u8>, databases: &[DatabaseFile], version: u32) {
    let index_of = |it: &DatabaseFile| (it.applied == it.target).then_some(it.applied);
    let newest = databases.iter().filter_map(index_of).max();
    let shared = (version == VERSION).then(|| newest.unwrap_or_default());
    out.extend(shared.iter().flat_map(|index| index.0.to_le_bytes()));
    for database in databases {
        assert!(
            database.applied <= database.target && database.name.len() <= usize::from(u16::MAX),
            "{database:?} cannot be in a manifest"
        );
        let start = out.len();
        database.encode(out);
        if shared.is_some() && index_of(database) == shared {
            out[start..][INDEX_FIELDS].fill(u8::MAX);
        }
    }
}

fn take_databases(from: &mut &[u8], count: u32, version: u32) -> Option<Vec<DatabaseFile>> {
    let shared = match version {
        VERSION => LogIndex(from.try_get_u64_le().ok()?),
        _ => AT_SHARED_INDEX,
    };
    let take = |_| {
        let mut database = DatabaseFile::decode(from)?;
        if database.applied == AT_SHARED_INDEX {
            (database.applied, database.target) = (shared, shared);
        }
        Some(database)
    };
    (0..count).map(take).collect()
}

/// The lowest version that can hold these. Format level 10 allows no other.
fn version_for(databases: &[DatabaseFile], writes: &[u8]) -> u32 {
    let has_flags = (databases.iter()).any(|it| it.digest.is_some() || it.is_incomplete);
    match writes {
        _ if has_flags && databases.len() > FEW_DATABASES_MAX => VERSION,
        _ if has_flags => VERSION_WITH_DIGESTS,
        [] => VERSION_WITHOUT_WRITES,
        _ => VERSION_WITH_WRITES,
    }
}

/// Decodes a copy, or returns `None` if it is invalid.
fn decode(file: &[u8]) -> Option<(Stamp, Manifest)> {
    if file.get(..8)? != MAGIC {
        return None;
    }
    let record = file.get(..u32_at(file, 12)? as usize)?;
    let (record, mut crc) = record.split_at_checked(record.len().checked_sub(CRC_BYTES)?)?;
    if record.len() < HEADER_BYTES || crc.get_u32_le() != crc32fast::hash(record) {
        return None;
    }
    let (mut header, mut rest) = record.split_at(HEADER_BYTES);
    header.advance(16);
    let stamp = Stamp {
        sequence: header.get_u64_le(),
        cluster: header.get_u128_le(),
        incarnation: header.get_u64_le(),
    };
    let base = EntryId {
        index: LogIndex(header.get_u64_le()),
        term: Term(header.get_u64_le()),
    };
    let segment = header.get_u64_le();
    let count = header.get_u32_le();
    let (configuration, remaining) = rest.split_at_checked(header.get_u32_le() as usize)?;
    let configuration = Configuration::decode(Bytes::copy_from_slice(configuration)).ok()?;
    rest = remaining;
    let owed = LogIndex(header.get_u64_le());
    let installs = header.get_u8();
    let version = u32_at(file, 8)?;
    let databases = take_databases(&mut rest, count, version)?;
    let log = LogStart { base, segment };
    // Version 4 may have any number of databases.
    let is_valid = (version == version_for(&databases, rest)
        || (version, version_for(&databases, rest)) == (VERSION_WITH_DIGESTS, VERSION))
        && installs <= 1
        && header.iter().all(|&byte| byte == 0);
    let manifest = Manifest {
        log,
        owed,
        installs: installs == 1,
        configuration,
        databases,
        writes: SavedWrites::parse(Bytes::copy_from_slice(rest))?,
    };
    is_valid.then_some((stamp, manifest))
}

/// Decodes arbitrary bytes as a manifest, both unchanged and with a valid length and checksum. Any
/// manifest that decodes must survive a round trip.
#[cfg(any(feature = "fuzzing", test))]
#[cfg_attr(not(feature = "fuzzing"), allow(unreachable_pub))]
pub fn fuzz(bytes: &[u8]) {
    let _ = decode(bytes);
    // The configuration in a manifest carries these.
    let _ = ringlite_entries::ClusterSettings::decode(bytes);
    // A manifest also carries the table of writes.
    ringlite_entries::writes::fuzz(bytes);
    let mut record = bytes.to_vec();
    if record.len() < HEADER_BYTES {
        return;
    }
    let record_bytes = record.len() + CRC_BYTES;
    record[..8].copy_from_slice(&MAGIC);
    let version = VERSION_WITHOUT_WRITES + u32::from(record[8] % 4);
    record[8..12].copy_from_slice(&version.to_le_bytes());
    record[12..16].copy_from_slice(&(record_bytes as u32).to_le_bytes());
    let crc = crc32fast::hash(&record);
    record.put_u32_le(crc);
    if let Some((stamp, manifest)) = decode(&record) {
        assert_eq!(decode(&encode(&stamp, &manifest)), Some((stamp, manifest)));
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

pub(super) fn paths_in(shard: &Path) -> [PathBuf; 2] {
    NAMES.map(|name| shard.join(name))
}

/// Writes both copies of a shard's first manifest. The files and their names are durable on return.
pub(super) fn create(shard: &Path, stamp: &Stamp) -> Result<(), StorageError> {
    replace(shard, stamp, &Manifest::default())
}

/// Reads both copies without repairing them. An invalid copy is `None`.
pub(super) fn copies(shard: &Path) -> [Option<(Stamp, Manifest)>; 2] {
    paths_in(shard).map(|path| decode(&std::fs::read(path).ok()?))
}

/// Replaces the manifest while the node is not running. Both copies are durable on return.
pub(super) fn replace(
    shard: &Path,
    stamp: &Stamp,
    manifest: &Manifest,
) -> Result<(), StorageError> {
    for copy in 0..2 {
        rewrite(shard, copy, &encode(stamp, manifest))?;
    }
    Ok(())
}

/// Reads the manifest. On return both copies hold it durably. A copy that fails `is_own` counts as
/// corrupt, so that it cannot replace the other.
///
/// # Errors
/// Neither copy is valid, so the state of the database files is unknown.
pub(super) fn load(
    shard: &Path,
    is_own: impl Fn(&(Stamp, Manifest)) -> bool,
) -> Result<(Stamp, Manifest), StorageError> {
    let mut copies = [None, None];
    for (path, copy) in paths_in(shard).iter().zip(&mut copies) {
        match ringlite_runtime::direct_io::read_durable_contents(path) {
            Ok(file) => *copy = decode(&file).filter(&is_own),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(source) => return Err(StorageError::io("read", path, source)),
        }
    }
    let path = shard.join("manifest");
    let chosen = redundant_copies::choose(copies, |(stamp, _)| stamp.sequence, &path);
    let ((stamp, manifest), stale) = chosen.ok_or(StorageError::ManifestLost { path })?;
    if let Some(copy) = stale {
        rewrite(shard, copy, &encode(&stamp, &manifest))?;
    }
    Ok((stamp, manifest))
}

/// Writes one copy. The other is synced first, so that one is always intact.
fn rewrite(shard: &Path, copy: usize, bytes: &[u8]) -> Result<(), StorageError> {
    let paths = paths_in(shard);
    let path = &paths[copy];
    let write = || -> std::io::Result<()> {
        match File::open(&paths[1 - copy]) {
            Ok(other) => other.sync_all()?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path)?;
        file.write_all_at(bytes, 0)?;
        file.sync_all()?;
        File::open(shard)?.sync_all()
    };
    write().map_err(|source| StorageError::io("write", path, source))
}

#[cfg(test)]
mod tests;
