//! The position that covers all writes which this node has acknowledged in a shard.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use ringlite_raft::LogIndex;
use ringlite_replica::{Error, Result};
use rusqlite::ffi;

use ringlite_protocol::position::Position;

/// Updated before each acknowledgement: by the shard while it leads, and otherwise by whichever
/// thread has forwarded the write.
pub struct Positions {
    cluster: u64,
    shard: u32,
    acknowledged: AtomicU64,
    /// Whether the last leader has reported no position.
    is_unknown: AtomicBool,
}

impl Positions {
    pub(crate) fn new(cluster: u128, shard: u32) -> Self {
        Self {
            cluster: cluster as u64,
            shard,
            acknowledged: AtomicU64::new(0),
            is_unknown: AtomicBool::new(false),
        }
    }

    /// The low 64 bits of the cluster's id.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// A leader has responded, with this commit index unless its version is older.
    pub fn acknowledge(&self, index: Option<u64>) {
        self.raise(index.unwrap_or(0));
        if self.is_unknown.load(SeqCst) != index.is_none() {
            self.is_unknown.store(index.is_none(), SeqCst);
        }
    }

    /// Includes a committed index.
    pub fn raise(&self, index: u64) {
        self.acknowledged.fetch_max(index, SeqCst);
    }

    /// The position that covers every write acknowledged so far.
    ///
    /// # Errors
    /// The leader reports no positions.
    pub fn newest(&self) -> Result<Position> {
        if self.is_unknown.load(SeqCst) {
            let what = "the leader runs an older version, which reports no positions: upgrade it";
            return Err(Error::misuse(ffi::SQLITE_MISUSE, what));
        }
        Ok(self.at(self.acknowledged.load(SeqCst)))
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
