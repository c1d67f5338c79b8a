//! The names of the objects in a backup. Those of LTX files are the ones that Litestream expects.

use crate::moment::Moment;

/// The directory with a subdirectory for each database, and in that one for each timeline.
pub(crate) const DATABASES: &str = "databases";

/// Full copies of fewer pages have no object with their page checksums.
pub(crate) const CHECKSUMMED_PAGES_MIN: u32 = 4096;

pub(crate) fn manifest(shard: u32) -> String {
    format!("shard-{shard}.manifest")
}

/// The key of the page checksums of a full copy, below its timeline.
pub(crate) fn checksums(full_copy: Moment) -> String {
    format!("checksums/{:016x}", full_copy.0)
}

/// The kind of an LTX file. The values are Litestream's compaction levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// The changes of one interval.
    Fine = 0,
    /// The changes between two coarse moments.
    Coarse = 1,
    Full = 9,
}

/// An LTX file, which leads from the state at one moment to that at a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    /// Zero for a full copy.
    pub(crate) from: Moment,
    pub(crate) to: Moment,
    pub(crate) level: Level,
}

impl FileName {
    pub(crate) fn full(to: Moment) -> Self {
        let (from, level) = (Moment(0), Level::Full);
        Self { from, to, level }
    }

    /// The key below the timeline.
    pub(crate) fn key(self, is_directory: bool) -> String {
        let level = self.level as u8;
        let range = format!("{:016x}-{:016x}", self.from.next().0, self.to.0);
        if is_directory {
            format!("ltx/{level}/{range}.ltx")
        } else {
            format!("{level:04}/{range}.ltx")
        }
    }

    /// Accepts both forms of a key, since a backup may have been copied from a bucket or to one.
    pub(crate) fn parse(key: &str) -> Option<Self> {
        let (directory, name) = key.strip_suffix(".ltx")?.rsplit_once('/')?;
        let (first, last) = name.split_once('-')?;
        let id = |hex| u64::from_str_radix(hex, 16).ok();
        let name = Self {
            from: Moment(id(first)?.checked_sub(1)?),
            to: Moment(id(last)?),
            level: match directory {
                "ltx/0" | "0000" => Level::Fine,
                "ltx/1" | "0001" => Level::Coarse,
                "ltx/9" | "0009" => Level::Full,
                _ => return None,
            },
        };
        let is_valid = name.from < name.to && (name.level == Level::Full) == (name.from.0 == 0);
        is_valid.then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(40), ..Default::default() })]

        #[test]
        fn names_are_read_back(
            from in 1..u64::MAX / 2,
            span in 1..u64::MAX / 2,
            is_directory: bool,
        ) {
            let (from, to) = (Moment(from), Moment(from + span));
            let changes = [Level::Fine, Level::Coarse].map(|level| FileName { from, to, level });
            for name in changes.into_iter().chain([FileName::full(to)]) {
                prop_assert_eq!(FileName::parse(&name.key(is_directory)), Some(name));
            }
        }
    }
}
