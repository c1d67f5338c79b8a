//! The assignment of databases to shards.

use std::fmt;

/// The maximum number of shards on a node.
pub const SHARDS_MAX: u32 = 64;

/// A shard's number, and the total number of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardPlace {
    /// Its number, from 0.
    pub number: u32,
    /// The number of shards on each node, at least 1.
    pub count: u32,
}

impl ShardPlace {
    /// The only shard of an unsharded node.
    pub const LONE: Self = Self {
        number: 0,
        count: 1,
    };

    /// Whether the named database belongs to this shard.
    pub fn owns(self, database: &str) -> bool {
        shard_of(database, self.count) == self.number
    }

    /// The prefix for this shard's log messages; empty if there is only one shard.
    pub fn prefix(self) -> String {
        match self.count {
            1 => String::new(),
            _ => format!("{self}: "),
        }
    }

    /// Whether this is the first shard, which decides the membership for all shards.
    pub fn is_first(self) -> bool {
        self.number == 0
    }
}

impl fmt::Display for ShardPlace {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "shard {} of {}", self.number, self.count)
    }
}

/// Returns the shard of a database in a cluster with `shards` shards: the CRC-32 (IEEE) of its name
/// up to the first dot, modulo `shards`. Databases with the same prefix therefore share a shard,
/// and can be attached to each other.
pub fn shard_of(database: &str, shards: u32) -> u32 {
    let group = database.split('.').next().unwrap_or_default();
    crc32fast::hash(group.as_bytes()) % shards.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_shard_forever() {
        // Existing data directories depend on these values: a change would lose their databases.
        for (name, of_2, of_3, of_64) in [
            ("main", 0, 2, 36),
            ("shop", 0, 0, 34),
            ("a", 1, 0, 3),
            ("b", 1, 2, 57),
            ("c", 1, 0, 47),
            ("orders", 0, 2, 46),
        ] {
            let found = [2, 3, 64].map(|shards| shard_of(name, shards));
            assert_eq!(found, [of_2, of_3, of_64], "{name}");
            let owner = ShardPlace {
                number: of_3,
                count: 3,
            };
            assert!(
                owner.owns(name)
                    && !ShardPlace {
                        number: (of_3 + 1) % 3,
                        ..owner
                    }
                    .owns(name)
            );
            assert!(ShardPlace::LONE.owns(name));
        }
    }

    #[test]
    fn only_the_part_before_the_first_dot_counts() {
        for shards in [1, 2, 3, 7] {
            assert_eq!(shard_of("shop.orders.db", shards), shard_of("shop", shards));
            assert_eq!(shard_of("shop.users", shards), shard_of("shop", shards));
        }
        let spread: std::collections::BTreeSet<_> = (0..100)
            .map(|n| shard_of(&format!("tenant-{n}"), 4))
            .collect();
        assert_eq!(spread.len(), 4);
    }
}
