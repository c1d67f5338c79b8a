//! While threads of a program read without asking anybody, their node has all that is committed:
//! whether or not one of them happens to read what is missing.

use crate::sim::node::Node;

pub(crate) fn check(nodes: &[Node], now: u64) {
    let running = || {
        nodes
            .iter()
            .filter_map(|node| Some((node, node.process.as_ref()?)))
    };
    for (node, process) in running().filter(|(node, at)| at.program.is_alone(&node.clock, now)) {
        let own = process.replica().consensus().commit;
        for (other, process) in running() {
            let commit = process.replica().consensus().commit;
            assert!(
                commit <= own,
                "threads of {} read at {own} without asking, and {} has committed {commit}",
                node.id,
                other.id
            );
        }
    }
}
