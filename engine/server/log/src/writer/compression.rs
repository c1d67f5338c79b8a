//! Compression of log records, for writes that are large enough to benefit.

use ringlite_entries::payload;
use ringlite_raft::{PendingRecord, RECORD_ALIGN};
use ringlite_runtime::executor;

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

fn is_worth_compressing(record: &PendingRecord) -> bool {
    let payload = &record.entry().payload;
    payload.len() >= PAYLOAD_BYTES_MIN && !payload::is_mostly_patches(payload)
}

/// Compresses the records of a write, and backs off while the data is incompressible.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Compressor {
    /// How many records the last failed attempt made it skip; 0 after a successful one.
    backoff_records: u32,
    /// How many of them remain.
    skip_records: u32,
}

impl Compressor {
    /// Compresses those records of one write that benefit from it.
    pub(crate) async fn compress(&mut self, mut records: Vec<PendingRecord>) -> Vec<PendingRecord> {
        let bytes: usize = records.iter().map(PendingRecord::bytes).sum();
        if bytes < WRITE_BYTES_MIN || !records.iter().any(is_worth_compressing) {
            return records;
        }
        if bytes > INLINE_BYTES_MAX && (self.skip_records as usize) < records.len() {
            let mut compressor = *self;
            (*self, records) = executor::unblock(move || {
                compressor.compress_each(&mut records);
                (compressor, records)
            })
            .await;
        } else {
            self.compress_each(&mut records);
        }
        records
    }

    fn compress_each(&mut self, records: &mut [PendingRecord]) {
        for record in records {
            if !is_worth_compressing(record) {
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
