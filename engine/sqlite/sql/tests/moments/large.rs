//! Large transactions, which enter the log in chunks.

use ringlite_entries::payload::{Section, decode};
use ringlite_raft::EntryKind;
use ringlite_replica::Config;
use ringlite_types::{Error, Reply, RowLimit};
use ringlite_vfs::VfsOptions;

use super::test_node::{TestNode, next_leader_begins, receive};
use super::{INSERT, Input, SessionId};

const PART_BYTES: usize = 10_000;
const LARGE: &str = "INSERT INTO t VALUES (1, hex(zeroblob(50000)))";

/// A leader at the newest level, with a session on `app` and one on `other`.
fn leading() -> (TestNode, SessionId, SessionId) {
    leading_with(usize::MAX, |_| {})
}

/// The same, with transactions that spill to a file beyond `memory_bytes`.
fn leading_with(
    memory_bytes: usize,
    change: impl FnOnce(&mut Config),
) -> (TestNode, SessionId, SessionId) {
    let vfs = |options: &mut VfsOptions| {
        options.transaction_memory_bytes = memory_bytes;
        options.whole_bytes_max = 80_000;
    };
    let node = TestNode::with_vfs(vfs, |config| {
        config.part_bytes = PART_BYTES;
        change(config);
    });
    let (mut node, session) = node.lead();
    let other = node.open_database(2, "other");
    let created = node.execute(other, "CREATE TABLE t (id INTEGER PRIMARY KEY, data TEXT)");
    node.commit_all();
    node.reply(created).unwrap();
    node.appends.clear();
    (node, session, other)
}

/// The sections that were appended since the sessions were opened.
fn sections(node: &TestNode) -> Vec<Section> {
    let entries = node.appends.iter().flat_map(|append| &append.entries);
    let data = entries.filter(|entry| entry.kind == EntryKind::Data);
    data.flat_map(|entry| decode(&entry.payload).unwrap())
        .collect()
}

/// The number of entries with chunks.
fn chunks(node: &TestNode) -> usize {
    sections(node)
        .iter()
        .filter(|section| matches!(section, Section::PagesAhead(_)))
        .count()
}

#[test]
fn a_small_transaction_in_another_database_does_not_wait_for_a_large_one() {
    let (mut node, session, other) = leading();
    let large = node.execute(session, LARGE);
    let small = node.execute(other, INSERT);
    let behind = node.execute(session, "INSERT INTO t VALUES (2, 'behind')");
    assert_eq!(chunks(&node), 1);
    node.commit_all();
    node.commit_all();
    assert!(matches!(node.reply(small), Ok(Reply::Executed(_))));
    assert!(node.answer(large).is_none() && node.answer(behind).is_none());
    let mut commits = 2;
    while node.answer(large).is_none() {
        node.commit_all();
        commits += 1;
        assert!(commits < 30, "it never ends");
    }
    assert!(commits > 8, "only {commits}");
    assert!(matches!(node.reply(large), Ok(Reply::Executed(_))));
    node.commit_all();
    assert!(matches!(node.reply(behind), Ok(Reply::Executed(_))));
    assert_eq!((node.rows(), node.rows_in("other")), (2, 1));
}

#[test]
fn large_transactions_of_two_databases_are_sent_in_order() {
    let (mut node, session, other) = leading();
    let first = node.execute(session, LARGE);
    let waits = node.execute(other, LARGE);
    let again = node.execute(session, &LARGE.replace("(1", "(2"));
    for _ in 0..60 {
        if node.answer(waits).is_none() {
            node.commit_all();
        }
    }
    assert!(node.answer(first).is_some() && node.answer(waits).is_some());
    assert!(node.answer(again).is_none(), "it has overtaken the other");
}

#[test]
fn a_partly_logged_large_transaction_is_not_committed() {
    let (mut node, session, other) = leading();
    let large = node.execute(session, LARGE);
    (0..3).for_each(|_| node.commit_all());
    let small = node.execute(other, INSERT);
    node.commit_all();
    node.commit_all();
    assert!(matches!(node.reply(small), Ok(Reply::Executed(_))));
    let last = node.last();
    node.handle_inputs([receive(2, next_leader_begins(last, last.next()))]);
    // It can no longer be committed.
    assert!(matches!(node.reply(large), Err(Error::NotLeader { .. })));
    assert_eq!((node.rows(), node.rows_in("other")), (0, 1));
}

/// A restart needs all chunks.
#[test]
fn the_log_is_kept_from_the_first_chunk_on() {
    let (mut node, session, other) = leading();
    let first = node.last();
    node.execute(session, LARGE);
    node.commit_all();
    for _ in 0..3 {
        node.execute(other, INSERT_MORE);
        node.commit_all();
        node.commit_all();
    }
    // Checkpoints as much as possible.
    node.handle_inputs(std::iter::repeat_with(|| Input::Tick).take(1_000));
    assert!(node.log_base <= first, "{} was cut", node.log_base);
}

const INSERT_MORE: &str = "INSERT INTO t (data) VALUES ('more')";

#[test]
fn a_backlog_in_one_database_leaves_capacity_for_others() {
    let (mut node, session, other) = leading_with(usize::MAX, |config| {
        config.uncommitted_bytes_max = 300_000;
    });
    for _ in 0..8 {
        node.execute(session, &LARGE.replace("(1", "(NULL"));
    }
    assert_eq!(node.rows(), 1, "the others wait for the lock");
    node.execute(other, INSERT);
    assert_eq!(node.rows_in("other"), 1);
}

/// The memory limit for the transactions of the following tests.
const MEMORY_BYTES: usize = 20_000;

/// Commits entries until the large transaction has ended.
fn send(node: &mut TestNode) {
    let has_ended = (0..100).any(|_| {
        node.commit_all();
        node.finish_judged()
    });
    assert!(has_ended, "it never ends");
}

#[test]
fn a_spilled_transaction_is_sent_before_it_commits_while_reads_continue() {
    let (mut node, session, _) = leading_with(MEMORY_BYTES, |_| {});
    let reader = node.open(3);
    let large = node.execute(session, LARGE);
    node.offer();
    node.commit_all();
    let read = node.query(
        reader,
        "SELECT id FROM t",
        RowLimit::Whole { bytes_max: 1_000 },
    );
    node.confirm();
    assert!(matches!(node.reply(read), Ok(Reply::Rows(batch)) if batch.rows.is_empty()));
    send(&mut node);
    assert!(chunks(&node) > 20 && node.answer(large).is_none());
    let end = sections(&node).pop();
    assert!(matches!(end, Some(Section::Pages(change)) if change.pages.is_empty()));
    node.commit_all();
    assert!(matches!(node.reply(large), Ok(Reply::Executed(_))));
    assert_eq!(node.rows(), 1);
}

#[test]
fn chunks_that_no_longer_fit_a_disk_are_discarded_before_the_next_commit() {
    let (mut node, session, _) = leading_with(MEMORY_BYTES, |_| {});
    let next = node.open(3);
    let large = node.execute(session, LARGE);
    node.offer();
    node.commit_all();
    let small = node.execute(next, INSERT);
    node.confirm_by(3, 0);
    send(&mut node);
    node.confirm();
    node.commit_all();
    let rejected = node.reply(large).unwrap_err().to_string();
    assert!(rejected.contains("the disk of node 3"), "{rejected}");
    assert!(node.reply(small).is_ok());
    let last = sections(&node);
    assert!(matches!(
        last[..],
        [.., Section::DiscardAhead(_), Section::Pages(_)]
    ));
    assert_eq!(node.rows(), 1);
}

#[test]
fn a_deposed_leader_applies_its_large_transaction_when_the_next_leader_commits_it() {
    let (mut node, session, _) = leading_with(MEMORY_BYTES, |_| {});
    let large = node.execute(session, LARGE);
    node.offer();
    send(&mut node);
    let last = node.last();
    node.handle_inputs([receive(2, next_leader_begins(last, last.next()))]);
    assert_eq!(node.reply(large), Err(Error::OutcomeUnknown));
    assert_eq!(node.rows(), 1);
}

#[test]
fn a_large_checkpoint_blocks_neither_writers_nor_other_checkpoints() {
    let (mut node, session, other) = leading_with(MEMORY_BYTES, |config| {
        config.set_wal_bytes(20_000);
        config.large_bytes = 50_000;
    });
    node.wait(3);
    node.syncs_slowly = true;
    node.execute(session, LARGE);
    node.offer();
    send(&mut node);
    node.commit_all();
    node.wait(2);
    let checkpoint_result = node.synced.take().expect("it is being written");
    node.syncs_slowly = false;
    let restarts = node.restarts.len();
    for session in [session].into_iter().chain([other; 40]) {
        let small = node.execute(session, INSERT_MORE);
        node.commit_all();
        assert!(node.reply(small).is_ok());
        node.wait(1);
    }
    assert!(
        node.restarts.len() > restarts,
        "the other WAL has not restarted"
    );
    let app = node.replica().database("app").unwrap().id;
    assert!(node.sql.database(app).unwrap().wal_frames() > 20);
    node.handle_inputs([checkpoint_result]);
    node.wait(3);
    assert!(node.sql.database(app).unwrap().wal_frames() < 5);
}

#[test]
fn a_transaction_that_fits_in_memory_commits_although_a_minority_has_no_space() {
    let (mut node, session, _) = leading_with(MEMORY_BYTES, |_| {});
    node.confirm_by(3, 0);
    let modest = node.execute(session, "INSERT INTO t VALUES (1, hex(zeroblob(30000)))");
    node.offer();
    send(&mut node);
    (0..30).for_each(|_| node.commit_all());
    assert!(matches!(node.reply(modest), Ok(Reply::Executed(_))));
}
