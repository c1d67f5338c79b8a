//! The state of a member's disk.

/// A log may always use this much, however full the disk is. It fits the reserved segments.
const LOG_BUDGET_BYTES_MIN: u64 = 512 << 10;

/// How much a node's disk can still take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    /// This many bytes are free beyond the reserve.
    Free(u64),
    /// Only the reserve is left. The log can reuse its segments, but no database may grow.
    Reserve,
    /// The log is about to run out of segments.
    Exhausted,
}

impl Default for DiskSpace {
    /// A disk that has not been measured.
    fn default() -> Self {
        Self::Free(u64::MAX)
    }
}

impl DiskSpace {
    /// The free bytes beyond the reserve.
    pub fn free_bytes(self) -> u64 {
        match self {
            Self::Free(bytes) => bytes,
            Self::Reserve | Self::Exhausted => 0,
        }
    }

    /// Whether databases may grow.
    pub fn is_free(self) -> bool {
        matches!(self, Self::Free(_))
    }

    /// How much log each of a node's shards may keep for absent members, or for reuse. The limits
    /// on what is not checkpointed derive from it too.
    pub fn log_budget_bytes(self, shards: u32) -> u64 {
        (self.free_bytes() / 2 / u64::from(shards.max(1))).max(LOG_BUDGET_BYTES_MIN)
    }

    /// The field *free space* of a heartbeat reply.
    pub fn encode(self) -> u64 {
        match self {
            Self::Exhausted => 0,
            Self::Reserve => 1,
            Self::Free(bytes) => bytes.max(2),
        }
    }

    pub(crate) fn decode(field: u64) -> Self {
        match field {
            0 => Self::Exhausted,
            1 => Self::Reserve,
            bytes => Self::Free(bytes),
        }
    }
}
