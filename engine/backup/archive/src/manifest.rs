//! The manifest of a shard's backup: its owner, its timelines and its restorable moments.
//!
//! It is the only object that is ever replaced, and only by compare-and-swap. A file is part of the
//! backup once the manifest has reached it.

use std::collections::BTreeSet;
use std::time::Duration;

use ringlite_object_store::{Store, Version};
use serde::{Deserialize, Serialize};

use crate::clock::Clock;
use crate::error::{Damage, Error, Result};
use crate::layout::{self, FileName};
use crate::moment::{At, CLOCK_TOLERANCE, Moment};
use crate::ownership::RELEASED;
use crate::retention_setting::RetentionSetting;

/// It lacks the clock and the retention, which the next writer infers. It is only read.
const FIRST_FORMAT: u32 = 1;
const FORMAT: u32 = 2;
/// The problem of a manifest that fails its checksum.
pub(crate) const CORRUPT: &str = "is corrupt: it fails its checksum";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u32,
    /// Known from the object's name.
    #[serde(skip)]
    pub(crate) shard: u32,
    pub(crate) shards: u32,
    pub(crate) created: Moment,
    pub(crate) cluster: u64,
    /// The high 64 bits of that cluster's id, once it has had a second member. They tell it from
    /// other clusters that have grown from the same image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) branch: Option<u64>,
    /// The clusters that have been succeeded, oldest first. They may not write.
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
    #[serde(default, skip_serializing_if = "Clock::is_empty")]
    pub(crate) clock: Clock,
    #[serde(default, skip_serializing_if = "RetentionSetting::is_unset")]
    pub(crate) retention: RetentionSetting,
    #[serde(default, skip_serializing_if = "RetentionSetting::is_unset")]
    pub(crate) fine_retention: RetentionSetting,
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
    /// Whether the owning cluster lacks the database because `--restore-from` could not restore it.
    /// The timeline then stays open, so it does not expire, until a database has that name again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_omitted: bool,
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
            is_omitted: false,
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

    /// A new manifest among the files of a lost one, the newest of which has this moment. They must
    /// look older than the manifest whatever the clock shows, or they would be deleted.
    pub(crate) fn after(newest: Moment, cluster: u64, shards: u32) -> Self {
        Self {
            created: Moment::now().max(newest.next()),
            newest,
            ..Self::new(cluster, shards)
        }
    }

    /// The moment of the newest file of a shard's databases; zero if there is none.
    pub(crate) fn newest_file(store: &Store, shard: u32, shards: u32) -> Result<Moment> {
        let objects = store.list(layout::DATABASES)?;
        let moments = objects.iter().filter_map(|object| {
            let (database, rest) = object.key.split_once('/')?;
            let file = FileName::parse(rest.split_once('/')?.1)?;
            (ringlite_types::shard_of(database, shards) == shard).then_some(file.to)
        });
        Ok(moments.max().unwrap_or_default())
    }

    /// Whether it belongs to this cluster and branch. An unknown branch matches any.
    pub(crate) fn belongs_to(&self, cluster: u64, branch: Option<u64>) -> bool {
        let branches = self.branch.zip(branch);
        self.cluster == cluster && branches.is_none_or(|(stored, own)| stored == own)
    }

    /// The owner, or the cluster from which it was released.
    pub(crate) fn last_owner(&self) -> u64 {
        match (self.cluster, self.former_clusters.last()) {
            (RELEASED, Some(former)) => *former,
            (cluster, _) => cluster,
        }
    }

    /// Makes a cluster the owner. The timelines end with the first state that it backs up.
    pub(crate) fn hand_over(&mut self, cluster: u64) {
        if cluster != self.cluster {
            self.former_clusters.retain(|it| *it != cluster);
            self.former_clusters.push(self.cluster);
            self.retention.forget_nodes();
            self.fine_retention.forget_nodes();
        }
        (self.cluster, self.term, self.index, self.index_term) = (cluster, 0, 0, None);
        self.branch = None;
        self.timelines.iter_mut().for_each(|it| it.id = None);
    }

    /// Keeps the latest states of databases that the owning cluster has not restored.
    pub(crate) fn mark_omitted(&mut self, databases: &BTreeSet<String>) {
        for timeline in &mut self.timelines {
            if timeline.end.is_none() && databases.contains(&timeline.database) {
                timeline.mark_damaged();
                timeline.is_omitted = true;
            }
        }
    }

    pub(crate) fn load(store: &Store, shard: u32) -> Result<Option<(Self, Version)>> {
        let key = layout::manifest(shard);
        let corrupt = |problem: String| Error::from(Damage::new(store.describe(&key), problem));
        let Some((bytes, version)) = store.load(&key)? else {
            return Ok(None);
        };
        let manifest = Self::decode(&bytes).map_err(corrupt)?;
        Ok(Some((Self { shard, ..manifest }, version)))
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
            return Err(CORRUPT.into());
        }
        let invalid = |error| format!("is invalid: {error}");
        match serde_json::from_slice(json).map_err(invalid)? {
            Versioned {
                format: FIRST_FORMAT | FORMAT,
            } => Ok(Self {
                format: FORMAT,
                ..serde_json::from_slice(json).map_err(invalid)?
            }),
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
        if wanted >= self.fine_since {
            Some(wanted.min(self.newest))
        } else {
            Some(*coarse)
        }
    }

    /// The restorable moment for a wall time.
    pub(crate) fn resolve(&self, at: &At) -> Result<Moment> {
        let (time, now, oldest) = (at.time, Moment::now(), self.oldest().unwrap_or_default());
        let too_early = || {
            let start = self.clock.time_of(oldest);
            Error::NotRestorable(format!("the backup starts at {start}, after {time}"))
        };
        if let Some((_, chosen)) = at.choices.iter().find(|(shard, _)| *shard == self.shard) {
            return self.restorable(*chosen).ok_or_else(too_early);
        }
        let found = self.clock.candidates(time, (oldest, self.newest), now);
        if !found.was_shown && now.is_plausible() && time.since(now) > CLOCK_TOLERANCE {
            return Err(Error::NotRestorable(format!(
                "{time} is in the future: check the date, the time zone and this machine's clock"
            )));
        }
        let moments = found.moments.iter().filter_map(|it| self.restorable(*it));
        let moments = Vec::from_iter(BTreeSet::from_iter(moments));
        let line = |moment: &Moment| {
            let choices = vec![(self.shard, *moment)];
            let (shown, age) = (
                self.clock.time_of(*moment),
                self.clock.age(*moment, self.newest),
            );
            format!(
                "\n  {}  when that clock showed {shown}, at least {} before the latest state",
                At { time, choices },
                humantime::format_duration(Duration::from_secs(age.as_secs()))
            )
        };
        match moments[..] {
            [] => Err(too_early()),
            [only] if !found.may_precede => Ok(only),
            _ => Err(Error::NotRestorable(format!(
                "{time} is ambiguous, because the clock that dated the backup was wrong or has \
                 changed; give one of these as the time, oldest first:{}",
                String::from_iter(moments.iter().map(line))
            ))),
        }
    }

    /// The shortest way to write a restorable moment.
    pub(crate) fn name(&self, moment: Moment) -> At {
        let (time, choices) = (self.clock.time_of(moment), Vec::new());
        let mut at = At { time, choices };
        if self.resolve(&at).ok() != Some(moment) {
            at.choices.push((self.shard, moment));
        }
        at
    }

    /// The oldest restorable moment at or after `moment`.
    pub(crate) fn restorable_from(&self, moment: Moment) -> Option<Moment> {
        if moment >= self.fine_since {
            Some(moment)
        } else {
            self.coarse.iter().copied().find(|it| *it >= moment)
        }
    }

    /// The first and last restorable moment of a timeline, unless all have expired.
    pub(crate) fn range_of(&self, timeline: &Timeline) -> Option<(Moment, Moment)> {
        let last = self.restorable(timeline.end.map_or(self.newest, Moment::previous))?;
        let first = self.restorable_from(timeline.start)?;
        (first <= last).then_some((first, last))
    }

    /// The wall times of [`Manifest::range_of`].
    pub(crate) fn times_of(&self, timeline: &Timeline) -> Option<(Moment, Moment)> {
        let (first, last) = self.range_of(timeline)?;
        Some((self.clock.time_of(first), self.clock.time_of(last)))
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
    fn the_first_format_is_read() {
        assert_eq!(Manifest::decode(GOLDEN), Ok(manifest()));
    }

    #[test]
    fn the_format_is_that_of_the_golden_file() {
        let mut manifest = manifest();
        let (earliest, latest) = (Moment(9_000), None);
        let expected = crate::clock::Expected { earliest, latest };
        let stamp = manifest.clock.stamp(Moment(1), expected, manifest.newest);
        manifest.clock.add(stamp);
        (manifest.retention).apply(1, Some(Duration::from_secs(90)), |_| true);
        (manifest.fine_retention).infer(Duration::from_secs(30), &[]);
        let golden = include_bytes!("../testdata/format-2.manifest");
        assert_eq!(manifest.encode(), golden);
        assert_eq!(Manifest::decode(golden), Ok(manifest));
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
