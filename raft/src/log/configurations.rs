//! The configurations in a log: the one at its base, and those of later entries.

use crate::LogIndex;
use crate::membership::Configuration;

/// Never empty: the configuration as of the base is always known, even if it has no members.
#[derive(Clone, Debug)]
pub(crate) struct Configurations {
    /// Indexes strictly increase. The first is at or below the base of the log.
    known: Vec<(LogIndex, Configuration)>,
    /// Increases whenever the newest configuration changes.
    version: u64,
}

impl Configurations {
    pub(crate) fn new(base: LogIndex, configuration: Configuration) -> Configurations {
        Configurations {
            known: vec![(base, configuration)],
            version: 0,
        }
    }

    /// The newest one, committed or not, and the index of its entry.
    pub(crate) fn newest(&self) -> (LogIndex, &Configuration) {
        match self.known.last() {
            Some((index, configuration)) => (*index, configuration),
            None => unreachable!("the configuration as of the base is never removed"),
        }
    }

    /// The configuration in effect at an index, which must not be below the base.
    pub(crate) fn at(&self, index: LogIndex) -> &Configuration {
        let after = self.known.partition_point(|(first, _)| *first <= index);
        let found = after.checked_sub(1).and_then(|at| self.known.get(at));
        found.map_or_else(
            || unreachable!("{index} is below the base"),
            |known| &known.1,
        )
    }

    /// The configurations of the entries in this range, in ascending order.
    pub(crate) fn between(
        &self,
        above: LogIndex,
        up_to: LogIndex,
    ) -> impl Iterator<Item = (LogIndex, &Configuration)> {
        let known = self.known.iter();
        known
            .filter(move |(index, _)| *index > above && *index <= up_to)
            .map(|(index, configuration)| (*index, configuration))
    }

    pub(crate) fn push(&mut self, index: LogIndex, configuration: Configuration) {
        assert!(index > self.newest().0, "configurations come in order");
        self.known.push((index, configuration));
        self.version += 1;
    }

    /// Removes the configurations from `from` onwards.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        let before = self.known.len();
        self.known.retain(|(index, _)| *index < from);
        self.version += u64::from(self.known.len() < before);
    }

    /// Replaces all configurations with that of a snapshot.
    pub(crate) fn replace(&mut self, base: LogIndex, configuration: Configuration) {
        self.known = vec![(base, configuration)];
        self.version += 1;
    }

    /// Whether some known configuration matches.
    pub(crate) fn any(&self, matches: impl Fn(&Configuration) -> bool) -> bool {
        let mut known = self.known.iter();
        known.any(|(_, configuration)| matches(configuration))
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Drops the configurations that were superseded at or before `base`.
    pub(crate) fn compact(&mut self, base: LogIndex) {
        let after = self.known.partition_point(|(first, _)| *first <= base);
        self.known.drain(..after.saturating_sub(1));
    }

    pub(crate) fn check_invariants(&self, base: LogIndex, last: LogIndex) {
        let (first, newest) = (self.known.first(), self.known.last());
        assert!(first.is_some_and(|(index, _)| *index <= base));
        assert!(newest.is_some_and(|(index, _)| *index <= last));
        assert!(self.known.windows(2).all(|pair| pair[0].0 < pair[1].0));
    }
}
