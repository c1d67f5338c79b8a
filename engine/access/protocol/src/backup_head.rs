//! The metadata of a backup.

use ringlite_types::LogIndex;

/// The position and size of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupHead {
    /// The log index at which the backup was taken.
    pub applied: LogIndex,
    /// The page size in bytes.
    pub page_size: u32,
    /// The number of pages.
    pub page_count: u32,
}

impl BackupHead {
    /// The size of the backup in bytes.
    pub fn bytes(&self) -> u64 {
        u64::from(self.page_size) * u64::from(self.page_count)
    }
}
