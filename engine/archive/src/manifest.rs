//! The manifest of a shard's backup: its owner, its timelines and its restorable moments.
//!
//! It is the only object that is ever replaced, and only by compare-and-swap. A file is part of the
//! backup once the manifest has reached it.

use ringlite_store::{Store, Version};
use serde::{Deserialize, Serialize};

use crate::error::{Damage, Error, Result};
use crate::layout;
use crate::moment::Moment;

const FORMAT: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u32,
    pub(crate) shards: u32,
    pub(crate) created: Moment,
    pub(crate) cluster: u64,
    /// The clusters that have been succeeded, and may never write again.
    pub(crate) former_clusters: Vec<u64>,
    /// The node that writes, and the Raft term in which it has claimed the manifest.
    pub(crate) writer: u64,
    pub(crate) term: u64,
    /// The newest backed-up state: its log index and its moment.
    pub(crate) index: u64,
    pub(crate) newest: Moment,
    /// The term of the entry at `index`, which tells this history from another of equal length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) index_term: Option<u64>,
    /// Every backed-up state from here on can be restored.
    pub(crate) fine_since: Moment,
    /// The moments at which compaction has ended, ascending. Only these can be restored before
    /// `fine_since`, which is one of them. Empty until the first state is backed up.
    pub(crate) coarse: Vec<Moment>,
    /// Ascending by start.
    pub(crate) timelines: Vec<Timeline>,
}

/// An unbroken history of one database, which starts with a full copy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Timeline {
    pub(crate) database: String,
    /// The database's id in the owning cluster; `None` if the timeline cannot be continued.
    pub(crate) id: Option<u64>,
    pub(crate) start: Moment,
    /// The first moment at which the database was dropped, or had another timeline.
    pub(crate) end: Option<Moment>,
    pub(crate) tip: Tip,
    /// Ascending, and never empty.
    pub(crate) full_copies: Vec<Moment>,
    /// The state up to which there are coarse files.
    pub(crate) compacted: Moment,
    /// The moment up to which fine files have been deleted; zero before the first maintenance.
    pub(crate) trimmed: Moment,
    /// Whether a file was found missing or corrupt. The timeline is then kept as it is.
    pub(crate) is_damaged: bool,
}

/// The newest state of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tip {
    pub(crate) moment: Moment,
    #[serde(flatten)]
    pub(crate) content: Fingerprint,
}

/// Identifies the content of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    pub(crate) page_count: u32,
    /// The sum of the checksums of its pages.
    pub(crate) digest: u64,
}

impl Timeline {
    /// A timeline with only its first full copy.
    pub(crate) fn new(database: String, id: u64, tip: Tip) -> Self {
        Self {
            database,
            id: Some(id),
            start: tip.moment,
            end: None,
            tip,
            full_copies: vec![tip.moment],
            compacted: tip.moment,
            trimmed: Moment(0),
            is_damaged: false,
        }
    }

    pub(crate) fn directory(&self) -> String {
        let start = self.start.compact();
        format!("{}/{}/{start}", layout::DATABASES, self.database)
    }

    pub(crate) fn covers(&self, moment: Moment) -> bool {
        self.start <= moment && self.end.is_none_or(|end| moment < end)
    }

    /// Makes the next backup of its database start a new timeline.
    pub(crate) fn mark_damaged(&mut self) {
        (self.id, self.is_damaged) = (None, true);
    }
}

impl Manifest {
    pub(crate) fn new(cluster: u64, shards: u32) -> Self {
        Self {
            format: FORMAT,
            created: Moment::now(),
            cluster,
            shards,
            ..Self::default()
        }
    }

    pub(crate) fn load(store: &Store, shard: u32) -> Result<Option<(Self, Version)>> {
        let key = layout::manifest(shard);
        let corrupt = |problem: String| Error::from(Damage::new(store.describe(&key), problem));
        let Some((bytes, version)) = store.load(&key)? else {
            return Ok(None);
        };
        Ok(Some((Self::decode(&bytes).map_err(corrupt)?, version)))
    }

    /// A line of JSON, and a line with its CRC-32.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("a manifest has only JSON's types");
        format!("{json}\n{:08x}\n", crc32fast::hash(json.as_bytes())).into_bytes()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Versioned {
            format: u32,
        }
        let json = bytes
            .split(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
        if bytes[json.len()..] != *format!("\n{:08x}\n", crc32fast::hash(json)).as_bytes() {
            return Err("is corrupt: it fails its checksum".into());
        }
        let invalid = |error| format!("is invalid: {error}");
        match serde_json::from_slice(json).map_err(invalid)? {
            Versioned { format: FORMAT } => serde_json::from_slice(json).map_err(invalid),
            Versioned { format } => Err(format!("has format {format}: use a newer Ringlite")),
        }
    }

    /// The oldest restorable moment, if there is any.
    pub(crate) fn oldest(&self) -> Option<Moment> {
        self.coarse.first().copied()
    }

    /// The newest restorable moment at or before `wanted`. All databases of the shard share it.
    pub(crate) fn restorable(&self, wanted: Moment) -> Option<Moment> {
        let coarse = self.coarse.iter().rfind(|moment| **moment <= wanted)?;
        match wanted >= self.fine_since {
            true => Some(wanted.min(self.newest)),
            false => Some(*coarse),
        }
    }

    /// The oldest restorable moment at or after `moment`.
    pub(crate) fn restorable_from(&self, moment: Moment) -> Option<Moment> {
        match moment >= self.fine_since {
            true => Some(moment),
            false => self.coarse.iter().copied().find(|it| *it >= moment),
        }
    }

    /// The first and last restorable moment of a timeline, unless all have expired.
    pub(crate) fn range_of(&self, timeline: &Timeline) -> Option<(Moment, Moment)> {
        let last = self.restorable(timeline.end.map_or(self.newest, Moment::previous))?;
        let first = self.restorable_from(timeline.start)?;
        (first <= last).then_some((first, last))
    }

    /// The timeline in this manifest that `other`, of another version of it, is a state of.
    pub(crate) fn find(&mut self, other: &Timeline) -> Option<&mut Timeline> {
        let mut timelines = self.timelines.iter_mut();
        timelines.find(|it| it.start == other.start && it.database == other.database)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../testdata/format-1.manifest");

    fn timeline(start: u64, end: Option<u64>) -> Timeline {
        let content = Fingerprint {
            page_count: 2,
            digest: u64::MAX,
        };
        let moment = Moment(start);
        Timeline {
            end: end.map(Moment),
            ..Timeline::new("main.db".into(), 4, Tip { moment, content })
        }
    }

    fn manifest() -> Manifest {
        Manifest {
            created: Moment(5),
            newest: Moment(55),
            fine_since: Moment(30),
            coarse: [10, 20, 30, 40].map(Moment).into(),
            timelines: vec![timeline(10, None)],
            ..Manifest::new(9, 1)
        }
    }

    #[test]
    fn the_format_is_that_of_the_golden_file() {
        assert_eq!(manifest().encode(), GOLDEN);
        assert_eq!(Manifest::decode(GOLDEN), Ok(manifest()));
    }

    #[test]
    fn old_moments_are_rounded_down_to_coarse_ones() {
        let restorable = [9, 10, 29, 30, 33, 99].map(|it| manifest().restorable(Moment(it)));
        let expected = [None, Some(10), Some(20), Some(30), Some(33), Some(55)];
        assert_eq!(restorable, expected.map(|it| it.map(Moment)));
    }

    #[test]
    fn a_range_has_only_restorable_moments() {
        for (start, end, range) in [
            (3, None, Some((10, 55))),
            (12, Some(25), Some((20, 20))),
            (12, Some(20), None),
            (3, Some(10), None),
            (25, Some(44), Some((30, 43))),
            (41, None, Some((41, 55))),
        ] {
            let found = manifest().range_of(&timeline(start, end));
            assert_eq!(found.map(|(first, last)| (first.0, last.0)), range);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(40), ..Default::default() })]

        #[test]
        fn any_change_is_detected(at in 0..GOLDEN.len(), flipped in 1..=u8::MAX) {
            let mut bytes = GOLDEN.to_vec();
            bytes[at] ^= flipped;
            prop_assert!(Manifest::decode(&bytes).is_err());
            prop_assert!(Manifest::decode(&GOLDEN[..at]).is_err());
        }
    }
}
