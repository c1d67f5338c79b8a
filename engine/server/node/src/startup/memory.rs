//! Sizes the buffers and the WALs of each shard for the `memory` setting.
//!
//! These shares are upper limits, and no workload fills all of them at the same time. Everything
//! else reserves from the [account](ringlite_sql::memory) of the process.

use bytesize::ByteSize;
use ringlite_replica::{Config, WAL_BYTES_DEFAULT};
use ringlite_vfs::VfsOptions;

use super::settings::ShardSettings;

/// The least memory for each shard.
pub(super) const SHARD_BYTES_MIN: u64 = 48 << 20;
const DATABASES_MAX: u16 = 65_000;
/// The part of the setting that allows one database. Idle ones then take at most a quarter of it.
const BYTES_PER_DATABASE: u64 = 16 << 10;

/// A share of the whole setting, as a divisor. It applies to all nodes of the process together.
const RECYCLED_PAGES: usize = 96;

// Shares of one shard's part.
/// A WAL may reach four times its size before writers stop.
const WAL: u64 = 32;
const PAGE_CACHE: u64 = 32;
const TRANSACTION: u64 = 48;
const UNCHUNKED_TRANSACTION: u64 = 16;
const UNCOMMITTED: u64 = 16;
const UNAPPLIED: u64 = 32;
const LOG_CACHE: u64 = 48;
const REPLICATION_WINDOW: u64 = 48;
const APPEND: u64 = 192;
const DELTAS: u64 = 96;

/// The memory of one shard.
#[derive(Clone, Copy)]
pub(super) struct ShardMemory<'a> {
    settings: &'a ShardSettings,
    /// `u64::MAX` without the setting, so that every share exceeds its default.
    bytes: u64,
}

impl<'a> ShardMemory<'a> {
    /// # Errors
    /// The setting is too small for the shards, or for the sizes that are set explicitly.
    pub(super) fn new(settings: &'a ShardSettings, shards: u32) -> Result<Self, String> {
        let Some(total) = settings.memory_bytes else {
            let bytes = u64::MAX;
            return Ok(Self { settings, bytes });
        };
        let bytes = total / u64::from(shards);
        let memory = Self { settings, bytes };
        let explicit = (memory.wal_bytes().saturating_mul(4)).saturating_add(memory.cache_bytes());
        let (total, least) = (ByteSize(total), ByteSize(SHARD_BYTES_MIN));
        if bytes < SHARD_BYTES_MIN {
            Err(format!(
                "--memory {total} is too little for {shards} shard(s): allow {least} for each"
            ))
        } else if explicit > bytes / 2 {
            Err(format!(
                "four times --wal-size plus --page-cache exceed half of a shard's part of --memory \
                 {total}: lower or omit them"
            ))
        } else {
            Ok(memory)
        }
    }

    fn share(self, divisor: u64, default: u64) -> u64 {
        default.min(self.bytes / divisor)
    }

    fn lower(self, limit: &mut usize, divisor: u64) {
        *limit = self.share(divisor, *limit as u64) as usize;
    }

    fn wal_bytes(self) -> u64 {
        (self.settings.wal_bytes).unwrap_or(self.share(WAL, WAL_BYTES_DEFAULT))
    }

    fn cache_bytes(self) -> u64 {
        let default = VfsOptions::PAGE_POOL_BYTES_DEFAULT as u64;
        (self.settings.page_cache_bytes).unwrap_or(self.share(PAGE_CACHE, default))
    }

    pub(super) fn size_replica(self, config: &mut Config) {
        config.set_wal_bytes(self.wal_bytes());
        config.shared_wal_bytes = self.settings.memory_bytes.map(|_| self.wal_bytes());
        self.lower(&mut config.uncommitted_bytes_max, UNCOMMITTED);
        self.lower(&mut config.unapplied_bytes_max, UNAPPLIED);
        self.lower(&mut config.delta_bytes_max, DELTAS);
        self.lower(&mut config.raft.log_cache_bytes_max, LOG_CACHE);
        self.lower(&mut config.raft.window_bytes_max, REPLICATION_WINDOW);
        self.lower(&mut config.raft.append_bytes_max, APPEND);
    }

    pub(super) fn size_vfs(self, options: &mut VfsOptions) {
        options.page_pool_bytes = addressable(self.cache_bytes());
        self.lower(&mut options.transaction_memory_bytes, TRANSACTION);
        options.whole_bytes_max = self.share(UNCHUNKED_TRANSACTION, options.whole_bytes_max);
    }
}

/// The most databases of a node. Their list has to fit into the head of a snapshot.
pub(super) fn databases_max(settings: &ShardSettings) -> u16 {
    let by_memory = (settings.memory_bytes).map_or(u64::MAX, |it| it / BYTES_PER_DATABASE);
    u16::try_from(by_memory)
        .unwrap_or(u16::MAX)
        .min(DATABASES_MAX)
}

/// Limits a size to a quarter of the address space, which matters on a 32-bit processor.
fn addressable(bytes: u64) -> usize {
    bytes.min(usize::MAX as u64 / 4) as usize
}

/// Lowers the limits that the nodes of this process share. They stay until the process ends.
pub(super) fn limit_process(bytes: u64) {
    let bytes = addressable(bytes);
    ringlite_sql::memory::set_limit(bytes);
    ringlite_vfs::limit_recycled_pages(bytes / RECYCLED_PAGES);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sized(settings: &ShardSettings, shards: u32) -> Result<(u64, usize, usize), String> {
        let memory = ShardMemory::new(settings, shards)?;
        let raft = ringlite_raft::Config::new(ringlite_raft::NodeId(1), Vec::new(), 0);
        let (mut config, mut options) = (Config::new(raft, Vec::new()), VfsOptions::new("", ""));
        memory.size_replica(&mut config);
        memory.size_vfs(&mut options);
        let log_cache = config.raft.log_cache_bytes_max;
        Ok((config.wal_bytes_max, options.page_pool_bytes, log_cache))
    }

    #[test]
    fn the_setting_only_lowers_sizes_and_explicit_ones_must_fit() {
        let mut settings = ShardSettings::default();
        let defaults = Ok((32 << 20, 16 << 20, 32 << 20));
        assert_eq!(sized(&settings, 64), defaults);
        settings.memory_bytes = Some(64 << 30);
        assert_eq!(sized(&settings, 1), defaults);
        settings.memory_bytes = Some(192 << 20);
        assert_eq!(sized(&settings, 2), Ok((3 << 20, 3 << 20, 2 << 20)));
        assert!(sized(&settings, 5).unwrap_err().contains("too little"));
        settings.wal_bytes = Some(8 << 20);
        assert_eq!(sized(&settings, 2), Ok((8 << 20, 3 << 20, 2 << 20)));
        settings.wal_bytes = Some(32 << 20);
        assert!(sized(&settings, 2).unwrap_err().contains("--wal-size"));
    }
}
