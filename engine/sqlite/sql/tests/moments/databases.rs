//! Creating, dropping and restoring databases, around commits and losses of leadership.

use std::collections::BTreeSet;

use bytes::Bytes;
use ringlite_entries::payload::{
    DatabaseAct, RestoreId, Section, decode, encode_act, ended_databases,
};
use ringlite_raft::{Entry, EntryKind, HardState, Message, RestoredLog, TermRun};
use ringlite_replica::request::{Admin, Request};
use ringlite_replica::{DatabaseEffect, Driver, Effect, Input, Replica};
use ringlite_types::{DatabaseId, EntryId, Error, LogIndex, Reply, RequestId, SessionId, Term};
use ringlite_vfs::PageSize;

use super::test_node::{TestNode, next_leader_begins, node_1, receive, sql_request};
use super::{INSERT, WHOLE, is_not_leader, stream};

const ADMIN: SessionId = SessionId(900);

fn administer(node: &mut TestNode, admin: Admin) -> RequestId {
    let (id, request_input) = node.new_request(ADMIN, Request::Admin(admin));
    node.handle_inputs([request_input]);
    id
}

fn drop_app(node: &mut TestNode) -> RequestId {
    administer(node, Admin::Drop { name: "app".into() })
}

fn is_gone(node: &mut TestNode, id: RequestId) -> bool {
    matches!(node.reply(id), Err(Error::DatabaseGone { .. }))
}

/// The sections of the newest entries, in log order.
fn sections(node: &TestNode) -> Vec<Section> {
    let entries = node.appends.iter().flat_map(|append| &append.entries);
    let data = entries.filter(|entry| entry.kind == EntryKind::Data);
    data.flat_map(|entry| decode(&entry.payload).unwrap())
        .collect()
}

#[test]
fn earlier_writes_precede_a_drop_in_the_log() {
    let (mut node, session) = TestNode::leading(|_| ());
    let first = node.execute(session, INSERT);
    // This write stays in the batch while the first one is written.
    let second = node.execute(session, INSERT);
    let dropped = drop_app(&mut node);
    let sections = sections(&node);
    let [
        ..,
        Section::Pages(_),
        Section::Pages(_),
        Section::Act(DatabaseAct::Drop { .. }),
    ] = sections.as_slice()
    else {
        panic!("{sections:?}");
    };
    assert!(node.answer(dropped).is_none(), "it is not committed");
    node.commit_all();
    for id in [first, second] {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
    assert_eq!(node.reply(dropped), Ok(Reply::Done));
    assert!(node.replica().databases().is_empty());
}

#[test]
fn a_drop_is_not_reported_before_it_is_committed() {
    let (mut node, session) = TestNode::leading(|_| ());
    let second = node.open(2);
    node.execute(session, "BEGIN IMMEDIATE");
    node.confirm();
    let parked = node.execute(second, INSERT);
    let dropped = drop_app(&mut node);
    let after = node.execute(session, INSERT);
    node.confirm();
    for id in [parked, dropped, after] {
        assert!(node.answer(id).is_none(), "{:?}", node.answer(id));
    }
    node.commit_all();
    assert_eq!(node.reply(dropped), Ok(Reply::Done));
    assert!(is_gone(&mut node, parked));
    assert!(is_gone(&mut node, after));
    let again = node.execute(session, INSERT);
    assert_eq!(
        node.reply(again),
        Err(Error::NoDatabaseOpened),
        "reported once"
    );
}

#[test]
fn a_drop_that_is_lost_with_leadership_has_no_effect() {
    let (mut node, session) = TestNode::leading(|_| ());
    let kept = node.execute(session, INSERT);
    node.commit_all();
    node.reply(kept).unwrap();
    // Closing its connection between two rows commits changes to the WAL that never reach the log.
    node.query(
        session,
        "INSERT INTO t VALUES (7, 'x'), (8, 'x') RETURNING id",
        ringlite_types::RowLimit::Batches { bytes: 1 },
    );
    let second = node.open(2);
    let parked = node.execute(second, INSERT);
    let before = node.last();
    let dropped = drop_app(&mut node);
    assert_eq!(node.last(), before.next());
    // The next leader has another entry there.
    node.handle_inputs([receive(3, next_leader_begins(before, before))]);
    assert_eq!(node.reply(dropped), Err(Error::OutcomeUnknown));
    assert!(is_not_leader(&mut node, parked));
    let after = node.execute(session, INSERT);
    assert!(is_not_leader(&mut node, after));
    assert_eq!(node.rows(), 1, "it is as it was");
    node.win();
    let session = node.open(3);
    let read = node.query(session, "SELECT id FROM t", WHOLE);
    node.confirm();
    assert!(matches!(node.reply(read), Ok(Reply::Rows(batch)) if batch.rows.len() == 1));
}

#[test]
fn a_stream_on_a_database_that_is_dropped_ends_with_it() {
    let (mut node, session) = TestNode::leading(|_| ());
    stream(&mut node, session);
    let dropped = drop_app(&mut node);
    node.commit_all();
    assert_eq!(node.reply(dropped), Ok(Reply::Done));
    let (next, request_input) = node.new_request(session, sql_request("SELECT 1"));
    node.handle_inputs([request_input]);
    node.confirm();
    assert!(is_gone(&mut node, next));
}

#[test]
fn a_name_is_free_as_soon_as_its_drop_is_in_the_log() {
    let (mut node, _) = TestNode::leading(|_| ());
    let old = node.replica().databases()[0].id;
    let dropped = drop_app(&mut node);
    let (opened, request_input) = node.new_request(
        SessionId(5),
        Request::Open {
            database: "app".into(),
            create: true,
        },
    );
    node.handle_inputs([request_input]);
    node.commit_all();
    node.confirm();
    assert_eq!(node.reply(dropped), Ok(Reply::Done));
    assert_eq!(node.reply(opened), Ok(Reply::Opened));
    let new = node.replica().databases()[0].id;
    assert!(new > old);
    let again = drop_app(&mut node);
    let twice = drop_app(&mut node);
    node.commit_all();
    node.confirm();
    assert_eq!(node.reply(again), Ok(Reply::Done));
    assert!(matches!(node.reply(twice), Err(Error::Misuse { .. })));
}

/// The log counts whether or not it is committed, but the reply waits for the commit.
#[test]
fn opening_without_creating_sees_uncommitted_entries() {
    let (mut node, _) = TestNode::leading(|_| ());
    let mut session = 10;
    let mut open = |node: &mut TestNode| {
        session += 1;
        let request = Request::Open {
            database: "new".into(),
            create: false,
        };
        let (id, request_input) = node.new_request(SessionId(session), request);
        node.handle_inputs([request_input]);
        node.confirm();
        id
    };
    let create = Admin::Create {
        name: "new".into(),
        page_size: PageSize::new(4096).unwrap(),
    };
    let created = administer(&mut node, create);
    let opened = open(&mut node);
    assert!(node.answer(opened).is_none(), "it is not committed");
    node.commit_all();
    node.confirm();
    assert_eq!(node.reply(created), Ok(Reply::Done));
    assert_eq!(node.reply(opened), Ok(Reply::Opened));
    let dropped = administer(&mut node, Admin::Drop { name: "new".into() });
    let rejected = open(&mut node);
    assert!(node.answer(rejected).is_none(), "it is not committed");
    node.commit_all();
    node.confirm();
    assert_eq!(node.reply(dropped), Ok(Reply::Done));
    assert!(matches!(node.reply(rejected), Err(Error::Misuse { .. })));
    let names = node.replica().databases().into_iter();
    assert_eq!(names.map(|known| known.name).collect::<Vec<_>>(), ["app"]);
}

/// Once it was in the log, a database for which no node has descriptors would stop them all.
#[test]
fn databases_beyond_the_limit_are_rejected_before_they_are_in_the_log() {
    let (mut node, _) = TestNode::leading(|config| config.databases_max = 3);
    let create = |name: &str| Admin::Create {
        name: name.into(),
        page_size: PageSize::new(4096).unwrap(),
    };
    let made = administer(&mut node, create("two"));
    let (opened, request_input) = node.new_request(SessionId(10), open("three"));
    node.handle_inputs([request_input]);
    // None of them is committed yet.
    let rejected = administer(&mut node, create("four"));
    let (also_refused, request_input) = node.new_request(SessionId(11), open("five"));
    node.handle_inputs([request_input]);
    node.commit_all();
    node.confirm();
    assert_eq!(node.reply(made), Ok(Reply::Done));
    assert_eq!(node.reply(opened), Ok(Reply::Opened));
    for rejected in [rejected, also_refused] {
        let rejection = node.reply(rejected).unwrap_err().to_string();
        assert!(rejection.contains("3 databases"), "{rejection}");
    }
    drop_app(&mut node);
    let made = administer(&mut node, create("four"));
    node.commit_all();
    node.confirm();
    assert!(
        matches!(node.reply(made), Err(Error::Misuse { .. })),
        "its end is not committed"
    );
    let made = administer(&mut node, create("four"));
    node.commit_all();
    assert_eq!(node.reply(made), Ok(Reply::Done));
}

fn open(name: &str) -> Request {
    Request::Open {
        database: name.into(),
        create: true,
    }
}

fn follower_with(acts: Vec<DatabaseAct>) -> TestNode {
    let mut node = TestNode::new(|_| ());
    let entries: Vec<_> = (1..)
        .zip(acts)
        .map(|(index, act)| Entry {
            term: Term(1),
            index: LogIndex(index),
            kind: EntryKind::Data,
            payload: encode_act(&act),
        })
        .collect();
    let append = Message::Append {
        term: Term(1),
        prev: EntryId::default(),
        commit: LogIndex(entries.len() as u64),
        matched_by_all: LogIndex::ZERO,
        entries,
    };
    node.handle_inputs([receive(3, append)]);
    node
}

fn create(name: &str, page_size: u32) -> DatabaseAct {
    DatabaseAct::Create {
        name: name.to_owned(),
        page_size: PageSize::new(page_size).unwrap(),
    }
}

fn drop_of(index: u64) -> DatabaseAct {
    DatabaseAct::Drop {
        database: DatabaseId(LogIndex(index)),
    }
}

#[test]
fn drops_and_creations_of_one_name_in_one_batch_are_applied_in_order() {
    let node = follower_with(vec![
        create("app", 512),
        drop_of(1),
        create("app", 8192),
        drop_of(1),
        create("app", 1024),
    ]);
    let databases = node.replica().databases();
    assert_eq!(databases.len(), 1);
    // A second drop of the first one has no effect, and neither has a second creation.
    assert_eq!(databases[0].id, DatabaseId(LogIndex(3)));
}

/// A whole database file of one page.
fn file() -> Bytes {
    ringlite_vfs::first_page(PageSize::DEFAULT).into()
}

fn restore_of(index: u64, name: &str, replaces: Option<u64>) -> Vec<DatabaseAct> {
    let restore = RestoreId(LogIndex(index));
    let (start, end) = (file().slice(..1000), file().slice(1000..));
    vec![
        DatabaseAct::BeginRestore { file_bytes: 4096 },
        DatabaseAct::RestoreChunk {
            restore,
            offset: 0,
            bytes: start,
        },
        DatabaseAct::RestoreChunk {
            restore,
            offset: 1000,
            bytes: end,
        },
        DatabaseAct::FinishRestore {
            restore,
            replaces: replaces.map(|index| DatabaseId(LogIndex(index))),
            name: name.to_owned(),
        },
    ]
}

#[test]
fn a_restored_file_replaces_a_database_atomically() {
    let mut acts = vec![create("app", 512)];
    acts.extend(restore_of(2, "app", Some(1)));
    let node = follower_with(acts);
    let databases = node.replica().databases();
    assert_eq!(databases.len(), 1);
    assert_eq!(databases[0].id, DatabaseId(LogIndex(5)));
    assert_eq!(node.files(), ["app", "app.sum"]);
    assert_eq!(node.replica().oldest_restore(), None);
}

#[test]
fn a_new_leaders_noop_discards_unfinished_restores_and_late_chunks_are_ignored() {
    let mut acts = restore_of(1, "app", None);
    acts.truncate(3);
    let mut node = follower_with(acts);
    assert_eq!(node.replica().oldest_restore(), Some(LogIndex(1)));
    assert_eq!(node.files(), ["restore-1"]);
    let noop = Entry {
        term: Term(2),
        index: LogIndex(4),
        kind: EntryKind::Noop,
        payload: Bytes::new(),
    };
    let finish = Entry {
        term: Term(2),
        index: LogIndex(5),
        kind: EntryKind::Data,
        payload: encode_act(restore_of(1, "app", None).last().unwrap()),
    };
    let append = Message::Append {
        term: Term(2),
        prev: EntryId {
            term: Term(1),
            index: LogIndex(3),
        },
        commit: LogIndex(5),
        matched_by_all: LogIndex::ZERO,
        entries: vec![noop, finish],
    };
    node.handle_inputs([receive(3, append)]);
    assert_eq!(node.replica().oldest_restore(), None);
    assert!(node.files().is_empty());
    assert!(node.replica().databases().is_empty());
}

fn begin_restore(node: &mut TestNode, replace: bool) -> RequestId {
    administer(
        node,
        Admin::BeginRestore {
            name: "app".into(),
            file_bytes: 4096,
            replace,
        },
    )
}

fn is_misuse(node: &mut TestNode, id: RequestId) -> bool {
    node.confirm();
    matches!(node.reply(id), Err(Error::Misuse { .. }))
}

#[test]
fn a_leader_restores_an_uploaded_file_when_it_is_committed() {
    let (mut node, session) = TestNode::leading(|_| ());
    let rejected = begin_restore(&mut node, false);
    assert!(is_misuse(&mut node, rejected), "there is a database");
    let begun = begin_restore(&mut node, true);
    assert!(node.answer(begun).is_none());
    assert!(node.files().iter().all(|name| name.starts_with("app")));
    node.commit_all();
    assert_eq!(node.reply(begun), Ok(Reply::Done));
    let sent = administer(&mut node, Admin::RestoreChunk(file()));
    node.commit_all();
    assert_eq!(node.reply(sent), Ok(Reply::Done));
    let written = node.execute(session, INSERT);
    let finished = administer(&mut node, Admin::FinishRestore);
    node.commit_all();
    assert_eq!(node.reply(finished), Ok(Reply::Done));
    assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));
    let session = node.open(2);
    let read = node.query(session, "SELECT name FROM sqlite_schema", WHOLE);
    node.confirm();
    assert!(matches!(node.reply(read), Ok(Reply::Rows(batch)) if batch.rows.is_empty()));
}

/// Otherwise every restart would read the file from the log again, until the next write.
#[test]
fn the_log_is_compacted_after_a_restore_without_a_write() {
    let (mut node, _) = TestNode::leading(|config| {
        config.checkpoint_bytes = 8192;
        config.log_window_bytes = 0;
    });
    begin_restore(&mut node, true);
    node.commit_all();
    administer(&mut node, Admin::RestoreChunk(file()));
    node.commit_all();
    administer(&mut node, Admin::FinishRestore);
    node.commit_all();
    assert_eq!(node.log_base, LogIndex::ZERO);
    node.handle_inputs([Input::Tick]);
    assert_eq!(node.log_base, node.last());
}

/// A follower with less space than the leader used to stop when its log filled the disk, and again
/// at each start.
#[test]
fn a_restore_needs_space_on_each_disk() {
    let (mut node, _) = TestNode::leading(|_| ());
    node.confirm_by(3, 2 * 4096 - 1);
    let rejected = begin_restore(&mut node, true);
    node.confirm();
    let rejected = node.reply(rejected).unwrap_err().to_string();
    assert!(rejected.contains("the disk of node 3"), "{rejected}");
    node.confirm_by(3, 2 * 4096);
    let begun = begin_restore(&mut node, true);
    node.commit_all();
    assert_eq!(node.reply(begun), Ok(Reply::Done));
    // The space is gone.
    node.confirm_by(3, 0);
    let sent = administer(&mut node, Admin::RestoreChunk(file()));
    node.commit_all();
    node.confirm();
    assert!(node.reply(sent).is_err());
    assert!(node.replica().oldest_restore().is_none());
}

#[test]
fn a_restore_ends_on_disconnect_timeout_and_loss_of_leadership() {
    let (mut node, _) = TestNode::leading(|config| config.restore_idle_ticks = 3);
    for end in 0..3 {
        let begun = begin_restore(&mut node, true);
        node.commit_all();
        assert_eq!(node.reply(begun), Ok(Reply::Done));
        assert!(node.replica().oldest_restore().is_some());
        match end {
            0 => node.handle_inputs([Input::SessionClosed { session: ADMIN }]),
            1 => {
                for _ in 0..5 {
                    node.handle_inputs([Input::Tick]);
                }
            }
            _ => {
                let deposed = node.deposed();
                node.handle_inputs([deposed]);
                node.win();
            }
        }
        node.commit_all();
        assert_eq!(node.replica().oldest_restore(), None, "{end}");
        assert_eq!(node.files(), ["app", "app.sum"]);
        let late = administer(&mut node, Admin::RestoreChunk(file()));
        node.confirm();
        assert!(node.reply(late).is_err());
    }
}

/// Every byte used to count as progress, so a slow restore could retain the log on all nodes
/// indefinitely.
#[test]
fn a_restore_that_is_too_slow_for_the_log_limit_is_aborted() {
    let (mut node, session) = TestNode::leading(|config| {
        config.log_window_bytes = 0;
        config.log_held_bytes_max = 40_000;
    });
    let begun = begin_restore(&mut node, true);
    node.commit_all();
    assert_eq!(node.reply(begun), Ok(Reply::Done));
    for sent in 0..20 {
        node.execute(session, INSERT);
        node.commit_all();
        node.handle_inputs([Input::Tick]);
        let byte = file().slice(sent..=sent);
        let taken = administer(
            &mut node,
            Admin::RestoreChunk(if sent == 0 { file().slice(..100) } else { byte }),
        );
        node.commit_all();
        node.confirm();
        if let Err(error) = node.reply(taken) {
            assert!(sent > 3, "it was aborted too early");
            assert!(error.to_string().contains("too long"), "{error}");
            assert_eq!(node.replica().oldest_restore(), None);
            return;
        }
    }
    panic!("the log is held forever");
}

/// Each used to be aborted as too slow, because the log also held the other one's file.
#[test]
fn concurrent_restores_do_not_abort_each_other() {
    const CHUNK_BYTES: usize = 12_288;
    const CHUNKS: usize = 8;
    let (mut node, _) = TestNode::leading(|config| {
        config.log_window_bytes = 0;
        // Enough for the padding between records, but less than the other file.
        config.log_held_bytes_max = 80_000;
    });
    let clients = [900, 901].map(SessionId);
    let new_request = |node: &mut TestNode, client, admin| {
        let (id, request_input) = node.new_request(client, Request::Admin(admin));
        node.handle_inputs([request_input, Input::Tick]);
        node.commit_all();
        node.confirm();
        assert_eq!(node.reply(id), Ok(Reply::Done));
    };
    for client in clients {
        let begin = Admin::BeginRestore {
            name: format!("of-{}", client.0),
            file_bytes: (CHUNKS * CHUNK_BYTES) as u64,
            replace: false,
        };
        new_request(&mut node, client, begin);
    }
    let mut rest = Bytes::from([&file()[..], &vec![0; CHUNKS * CHUNK_BYTES - 4096]].concat());
    while !rest.is_empty() {
        let chunk = rest.split_to(CHUNK_BYTES);
        for client in clients {
            new_request(&mut node, client, Admin::RestoreChunk(chunk.clone()));
        }
    }
}

/// Nothing can be proposed during a leadership transfer. A successful one would end the restore.
#[test]
fn a_restore_abandoned_during_a_failed_transfer_is_aborted_after_it() {
    let (mut node, _) = TestNode::leading(|_| ());
    let begun = begin_restore(&mut node, true);
    node.commit_all();
    assert_eq!(node.reply(begun), Ok(Reply::Done));
    node.handle_inputs([Input::TransferLeadership]);
    node.handle_inputs([Input::SessionClosed { session: ADMIN }]);
    while node.replica().is_transferring_leadership() {
        assert!(node.replica().oldest_restore().is_some());
        node.handle_inputs([Input::Tick]);
        node.confirm();
    }
    node.commit_all();
    assert_eq!(node.replica().oldest_restore(), None);
    assert_eq!(node.files(), ["app", "app.sum"]);
}

#[test]
fn an_invalid_file_is_rejected_before_any_of_it_is_in_the_log() {
    let (mut node, _) = TestNode::leading(|_| ());
    for bytes in [
        Bytes::from_static(&[0x5a; 4096]),
        file().slice(..99),
        Bytes::from([file().as_ref(), &[0]].concat()),
        Bytes::new(),
    ] {
        let begun = begin_restore(&mut node, true);
        node.commit_all();
        assert_eq!(node.reply(begun), Ok(Reply::Done));
        let rejected = administer(&mut node, Admin::RestoreChunk(bytes));
        node.commit_all();
        assert!(is_misuse(&mut node, rejected));
        let finished = administer(&mut node, Admin::FinishRestore);
        assert!(is_misuse(&mut node, finished));
        assert_eq!(node.files(), ["app", "app.sum"]);
    }
}

/// Otherwise a start would need space for all the pages that the database ever had.
#[test]
fn pages_of_a_database_that_the_log_drops_are_not_replayed() {
    let (mut node, _) = TestNode::leading(|_| ());
    let session = node.open_database(50, "b");
    node.execute(session, "CREATE TABLE u AS SELECT 1");
    node.commit_all();
    node.handle_inputs([Input::SessionClosed { session }]);
    administer(&mut node, Admin::Drop { name: "b".into() });
    let entries = node.appends.iter().flat_map(|append| &append.entries);
    let entries: Vec<_> = entries.cloned().collect();
    let last = entries[entries.len() - 1].index;
    let log = RestoredLog {
        runs: vec![TermRun {
            term: entries[0].term,
            first: entries[0].index,
        }],
        last,
        commit: last,
        tail: entries.clone(),
        ..RestoredLog::default()
    };
    let ended = entries
        .iter()
        .filter(|entry| entry.kind == EntryKind::Data)
        .map(|entry| ended_databases(&entry.payload).unwrap());
    let ended: BTreeSet<_> = ended.flatten().collect();
    assert_eq!(ended.len(), 1);
    for skips in [false, true] {
        let hard_state = HardState {
            term: entries[0].term,
            vote: None,
        };
        let replica = Replica::new(node_1(), hard_state, log.clone(), &[]);
        let mut other = Driver::new(replica.unwrap());
        if skips {
            other.skip(ended.clone());
        }
        for entry in &entries {
            other.replay(entry);
        }
        let is_of_ended = |effect: &Effect| match effect {
            Effect::Database(DatabaseEffect::Apply { change, .. }) => {
                ended.contains(&change.database)
            }
            _ => false,
        };
        let applied = std::iter::from_fn(|| other.next_effect()).filter(is_of_ended);
        assert_eq!(applied.count() == 0, skips);
    }
}
