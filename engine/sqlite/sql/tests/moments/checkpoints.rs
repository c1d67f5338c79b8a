//! Checkpoints and WAL restarts next to commits: pacing, throttling, and frames that are carried
//! over.

use ringlite_replica::{CheckpointPace, Input};
use ringlite_types::{Error, SessionId};

use crate::test_node::TestNode;
use crate::{WHOLE, next_leader_begins, receive};

const PAGE_BYTES: u64 = 4096;
/// It adds a page that no later commit changes.
const INSERT_PAGE: &str = "INSERT INTO t (data) VALUES (zeroblob(4000))";

/// Commits rows until a checkpoint has started, which then waits for its sync.
fn start_checkpoint(node: &mut TestNode, session: SessionId) {
    node.syncs_slowly = true;
    while node.synced.is_none() {
        commit_page(node, session);
    }
}

fn commit_page(node: &mut TestNode, session: SessionId) {
    let written = node.execute(session, INSERT_PAGE);
    node.commit_all();
    node.reply(written).unwrap();
    node.handle_inputs([Input::Tick]);
}

fn finish_checkpoint(node: &mut TestNode) {
    node.syncs_slowly = false;
    let synced = node.synced.take().expect("a file is being synced");
    node.handle_inputs([synced]);
}

/// A leader that restarts its WAL after every checkpoint.
fn restarting_leader() -> (TestNode, SessionId) {
    let (mut node, session) = TestNode::leading(|config| config.wal_bytes_max = 1);
    node.wait(2);
    start_checkpoint(&mut node, session);
    node.restarts.clear();
    (node, session)
}

#[test]
fn a_wal_restart_waits_for_no_commit_and_releases_no_reply_early() {
    let (mut node, session) = restarting_leader();
    let [second, reader] = [2, 3].map(|number| node.open(number));
    let in_log = node.execute(session, INSERT_PAGE);
    let in_batch = node.execute(second, INSERT_PAGE);
    finish_checkpoint(&mut node);
    assert!(matches!(node.restarts[..], [(2..)]), "{:?}", node.restarts);
    let read = node.query(reader, "SELECT count(*) FROM t", WHOLE);
    node.confirm();
    let requests = [in_log, in_batch, read];
    assert!(requests.iter().all(|it| node.answer(*it).is_none()));
    (0..2).for_each(|_| node.commit_all());
    assert!(requests.iter().all(|it| node.reply(*it).is_ok()));
    assert_eq!(node.rows(), 3);
}

#[test]
fn a_commit_that_was_carried_over_can_be_rolled_back() {
    let (mut node, session) = restarting_leader();
    commit_page(&mut node, session);
    let last = node.last();
    let lost = node.execute(session, INSERT_PAGE);
    finish_checkpoint(&mut node);
    assert_eq!(node.restarts.len(), 1);
    node.handle_inputs([receive(2, next_leader_begins(last, last.next()))]);
    assert_eq!(node.reply(lost), Err(Error::OutcomeUnknown));
    assert_eq!(node.rows(), 2);
}

#[test]
fn a_wal_restart_goes_between_two_transactions() {
    let (mut node, session) = restarting_leader();
    let second = node.open(2);
    node.execute(session, "BEGIN IMMEDIATE");
    node.confirm();
    let waiting = node.execute(second, "BEGIN IMMEDIATE");
    finish_checkpoint(&mut node);
    assert!(node.restarts.is_empty());
    node.execute(session, "COMMIT");
    node.confirm();
    node.commit_all();
    assert_eq!(node.restarts.len(), 1);
    node.reply(waiting).unwrap();
}

#[test]
fn a_checkpoint_follows_the_growth_of_the_wal_and_hurries_when_it_is_idle() {
    let (mut node, session) = TestNode::leading(|config| {
        config.set_wal_bytes(200 * PAGE_BYTES);
        // No checkpoint starts for the number of frames, and nothing is pruned.
        (config.checkpoint_bytes, config.prune_bytes_max) = (u64::MAX, u64::MAX);
    });
    start_checkpoint(&mut node, session);
    let database = node.replica().database("app").unwrap().id;
    let pace = |node: &TestNode| node.replica().checkpoint_pace(database);
    let paced = |due_percent| CheckpointPace {
        due_percent,
        pauses: true,
    };
    assert_eq!(pace(&node), paced(0));
    (0..10).for_each(|_| commit_page(&mut node, session));
    let half = pace(&node).due_percent;
    assert!((40..=60).contains(&half), "{half}");
    (0..10).for_each(|_| commit_page(&mut node, session));
    assert_eq!(pace(&node), paced(100));
    node.wait(10);
    assert!(!pace(&node).pauses);
}

#[test]
fn writers_slow_down_gradually_while_a_checkpoint_does_not_end() {
    let (mut node, session) = TestNode::leading(|config| {
        config.set_wal_bytes(100 * PAGE_BYTES);
        (config.checkpoint_bytes, config.prune_bytes_max) = (u64::MAX, u64::MAX);
    });
    node.syncs_slowly = true;
    let mut waits = Vec::new();
    let waiting = loop {
        assert!(waits.len() < 200, "the WAL has no bound");
        let written = node.execute(session, INSERT_PAGE);
        let ticks = (0..100).find(|_| {
            node.commit_all();
            node.wait(1);
            node.answer(written).is_some()
        });
        match ticks {
            Some(ticks) => waits.push(ticks),
            None => break written,
        }
    };
    // Each commit has three frames, so the limit is reached after about 130.
    assert!(waits[..60].iter().all(|ticks| *ticks == 0), "{waits:?}");
    let delayed = waits.iter().filter(|ticks| **ticks > 0);
    assert!(delayed.count() > 10, "{waits:?}");
    assert!(waits.iter().all(|ticks| *ticks < 5), "{waits:?}");
    finish_checkpoint(&mut node);
    node.wait(2);
    node.commit_all();
    node.reply(waiting).unwrap();
}

#[test]
fn busy_databases_that_fill_a_round_do_not_starve_a_later_one() {
    let (mut node, _) = TestNode::leading(|config| {
        config.set_wal_bytes(8 * PAGE_BYTES);
        config.checkpoint_bytes = 1;
    });
    let sessions = Vec::from_iter((100..165).map(|it| node.open_database(it, &it.to_string())));
    let change = |node: &mut TestNode, session| {
        let written = node.execute(session, "PRAGMA user_version = 1");
        node.commit_all();
        node.reply(written).unwrap();
    };
    node.syncs_slowly = true;
    for session in &sessions {
        change(&mut node, *session);
    }
    node.wait(1);
    let is_served = (0..200).any(|_| {
        let synced = node.synced.take().expect("a file is being synced");
        let Input::Checkpointed { database, .. } = synced else {
            panic!("{synced:?}");
        };
        let number = node.replica().database_of(database).unwrap().name.parse();
        node.handle_inputs([synced]);
        number.is_ok_and(|number: usize| {
            change(&mut node, sessions[number - 100]);
            number == 164
        })
    });
    assert!(is_served);
}
