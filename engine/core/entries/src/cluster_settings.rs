//! Cluster-wide settings, their defaults and their encoding in the log.

use bytes::{Buf as _, BufMut as _, Bytes};

/// The key (2 bytes) and the value (8 bytes) of a setting.
const PAIR_BYTES: usize = 10;
const VOTER_GONE_TICKS_DEFAULT: u64 = 6_000;

/// The target number of members in each role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleTargets {
    /// Voters, at least 1.
    pub voters: usize,
    /// Standbys.
    pub standbys: usize,
}

impl Default for RoleTargets {
    fn default() -> Self {
        Self {
            voters: 3,
            standbys: 3,
        }
    }
}

/// Cluster-wide settings, each of which may be unspecified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The number of voters, at least 1.
    pub voters: Option<usize>,
    /// The number of standbys.
    pub standbys: Option<usize>,
    /// How long a voter may be silent before a standby replaces it.
    pub voter_gone_ticks: Option<u64>,
    /// Whether the leaders of the shards are spread over the voters.
    pub spread: Option<bool>,
    /// Whether sessions enforce foreign keys by default.
    pub foreign_keys: Option<bool>,
    /// Whether the application adds the members and assigns their roles, as with dqlite.
    pub managed: Option<bool>,
}

impl ClusterSettings {
    /// The numbers of voters and standbys.
    pub fn roles(&self) -> RoleTargets {
        let default = RoleTargets::default();
        RoleTargets {
            voters: self.voters.unwrap_or(default.voters),
            standbys: self.standbys.unwrap_or(default.standbys),
        }
    }

    /// How long a voter may be silent before a standby replaces it.
    pub fn voter_gone_ticks(&self) -> u64 {
        self.voter_gone_ticks.unwrap_or(VOTER_GONE_TICKS_DEFAULT)
    }

    /// Whether the leaders of the shards are spread over the voters.
    pub fn spreads(&self) -> bool {
        self.spread.unwrap_or(false)
    }

    /// Whether sessions enforce foreign keys by default.
    pub fn enforces_foreign_keys(&self) -> bool {
        self.foreign_keys.unwrap_or(true)
    }

    /// Whether the application adds the members and assigns their roles.
    pub fn is_managed(&self) -> bool {
        self.managed.unwrap_or(false)
    }

    /// Whether nothing is specified.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// These settings, with the unspecified ones taken from `base`.
    pub fn or(self, base: Self) -> Self {
        Self {
            voters: self.voters.or(base.voters),
            standbys: self.standbys.or(base.standbys),
            voter_gone_ticks: self.voter_gone_ticks.or(base.voter_gone_ticks),
            spread: self.spread.or(base.spread),
            foreign_keys: self.foreign_keys.or(base.foreign_keys),
            managed: self.managed.or(base.managed),
        }
    }

    /// The specified settings as pairs of key and value; see `docs/FORMAT.md`.
    pub fn encode(&self) -> Bytes {
        let values = [
            self.voters.map(|voters| voters as u64),
            self.standbys.map(|standbys| standbys as u64),
            self.voter_gone_ticks,
            self.spread.map(u64::from),
            self.foreign_keys.map(u64::from),
            self.managed.map(u64::from),
        ];
        let mut out = Vec::new();
        for (key, value) in (1..).zip(values) {
            if let Some(value) = value {
                out.put_u16_le(key);
                out.put_u64_le(value);
            }
        }
        out.into()
    }

    /// Decodes the output of [`ClusterSettings::encode`]; `None` for any other bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut settings = Self::default();
        for pair in bytes.as_chunks::<PAIR_BYTES>().0 {
            let mut pair = pair.as_slice();
            match (pair.get_u16_le(), pair.get_u64_le()) {
                (1, voters @ 1..) => settings.voters = usize::try_from(voters).ok(),
                (2, standbys) => settings.standbys = usize::try_from(standbys).ok(),
                (3, ticks) => settings.voter_gone_ticks = Some(ticks),
                (4, spread) => settings.spread = Some(spread == 1),
                (5, enforces) => settings.foreign_keys = Some(enforces == 1),
                (6, managed) => settings.managed = Some(managed == 1),
                _ => return None,
            }
        }
        (settings.encode() == bytes).then_some(settings)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// If this fails, the format has changed.
    #[test]
    fn golden_bytes() {
        let settings = ClusterSettings {
            voters: Some(5),
            standbys: Some(0),
            voter_gone_ticks: Some(0x0102),
            spread: Some(true),
            foreign_keys: Some(false),
            managed: Some(true),
        };
        let bytes = [
            [1, 0, 5, 0, 0, 0, 0, 0, 0, 0],
            [2, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            [3, 0, 2, 1, 0, 0, 0, 0, 0, 0],
            [4, 0, 1, 0, 0, 0, 0, 0, 0, 0],
            [5, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            [6, 0, 1, 0, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(settings.encode(), bytes);
        assert_eq!(ClusterSettings::decode(&bytes), Some(settings));
        assert!(ClusterSettings::default().encode().is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn only_ascending_known_keys_with_valid_values_are_accepted(
            pairs in prop::collection::vec((0..8_u16, 0..3_u64), 0..4),
            extra_bytes in 0..2_usize,
        ) {
            let mut bytes = Vec::new();
            for (key, value) in &pairs {
                bytes.put_u16_le(*key);
                bytes.put_u64_le(*value);
            }
            bytes.put_bytes(0, extra_bytes);
            let is_valid = |it: &(u16, u64)| matches!(it, (1, 1..) | (2 | 3, _) | (4..=6, 0 | 1));
            let is_accepted = extra_bytes == 0
                && pairs.iter().all(is_valid)
                && pairs.is_sorted_by(|a, b| a.0 < b.0);
            prop_assert_eq!(ClusterSettings::decode(&bytes).is_some(), is_accepted);
        }
    }
}
