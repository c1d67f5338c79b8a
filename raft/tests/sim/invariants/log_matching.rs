//! Two entries with equal index and term are equal, and so are the entries before them. It is
//! enough to compare each entry and the term before it: the rest follows by induction.

use ringlite_raft::{Entry, EntryId, Term};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Entries {
    known: BTreeMap<EntryId, (Entry, Term)>,
}

impl Entries {
    /// Records that a node appended this entry after one of `term_before`.
    pub(crate) fn appended(&mut self, entry: &Entry, term_before: Term) {
        let id = entry.id();
        let known = self
            .known
            .entry(id)
            .or_insert_with(|| (entry.clone(), term_before));
        assert_eq!(known.0, *entry, "two entries {id}");
        assert_eq!(known.1, term_before, "two histories before {id}");
    }
}
