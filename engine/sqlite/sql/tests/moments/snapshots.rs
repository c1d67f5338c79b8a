//! The guarantees of snapshots: what their files hold, how long the log is retained, and when their
//! databases become visible.

use bytes::Bytes;
use ringlite_entries::payload::{
    DatabaseAct, DatabaseChange, RestoreId, encode_act, encode_changes,
};
use ringlite_entries::{DatabaseFile, SnapshotHead, SnapshotId, SnapshotOutcome};
use ringlite_raft::{AppendResult, Configuration, Conflict, Entry, EntryKind, Message};
use ringlite_replica::{Config, Impairment, Input, MemberReport};
use ringlite_types::{DatabaseId, EntryId, LogIndex, NodeId, RequestId, SessionId, Term};
use ringlite_vfs::{ContentDigest, Page, PageNumber, PageSize};

use super::test_node::{TestNode, receive};

fn node() -> TestNode {
    node_with(|_| ())
}

fn node_with(change: impl FnOnce(&mut Config)) -> TestNode {
    TestNode::new(|config| {
        config.log_window_bytes = 0;
        config.checkpoint_bytes = 1;
        change(config);
    })
}

/// A leader that has started a snapshot for node 3, whose log is empty.
fn sending() -> (TestNode, SnapshotHead) {
    sending_with(|_| ())
}

fn sending_with(change: impl FnOnce(&mut Config)) -> (TestNode, SnapshotHead) {
    let mut node = node_with(change);
    node.win();
    let session = node.open(1);
    for number in 0..4 {
        write(&mut node, session, number);
    }
    assert!(node.log_base > LogIndex(0), "the log was compacted");
    lack_everything(&mut node);
    let head = node.snapshots.pop().expect("a snapshot for node 3");
    (node, head)
}

/// Node 3 reports that its log is empty.
fn lack_everything(node: &mut TestNode) {
    reject_as_empty(node, node.last());
}

/// The same, in response to the entries after `prev_index`.
pub(super) fn reject_as_empty(node: &mut TestNode, prev_index: LogIndex) {
    let term = Term(node.replica().status().term);
    let conflict = Conflict {
        index: LogIndex(0),
        term: Term(0),
        first: LogIndex(0),
    };
    let result = AppendResult::Rejected {
        prev_index,
        conflict,
    };
    node.handle_inputs([receive(3, Message::AppendReply { term, result })]);
}

/// Commits a write, checkpoints it, and saves the manifest.
fn write(node: &mut TestNode, session: SessionId, number: u32) {
    let sql = format!("CREATE TABLE t{number} (x)");
    node.execute(session, &sql);
    node.commit_all();
    node.handle_inputs([Input::Tick]);
}

#[test]
fn the_log_is_held_from_the_base_of_a_snapshot_until_that_is_abandoned() {
    let (mut node, head) = sending();
    let before = node.replica().snapshot_targets(head.id).unwrap();
    let session = node.open(2);
    for number in 10..14 {
        write(&mut node, session, number);
    }
    assert!(
        node.log_base <= head.base.index,
        "the entries after the base are needed"
    );
    // The bytes that were read from the file meanwhile may hold all of this.
    let after = node.replica().snapshot_targets(head.id).unwrap();
    assert!(after[0] > before[0] && after[0] > head.base.index);

    node.handle_inputs([Input::SnapshotSent {
        to: NodeId(3),
        id: head.id,
        is_installed: false,
    }]);
    assert_eq!(node.replica().snapshot_targets(head.id), None);
    write(&mut node, session, 20);
    assert!(
        node.log_base > head.base.index,
        "the log is no longer needed"
    );
    let impairment = |node: &TestNode| node.replica().impairments().remove(&NodeId(3));
    assert_eq!(impairment(&node), Some(Impairment::NeedsSnapshot));
    node.handle_inputs([node.accepted_by(3, node.last()), Input::Tick]);
    assert_eq!(impairment(&node), None);
}

#[test]
fn the_log_is_held_until_the_member_is_within_the_window() {
    let (mut node, head) = sending();
    let session = node.open(2);
    write(&mut node, session, 10);
    node.handle_inputs([Input::SnapshotSent {
        to: NodeId(3),
        id: head.id,
        is_installed: true,
    }]);
    write(&mut node, session, 11);
    assert!(node.log_base <= head.base.index);
    let term = Term(node.replica().status().term);
    let match_index = node.last();
    let result = AppendResult::Accepted { match_index };
    node.handle_inputs([receive(3, Message::AppendReply { term, result })]);
    write(&mut node, session, 12);
    assert!(node.log_base > head.base.index);
}

/// The member makes progress, but lags more each time. The leader's log used to grow until its disk
/// was full.
#[test]
fn the_log_is_not_held_for_a_member_that_falls_further_behind() {
    let (mut node, head) = sending();
    let session = node.open(2);
    node.handle_inputs([Input::SnapshotSent {
        to: NodeId(3),
        id: head.id,
        is_installed: true,
    }]);
    let mut match_index = head.base.index;
    for number in 10..10 + 35 {
        write(&mut node, session, 2 * number);
        write(&mut node, session, 2 * number + 1);
        match_index = match_index.next();
        let term = Term(node.replica().status().term);
        let result = AppendResult::Accepted { match_index };
        node.handle_inputs([receive(3, Message::AppendReply { term, result })]);
        for _ in 0..100 {
            node.handle_inputs([Input::Tick]);
            node.confirm();
        }
    }
    write(&mut node, session, 200);
    assert!(node.log_base > match_index, "{} is held", node.log_base);
}

#[test]
fn a_copy_for_which_the_log_grows_too_long_is_abandoned_and_restarted() {
    let (mut node, head) = sending_with(|config| config.log_held_bytes_max = 100_000);
    let session = node.open(2);
    for number in 10..50 {
        write(&mut node, session, number);
        if node.replica().snapshot_targets(head.id).is_none() {
            assert!(number > 15, "it was aborted too early");
            // The next heartbeat finds out which entries it lacks.
            node.handle_inputs([Input::Tick, Input::Tick]);
            lack_everything(&mut node);
            node.handle_inputs([]);
            let next = node.snapshots.pop().expect("another snapshot");
            assert!(next.base.index > head.base.index);
            return;
        }
    }
    panic!("the log is held forever");
}

#[test]
fn a_leader_that_is_deposed_sends_nothing_more() {
    let (mut node, head) = sending();
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    assert_eq!(node.replica().snapshot_targets(head.id), None);
}

#[test]
fn only_one_member_at_a_time_overwrites_its_files() {
    let mut node = node();
    node.win();
    let wait = |node: &mut TestNode, ticks| {
        for _ in 0..ticks {
            node.wait(1);
            node.confirm();
            node.confirm_by(3, u64::MAX);
            node.commit_all();
        }
    };
    wait(&mut node, 200);
    let session = node.open(1);
    (0..4).for_each(|number| write(&mut node, session, number));
    lack_everything(&mut node);
    let id = node.snapshots.pop().expect("a snapshot for node 3").id;
    let (to, other) = (NodeId(3), NodeId(2));
    assert!(node.replica().may_overwrite(other));
    node.handle_inputs([Input::SnapshotDoesNotFit { to, id }]);
    let head = node.snapshots.pop().expect("another snapshot");
    assert!(head.overwrites && head.databases.iter().all(|file| file.is_incomplete));
    assert!(!node.replica().may_overwrite(other));

    wait(&mut node, 1);
    let (id, is_installed) = (head.id, false);
    node.handle_inputs([Input::SnapshotSent {
        to,
        id,
        is_installed,
    }]);
    assert!(
        !node.replica().may_overwrite(other),
        "its report may be late"
    );
    wait(&mut node, 200);
    assert!(node.replica().may_overwrite(other));
    let report = MemberReport {
        impairment: Some(Impairment::WrongFile),
        unreached: Vec::new(),
    };
    node.handle_inputs([receive(3, report.encode())]);
    node.wait(200);
    assert!(!node.replica().may_overwrite(other), "it is absent");
    wait(&mut node, 200);
    assert!(node.replica().may_overwrite(other));
}

/// A snapshot of one empty database, which changes up to `target`.
fn arriving(target: u64) -> SnapshotHead {
    SnapshotHead {
        id: SnapshotId {
            term: Term(1),
            serial: 1,
        },
        base: EntryId {
            index: LogIndex(10),
            term: Term(1),
        },
        configuration: Configuration::of_voters([1, 2, 3].map(NodeId)).unwrap(),
        databases: vec![DatabaseFile {
            id: DatabaseId(LogIndex(5)),
            name: "came".into(),
            page_size: PageSize::DEFAULT,
            applied: LogIndex(10),
            target: LogIndex(target),
            digest: None,
            is_incomplete: false,
        }],
        writes: ringlite_entries::writes::SavedWrites::default(),
        bytes: 0,
        overwrites: false,
    }
}

fn append_of_leader(index: u64, commit: u64) -> Input {
    append(index, commit, EntryKind::Noop, Bytes::new())
}

/// A committed entry from the leader, with one page of a database.
fn page_of_leader(index: u64, database: DatabaseId) -> Input {
    let page_one = ringlite_vfs::first_page(PageSize::DEFAULT);
    let change = DatabaseChange {
        database,
        patches: Vec::new(),
        page_count: 1,
        pages: vec![(PageNumber(1), Page::from(page_one.as_slice()))],
        digests: None,
    };
    let (kind, payload) = encode_changes(&[change], 1 << 20).remove(0);
    append(index, index, kind, payload)
}

fn append(index: u64, commit: u64, kind: EntryKind, payload: Bytes) -> Input {
    let entry = Entry {
        term: Term(1),
        index: LogIndex(index),
        kind,
        payload,
    };
    receive(
        3,
        Message::Append {
            term: Term(1),
            prev: EntryId {
                term: Term(1),
                index: LogIndex(index - 1),
            },
            commit: LogIndex(commit),
            matched_by_all: LogIndex(commit),
            entries: vec![entry],
        },
    )
}

/// A node that follows a leader.
fn follower() -> TestNode {
    let mut node = node();
    let heartbeat = Message::Heartbeat {
        term: Term(1),
        commit: LogIndex(0),
        matched_by_all: LogIndex(0),
        round: 1,
    };
    node.handle_inputs([receive(3, heartbeat)]);
    node.handle_inputs([node.persisted()]);
    node
}

/// Applying it in one iteration would delay the acknowledgements that the leader waits for.
#[test]
fn a_follower_applies_a_backlog_in_slices() {
    let mut node = node_with(|config| config.part_bytes = 10_000);
    let create = DatabaseAct::Create {
        name: "app".into(),
        page_size: PageSize::DEFAULT,
    };
    let first = receive(
        3,
        Message::Append {
            term: Term(1),
            prev: EntryId::default(),
            commit: LogIndex(1),
            matched_by_all: LogIndex(0),
            entries: vec![Entry {
                term: Term(1),
                index: LogIndex(1),
                kind: EntryKind::Data,
                payload: encode_act(&create),
            }],
        },
    );
    node.handle_inputs([first]);
    let backlog = (2..=30).map(|index| page_of_leader(index, DatabaseId(LogIndex(1))));
    let mut has_work = node.iterate_once(backlog);
    let mut applied = node.replica().status().applied.0;
    while has_work {
        has_work = node.iterate_once([]);
        let before = std::mem::replace(&mut applied, node.replica().status().applied.0);
        assert!(applied - before <= 3, "from {before} to {applied}");
    }
    assert_eq!(applied, 30);
}

/// It would lack the chunks that have arrived while there was no file to stage them for.
#[test]
fn a_missing_file_is_not_repaired_during_a_large_transaction() {
    let mut node = follower();
    let database = DatabaseId(LogIndex(5));
    node.handle_inputs([Input::SnapshotArrived { head: arriving(10) }]);
    node.handle_inputs([Input::SnapshotInstalled]);
    assert!(node.replica().wrong_file(database).is_some());
    let chunk = ringlite_entries::payload::encode_ahead(&[DatabaseChange {
        database,
        patches: Vec::new(),
        page_count: 0,
        pages: vec![(PageNumber(2), Page::from(&[2; 4096][..]))],
        digests: None,
    }]);
    node.handle_inputs([append(11, 11, EntryKind::Data, chunk)]);
    assert!(node.replica().wrong_file(database).is_none());
    node.handle_inputs([page_of_leader(12, database)]);
    assert!(node.replica().wrong_file(database).is_some());
}

/// A snapshot that omits its database, for which this node has only an empty file.
fn omitting(overwrites: bool) -> SnapshotHead {
    let mut head = arriving(10);
    head.databases[0].digest = Some(ContentDigest(7));
    head.databases[0].is_incomplete = true;
    SnapshotHead { overwrites, ..head }
}

#[test]
fn a_snapshot_without_a_file_that_the_member_lacks_is_rejected() {
    let mut node = follower();
    let head = omitting(false);
    node.handle_inputs([Input::SnapshotArrived { head }]);
    assert_eq!(node.outcomes, [SnapshotOutcome::Rejected]);
}

#[test]
fn a_member_with_incomplete_files_keeps_the_entries_that_needed_its_acknowledgement() {
    let mut node = follower();
    let head = omitting(true);
    node.handle_inputs([Input::SnapshotArrived { head }]);
    node.put_database("came");
    node.handle_inputs([Input::SnapshotInstalled]);
    let store = |node: &mut TestNode, index, commit| {
        let mut input = append_of_leader(index, commit);
        if let Input::Receive {
            message: Message::Append { matched_by_all, .. },
            ..
        } = &mut input
        {
            *matched_by_all = LogIndex::ZERO;
        }
        node.handle_inputs([input]);
        node.persist();
        node.handle_inputs([Input::Tick]);
    };
    (11..20).for_each(|index| store(&mut node, index, index - 1));
    assert_eq!(node.replica().consensus().base, LogIndex(10));
    // The others have committed this entry before it has arrived here.
    store(&mut node, 20, 20);
    assert_eq!(node.replica().consensus().base, LogIndex(20));
}

#[test]
fn a_database_becomes_visible_when_its_target_is_applied() {
    let mut node = follower();
    let head = arriving(12);
    assert!(node.replica().wants_snapshot(&head));
    node.handle_inputs([Input::SnapshotArrived { head: head.clone() }]);
    assert_eq!(node.installing.take(), Some(head.clone()));
    // Nothing of the old log is applied while the files change.
    node.handle_inputs([append_of_leader(1, 1)]);
    assert_eq!(node.replica().status().applied, LogIndex(0));
    node.put_database("came");
    node.handle_inputs([Input::SnapshotInstalled]);
    assert_eq!(node.outcomes, [SnapshotOutcome::Installed]);
    assert!(!node.replica().wants_snapshot(&head), "it is there");

    let id = RequestId {
        session: SessionId(9),
        serial: 1_000,
    };
    node.handle_inputs([Input::DigestRequested {
        id,
        database: "came".into(),
        index_min: LogIndex(0),
    }]);
    assert!(node.replica().find_database("came").is_none());
    node.handle_inputs([append_of_leader(11, 11)]);
    assert_eq!(node.replica().status().applied, LogIndex(11));
    assert!(node.answer(id).is_none() && node.replica().database("came").is_none());
    node.handle_inputs([append_of_leader(12, 12)]);
    assert!(node.answer(id).is_some());
    assert!(node.replica().find_database("came").is_some());
}

/// Its creation is after the base, and the file that it was restored from may be before it. So only
/// the manifest records it, and must keep it if other databases are checkpointed before the log
/// gets there.
#[test]
fn a_database_that_came_with_a_snapshot_stays_in_the_manifest() {
    let mut node = follower();
    let mut head = arriving(10);
    let younger = DatabaseFile {
        id: DatabaseId(LogIndex(14)),
        name: "younger".into(),
        applied: LogIndex(15),
        target: LogIndex(16),
        ..head.databases[0].clone()
    };
    head.databases.push(younger.clone());
    node.handle_inputs([Input::SnapshotArrived { head }]);
    node.put_database("came");
    node.put_database("younger");
    node.handle_inputs([Input::SnapshotInstalled]);
    for index in 11..=12 {
        node.handle_inputs([page_of_leader(index, DatabaseId(LogIndex(5)))]);
        node.handle_inputs([node.persisted()]);
        node.handle_inputs([Input::Tick]);
    }
    assert!(node.log_base > LogIndex(10), "a file was written");
    assert!(node.manifest.contains(&younger), "{:?}", node.manifest);
}

/// The log starts between a restore's first chunk and its end, and the restored database was
/// dropped before it was copied. The replaced database, whose creation is in the log, used to
/// reappear.
#[test]
fn a_restore_removes_the_replaced_database_even_if_its_start_is_compacted() {
    let mut node = follower();
    let mut head = arriving(10);
    head.databases.clear();
    node.handle_inputs([Input::SnapshotArrived { head }]);
    node.handle_inputs([Input::SnapshotInstalled]);
    let restore = RestoreId(LogIndex(9));
    let (replaced, restored) = (DatabaseId(LogIndex(11)), DatabaseId(LogIndex(13)));
    let acts = [
        DatabaseAct::Create {
            name: "app".into(),
            page_size: PageSize::DEFAULT,
        },
        DatabaseAct::RestoreChunk {
            restore,
            offset: 0,
            bytes: ringlite_vfs::first_page(PageSize::DEFAULT).into(),
        },
        DatabaseAct::FinishRestore {
            restore,
            replaces: Some(replaced),
            name: "app".into(),
        },
        DatabaseAct::Drop { database: restored },
    ];
    for (index, act) in (11..).zip(acts) {
        node.handle_inputs([append(index, index, EntryKind::Data, encode_act(&act))]);
    }
    assert_eq!(node.replica().status().applied, LogIndex(14));
    assert_eq!(node.replica().status().databases, [""; 0]);
    assert_eq!(node.files(), [""; 0]);
}

#[test]
fn a_node_that_holds_the_base_keeps_its_log() {
    let (mut node, mut head) = sending();
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    node.handle_inputs([node.persisted()]);
    head.databases.clear();
    assert!(!node.replica().wants_snapshot(&head));
    let last = node.last();
    node.handle_inputs([Input::SnapshotArrived { head }]);
    assert_eq!(node.outcomes, [SnapshotOutcome::NotNeeded]);
    assert_eq!((node.installing.take(), node.last()), (None, last));
}
