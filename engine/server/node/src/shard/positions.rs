//! The position that covers all writes which this node has acknowledged in a shard.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use ringlite_protocol::position::Position;
use ringlite_raft::LogIndex;
use ringlite_types::{Error, Result};
use rusqlite::ffi;

/// Updated before each acknowledgement: by the shard while it leads, and otherwise by whichever
/// thread has forwarded the write.
pub struct Positions {
    cluster: u64,
    shard: u32,
    acknowledged: AtomicU64,
}

impl Positions {
    pub(crate) fn new(cluster: u128, shard: u32) -> Self {
        Self {
            cluster: cluster as u64,
            shard,
            acknowledged: AtomicU64::new(0),
        }
    }

    /// The low 64 bits of the cluster's id.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Includes a committed index.
    pub fn raise(&self, index: u64) {
        self.acknowledged.fetch_max(index, SeqCst);
    }

    /// The position that covers every write acknowledged so far.
    pub fn newest(&self) -> Position {
        self.at(self.acknowledged.load(SeqCst))
    }

    /// The position of an index in this shard's log.
    pub fn at(&self, index: u64) -> Position {
        Position {
            cluster: self.cluster,
            shard: self.shard,
            index,
        }
    }

    /// The index of a position in this shard's log.
    ///
    /// # Errors
    /// It belongs to another log.
    pub fn index_of(&self, position: Position) -> Result<LogIndex> {
        let what = if position.cluster != self.cluster {
            "another cluster, or to this one before `ringlite recover`: read without it"
        } else if position.shard != self.shard {
            "another shard than the database: keep one position for each database"
        } else {
            return Ok(LogIndex(position.index));
        };
        let what = format!("the position {position} belongs to {what}");
        Err(Error::misuse(ffi::SQLITE_MISUSE, what))
    }
}
