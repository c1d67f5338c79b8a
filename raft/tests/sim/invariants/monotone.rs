//! Terms never decrease, even across a restart. A commit index never decreases between restarts.

use ringlite_raft::{LogIndex, Status, Term};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Seen {
    /// The highest term that each node has sent to others, which must survive a restart.
    terms_sent: BTreeMap<usize, Term>,
    since_start: BTreeMap<usize, (Term, LogIndex)>,
}

impl Seen {
    pub(crate) fn sent(&mut self, node: usize, term: Term) {
        let sent = self.terms_sent.entry(node).or_default();
        *sent = term.max(*sent);
    }

    pub(crate) fn step(&mut self, node: usize, status: &Status) {
        let (term, commit) = *self
            .since_start
            .get(&node)
            .unwrap_or(&(Term(0), LogIndex::ZERO));
        assert!(status.term >= term, "the term of node {node} fell");
        assert!(
            status.commit >= commit,
            "the commit index of node {node} fell"
        );
        self.since_start.insert(node, (status.term, status.commit));
    }

    pub(crate) fn restarted(&mut self, node: usize, term: Term) {
        let sent = self.terms_sent.get(&node).copied().unwrap_or_default();
        assert!(term >= sent, "node {node} forgot {sent} over a restart");
        self.since_start.remove(&node);
    }
}
