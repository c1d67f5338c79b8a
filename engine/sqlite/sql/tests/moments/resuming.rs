//! Waiting requests resume one at a time, so that clock, disk and peer events are handled between
//! them.

use ringlite_types::{Reply, RequestId, SessionId};

use super::test_node::{TestNode, sql_request};
use super::{INSERT, Input};

const WRITERS: u64 = 4;

/// Each of these sessions inserts a row, and has to wait for that.
fn waiting_inserts(node: &mut TestNode, sessions: &[SessionId]) -> Vec<RequestId> {
    let waiting = sessions.iter();
    waiting.map(|id| node.execute(*id, INSERT)).collect()
}

fn resume_one_by_one(node: &mut TestNode, waiting_inserts: Vec<RequestId>) {
    // The iteration that unblocked them may already have run one.
    let first = node.rows();
    assert!(first <= 1);
    for rows in first..waiting_inserts.len() {
        assert_eq!(node.rows(), rows);
        node.iterate_once([]);
    }
    node.is_slow = false;
    node.handle_inputs([]);
    // One log write may be in flight before theirs.
    node.commit_all();
    node.commit_all();
    for id in waiting_inserts {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
}

#[test]
fn writers_that_waited_for_a_transaction_resume_one_by_one() {
    let (mut node, holder) = TestNode::leading(|_| ());
    let sessions: Vec<_> = (0..WRITERS).map(|id| node.open(10 + id)).collect();
    node.execute(holder, "BEGIN IMMEDIATE");
    let waiting_inserts = waiting_inserts(&mut node, &sessions);
    let (_, commit) = node.new_request(holder, sql_request("COMMIT"));
    node.is_slow = true;
    node.iterate_once([commit]);
    resume_one_by_one(&mut node, waiting_inserts);
}

#[test]
fn requests_held_by_a_failed_transfer_resume_one_by_one() {
    let (mut node, _) = TestNode::leading(|_| ());
    let sessions: Vec<_> = (0..WRITERS).map(|id| node.open(10 + id)).collect();
    // This entry is never committed, so the transfer cannot complete.
    node.execute(sessions[0], "CREATE TABLE u (x)");
    node.handle_inputs([Input::TransferLeadership]);
    let waiting_inserts = waiting_inserts(&mut node, &sessions);
    loop {
        node.is_slow = true;
        node.iterate_once([Input::Tick]);
        if !node.replica().is_transferring_leadership() {
            break;
        }
        node.is_slow = false;
        node.handle_inputs([]);
        node.confirm();
    }
    resume_one_by_one(&mut node, waiting_inserts);
}
