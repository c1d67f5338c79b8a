//! Reads a data directory, which may be corrupt, without changing it.

use std::path::Path;

use ringlite_raft::{
    DurableMark, EntryId, LogIndex, RecordHeader, RecordIdentity, RecoveryError, SegmentScan,
};
use serde::Serialize;

use super::fallback::{self, Fallback};
use super::hard_state::{self, HardStateRecord};
use super::identity::Identity;
use super::manifest::{self, Manifest, Stamp};
use super::{StorageError, segment, shard_directory};

/// The contents of a data directory, for one shard.
#[derive(Debug, Serialize)]
pub struct Inspection {
    /// The directory.
    pub directory: String,
    /// Whether a node uses it. Writes in flight may then look incomplete.
    pub in_use: bool,
    /// The identity file.
    pub identity: Found<Identity>,
    /// The shard that the following fields describe, if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// Set while a snapshot is not consistent yet: the directory of the older state, to which a
    /// recovery returns. The manifest, the log and the databases are then those of that state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<String>,
    /// The two copies of the hard state.
    pub hard_state: [Found<HardState>; 2],
    /// The two copies of the manifest.
    pub manifest: [Found<ManifestCopy>; 2],
    /// The log's segment files, in ascending order.
    pub segments: Vec<Segment>,
    /// The log that crash recovery would build from them.
    pub log: Found<InspectedLog>,
    /// The databases in the manifest.
    pub databases: Vec<InspectedDatabase>,
    /// Files in the databases' directory that the manifest does not list.
    pub unknown_files: Vec<String>,
}

/// A part of a directory, or why it cannot be read.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Found<T> {
    /// It is intact.
    Good(T),
    /// It is corrupt or missing.
    Bad(String),
}

impl<T> Found<T> {
    /// The value, if it is intact.
    pub fn good(&self) -> Option<&T> {
        match self {
            Self::Good(good) => Some(good),
            Self::Bad(_) => None,
        }
    }
}

/// The id of a log entry.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Entry {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

impl From<EntryId> for Entry {
    fn from(entry: EntryId) -> Self {
        Self {
            term: entry.term.0,
            index: entry.index.0,
        }
    }
}

/// A copy of the hard state.
#[derive(Debug, Serialize)]
pub struct HardState {
    pub(crate) sequence: u64,
    /// The newest term that the node has seen.
    pub term: u64,
    pub(crate) vote: Option<u64>,
    pub(crate) log_epoch: u64,
    pub(crate) durable_mark: u64,
    /// The last entry that the node may have acknowledged and lost.
    pub debt: Option<Entry>,
    /// The cluster's id, in hexadecimal.
    pub cluster: String,
    pub(crate) incarnation: String,
}

/// A copy of the manifest.
#[derive(Debug, Serialize)]
pub struct ManifestCopy {
    pub(crate) sequence: u64,
    pub(crate) base: Entry,
    pub(crate) base_segment: u64,
    /// The number of databases.
    pub databases: usize,
    /// The cluster's id, in hexadecimal.
    pub cluster: String,
    pub(crate) incarnation: String,
}

/// A segment file of the log.
#[derive(Debug, Serialize)]
pub struct Segment {
    /// Its number.
    pub number: u64,
    /// Its path.
    pub file: String,
    /// Its length.
    pub bytes: u64,
    /// The epoch of its records, or `None` if it has none.
    pub epoch: Option<u64>,
    /// The entry that precedes the epoch. Its term is 0 if it is unknown or does not exist.
    pub follows_on: Option<Entry>,
    /// The index of the first intact record.
    pub first: Option<u64>,
    /// The index of the last intact record.
    pub last: Option<u64>,
    /// The number of consecutive intact records from the start.
    pub records: usize,
    /// The offset at which they end.
    pub end: u64,
    /// The number of intact headers after that offset.
    pub(crate) headers_behind: usize,
    /// The corruption at the end of the records, or of the whole file.
    pub damage: Option<String>,
    /// Whether log compaction has made it obsolete.
    pub obsolete: bool,
    /// The records, if they were requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub list: Vec<Record>,
}

/// A record of a segment.
#[derive(Debug, Serialize)]
pub struct Record {
    /// Its offset in the file.
    pub offset: u64,
    /// The entry's index.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
    /// The entry's kind, in lower case.
    pub kind: String,
    /// The length of the entry's payload.
    pub payload_bytes: u32,
    /// Its length in the record, which is less if it is compressed.
    pub(crate) stored_bytes: u32,
    /// The last durable index when the record was written.
    pub durable_upto: u64,
    /// The commit index when the record was written.
    pub commit: u64,
}

/// The log as crash recovery would find it.
#[derive(Debug, Serialize)]
pub struct InspectedLog {
    pub(crate) base: u64,
    /// The last index.
    pub last: u64,
    /// The last index that is known to be committed.
    pub commit: u64,
    /// The newest epoch.
    pub epoch: u64,
    /// The incomplete write that would be truncated.
    pub(crate) torn: Option<String>,
    /// Corruption of records that were durable. A single node does not start with it. A cluster
    /// member truncates its log there, and is repaired from the leader.
    pub fault: Option<String>,
    /// The last entry that the corrupt log is known to have had, or an upper bound of it.
    pub debt: Option<Entry>,
}

/// A database.
#[derive(Debug, Serialize)]
pub struct InspectedDatabase {
    /// Its name.
    pub name: String,
    /// Its id, which is the log index at which it was created.
    pub id: u64,
    /// Its page size in bytes.
    pub page_size: u32,
    /// The file contains all entries up to this index.
    pub applied: u64,
    /// The file may contain parts of entries up to this index.
    pub target: u64,
    /// The length of the file; `None` if it is missing.
    pub file_bytes: Option<u64>,
}

/// Inspects one shard of a directory. With `records`, it lists every log record.
///
/// # Errors
/// The directory does not exist, or contains no node data.
pub fn inspect(root: &Path, number: u32, records: bool) -> Result<Inspection, StorageError> {
    std::fs::read_dir(root).map_err(|source| StorageError::io("read", root, source))?;
    inspect_state(root, number, records, None)
}

/// Inspects the given fallback, or else the state that a recovery would keep.
fn inspect_state(
    root: &Path,
    number: u32,
    records: bool,
    fallback: Option<Fallback>,
) -> Result<Inspection, StorageError> {
    let shard = shard_directory::path_in(root, number);
    let identity = load_identity(root, &shard)?;
    let hard_states = hard_state::copies(&shard);
    let newest_state = hard_states.iter().flatten().max_by_key(|it| it.sequence);
    let (shard, newest_state) = match &fallback {
        Some(it) => (it.path(), newest_state.copied().map(fallback::without_mark)),
        None => (shard, newest_state.copied()),
    };
    let manifests = manifest::copies(&shard);
    let newest_manifest = manifests
        .iter()
        .flatten()
        .max_by_key(|(stamp, _)| stamp.sequence);
    let owner = identity
        .good()
        .filter(|identity| identity.cluster.is_some())
        .map(|identity| identity.owner_of_files(number))
        .map(|owner| (owner.cluster, owner.incarnation))
        .or(newest_state.map(|state| (state.cluster, state.incarnation)))
        .or(newest_manifest.map(|(stamp, _)| (stamp.cluster, stamp.incarnation)));
    let manifest = newest_manifest.map(|(_, manifest)| manifest);
    let log = shard.join("log");
    let (segments, scans) = match owner {
        Some((cluster, incarnation)) => {
            let owner = RecordIdentity {
                cluster,
                shard: number,
                incarnation,
            };
            inspect_segments(&log, &owner, manifest, records)
        }
        None => (Vec::new(), Err("the log's owner is unknown".to_owned())),
    };
    let recovered = scans.and_then(|scans| recover_log(scans, newest_state.as_ref(), manifest));
    if let (None, Some(manifest), Ok(log)) = (&fallback, manifest, &recovered)
        && let Some(needed) = Fallback::needed(&shard, manifest, LogIndex(log.last))
    {
        return inspect_state(root, number, records, Some(needed));
    }
    Ok(Inspection {
        directory: root.display().to_string(),
        in_use: crate::directory_lock::is_in_use(root),
        shard: match &identity {
            Found::Good(identity) if identity.shards == 1 => None,
            _ => Some(number),
        },
        identity,
        fallback: fallback.map(|it| it.path().display().to_string()),
        hard_state: hard_states.map(|copy| match copy {
            Some(copy) => Found::Good(hard_state_of(&copy)),
            None => Found::Bad("it is corrupt, missing or of another version".to_owned()),
        }),
        segments,
        log: recovered.map_or_else(Found::Bad, Found::Good),
        databases: manifest.map_or_else(Vec::new, |manifest| databases_of(&shard, manifest)),
        unknown_files: unknown_files(&shard, manifest),
        manifest: manifests.map(|copy| match copy {
            Some((stamp, manifest)) => Found::Good(manifest_copy_of(&stamp, &manifest)),
            None => Found::Bad("it is corrupt, missing or of another version".to_owned()),
        }),
    })
}

fn load_identity(root: &Path, shard: &Path) -> Result<Found<Identity>, StorageError> {
    match Identity::load(root) {
        Ok(Some(identity)) => Ok(Found::Good(identity)),
        Ok(None) if !shard.exists() => Err(StorageError::Identity {
            path: root.to_owned(),
            what: "it contains no node data, or is encrypted and has to be unlocked".to_owned(),
        }),
        Ok(None) => Ok(Found::Bad("not found".to_owned())),
        Err(error) => Ok(Found::Bad(error.to_string())),
    }
}

fn hard_state_of(record: &HardStateRecord) -> HardState {
    HardState {
        sequence: record.sequence,
        term: record.term.0,
        vote: record.vote.map(|node| node.0),
        log_epoch: record.log_epoch,
        durable_mark: record.durable_mark.0,
        debt: record.debt.map(Entry::from),
        cluster: format!("{:032x}", record.cluster),
        incarnation: format!("{:016x}", record.incarnation),
    }
}

fn manifest_copy_of(stamp: &Stamp, manifest: &Manifest) -> ManifestCopy {
    ManifestCopy {
        sequence: stamp.sequence,
        base: manifest.log.base.into(),
        base_segment: manifest.log.segment,
        databases: manifest.databases.len(),
        cluster: format!("{:032x}", stamp.cluster),
        incarnation: format!("{:016x}", stamp.incarnation),
    }
}

/// Returns the segments, and either the scans of those that belong to the log or the first error.
fn inspect_segments(
    log: &Path,
    owner: &RecordIdentity,
    manifest: Option<&Manifest>,
    records: bool,
) -> (Vec<Segment>, Result<Vec<SegmentScan>, String>) {
    let numbers = match segment::numbers_in(log) {
        Ok(numbers) => numbers,
        Err(error) => return (Vec::new(), Err(error.to_string())),
    };
    let start = manifest.map_or(0, |manifest| manifest.log.segment);
    let mut segments = Vec::new();
    let mut scans = Ok(Vec::new());
    for number in numbers {
        let path = segment::path_in(log, number);
        let mut found = Segment {
            number,
            file: path.display().to_string(),
            bytes: 0,
            epoch: None,
            follows_on: None,
            first: None,
            last: None,
            records: 0,
            end: 0,
            headers_behind: 0,
            damage: None,
            obsolete: number < start,
            list: Vec::new(),
        };
        let scan = std::fs::read(&path)
            .map_err(|error| error.to_string())
            .and_then(|bytes| {
                found.bytes = bytes.len() as u64;
                ringlite_raft::scan_segment(&bytes, number, owner)
                    .map_err(|error: RecoveryError| error.to_string())
            });
        match scan {
            Ok(scan) => {
                found.describe(&scan, records);
                if let (false, Ok(scans)) = (found.obsolete, &mut scans) {
                    scans.push(scan);
                }
            }
            Err(error) => {
                found.damage = Some(error.clone());
                if !found.obsolete {
                    scans = scans.and(Err(error));
                }
            }
        }
        segments.push(found);
    }
    (segments, scans)
}

impl Segment {
    fn describe(&mut self, scan: &SegmentScan, records: bool) {
        let list = scan.records();
        let (end, damage) = scan.end();
        self.epoch = scan.epoch();
        self.follows_on = scan.follows_on().map(Entry::from);
        self.first = list.first().map(|(_, header)| header.index.0);
        self.last = list.last().map(|(_, header)| header.index.0);
        self.records = list.len();
        self.end = end;
        self.headers_behind = scan.headers_behind();
        self.damage = damage.map(|damage| damage.to_string());
        if records {
            let record = |(offset, header): &(u64, RecordHeader)| Record {
                offset: *offset,
                index: header.index.0,
                term: header.term.0,
                kind: format!("{:?}", header.kind).to_lowercase(),
                payload_bytes: header.entry_bytes(),
                stored_bytes: header.payload_bytes,
                durable_upto: header.place.durable_upto.0,
                commit: header.place.commit.0,
            };
            self.list = list.iter().map(record).collect();
        }
    }
}

fn recover_log(
    scans: Vec<SegmentScan>,
    hard_state: Option<&HardStateRecord>,
    manifest: Option<&Manifest>,
) -> Result<InspectedLog, String> {
    let manifest = manifest.ok_or("the start of the log is unknown without a manifest")?;
    let mark = hard_state.map_or(DurableMark::default(), |state| DurableMark {
        epoch: state.log_epoch,
        index: state.durable_mark,
    });
    let found = ringlite_raft::recover(scans, mark, manifest.log.base)
        .map_err(|error| error.to_string())?;
    let term = hard_state.map(|state| state.term).unwrap_or_default();
    Ok(InspectedLog {
        base: found.base.index.0,
        last: found.last.0,
        commit: found.commit.0,
        epoch: found.epoch,
        torn: found.cut.map(|cut| cut.to_string()),
        fault: found.fault.map(|fault| fault.to_string()),
        debt: found.fault.map(|fault| fault.debt(term).into()),
    })
}

fn databases_of(shard: &Path, manifest: &Manifest) -> Vec<InspectedDatabase> {
    let databases = manifest.databases.iter().map(|database| {
        let file = std::fs::metadata(shard.join("databases").join(&database.name));
        InspectedDatabase {
            name: database.name.clone(),
            id: database.id.0.0,
            page_size: database.page_size.bytes(),
            applied: database.applied.0,
            target: database.target.0,
            file_bytes: file.ok().map(|file| file.len()),
        }
    });
    databases.collect()
}

fn unknown_files(shard: &Path, manifest: Option<&Manifest>) -> Vec<String> {
    let known = |name: &String| {
        let databases = manifest.iter().flat_map(|manifest| &manifest.databases);
        let mut names = databases.into_iter().map(|database| &database.name);
        // A database may have a file with the checksums of its pages.
        names.any(|known| {
            name.strip_prefix(known)
                .is_some_and(|end| end.is_empty() || end == ".sum")
        })
    };
    let files = std::fs::read_dir(shard.join("databases"));
    let names = files.into_iter().flatten().flatten();
    let mut names: Vec<_> = names
        .map(|file| file.file_name().to_string_lossy().into_owned())
        .filter(|name| !known(name))
        .collect();
    names.sort();
    names
}
