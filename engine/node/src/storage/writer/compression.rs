//! When the log writer compresses records: which format level allows it, and where it pays.

use ringlite_raft::{
    Configuration, Entry, EntryKind, FormatLevel, LogIndex, PendingRecord, RECORD_ALIGN,
};

use crate::executor;
use crate::storage::{Recovered, StorageError};

/// Shorter writes are not compressed. Their duration is mostly the disk's fixed latency, so
/// compression would only delay them. Writes grow beyond this size when the disk is the bottleneck.
const WRITE_BYTES_MIN: usize = 32 << 10;
/// Shorter payloads are not compressed, which includes those of one page of the default size.
const PAYLOAD_BYTES_MIN: usize = 2 * RECORD_ALIGN;
/// Longer writes are compressed in the blocking pool. This size takes about 0.5 ms.
const INLINE_BYTES_MAX: usize = 256 << 10;
/// An attempt that saves less than the record's length divided by this has failed.
const SAVING_DIVISOR: usize = 8;
/// The number of records that are skipped after a failed attempt doubles up to this.
const BACKOFF_RECORDS_MAX: u32 = 32;

/// Compresses the records of a write, and backs off while the data is incompressible.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Compressor {
    /// How many records the last failed attempt made it skip; 0 after a successful one.
    backoff_records: u32,
    /// How many of them remain.
    skip_records: u32,
}

impl Compressor {
    /// Compresses those records of one write for which that pays.
    pub(crate) async fn compress(&mut self, mut records: Vec<PendingRecord>) -> Vec<PendingRecord> {
        let bytes: usize = records.iter().map(PendingRecord::bytes).sum();
        if bytes > INLINE_BYTES_MAX && (self.skip_records as usize) < records.len() {
            let mut compressor = *self;
            (*self, records) = executor::unblock(move || {
                compressor.compress_each(&mut records);
                (compressor, records)
            })
            .await;
        } else if bytes >= WRITE_BYTES_MIN {
            self.compress_each(&mut records);
        }
        records
    }

    fn compress_each(&mut self, records: &mut [PendingRecord]) {
        for record in records {
            if record.entry().payload.len() < PAYLOAD_BYTES_MIN {
                continue;
            }
            if self.skip_records > 0 {
                self.skip_records -= 1;
                continue;
            }
            let before = record.bytes();
            record.compress();
            self.backoff_records = if before - record.bytes() < before / SAVING_DIVISOR {
                (2 * self.backoff_records).clamp(1, BACKOFF_RECORDS_MAX)
            } else {
                0
            };
            self.skip_records = self.backoff_records;
        }
    }
}

/// Tracks whether the log has reached [`FormatLevel::COMPRESSION`] for good: the configuration that
/// sets the level is both durable and committed, so no truncation can remove it.
#[derive(Clone, Copy, Debug, Default)]
pub struct LevelTracker {
    /// The first configuration with that level; 0 if it precedes the log.
    raised_at: Option<LogIndex>,
    commit: LogIndex,
}

impl LevelTracker {
    /// For an empty log whose base has this configuration.
    pub fn new(base: &Configuration) -> Self {
        Self {
            raised_at: allows_compression(base).then_some(LogIndex::ZERO),
            commit: LogIndex::ZERO,
        }
    }

    /// For a recovered log.
    ///
    /// # Errors
    /// If one of its configurations cannot be read.
    pub fn recover(recovered: &Recovered) -> Result<Self, StorageError> {
        let mut tracker = Self::new(&recovered.manifest.configuration);
        let log = recovered.log();
        for record in &log.records {
            if record.kind == EntryKind::Configuration {
                tracker.append(&recovered.entry(record)?, log.commit);
            }
        }
        Ok(tracker)
    }

    /// Notes an appended entry, and the commit index at that time.
    pub fn append(&mut self, entry: &Entry, commit: LogIndex) {
        self.commit = self.commit.max(commit);
        if self.raised_at.is_none()
            && entry.kind == EntryKind::Configuration
            && Configuration::decode(entry.payload.clone()).is_ok_and(|it| allows_compression(&it))
        {
            self.raised_at = Some(entry.index);
        }
    }

    /// Notes that the entries from this index on are void.
    pub fn truncate(&mut self, from: LogIndex) {
        self.raised_at = self.raised_at.filter(|index| *index < from);
    }

    /// Whether a log that is durable up to this index may have compressed records.
    pub fn is_reached(&self, durable: LogIndex) -> bool {
        self.raised_at
            .is_some_and(|index| index <= durable.min(self.commit))
    }
}

fn allows_compression(configuration: &Configuration) -> bool {
    configuration.format_level() >= FormatLevel::COMPRESSION
}
