//! Raft's hard state (term and vote), stored in two copies.
//!
//! Nothing that depends on it leaves the node before both copies are durable.
//!
//! Versions 2 and 3 have the same layout. Version 3 declares that the log may have records of
//! version 3, so an older binary rejects the directory before it reads the log. The records alone
//! could not ensure that, because the header that shows their version may be corrupt.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ringlite_raft::{EntryId, LogIndex, NodeId, RecordVersion, Term};
use ringlite_vfs::is_disk_full;

use super::{StorageError, redundant_copies};

/// Each copy has its own block, so that no write touches both.
pub const COPY_BYTES: usize = 4096;
const RECORD_BYTES: usize = 104;

pub(super) const MAGIC: [u8; 8] = *b"RNGLHARD";
/// The newest version.
pub(super) const VERSION: u32 = RecordVersion::V3 as u32;

const AT_VERSION: usize = 8;
const AT_VOTER_COUNT: usize = AT_VERSION + 4;
const AT_SEQUENCE: usize = AT_VOTER_COUNT + 4;
const AT_TERM: usize = AT_SEQUENCE + 8;
const AT_VOTE: usize = AT_TERM + 8;
const AT_LOG_EPOCH: usize = AT_VOTE + 8;
const AT_DURABLE_MARK: usize = AT_LOG_EPOCH + 8;
const AT_CLUSTER: usize = AT_DURABLE_MARK + 8;
const AT_INCARNATION: usize = AT_CLUSTER + 16;
const AT_DEBT_TERM: usize = AT_INCARNATION + 8;
const AT_DEBT_INDEX: usize = AT_DEBT_TERM + 8;
const AT_CRC: usize = AT_DEBT_INDEX + 8;
const _: () = assert!(AT_CRC + 4 <= RECORD_BYTES && RECORD_BYTES <= COPY_BYTES);

/// One copy of the hard state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardStateRecord {
    /// Increases with each save.
    pub sequence: u64,
    /// The newest term that the node has seen.
    pub term: Term,
    /// The node that it voted for in that term.
    pub vote: Option<NodeId>,
    /// The newest log epoch that had a durable record.
    pub log_epoch: u64,
    /// The log was durable up to this index when the record was saved, and may be beyond it.
    pub durable_mark: LogIndex,
    /// The id of the node's cluster.
    pub cluster: u128,
    /// The incarnation of its data directory.
    pub incarnation: u64,
    /// The last entry that the node may have acknowledged and lost, until the log is repaired.
    pub debt: Option<EntryId>,
    /// The number of voters according to the log, in case that is lost; 0 if it is unknown.
    pub voter_count: u32,
    /// The record version of new segments, and the version of the hard state. It never decreases.
    pub version: RecordVersion,
}

impl HardStateRecord {
    /// The fields that are always saved in both copies.
    fn promises(&self) -> impl PartialEq + use<> {
        let owner = (self.cluster, self.incarnation);
        (self.term, self.vote, self.debt, self.version, owner)
    }

    /// Writes the record into the start of a zeroed block.
    pub fn encode(&self, out: &mut [u8]) {
        let mut put = |at: usize, bytes: &[u8]| out[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, &MAGIC);
        put(AT_VERSION, &(self.version as u32).to_le_bytes());
        put(AT_VOTER_COUNT, &self.voter_count.to_le_bytes());
        put(AT_SEQUENCE, &self.sequence.to_le_bytes());
        put(AT_TERM, &self.term.0.to_le_bytes());
        put(AT_VOTE, &self.vote.map_or(0, |id| id.0).to_le_bytes());
        put(AT_LOG_EPOCH, &self.log_epoch.to_le_bytes());
        put(AT_DURABLE_MARK, &self.durable_mark.0.to_le_bytes());
        put(AT_CLUSTER, &self.cluster.to_le_bytes());
        put(AT_INCARNATION, &self.incarnation.to_le_bytes());
        let (term, index) = self.debt.map_or((0, 0), |debt| (debt.term.0, debt.index.0));
        put(AT_DEBT_TERM, &term.to_le_bytes());
        put(AT_DEBT_INDEX, &index.to_le_bytes());
        let crc = crc32fast::hash(&out[..AT_CRC]);
        out[AT_CRC..AT_CRC + 4].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes a record, or returns `None` if it is invalid.
    fn decode(block: &[u8]) -> Option<Self> {
        let record = block.get(..RECORD_BYTES)?;
        let u64_at = |at: usize| -> Option<u64> {
            Some(u64::from_le_bytes(record.get(at..at + 8)?.try_into().ok()?))
        };
        let u32_at = |at: usize| -> Option<u32> {
            Some(u32::from_le_bytes(record.get(at..at + 4)?.try_into().ok()?))
        };
        if record[..8] != MAGIC || u32_at(AT_CRC)? != crc32fast::hash(&record[..AT_CRC]) {
            return None;
        }
        let version = match u32_at(AT_VERSION)? {
            2 => RecordVersion::V2,
            3 => RecordVersion::V3,
            _ => return None,
        };
        let vote = u64_at(AT_VOTE)?;
        let debt = EntryId {
            term: Term(u64_at(AT_DEBT_TERM)?),
            index: LogIndex(u64_at(AT_DEBT_INDEX)?),
        };
        Some(Self {
            sequence: u64_at(AT_SEQUENCE)?,
            term: Term(u64_at(AT_TERM)?),
            vote: (vote != 0).then_some(NodeId(vote)),
            log_epoch: u64_at(AT_LOG_EPOCH)?,
            durable_mark: LogIndex(u64_at(AT_DURABLE_MARK)?),
            cluster: u128::from_le_bytes(record[AT_CLUSTER..AT_CLUSTER + 16].try_into().ok()?),
            incarnation: u64_at(AT_INCARNATION)?,
            debt: (debt.index > LogIndex(0)).then_some(debt),
            voter_count: u32_at(AT_VOTER_COUNT)?,
            version,
        })
    }
}

/// The path of a shard's hard state.
pub(super) fn path_in(shard: &Path) -> PathBuf {
    shard.join("hard-state")
}

/// Chooses between the two copies. Also returns which copy must be rewritten, if any.
///
/// # Errors
/// Neither copy is valid, so the node's vote is unknown.
fn choose(file: &[u8], path: &Path) -> Result<(HardStateRecord, Option<usize>), StorageError> {
    redundant_copies::choose(decode_copies(file), |record| record.sequence, path).ok_or_else(|| {
        StorageError::HardStateLost {
            path: path.to_owned(),
        }
    })
}

/// Reads both copies without repairing them. An invalid copy is `None`.
pub(super) fn copies(shard: &Path) -> [Option<HardStateRecord>; 2] {
    decode_copies(&std::fs::read(path_in(shard)).unwrap_or_default())
}

fn decode_copies(file: &[u8]) -> [Option<HardStateRecord>; 2] {
    let split = file.len().min(COPY_BYTES);
    let (a, b) = file.split_at(split);
    [a, b].map(HardStateRecord::decode)
}

/// Reads the hard state, or returns `None` if the shard has never started. On return both copies
/// hold it durably: a single copy could become corrupt, and an interrupted save must not leave only
/// one. The exception is a copy that lacks only the newest mark and has no space to be overwritten,
/// so that a node starts on a full copy-on-write disk.
pub(super) fn load(shard: &Path) -> Result<Option<HardStateRecord>, StorageError> {
    let path = path_in(shard);
    let file = match ringlite_runtime::direct_io::read_durable_contents(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(StorageError::io("read", &path, source)),
    };
    let (record, stale) = choose(&file, &path)?;
    let Some(copy) = stale else {
        return Ok(Some(record));
    };
    let old = decode_copies(&file)[copy];
    match rewrite(&path, copy, &record) {
        Ok(()) => {}
        // After a failed sync, the page cache would hide which copy is the older one.
        Err(error)
            if is_disk_full(&error)
                && old.is_some_and(|old| old.promises() == record.promises())
                && copies(shard)[copy] == old => {}
        Err(source) => return Err(StorageError::io("write", &path, source)),
    }
    Ok(Some(record))
}

/// The copy that the next save has to overwrite first.
pub(super) fn older_copy(shard: &Path) -> Result<usize, StorageError> {
    let path = path_in(shard);
    let file = std::fs::read(&path).map_err(|source| StorageError::io("read", &path, source))?;
    let [a, b] = decode_copies(&file).map(|copy| copy.map(|it| it.sequence));
    Ok(usize::from(b < a))
}

/// Saves a record while the log writer is not running. Both copies are durable on return.
pub(super) fn save(shard: &Path, record: &HardStateRecord) -> Result<(), StorageError> {
    let path = path_in(shard);
    if !path.exists() {
        std::fs::File::create(&path).map_err(|source| StorageError::io("make", &path, source))?;
    }
    let older = older_copy(shard)?;
    for copy in [older, 1 - older] {
        rewrite(&path, copy, record).map_err(|source| StorageError::io("write", &path, source))?;
    }
    Ok(())
}

/// Writes one copy. The other is synced first, so that one is always intact.
fn rewrite(path: &Path, copy: usize, record: &HardStateRecord) -> std::io::Result<()> {
    let mut block = vec![0; COPY_BYTES];
    record.encode(&mut block);
    let file = std::fs::File::options().write(true).open(path)?;
    file.sync_all()?;
    file.write_all_at(&block, (copy * COPY_BYTES) as u64)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(sequence: u64) -> HardStateRecord {
        HardStateRecord {
            sequence,
            term: Term(7),
            vote: Some(NodeId(2)),
            log_epoch: 3,
            durable_mark: LogIndex(99),
            cluster: 0x1234_5678_9abc_def0,
            incarnation: 42,
            debt: Some(EntryId {
                term: Term(6),
                index: LogIndex(100),
            }),
            voter_count: 0,
            version: RecordVersion::V2,
        }
    }

    /// If this fails, the format has changed and needs a new version.
    #[test]
    fn the_encoding_matches_the_golden_file() {
        let mut block = vec![0; COPY_BYTES];
        let version_3 = HardStateRecord {
            version: RecordVersion::V3,
            ..record(5)
        };
        for (record, golden) in [
            (record(5), include_str!("../testdata/hard-state.hex")),
            (version_3, include_str!("../testdata/hard-state-3.hex")),
        ] {
            record.encode(&mut block);
            assert!(block[RECORD_BYTES..].iter().all(|&byte| byte == 0));
            let hex: String = block[..RECORD_BYTES]
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect();
            assert_eq!(golden.lines().last(), Some(hex.as_str()));
        }
        let without = HardStateRecord {
            debt: None,
            voter_count: 3,
            ..record(5)
        };
        for record in [record(5), without, version_3] {
            record.encode(&mut block);
            assert_eq!(HardStateRecord::decode(&block), Some(record));
        }
    }

    fn file(a: &HardStateRecord, b: &HardStateRecord) -> Vec<u8> {
        let mut file = vec![0; 2 * COPY_BYTES];
        a.encode(&mut file[..COPY_BYTES]);
        b.encode(&mut file[COPY_BYTES..]);
        file
    }

    #[test]
    fn the_newer_valid_copy_is_chosen() {
        let path = Path::new("hard-state");
        assert_eq!(
            choose(&file(&record(5), &record(4)), path).unwrap(),
            (record(5), Some(1))
        );
        assert_eq!(
            choose(&file(&record(5), &record(6)), path).unwrap(),
            (record(6), Some(0))
        );
        assert_eq!(
            choose(&file(&record(7), &record(7)), path).unwrap(),
            (record(7), None)
        );
    }

    #[test]
    fn the_other_copy_is_chosen_after_any_bit_flip() {
        let path = Path::new("hard-state");
        for at in 0..AT_CRC + 4 {
            let mut bytes = file(&record(5), &record(4));
            bytes[at] ^= 0x10;
            assert_eq!(
                choose(&bytes, path).unwrap(),
                (record(4), Some(0)),
                "byte {at} of copy A"
            );
            let mut bytes = file(&record(4), &record(5));
            bytes[COPY_BYTES + at] ^= 0x10;
            assert_eq!(
                choose(&bytes, path).unwrap(),
                (record(4), Some(1)),
                "byte {at} of copy B"
            );
        }
    }

    #[test]
    fn two_corrupt_copies_are_rejected() {
        let mut bytes = file(&record(5), &record(5));
        bytes[AT_TERM] ^= 1;
        bytes[COPY_BYTES + AT_TERM] ^= 1;
        let error = choose(&bytes, Path::new("d/hard-state")).unwrap_err();
        assert!(error.to_string().contains("d/hard-state"), "{error}");
    }

    #[test]
    fn a_corrupt_or_older_copy_is_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = path_in(directory.path());
        let good = file(&record(5), &record(5));
        let mut corrupt = good.clone();
        corrupt[AT_VOTE] ^= 1;
        for found in [
            corrupt,
            good[..COPY_BYTES].to_vec(),
            file(&record(4), &record(5)),
            file(&record(5), &record(4)),
        ] {
            std::fs::write(&path, found).unwrap();
            assert_eq!(load(directory.path()).unwrap(), Some(record(5)));
            assert_eq!(std::fs::read(&path).unwrap(), good);
        }
    }
}
