//! Disks that are nearly full.

use ringlite_entries::payload::{DatabaseAct, encode_act};
use ringlite_raft::{Entry, EntryKind, Message};
use ringlite_replica::request::Request;
use ringlite_replica::{DiskSpace, Guidance};
use ringlite_types::{
    EntryId, Error, FormatLevel, LogIndex, NodeId, Reply, SessionId, ShardPlace, Term,
};
use ringlite_vfs::PageSize;

use super::test_node::{TestNode, receive};
use super::{INSERT, Input, WHOLE};

const FULL: u64 = 0;
const AMPLE: u64 = 1 << 40;

/// The replica ticks, and then its peers report their free space.
fn tick(node: &mut TestNode, spaces: [u64; 2]) {
    node.handle_inputs([Input::Tick]);
    for (peer, free_bytes) in (2..).zip(spaces) {
        node.confirm_by(peer, free_bytes);
    }
}

/// Otherwise each node's log would grow until it stopped that node.
#[test]
fn writes_are_rejected_unless_a_quorum_has_space() {
    let (mut node, session) = TestNode::leading(|_| ());
    tick(&mut node, [AMPLE, FULL]);
    node.handle_inputs([Input::Tick]);
    let written = node.execute(session, INSERT);
    node.commit_all();
    assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));

    for _ in 0..100 {
        tick(&mut node, [FULL, FULL]);
    }
    let rejected = node.execute(session, INSERT);
    node.handle_inputs([Input::Tick]);
    let rejected = node.reply(rejected).unwrap_err().to_string();
    assert!(rejected.contains("full on node 2 and node 3"), "{rejected}");

    tick(&mut node, [AMPLE, FULL]);
    node.handle_inputs([Input::Tick]);
    let written = node.execute(session, INSERT);
    node.commit_all();
    assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));
    assert_eq!(node.rows(), 2);
}

/// Otherwise the exhausted voter would commit every write, until it could not even take a drop.
#[test]
fn writers_wait_for_a_nearly_full_voter_that_has_to_replace_an_exhausted_one() {
    let (mut node, session) = TestNode::leading(|_| ());
    let reserve = DiskSpace::Reserve(1 << 20).encode();
    for _ in 0..100 {
        tick(&mut node, [FULL, reserve]);
    }
    let before = node.last();
    node.execute(session, "PRAGMA user_version = 1");
    assert_eq!(node.last(), before);
    node.handle_inputs([node.accepted_by(3, before)]);
    assert!(node.last() > before);
}

#[test]
fn a_nearly_full_voter_that_needs_a_snapshot_does_not_replace_an_exhausted_one() {
    let (mut node, _) = TestNode::leading(|config| {
        (config.log_window_bytes, config.checkpoint_ticks_max) = (0, 1);
    });
    let reserve = DiskSpace::Reserve(1 << 20).encode();
    for _ in 0..100 {
        tick(&mut node, [FULL, reserve]);
    }
    assert!(node.log_base > LogIndex::ZERO);
    assert!(node.replica().check_writes().is_err());
}

/// The leader forgets how far the voter is, but it needs no snapshot.
#[test]
fn writes_are_not_rejected_while_a_nearly_full_voter_reconnects() {
    let (mut node, _) = TestNode::leading(|config| {
        (config.log_window_bytes, config.checkpoint_ticks_max) = (0, 1);
    });
    node.handle_inputs([node.accepted_by(3, node.last())]);
    let reserve = DiskSpace::Reserve(1 << 20).encode();
    for _ in 0..100 {
        tick(&mut node, [FULL, reserve]);
    }
    assert!(node.log_base > LogIndex::ZERO);
    node.handle_inputs([Input::PeerLost { peer: NodeId(3) }, Input::Tick]);
    assert!(node.replica().check_writes().is_ok());
}

#[test]
fn a_leader_without_space_transfers_leadership_if_a_quorum_has_space() {
    let (mut node, _) = TestNode::leading(|_| ());
    node.handle_inputs([Input::DiskSpace(DiskSpace::Exhausted)]);
    let is_asked_to_campaign = |node: &TestNode| {
        let mut sent = node.sent.iter();
        sent.any(|message| matches!(message, Message::TimeoutNow { .. }))
    };
    for _ in 0..100 {
        tick(&mut node, [FULL, AMPLE]);
        assert!(!is_asked_to_campaign(&node));
    }
    assert!(node.replica().check_writes().is_err());
    let accepted = node.accepted(node.last());
    node.handle_inputs([accepted]);
    tick(&mut node, [AMPLE, AMPLE]);
    node.handle_inputs([Input::Tick]);
    // Node 2, as the other one has not caught up.
    assert!(is_asked_to_campaign(&node));
}

#[test]
fn uncommitted_creations_count_against_the_space_for_databases() {
    let (mut node, _) = TestNode::leading(|_| ());
    node.handle_inputs([Input::SpaceForDatabases(1)]);
    let [first, second] = [(2, "a"), (3, "b")].map(|(session, name)| {
        let (database, create) = (name.to_owned(), true);
        let (id, input) = node.new_request(SessionId(session), Request::Open { database, create });
        node.handle_inputs([input]);
        id
    });
    node.commit_all();
    node.confirm();
    node.reply(first).unwrap();
    let error = node.reply(second).unwrap_err().to_string();
    assert!(error.contains("no inodes for a new database"), "{error}");
}

/// Node 2 sends the committed creation of the database `a`.
fn creation() -> Input {
    let (name, page_size) = ("a".into(), PageSize::DEFAULT);
    let append = Message::Append {
        term: Term(1),
        prev: EntryId::default(),
        commit: LogIndex(1),
        matched_by_all: LogIndex::ZERO,
        entries: vec![Entry {
            term: Term(1),
            index: LogIndex(1),
            kind: EntryKind::Data,
            payload: encode_act(&DatabaseAct::Create { name, page_size }),
        }],
    };
    receive(2, append)
}

/// A replay could not wait for the space.
#[test]
fn a_follower_records_no_creation_as_committed_before_it_has_applied_it() {
    let mut node = TestNode::new(|_| ());
    node.handle_inputs([creation()]);
    assert!(node.replica().find_database("a").is_some());
    assert_eq!(node.appends[0].commit, LogIndex::ZERO);
}

/// A new leader that has no space for the database `a`, whose creation is committed.
fn leader_without_space_for_a_database() -> TestNode {
    let mut node = TestNode::new(|_| ());
    node.handle_inputs([Input::SpaceForDatabases(0), creation()]);
    node.be_elected();
    node.commit_all();
    assert!(node.replica().find_database("a").is_none());
    node
}

#[test]
fn a_leader_without_space_for_a_database_yields_to_a_nearly_full_voter() {
    let mut node = leader_without_space_for_a_database();
    let is_transfer = |message: &Message| matches!(message, Message::TimeoutNow { .. });
    for _ in 0..100 {
        if !node.sent.iter().any(is_transfer) {
            tick(&mut node, [DiskSpace::Reserve(0).encode(); 2]);
        }
    }
    assert!(node.sent.iter().any(is_transfer));
    assert!(node.replica().find_database("a").is_none());
}

/// Only node 3 responds, which has not caught up.
#[test]
fn a_leader_without_a_successor_tries_to_create_the_database() {
    let mut node = leader_without_space_for_a_database();
    for _ in 0..100 {
        node.handle_inputs([Input::Tick]);
        node.confirm_by(3, FULL);
    }
    assert!(node.replica().find_database("a").is_some());
}

/// Until then it does not transfer leadership, and its reserve takes the writes.
#[test]
fn a_leader_without_space_accepts_writes_until_it_has_settled() {
    let (mut node, session) = TestNode::leading(|_| ());
    node.handle_inputs([Input::DiskSpace(DiskSpace::Exhausted)]);
    tick(&mut node, [AMPLE, AMPLE]);
    let written = node.execute(session, INSERT);
    node.commit_all();
    assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));
    for _ in 0..100 {
        if !node.replica().is_transferring_leadership() {
            assert!(node.replica().check_writes().is_ok());
            tick(&mut node, [AMPLE, AMPLE]);
        }
    }
    assert!(node.replica().is_transferring_leadership());
}

/// It would transfer that leadership away immediately.
#[test]
fn other_shards_follow_no_leader_without_space() {
    let place = ShardPlace {
        number: 1,
        count: 2,
    };
    let (mut node, _) = TestNode::leading(|config| config.shard = place);
    node.handle_inputs([Input::Guided(Guidance {
        members: node.replica().members(),
        leader: Some(NodeId(2)),
        leader_has_priority: false,
        is_removed: false,
        format_level: FormatLevel::default(),
    })]);
    let accepted = node.accepted(node.last());
    node.handle_inputs([accepted]);
    for _ in 0..100 {
        tick(&mut node, [FULL, AMPLE]);
        assert!(!node.replica().is_transferring_leadership());
    }
    tick(&mut node, [AMPLE, AMPLE]);
    node.handle_inputs([Input::Tick]);
    assert!(node.replica().is_transferring_leadership());
}

#[test]
fn with_only_the_reserve_left_no_database_grows_but_free_pages_are_reused() {
    let (mut node, session) = TestNode::leading(|_| ());
    let execute = |node: &mut TestNode, spaces, sql: &str| {
        (0..2).for_each(|_| tick(node, spaces));
        let request = node.execute(session, sql);
        node.commit_all();
        // An error depends on the data that was read, so it waits for a quorum's confirmation.
        (0..2).for_each(|_| tick(node, spaces));
        node.reply(request).map(drop).map_err(|it| it.to_string())
    };
    let (roomy, reserve) = ([AMPLE; 2], [DiskSpace::Reserve(0).encode(); 2]);
    let insert = "INSERT INTO large VALUES (zeroblob(10000))";
    execute(&mut node, roomy, "CREATE TABLE large (a)").unwrap();
    execute(&mut node, roomy, insert).unwrap();
    let rejected = execute(&mut node, reserve, insert).unwrap_err();
    assert!(rejected.contains("no database can grow"), "{rejected}");
    execute(&mut node, reserve, "DELETE FROM large").unwrap();
    execute(&mut node, reserve, insert).unwrap();
    assert_eq!(execute(&mut node, reserve, insert), Err(rejected));
    execute(&mut node, [AMPLE, FULL], insert).unwrap();
}

#[test]
fn a_reader_that_blocks_the_compaction_of_an_exhausted_log_is_ended() {
    const SELECT: &str = "SELECT id FROM t";
    let (mut node, writer) = TestNode::leading(|_| ());
    let reader = node.open(2);
    node.execute(reader, "BEGIN");
    let first = node.query(reader, SELECT, WHOLE);
    node.confirm();
    node.reply(first).unwrap();
    let written = node.execute(writer, INSERT);
    node.commit_all();
    node.reply(written).unwrap();
    // The WAL is short, so the reader may block the checkpoint while the log has space.
    node.wait(600);
    let in_time = node.query(reader, SELECT, WHOLE);
    node.confirm();
    node.reply(in_time).unwrap();

    node.handle_inputs([Input::DiskSpace(DiskSpace::Exhausted)]);
    node.wait(30);
    let late = node.query(reader, SELECT, WHOLE);
    node.confirm();
    assert_eq!(node.reply(late), Err(Error::snapshot_blocks_checkpoint()));
}
