//! How a database from before format level 10 gets its first content digest.

use ringlite_raft::Role;
use ringlite_replica::DigestReport;
use ringlite_types::{DatabaseId, FormatLevel, NodeId, SessionId};
use ringlite_vfs::ContentDigest;

use super::Input;
use super::snapshots::reject_as_empty;
use super::test_node::{TestNode, receive};

/// A leader that has requested the digests, and the report of a member with the same copy.
fn surveying() -> (TestNode, SessionId, DigestReport) {
    let mut node = TestNode::new(|config| {
        config.log_window_bytes = 0;
        config.checkpoint_bytes = 1;
    });
    let connected = |format_level_max| Input::PeerConnected {
        peer: NodeId(2),
        format_level_max,
    };
    // No handshake allows this, but it gives the log that an old version would have written.
    node.handle_inputs([connected(FormatLevel(9))]);
    let (mut node, session) = node.lead();
    node.handle_inputs([connected(FormatLevel::NEWEST)]);
    for _ in 0..3 {
        node.wait(1);
        node.commit_all();
    }
    let report = agreeing_report(&node);
    (node, session, report)
}

fn agreeing_report(node: &TestNode) -> DigestReport {
    let database = node.replica().find_database("app").unwrap();
    DigestReport {
        index: node.last(),
        database,
        digest: digest_of(node, database),
    }
}

fn digest_of(node: &TestNode, id: DatabaseId) -> ContentDigest {
    let database = node.sql.database(id).unwrap();
    database.content_digest(&database.commit_point()).unwrap()
}

fn reported(node: &mut TestNode, from: u64, report: DigestReport) {
    node.handle_inputs([receive(from, report.encode()), Input::Tick]);
}

/// Lets a new leader survey the copies, and node 2 report the same digest.
pub(super) fn agree(node: &mut TestNode) {
    node.wait(1);
    node.commit_all();
    reported(node, 2, agreeing_report(node));
    node.commit_all();
}

fn differing(report: DigestReport, by: u64) -> DigestReport {
    let digest = report.digest + ContentDigest(by);
    DigestReport { digest, ..report }
}

#[test]
fn the_majoritys_digest_is_logged_with_the_changes_since() {
    let (mut node, session, report) = surveying();
    node.execute(session, "INSERT INTO t VALUES (1, 'meanwhile')");
    reported(&mut node, 3, differing(report, 1));
    node.commit_all();
    assert_eq!(node.replica().logged_digest(report.database), None);
    reported(&mut node, 2, report);
    node.commit_all();
    let own = digest_of(&node, report.database);
    assert_ne!(own, report.digest);
    assert_eq!(node.replica().logged_digest(report.database), Some(own));
    assert!(node.replica().wrong_files().is_empty());
}

#[test]
fn an_outvoted_leader_steps_down() {
    let (mut node, _, report) = surveying();
    for from in [2, 3] {
        reported(&mut node, from, differing(report, 1));
    }
    assert_ne!(node.replica().consensus().role, Role::Leader);
    assert_eq!(node.last(), report.index);
    assert_eq!(node.replica().wrong_files().len(), 1);
}

#[test]
fn without_a_majority_every_copy_stays_and_the_leader_warns() {
    let (mut node, _, report) = surveying();
    for from in [2, 3] {
        reported(&mut node, from, differing(report, from));
    }
    node.wait(45);
    node.commit_all();
    assert_eq!(node.replica().disputed_databases(), ["app"]);
    assert_eq!(node.replica().logged_digest(report.database), None);
    assert!(node.replica().wrong_files().is_empty());
}

#[test]
fn a_later_leader_holds_writes_until_a_majority_agrees() {
    let (mut node, ..) = surveying();
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    node.win();
    let (session, rows) = (node.open(2), node.rows());
    node.execute(session, "INSERT INTO t VALUES (1, 'held')");
    assert_eq!(node.rows(), rows);
    agree(&mut node);
    assert_eq!(node.rows(), rows + 1);
}

#[test]
fn a_later_leader_sends_a_snapshot_before_its_survey_only_if_it_cannot_commit() {
    let (mut node, ..) = surveying();
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    node.snapshots.clear();
    let last = node.last();
    node.be_elected();
    reject_as_empty(&mut node, last);
    node.handle_inputs([(); 5].map(|()| Input::Tick));
    node.wait(10);
    assert!(node.snapshots.is_empty());
    node.wait(30);
    assert_eq!(node.snapshots.len(), 1);
}
