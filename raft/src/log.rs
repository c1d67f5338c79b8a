//! The replicated log in memory: the terms of all entries, and the newest entries themselves.

mod configurations;
mod runs;

use std::collections::VecDeque;

use configurations::Configurations;
use runs::TermRuns;

use crate::config::{ConfigError, RestoredLog};
use crate::entry::{Entry, EntryKind};
use crate::membership::Configuration;
use crate::message::Conflict;
use crate::{EntryId, LogIndex, Term};

/// The approximate overhead of an entry in memory and in a message, in bytes.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The size that an entry is charged in windows, messages and the cache, in bytes.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    entry.payload.len() + ENTRY_OVERHEAD_BYTES
}

/// Checks that `tail` is the contiguous end of the log, and has all entries above the commit index.
fn check_tail(
    tail: &[Entry],
    base: LogIndex,
    runs: &TermRuns,
    (last, commit): (LogIndex, LogIndex),
) -> Result<(), ConfigError> {
    let wrong = |index| Err(ConfigError::Tail { index, commit });
    let mut wanted = last;
    for entry in tail.iter().rev() {
        let known = wanted > base && runs.term(wanted, last) == Some(entry.term);
        if entry.index != wanted || !known {
            return wrong(wanted);
        }
        wanted = wanted.prev();
    }
    if wanted > commit {
        return wrong(wanted);
    }
    Ok(())
}

/// The log of one replica.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    /// The terms of all entries, starting with the base, which begins the first run.
    runs: TermRuns,
    configurations: Configurations,
    /// The newest entries: contiguous, ending at `last`.
    cache: VecDeque<Entry>,
    /// The sum of [`entry_bytes`] over the cache.
    cache_bytes: usize,
    cache_bytes_max: usize,
    last: LogIndex,
    /// Never above `last`, and never decreases.
    commit: LogIndex,
    /// The last entry that the caller has applied. Later entries stay in the cache. Never below the
    /// base.
    applied: LogIndex,
}

/// The outcome of offering a leader's entries to the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Offer {
    /// All of them are in the log now. `new` must be written, after truncating at `truncate` if
    /// that is set.
    Accepted {
        truncate: Option<LogIndex>,
        new: Vec<Entry>,
    },
    /// The log does not have the entry that precedes them.
    Conflict(Conflict),
    /// They contradict a committed entry. A correct leader never sends such entries.
    ContradictsCommitted,
}

impl Log {
    /// Restores the log that storage recovered. `bootstrap` applies until the log has a
    /// configuration.
    pub(crate) fn restore(
        found: RestoredLog,
        bootstrap: Configuration,
        cache_bytes_max: usize,
    ) -> Result<Log, ConfigError> {
        let RestoredLog {
            base,
            runs,
            last,
            commit,
            tail,
            debt: _,
            configuration,
            configurations,
        } = found;
        if base.index > last.min(commit) || (base.index == LogIndex::ZERO) != (base.term == Term(0))
        {
            return Err(ConfigError::Base { base, last, commit });
        }
        let runs = TermRuns::restore(base, runs, last)?;
        if commit > last {
            return Err(ConfigError::CommitAboveLast { commit, last });
        }
        check_tail(&tail, base.index, &runs, (last, commit))?;
        let of_base = if base.index == LogIndex::ZERO && configuration.members().is_empty() {
            bootstrap
        } else {
            configuration
        };
        let mut known = Configurations::new(base.index, of_base);
        let in_tail = tail.first().map_or(last, |first| first.index.prev());
        let older = configurations.iter().filter(|entry| entry.index <= in_tail);
        let newer = tail
            .iter()
            .filter(|entry| entry.kind == EntryKind::Configuration);
        for Entry {
            term,
            index,
            kind,
            payload,
        } in older.chain(newer)
        {
            let index = *index;
            if *kind != EntryKind::Configuration
                || index <= known.newest().0
                || runs.term(index, last) != Some(*term)
            {
                return Err(ConfigError::NotAConfiguration { index });
            }
            let configuration = Configuration::decode(payload.clone())
                .map_err(|source| ConfigError::Configuration { index, source })?;
            known.push(index, configuration);
        }
        let cache_bytes = tail.iter().map(entry_bytes).sum();
        let cache = tail.into();
        let applied = base.index;
        Ok(Log {
            runs,
            configurations: known,
            cache,
            cache_bytes,
            cache_bytes_max,
            last,
            commit,
            applied,
        })
    }

    pub(crate) fn last(&self) -> LogIndex {
        self.last
    }

    /// The log starts after this index.
    pub(crate) fn base(&self) -> LogIndex {
        self.runs.base()
    }

    pub(crate) fn commit(&self) -> LogIndex {
        self.commit
    }

    /// The last entry, or the base if the log is empty.
    pub(crate) fn end(&self) -> EntryId {
        EntryId {
            term: self.runs.last_term(),
            index: self.last,
        }
    }

    /// The newest configuration, committed or not, with the index of its entry.
    pub(crate) fn configuration(&self) -> (LogIndex, &Configuration) {
        self.configurations.newest()
    }

    /// Whether some configuration of this log matches.
    pub(crate) fn has_configuration(&self, matches: impl Fn(&Configuration) -> bool) -> bool {
        self.configurations.any(matches)
    }

    /// Increases whenever the newest configuration changes.
    pub(crate) fn configuration_version(&self) -> u64 {
        self.configurations.version()
    }

    /// The configuration in effect at an index; `None` below the base and beyond the end.
    pub(crate) fn configuration_at(&self, index: LogIndex) -> Option<&Configuration> {
        let known = self.base() <= index && index <= self.last;
        known.then(|| self.configurations.at(index))
    }

    /// The configurations of the entries after `above`, up to `up_to`.
    pub(crate) fn configurations_between(
        &self,
        above: LogIndex,
        up_to: LogIndex,
    ) -> impl Iterator<Item = (LogIndex, &Configuration)> {
        self.configurations.between(above, up_to)
    }

    /// The id of the entry at an index; `None` below the base and beyond the end.
    pub(crate) fn id(&self, index: LogIndex) -> Option<EntryId> {
        let term = self.runs.term(index, self.last)?;
        Some(EntryId { term, index })
    }

    /// Whether this entry is in the log, or is its base.
    pub(crate) fn holds(&self, entry: EntryId) -> bool {
        self.id(entry.index) == Some(entry)
    }

    /// The entry at an index, if the cache still has it.
    pub(crate) fn entry(&self, index: LogIndex) -> Option<&Entry> {
        let first = self.cache.front()?.index;
        let offset = index.0.checked_sub(first.0)?;
        self.cache.get(usize::try_from(offset).ok()?)
    }

    /// The first index that the cache holds; one past the end if it is empty.
    pub(crate) fn cache_first(&self) -> LogIndex {
        self.cache
            .front()
            .map_or(self.last.next(), |entry| entry.index)
    }

    /// The entries starting at `from` that fit in `bytes_max`, but at least one. Empty if the cache
    /// does not hold `from`.
    pub(crate) fn slice(&self, from: LogIndex, bytes_max: usize) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut index = from;
        while let Some(entry) = self.entry(index) {
            bytes += entry_bytes(entry);
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
            index = index.next();
        }
        entries
    }

    /// Whether a log that ends at `end` is at least as up to date as this one (Raft paper, 5.4.1).
    pub(crate) fn is_up_to_date(&self, end: EntryId) -> bool {
        end >= self.end() || mutation!(VoteForShorterLog)
    }

    /// Appends an entry. The caller must have validated the payload of a configuration entry.
    pub(crate) fn push(&mut self, entry: Entry) {
        assert!(
            entry.index == self.last.next(),
            "{} does not follow {}",
            entry.index,
            self.last
        );
        self.runs.push(entry.index, entry.term);
        if entry.kind == EntryKind::Configuration {
            let configuration = Configuration::decode(entry.payload.clone())
                .unwrap_or_else(|error| unreachable!("{} was not checked: {error}", entry.index));
            self.configurations.push(entry.index, configuration);
        }
        self.last = entry.index;
        self.cache_bytes += entry_bytes(&entry);
        self.cache.push_back(entry);
    }

    /// Appends the entries that a leader sent after `prev` (Raft paper, figure 2, AppendEntries 2
    /// to 4).
    ///
    /// Only a *conflicting* entry truncates the log. A delayed or duplicated message that ends
    /// before the log does leaves the later entries intact: they may already be acknowledged, or
    /// even committed.
    pub(crate) fn offer(&mut self, mut prev: EntryId, mut entries: Vec<Entry>) -> Offer {
        let base = self.base();
        if prev.index < base {
            // A late message. Entries below the base are committed, so the leader has the same
            // ones. The rest are compared, starting at the base.
            let below = base.0 - prev.index.0;
            let below = usize::try_from(below).map_or(entries.len(), |n| n.min(entries.len()));
            let Some(at_base) = entries
                .drain(..below)
                .next_back()
                .filter(|entry| entry.index == base)
            else {
                return Offer::Accepted {
                    truncate: None,
                    new: Vec::new(),
                };
            };
            prev = at_base.id();
        }
        let is_unchecked = mutation!(PreviousTermUnchecked) && prev.index <= self.last;
        if !self.holds(prev) && !is_unchecked {
            if prev.index <= self.commit {
                return Offer::ContradictsCommitted;
            }
            return Offer::Conflict(self.conflict_at(prev.index));
        }
        let is_new = |entry: &Entry| {
            let truncates_all = mutation!(MatchingEntriesTruncate) && entry.index > self.commit;
            !self.holds(entry.id()) || truncates_all
        };
        let Some(first_new) = entries.iter().position(is_new) else {
            return Offer::Accepted {
                truncate: None,
                new: Vec::new(),
            };
        };
        let from = entries[first_new].index;
        if from <= self.commit {
            return Offer::ContradictsCommitted;
        }
        let truncate = (from <= self.last).then_some(from);
        if truncate.is_some() {
            self.truncate(from);
        }
        let new = entries.split_off(first_new);
        for entry in &new {
            self.push(entry.clone());
        }
        Offer::Accepted { truncate, new }
    }

    fn conflict_at(&self, prev: LogIndex) -> Conflict {
        let EntryId { term, index } = self
            .id(prev.min(self.last))
            .expect("there is an entry at each index up to the last one");
        Conflict {
            index,
            term,
            first: self.runs.first_of(index),
        }
    }

    /// The highest index at which a follower with this conflict may still agree with this log.
    ///
    /// Searching backwards from the follower's index for a term that is not above the follower's
    /// skips only indexes at which the terms differ. If the term found is lower than the
    /// follower's, the follower's whole run differs as well.
    pub(crate) fn last_possible_match(&self, conflict: Conflict) -> LogIndex {
        let from = conflict.index.min(self.last);
        let found = self.runs.last_at_most(from, conflict.term);
        if found.term == conflict.term {
            found.index
        } else {
            found.index.min(conflict.first.prev())
        }
    }

    fn truncate(&mut self, from: LogIndex) {
        assert!(
            from > self.commit,
            "{from} is committed and cannot be truncated"
        );
        assert!(
            from >= self.cache_first(),
            "the cache lost an uncommitted entry at {from}"
        );
        while self.cache.back().is_some_and(|entry| entry.index >= from) {
            if let Some(truncated) = self.cache.pop_back() {
                self.cache_bytes -= entry_bytes(&truncated);
            }
        }
        self.runs.truncate(from);
        self.configurations.truncate(from);
        self.last = from.prev();
    }

    /// Raises the commit index. Returns whether it increased.
    pub(crate) fn commit_to(&mut self, index: LogIndex) -> bool {
        assert!(
            index <= self.last,
            "{index} cannot be committed: the log ends at {}",
            self.last
        );
        let grew = index > self.commit;
        self.commit = self.commit.max(index);
        grew
    }

    /// The caller applied everything up to `index`.
    pub(crate) fn applied(&mut self, index: LogIndex) {
        assert!(
            index <= self.commit,
            "{index} was applied before it was committed"
        );
        self.applied = self.applied.max(index);
    }

    /// Evicts entries that are applied and durable on this node: always those that all members
    /// have, and others while the cache exceeds its limit.
    pub(crate) fn evict(&mut self, durable: LogIndex, matched_by_all: LogIndex) {
        let evictable = self.applied.min(durable);
        while let Some(oldest) = self.cache.front()
            && oldest.index <= evictable
            && (oldest.index <= matched_by_all || self.cache_bytes > self.cache_bytes_max)
        {
            self.pop_front();
        }
    }

    /// Compacts the log, so that it starts after `up_to`.
    pub(crate) fn compact(&mut self, up_to: LogIndex) {
        assert!(
            up_to <= self.applied,
            "the log is compacted at {up_to}, but only {} is applied",
            self.applied
        );
        while self.cache.front().is_some_and(|entry| entry.index <= up_to) {
            self.pop_front();
        }
        self.runs.compact(up_to);
        self.configurations.compact(self.runs.base());
    }

    /// Resets the log after a snapshot was installed: it is now empty after `base`.
    pub(crate) fn replace(&mut self, base: EntryId, configuration: Configuration) {
        assert!(
            base.index > self.commit,
            "{} is committed already",
            base.index
        );
        self.runs = TermRuns::with_base(base);
        self.configurations.replace(base.index, configuration);
        self.cache.clear();
        self.cache_bytes = 0;
        (self.last, self.commit, self.applied) = (base.index, base.index, base.index);
    }

    fn pop_front(&mut self) {
        if let Some(old) = self.cache.pop_front() {
            self.cache_bytes -= entry_bytes(&old);
        }
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.applied <= self.commit && self.commit <= self.last);
        assert!(self.base() <= self.applied && self.base() < self.cache_first());
        assert!(
            self.cache_first() <= self.commit.next(),
            "an uncommitted entry left the cache"
        );
        self.runs.check_invariants(self.last);
        self.configurations.check_invariants(self.base(), self.last);
        let mut index = self.cache_first();
        let mut bytes = 0;
        for entry in &self.cache {
            assert_eq!(entry.index, index, "the cache has a gap");
            assert!(self.holds(entry.id()), "cache and runs differ at {index}");
            bytes += entry_bytes(entry);
            index = index.next();
        }
        assert_eq!(
            index,
            self.last.next(),
            "the cache does not end where the log does"
        );
        assert_eq!(bytes, self.cache_bytes);
    }
}

/// Whether the entries follow `prev` without a gap, with terms that are valid for a leader of
/// `term`.
pub(crate) fn is_contiguous(prev: EntryId, term: Term, entries: &[Entry]) -> bool {
    let mut last = prev;
    for entry in entries {
        let follows = entry.index == last.index.next() && entry.term >= last.term;
        if !follows || entry.term == Term(0) {
            return false;
        }
        last = entry.id();
    }
    last.term <= term
}

#[cfg(test)]
mod tests;
