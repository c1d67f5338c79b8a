//! Newtypes for terms, indexes and ids, so that one cannot be passed for another.

use std::fmt;

/// Defines a newtype of `u64` that is displayed with a prefix.
#[macro_export]
macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl std::fmt::Display for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(formatter, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number! {
    /// A Raft term: one election, at most one leader (Raft paper, section 5.1).
    ///
    /// Term 0 exists only before the first election; no entry ever carries it.
    Term, "t"
}
number! {
    /// The position of an entry in the replicated log. The first entry has index 1.
    ///
    /// Index 0 means "before the first entry": every log matches there, with term 0.
    LogIndex, "i"
}
number! {
    /// The id of a node within its cluster. It is chosen once and never reused.
    NodeId, "n"
}

impl Term {
    /// No node ever reaches this term. A greater one from a peer or a disk is rejected, so that
    /// incrementing never overflows.
    pub const MAX: Term = Term(u64::MAX / 2);

    /// The following term.
    pub const fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl LogIndex {
    /// Before the first entry.
    pub const ZERO: LogIndex = LogIndex(0);

    /// No log ever reaches this index. A greater one from a peer or a disk is rejected, so that
    /// incrementing never overflows.
    pub const MAX: LogIndex = LogIndex(u64::MAX / 2);

    /// The following index.
    pub const fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// The previous index, saturating at 0.
    pub const fn prev(self) -> LogIndex {
        LogIndex(self.0.saturating_sub(1))
    }
}

/// Identifies an entry: no two different entries have the same term and index.
///
/// Ordered as the ends of logs are compared in an election: by term, and then by index. The
/// default, index 0 of term 0, represents the position before the first entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Its position in the log.
    pub index: LogIndex,
}

impl fmt::Display for EntryId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} of {}", self.index, self.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_print_with_their_kind() {
        assert_eq!(Term(3).to_string(), "t3");
        assert_eq!(LogIndex(4).to_string(), "i4");
        assert_eq!(NodeId(5).to_string(), "n5");
    }

    #[test]
    fn an_index_steps_both_ways_and_stops_at_zero() {
        assert_eq!(LogIndex(4).next(), LogIndex(5));
        assert_eq!(LogIndex(4).prev(), LogIndex(3));
        assert_eq!(LogIndex::ZERO.prev(), LogIndex::ZERO);
    }
}
