//! The recoveries and the import by which a managed cluster has come about.

use ringlite_raft::{EntryId, LogIndex, Term};
use serde::{Deserialize, Serialize};

/// The origin of a log that dqlite has written.
pub const DQLITE_ORIGIN: u64 = 0;
/// Older ancestors are forgotten.
pub const ANCESTORS_MAX: usize = 16;
/// An imported cluster starts this many terms after dqlite's. Operators recover from the member
/// with the highest last entry, which must never be one that has missed the import.
const TERMS_AFTER_IMPORT: u64 = 1_000_000;

/// The end of a log that some cluster has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The [origin](origin_of) of that cluster's logs.
    pub origin: u64,
    last_term: u64,
    last_index: u64,
}

/// What identifies the logs of a cluster: the low 64 bits of its id.
pub fn origin_of(cluster: u128) -> u64 {
    (cluster as u64).max(DQLITE_ORIGIN + 1)
}

impl LogEnd {
    /// A log of this origin that ends with `last`.
    pub fn new(origin: u64, last: EntryId) -> Self {
        Self {
            origin,
            last_term: last.term.0,
            last_index: last.index.0,
        }
    }

    /// Its last entry.
    pub fn last(self) -> EntryId {
        EntryId {
            term: Term(self.last_term),
            index: LogIndex(self.last_index),
        }
    }

    /// Whether the log has no entries.
    pub fn is_empty(self) -> bool {
        self.last() == EntryId::default()
    }

    /// A cluster that continues this log writes its own entries in later terms.
    pub(super) fn term_before_successor(self) -> Term {
        match self.origin {
            DQLITE_ORIGIN => Term(self.last_term.saturating_add(TERMS_AFTER_IMPORT)),
            _ => Term(self.last_term),
        }
    }

    /// Whether this log has an entry that was written after an import. Versions that stored no
    /// lineage show that only by the term.
    pub fn follows_import(self) -> bool {
        self.origin != DQLITE_ORIGIN && self.last_term > TERMS_AFTER_IMPORT
    }
}

/// The logs that a cluster has continued, the newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lineage(pub Vec<LogEnd>);

impl Lineage {
    /// Whether no ancestor is known.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The last entry that the cluster has taken over from logs of this origin, if it descends from
    /// those.
    pub fn fork_from(&self, origin: u64) -> Option<EntryId> {
        let ancestor = self.0.iter().find(|it| it.origin == origin);
        ancestor.map(|it| it.last())
    }

    /// Whether the cluster began with a log that was at least as recent as this one.
    pub fn covers(&self, log: LogEnd) -> bool {
        log.is_empty() || self.fork_from(log.origin) >= Some(log.last())
    }

    pub(super) fn continue_log(&mut self, log: LogEnd) {
        self.0.insert(0, log);
        self.0.truncate(ANCESTORS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(origin: u64, last_term: u64, last_index: u64) -> LogEnd {
        LogEnd {
            origin,
            last_term,
            last_index,
        }
    }

    #[test]
    fn a_cluster_covers_the_older_logs_of_each_ancestor() {
        let lineage = Lineage(vec![end(7, 1_000_004, 90), end(DQLITE_ORIGIN, 3, 50)]);
        for (log, is_covered) in [
            (end(7, 1_000_004, 90), true),
            (end(7, 1_000_004, 91), false),
            (end(DQLITE_ORIGIN, 2, 60), true),
            (end(DQLITE_ORIGIN, 4, 1), false),
            (end(8, 1, 1), false),
            (end(8, 0, 0), true),
        ] {
            assert_eq!(lineage.covers(log), is_covered, "{log:?}");
        }
    }
}
