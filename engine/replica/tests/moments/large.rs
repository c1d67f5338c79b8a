//! Large transactions, which go into the log in pieces.

use ringlite_raft::{EntryKind, FormatLevel, NodeId};
use ringlite_replica::payload::{Section, decode};
use ringlite_replica::request::{Reply, RowLimit};
use ringlite_replica::{Config, Error};
use ringlite_vfs::VfsOptions;

use super::lone::{Lone, next_leader_begins, receive};
use super::{INSERT, Input, SessionId};

const PART_BYTES: usize = 10_000;
const LARGE: &str = "INSERT INTO t VALUES (1, hex(zeroblob(50000)))";

/// A leader at the newest level, with a session on `app` and one on `other`.
fn leading() -> (Lone, SessionId, SessionId) {
    leading_with(usize::MAX, |_| {})
}

/// The same, whose transactions go into a file beyond `memory_bytes`.
fn leading_with(
    memory_bytes: usize,
    change: impl FnOnce(&mut Config),
) -> (Lone, SessionId, SessionId) {
    let vfs = |options: &mut VfsOptions| {
        options.transaction_memory_bytes = memory_bytes;
        options.whole_bytes_max = 80_000;
    };
    let lone = Lone::with_vfs(vfs, |config| {
        config.part_bytes = PART_BYTES;
        change(config);
    });
    let (mut lone, session) = lone.lead();
    lone.turn([2, 3].map(|peer| Input::PeerConnected {
        peer: NodeId(peer),
        format_level_max: FormatLevel::NEWEST,
    }));
    lone.turn([Input::Tick]);
    lone.commit_all();
    let other = lone.open_database(2, "other");
    let created = lone.execute(other, "CREATE TABLE t (id INTEGER PRIMARY KEY, data TEXT)");
    lone.commit_all();
    lone.reply(created).unwrap();
    lone.appends.clear();
    (lone, session, other)
}

/// What the log has got since the sessions were opened.
fn sections(lone: &Lone) -> Vec<Section> {
    let entries = lone.appends.iter().flat_map(|append| &append.entries);
    let data = entries.filter(|entry| entry.kind == EntryKind::Data);
    data.flat_map(|entry| decode(&entry.payload).unwrap())
        .collect()
}

/// How many entries have brought pages ahead.
fn pieces(lone: &Lone) -> usize {
    sections(lone)
        .iter()
        .filter(|section| matches!(section, Section::PagesAhead(_)))
        .count()
}

#[test]
fn a_small_one_of_another_database_does_not_wait_for_a_large_one() {
    let (mut lone, session, other) = leading();
    let large = lone.execute(session, LARGE);
    let small = lone.execute(other, INSERT);
    let behind = lone.execute(session, "INSERT INTO t VALUES (2, 'behind')");
    assert_eq!(pieces(&lone), 1);
    lone.commit_all();
    lone.commit_all();
    assert!(matches!(lone.reply(small), Ok(Reply::Executed(_))));
    assert!(lone.answer(large).is_none() && lone.answer(behind).is_none());
    let mut commits = 2;
    while lone.answer(large).is_none() {
        lone.commit_all();
        commits += 1;
        assert!(commits < 30, "it never ends");
    }
    assert!(commits > 8, "only {commits}");
    assert!(matches!(lone.reply(large), Ok(Reply::Executed(_))));
    lone.commit_all();
    assert!(matches!(lone.reply(behind), Ok(Reply::Executed(_))));
    assert_eq!((lone.rows(), lone.rows_in("other")), (2, 1));
}

#[test]
fn large_ones_of_two_databases_take_turns() {
    let (mut lone, session, other) = leading();
    let first = lone.execute(session, LARGE);
    let waits = lone.execute(other, LARGE);
    let again = lone.execute(session, &LARGE.replace("(1", "(2"));
    for _ in 0..60 {
        if lone.answer(waits).is_none() {
            lone.commit_all();
        }
    }
    assert!(lone.answer(first).is_some() && lone.answer(waits).is_some());
    assert!(lone.answer(again).is_none(), "it has overtaken the other");
}

#[test]
fn a_large_one_that_is_in_the_log_in_part_was_not_committed() {
    let (mut lone, session, other) = leading();
    let large = lone.execute(session, LARGE);
    (0..3).for_each(|_| lone.commit_all());
    let small = lone.execute(other, INSERT);
    lone.commit_all();
    lone.commit_all();
    assert!(matches!(lone.reply(small), Ok(Reply::Executed(_))));
    let last = lone.last();
    lone.turn([receive(2, next_leader_begins(last, last.next()))]);
    // It cannot be committed any more.
    assert!(matches!(lone.reply(large), Err(Error::NotLeader { .. })));
    assert_eq!((lone.rows(), lone.rows_in("other")), (0, 1));
}

/// A restart would miss them.
#[test]
fn the_log_is_kept_from_the_first_piece_on() {
    let (mut lone, session, other) = leading();
    let first = lone.last();
    lone.execute(session, LARGE);
    lone.commit_all();
    for _ in 0..3 {
        lone.execute(other, INSERT_MORE);
        lone.commit_all();
        lone.commit_all();
    }
    // Everything that can goes into the files.
    lone.turn(std::iter::repeat_with(|| Input::Tick).take(1_000));
    assert!(lone.log_base <= first, "{} was cut", lone.log_base);
}

const INSERT_MORE: &str = "INSERT INTO t (data) VALUES ('more')";

#[test]
fn what_waits_in_one_database_leaves_room_for_others() {
    let (mut lone, session, other) = leading_with(usize::MAX, |config| {
        config.uncommitted_bytes_max = 300_000;
    });
    for _ in 0..8 {
        lone.execute(session, &LARGE.replace("(1", "(NULL"));
    }
    assert_eq!(lone.rows(), 1, "the others wait for their turn");
    lone.execute(other, INSERT);
    assert_eq!(lone.rows_in("other"), 1);
}

/// What memory holds of the transactions of the following tests.
const MEMORY_BYTES: usize = 20_000;

/// Commits entries until the large transaction has come to its end.
fn send(lone: &mut Lone) {
    let has_ended = (0..100).any(|_| {
        lone.commit_all();
        lone.finish_judged()
    });
    assert!(has_ended, "it never ends");
}

#[test]
fn one_in_a_file_is_sent_before_it_commits_and_its_database_is_read_meanwhile() {
    let (mut lone, session, _) = leading_with(MEMORY_BYTES, |_| {});
    let reader = lone.open(3);
    let large = lone.execute(session, LARGE);
    lone.offer();
    lone.commit_all();
    let read = lone.query(
        reader,
        "SELECT id FROM t",
        RowLimit::Whole { bytes_max: 1_000 },
    );
    lone.confirm();
    assert!(matches!(lone.reply(read), Ok(Reply::Rows(batch)) if batch.rows.is_empty()));
    send(&mut lone);
    assert!(pieces(&lone) > 20 && lone.answer(large).is_none());
    let end = sections(&lone).pop();
    assert!(matches!(end, Some(Section::Pages(change)) if change.pages.is_empty()));
    lone.commit_all();
    assert!(matches!(lone.reply(large), Ok(Reply::Executed(_))));
    assert_eq!(lone.rows(), 1);
}

#[test]
fn one_that_a_disk_has_no_room_for_any_more_is_void_before_the_next_commit() {
    let (mut lone, session, _) = leading_with(MEMORY_BYTES, |_| {});
    let next = lone.open(3);
    let large = lone.execute(session, LARGE);
    lone.offer();
    lone.commit_all();
    let small = lone.execute(next, INSERT);
    lone.confirm_by(3, 0);
    send(&mut lone);
    lone.confirm();
    lone.commit_all();
    let refused = lone.reply(large).unwrap_err().to_string();
    assert!(refused.contains("the disk of node 3"), "{refused}");
    assert!(lone.reply(small).is_ok());
    let last = sections(&lone);
    assert!(matches!(
        last[..],
        [.., Section::DiscardAhead(_), Section::Pages(_)]
    ));
    assert_eq!(lone.rows(), 1);
}

#[test]
fn a_deposed_leader_applies_its_own_one_that_the_next_leader_commits() {
    let (mut lone, session, _) = leading_with(MEMORY_BYTES, |_| {});
    let large = lone.execute(session, LARGE);
    lone.offer();
    send(&mut lone);
    let last = lone.last();
    lone.turn([receive(2, next_leader_begins(last, last.next()))]);
    assert_eq!(lone.reply(large), Err(Error::OutcomeUnknown));
    assert_eq!(lone.rows(), 1);
}

#[test]
fn while_one_goes_into_its_file_its_writers_and_other_files_go_on() {
    let (mut lone, session, other) = leading_with(MEMORY_BYTES, |config| {
        config.set_wal_bytes(20_000);
        config.large_bytes = 50_000;
    });
    lone.wait(3);
    lone.syncs_slowly = true;
    lone.execute(session, LARGE);
    lone.offer();
    send(&mut lone);
    lone.commit_all();
    lone.wait(2);
    let filed = lone.synced.take().expect("it is being written");
    lone.syncs_slowly = false;
    let restarts = lone.restarts.len();
    for session in [session].into_iter().chain([other; 40]) {
        let small = lone.execute(session, INSERT_MORE);
        lone.commit_all();
        assert!(lone.reply(small).is_ok());
        lone.wait(1);
    }
    assert!(
        lone.restarts.len() > restarts,
        "the other WAL has not begun anew"
    );
    let app = lone.replica().database("app").unwrap();
    assert!(app.commit_point.position.frame > 20);
    lone.turn([filed]);
    lone.wait(3);
    let app = lone.replica().database("app").unwrap();
    assert_eq!(app.commit_point.position.frame, 0);
}

#[test]
fn one_that_memory_can_hold_commits_although_a_minority_has_no_room() {
    let (mut lone, session, _) = leading_with(MEMORY_BYTES, |_| {});
    lone.confirm_by(3, 0);
    let modest = lone.execute(session, "INSERT INTO t VALUES (1, hex(zeroblob(30000)))");
    lone.offer();
    send(&mut lone);
    (0..30).for_each(|_| lone.commit_all());
    assert!(matches!(lone.reply(modest), Ok(Reply::Executed(_))));
}
