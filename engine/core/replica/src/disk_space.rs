//! The state of a member's disk.

/// A log may always use this much, however full the disk is. It fits the reserved segments.
const LOG_BUDGET_BYTES_MIN: u64 = 512 << 10;
/// A transaction of this size fits the two reserved segments.
pub(crate) const RESERVED_TRANSACTION_BYTES: u64 = 6 << 20;
/// The greatest value of the field *free space* that stands for [`DiskSpace::Reserve`].
const RESERVE_FIELD_MAX: u64 = 1024;

/// How much a node's disk can still take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    /// This many bytes are free beyond the reserve.
    Free(u64),
    /// Only the reserve is left, of which this many bytes are free. The log can use them and reuse
    /// its segments, but no database may grow.
    Reserve(u64),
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
            Self::Reserve(_) | Self::Exhausted => 0,
        }
    }

    /// Whether databases may grow.
    pub fn is_free(self) -> bool {
        matches!(self, Self::Free(_))
    }

    /// How much log each of a node's shards may keep for reuse. The limits on what is not
    /// checkpointed derive from it too.
    pub fn log_budget_bytes(self, shards: u32) -> u64 {
        (self.free_bytes() / 2 / u64::from(shards.max(1))).max(LOG_BUDGET_BYTES_MIN)
    }

    /// How much log each shard may keep for absent members. It can use a part of the reserve, since
    /// such a member may have no space for a snapshot.
    pub(crate) fn retention_bytes(self, shards: u32) -> u64 {
        let reserve_bytes = self.free_reserve_bytes() / 4 / u64::from(shards.max(1));
        self.log_budget_bytes(shards).max(reserve_bytes)
    }

    /// The size of the largest transaction that fits the log of a nearly full disk. A larger one
    /// could take the last segment, and could not be compacted while it is incomplete.
    pub(crate) fn transaction_bytes_max(self) -> u64 {
        RESERVED_TRANSACTION_BYTES + self.free_reserve_bytes() / 2
    }

    /// Rounded down to whole mebibytes, as other nodes see it.
    fn free_reserve_bytes(self) -> u64 {
        match self {
            Self::Reserve(bytes) => bytes >> 20 << 20,
            Self::Free(_) | Self::Exhausted => 0,
        }
    }

    /// The field *free space* of a heartbeat reply.
    pub fn encode(self) -> u64 {
        match self {
            Self::Exhausted => 0,
            Self::Reserve(bytes) => (1 + (bytes >> 20)).min(RESERVE_FIELD_MAX),
            Self::Free(bytes) => bytes.max(RESERVE_FIELD_MAX + 1),
        }
    }

    pub(crate) fn decode(field: u64) -> Self {
        match field {
            0 => Self::Exhausted,
            1..=RESERVE_FIELD_MAX => Self::Reserve((field - 1) << 20),
            bytes => Self::Free(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_learns_what_a_nearly_full_disk_can_take() {
        for (free_bytes, retention_bytes, transaction_bytes) in [
            (4096, 512 << 10, 6 << 20),
            ((200 << 20) + 4096, 25 << 20, 106 << 20),
        ] {
            let own = DiskSpace::Reserve(free_bytes);
            for space in [own, DiskSpace::decode(own.encode())] {
                assert!(!space.is_free());
                assert_eq!(space.retention_bytes(2), retention_bytes);
                assert_eq!(space.transaction_bytes_max(), transaction_bytes);
            }
        }
        assert!(DiskSpace::decode(DiskSpace::Free(1).encode()).is_free());
    }
}
