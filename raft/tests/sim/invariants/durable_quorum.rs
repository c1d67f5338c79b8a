//! Each committed entry is durable on a quorum of voters, or is covered by a voter's debt after
//! corruption.

use crate::sim::node::Node;
use ringlite_raft::{Configuration, Entry};

/// `configuration` is the one in which the leader counted the quorum. A snapshot that covers the
/// entry counts as a copy.
pub(crate) fn check(nodes: &[Node], configuration: &Configuration, entry: &Entry) {
    let holds = |node: &Node| node.disk.holds_or_has_debt(entry.id());
    let holders = configuration
        .voters()
        .filter(|voter| holds(&nodes[voter.0 as usize - 1]))
        .count();
    assert!(
        holders * 2 > configuration.voter_count(),
        "{} is committed, but durable on {holders} voters",
        entry.index
    );
}
