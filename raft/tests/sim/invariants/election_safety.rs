//! At most one leader per term, and one vote per node and term.

use ringlite_raft::Term;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Elections {
    leaders: BTreeMap<Term, usize>,
    votes: BTreeMap<(usize, Term), usize>,
}

impl Elections {
    pub(crate) fn leads(&mut self, node: usize, term: Term) {
        let leader = *self.leaders.entry(term).or_insert(node);
        assert_eq!(leader, node, "two leaders in {term}");
    }

    /// Records that a node has sent a granted vote.
    pub(crate) fn voted(&mut self, voter: usize, term: Term, candidate: usize) {
        let vote = *self.votes.entry((voter, term)).or_insert(candidate);
        assert_eq!(vote, candidate, "node {voter} voted twice in {term}");
    }

    pub(crate) fn count(&self) -> usize {
        self.leaders.len()
    }
}
