//! Makes the shards of a node agree on whether their disk is nearly full.

use std::collections::BTreeSet;
use std::sync::Mutex;

use ringlite_os::lock;

/// The shards of a node that count its disk as nearly full.
#[derive(Default)]
pub(super) struct FullShards(Mutex<BTreeSet<u32>>);

impl FullShards {
    /// Whether the disk is nearly full for this shard. Once it is for any shard, all require twice
    /// the reserve: the first to notice frees some space, so the others might never notice.
    pub(super) fn measured(&self, shard: u32, free_bytes: u64, reserve_bytes: u64) -> bool {
        let mut full = lock(&self.0);
        let is_full = free_bytes <= reserve_bytes * if full.is_empty() { 1 } else { 2 };
        if is_full {
            full.insert(shard)
        } else {
            full.remove(&shard)
        };
        is_full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_one_shard_found_nearly_full_is_so_for_all_until_it_has_twice_the_reserve() {
        let shards = FullShards::default();
        let measurements = [
            (0, 15, false),
            (1, 8, true),
            (0, 15, true),
            (0, 21, false),
            (1, 21, false),
            (0, 15, false),
        ];
        for (shard, free_bytes, is_full) in measurements {
            assert_eq!(shards.measured(shard, free_bytes, 10), is_full);
        }
    }
}
