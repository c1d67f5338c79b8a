//! Single moments that went wrong once, or would with a likely mistake.

mod attach;
mod capture;
mod databases;
mod deltas;
mod exactly_once;
mod follower_reads;
mod following;
mod large;
mod level;
mod lone;
mod long_runs;
mod members;
mod prune;
mod resuming;
mod room;
mod shared_handles;
mod snapshots;
mod turns;
mod unfinished;

use std::path::Path;

use ringlite_raft::{Entry, EntryId, EntryKind, LogIndex, Message, Term};

use lone::{Lone, heartbeat_reply, next_leader_begins, receive, sql_request};
use ringlite_replica::payload::{DatabaseAct, encode_act};
use ringlite_replica::request::{Reply, Request, RequestId, RowLimit, SessionId, Source, Work};
use ringlite_replica::{Error, Input};
use ringlite_vfs::PageSize;

const INSERT: &str = "INSERT INTO t VALUES (NULL, 'x')";
const WHOLE: RowLimit = RowLimit::Whole { bytes_max: 1 << 20 };

/// An insertion of several rows that stands between two of them: it holds the write lock.
fn stream(lone: &mut Lone, session: SessionId) -> RequestId {
    let sql = "INSERT INTO t VALUES (1, 'x'), (2, 'x'), (3, 'x') RETURNING id";
    let first = lone.query(session, sql, RowLimit::Batches { bytes: 1 });
    lone.confirm();
    match lone.reply(first) {
        Ok(Reply::Rows(batch)) => assert!(!batch.complete),
        other => panic!("{other:?}"),
    }
    first
}

fn is_not_leader(lone: &mut Lone, id: RequestId) -> bool {
    matches!(lone.reply(id), Err(Error::NotLeader { .. }))
}

#[test]
fn a_writer_that_may_go_on_in_the_turn_of_the_step_down_does_not() {
    let (mut lone, first) = Lone::leading(|config| config.uncommitted_bytes_max = 1);
    let second = lone.open(2);
    let written = lone.execute(first, INSERT);
    let parked = lone.execute(second, INSERT);
    let inputs = [lone.persisted(), lone.accepted(lone.last()), lone.deposed()];
    lone.turn(inputs);
    assert!(matches!(lone.reply(written), Ok(Reply::Executed(_))));
    assert!(is_not_leader(&mut lone, parked));
    assert_eq!(lone.rows(), 1, "what was refused is there");
}

#[test]
fn a_stream_that_the_step_down_ends_leaves_nothing_behind() {
    let (mut lone, session) = Lone::leading(|_| ());
    stream(&mut lone, session);
    let deposed = lone.deposed();
    lone.turn([deposed]);
    assert_eq!(lone.rows(), 0, "its connection's end has committed it");
}

#[test]
fn a_leader_that_was_rolled_back_and_leads_again_answers_reads() {
    let (mut lone, session) = Lone::leading(|_| ());
    let (id, asked) = lone.ask(session, sql_request(INSERT));
    let inputs = [asked, lone.deposed()];
    lone.turn(inputs);
    assert!(is_not_leader(&mut lone, id));
    lone.win();
    let session = lone.open(2);
    let read = lone.query(session, "SELECT id FROM t", WHOLE);
    lone.confirm();
    assert!(matches!(lone.reply(read), Ok(Reply::Rows(batch)) if batch.rows.is_empty()));
}

#[test]
fn a_run_that_the_next_leader_commits_is_applied_from_its_first_part() {
    let (mut lone, session) = Lone::leading(|config| config.part_bytes = 5_000);
    let before = lone.last();
    let written = lone.execute(
        session,
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
         INSERT INTO t SELECT i, replace(hex(zeroblob(900)), '00', 'xy') FROM n",
    );
    let last = lone.last();
    assert!(last.0 > before.0 + 3, "a run of several entries");
    // This leader learns of the commit of the first parts only.
    let inputs = [lone.persisted(), lone.accepted(LogIndex(before.0 + 2))];
    lone.turn(inputs);
    assert!(lone.answer(written).is_none());
    let deposed = lone.deposed();
    lone.turn([deposed]);
    assert!(matches!(lone.reply(written), Err(Error::OutcomeUnknown)));
    assert_eq!(lone.rows(), 0);
    lone.turn([receive(3, next_leader_begins(last, last.next()))]);
    assert_eq!(lone.rows(), 20);
}

#[test]
fn a_follower_applies_what_is_committed_after_it_has_begun_to_write_what_came_with_it() {
    let mut lone = Lone::new(|_| ());
    let create = |index| Entry {
        term: Term(1),
        index: LogIndex(index),
        kind: EntryKind::Data,
        payload: encode_act(&DatabaseAct::Create {
            name: format!("database-{index}"),
            page_size: PageSize::DEFAULT,
        }),
    };
    let append = |prev: u64, commit, entries| {
        let message = Message::Append {
            term: Term(1),
            prev: EntryId {
                term: Term(u64::from(prev > 0)),
                index: LogIndex(prev),
            },
            commit: LogIndex(commit),
            matched_by_all: LogIndex(0),
            entries,
        };
        receive(2, message)
    };
    lone.one_turn([append(0, 0, vec![create(1)])]);
    let goes_on = lone.one_turn([append(1, 1, vec![create(2)])]);
    assert_eq!(lone.appends.len(), 2);
    assert!(goes_on);
    assert_eq!(lone.replica().status().applied, LogIndex(0));
    // In the next turn before anything else.
    lone.one_turn([]);
    assert_eq!(lone.replica().status().applied, LogIndex(1));
    assert!(lone.replica().find_database("database-1").is_some());
    // Without anything to write at once.
    assert!(!lone.one_turn([append(2, 2, vec![])]));
    assert_eq!(lone.replica().status().applied, LogIndex(2));
}

#[test]
fn records_that_their_turn_voids_say_nothing_of_what_replaced_them() {
    let mut lone = Lone::new(|_| ());
    let entry = |index, term, name: &str| Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Data,
        payload: encode_act(&DatabaseAct::Create {
            name: name.to_owned(),
            page_size: PageSize::DEFAULT,
        }),
    };
    let append = |from, prev_index, commit, entries: Vec<Entry>| {
        let term = entries[0].term;
        let message = Message::Append {
            term,
            prev: EntryId {
                term: Term(u64::from(prev_index > 0)),
                index: LogIndex(prev_index),
            },
            commit: LogIndex(commit),
            matched_by_all: LogIndex(0),
            entries,
        };
        receive(from, message)
    };
    // A node that stood still finds the messages of two leaders.
    lone.turn([
        append(2, 0, 0, vec![entry(1, 1, "a"), entry(2, 1, "b")]),
        append(3, 1, 2, vec![entry(2, 2, "c")]),
    ]);
    let commits: Vec<_> = lone
        .appends
        .iter()
        .map(|append| (append.entries.len(), append.commit.0))
        .collect();
    // With 2 in the first one, a crash between the two would make "b" a committed entry.
    assert_eq!(commits, [(2, 1), (1, 2)]);
}

#[test]
fn a_script_that_begins_another_transaction_has_to_be_confirmed_again() {
    for script in ["ROLLBACK; BEGIN", "COMMIT; BEGIN;", "ROLLBACK; SAVEPOINT s"] {
        let (mut lone, session) = Lone::leading(|_| ());
        let begun = lone.execute(session, "BEGIN");
        lone.confirm();
        lone.reply(begun).unwrap();
        let first = lone.query(session, "SELECT id FROM t", WHOLE);
        lone.confirm();
        lone.reply(first).unwrap();
        let second = lone.query(session, "SELECT id FROM t", WHOLE);
        assert!(lone.answer(second).is_some(), "the same snapshot");
        let again = lone.execute(session, script);
        lone.confirm();
        lone.reply(again).unwrap();
        // A new leader may have committed something since.
        let third = lone.query(session, "SELECT id FROM t", WHOLE);
        assert!(lone.answer(third).is_none(), "{script}: a stale read");
        lone.confirm();
        lone.reply(third).unwrap();
    }
}

#[test]
fn a_script_that_ends_a_transaction_reads_on_with_a_confirmation() {
    let (mut lone, session) = Lone::leading(|_| ());
    lone.execute(session, "BEGIN");
    lone.query(session, "SELECT id FROM t", WHOLE);
    lone.confirm();
    let after = lone.execute(session, "ROLLBACK; UPDATE t SET data = 'y' WHERE id = 77");
    assert!(lone.answer(after).is_none(), "it tells that there is no 77");
    lone.confirm();
    lone.reply(after).unwrap();
}

#[test]
fn a_stream_that_idled_too_long_is_not_said_to_be_rolled_back() {
    for is_deposed in [false, true] {
        let (mut lone, session) = Lone::leading(|config| config.write_idle_ticks = 3);
        let other = lone.open(2);
        stream(&mut lone, session);
        lone.execute(other, INSERT);
        lone.wait(4);
        lone.commit_all();
        lone.commit_all();
        assert_eq!(lone.rows(), 4, "SQLite commits it");
        if is_deposed {
            let deposed = lone.deposed();
            lone.turn([deposed]);
        }
        let (id, asked) = lone.ask(session, Request::Sql(Work::Continue));
        lone.turn([asked]);
        assert_eq!(lone.reply(id), Err(Error::OutcomeUnknown));
    }
}

#[test]
fn a_session_is_not_idle_while_a_leadership_transfer_delays_its_request() {
    let (mut lone, session) = Lone::leading(|config| config.write_idle_ticks = 3);
    let other = lone.open(2);
    stream(&mut lone, session);
    lone.execute(other, INSERT);
    // The other node never takes over.
    lone.turn([Input::HandOver]);
    let (id, asked) = lone.ask(session, Request::Sql(Work::Continue));
    lone.turn([asked]);
    while lone.replica().is_handing_over() {
        lone.wait(1);
    }
    lone.commit_all();
    assert!(matches!(lone.reply(id), Ok(Reply::Rows(_))));
}

#[test]
fn that_a_transaction_was_rolled_back_is_told_to_a_request_that_is_heard() {
    let (mut lone, session) = Lone::leading(|config| config.write_idle_ticks = 3);
    let other = lone.open(2);
    lone.execute(session, "BEGIN IMMEDIATE");
    lone.confirm();
    lone.wait(20);
    let in_nobodys_way = lone.execute(session, "SELECT 1 WHERE 0");
    lone.confirm();
    lone.reply(in_nobodys_way).unwrap();
    lone.execute(other, INSERT);
    lone.wait(4);
    let (passing, asked) = lone.ask(session, Request::Sql(Work::Interrupt));
    lone.turn([asked]);
    lone.confirm();
    assert_eq!(lone.reply(passing), Ok(Reply::Done));
    let commit = lone.execute(session, "COMMIT");
    let told = lone.reply(commit).unwrap_err();
    assert!(told.to_string().contains("idled too long"), "{told}");
}

#[test]
fn what_the_end_of_a_session_commits_gets_into_the_log() {
    let (mut lone, session) = Lone::leading(|_| ());
    stream(&mut lone, session);
    let before = lone.last();
    lone.turn([Input::SessionClosed { session }]);
    assert_eq!(lone.rows(), 3, "SQLite commits it");
    assert_eq!(lone.last(), before.next());
}

#[test]
fn a_parked_request_is_answered_when_its_session_is_closed() {
    let (mut lone, first) = Lone::leading(|_| ());
    let second = lone.open(2);
    lone.execute(first, "BEGIN IMMEDIATE");
    let parked = lone.execute(second, INSERT);
    assert!(lone.answer(parked).is_none());
    lone.turn([Input::SessionClosed { session: second }]);
    assert!(lone.reply(parked).is_err());
}

#[test]
fn digests_that_wait_are_bounded() {
    let (mut lone, _) = Lone::leading(|_| ());
    let ask = |serial| Input::DigestAsked {
        id: RequestId {
            session: SessionId(77),
            serial,
        },
        database: "app".into(),
        index_min: LogIndex(1_000_000),
    };
    let waiting_max = ringlite_replica::DIGESTS_WAITING_MAX as u64;
    for serial in 0..waiting_max + 3 {
        lone.turn([ask(serial)]);
    }
    for serial in 0..waiting_max + 3 {
        let id = RequestId {
            session: SessionId(77),
            serial,
        };
        match lone.answer(id) {
            None => assert!(serial < waiting_max),
            Some(Err(Error::Busy { .. })) => assert!(serial >= waiting_max),
            other => panic!("{serial}: {other:?}"),
        }
    }
}

/// A crash would leave a file with pages of an entry that the restart does not know to be
/// committed.
#[test]
fn what_commits_while_a_backfill_is_announced_is_not_a_part_of_it() {
    for wal_bytes_max in [1, 1 << 20] {
        let (mut lone, session) = Lone::leading(|config| {
            config.backfill_bytes = 1;
            config.wal_bytes_max = wal_bytes_max;
        });
        lone.saves_slowly = true;
        let mut saved = 0;
        for _ in 0..40 {
            lone.execute(session, INSERT);
            lone.commit_all();
            lone.turn([Input::Tick]);
            if std::mem::take(&mut lone.is_saving) {
                lone.turn([Input::ManifestSaved]);
                saved += 1;
            }
        }
        assert!(saved > 10, "only {saved} manifests");
    }
}

/// The core has other things to do than to write a whole WAL into the file.
#[test]
fn a_wal_that_has_grown_at_once_is_written_off_the_core_before_it_is_begun_anew() {
    let (mut lone, session) = Lone::leading(|config| {
        config.wal_bytes_max = 50_000;
        config.restart_bytes_max = 10_000;
    });
    let written = lone.execute(session, "INSERT INTO t VALUES (1, zeroblob(100000))");
    lone.commit_all();
    lone.reply(written).unwrap();
    lone.turn([Input::Tick]);
    assert_eq!(lone.restarts, [0], "one restart, with nothing to write");
    for _ in 0..2 {
        let written = lone.execute(session, INSERT);
        lone.commit_all();
        lone.reply(written).unwrap();
    }
    assert_eq!(lone.rows(), 3);
}

/// Until the file is synced no WAL can begin anew, and the log may be faster than that.
#[test]
fn a_wal_does_not_outgrow_a_disk_that_syncs_slowly() {
    let (mut lone, session) = Lone::leading(|config| {
        config.backfill_bytes = 1;
        config.wal_bytes_max = 50_000;
        config.wal_bytes_hard = 200_000;
    });
    lone.syncs_slowly = true;
    let waiting = (0..200).find_map(|_| {
        let written = lone.execute(session, INSERT);
        lone.commit_all();
        lone.turn([Input::Tick]);
        lone.answer(written).is_none().then_some(written)
    });
    let waiting = waiting.expect("the WAL has no bound");
    lone.syncs_slowly = false;
    let synced = lone.synced.take().expect("a file is being synced");
    lone.turn([synced]);
    lone.commit_all();
    lone.reply(waiting).unwrap();
}

/// All come in one turn, as after a stall, and in the midst of them the wait for a new WAL ends.
#[test]
fn a_write_that_the_next_leaders_have_replaced_is_not_acknowledged() {
    let frames = 3;
    let (mut lone, session) = Lone::leading(|config| config.wal_bytes_max = frames * 4096);
    let last = EntryId {
        term: Term(lone.replica().status().term),
        index: lone.last(),
    };
    let written = lone.execute(session, INSERT);
    lone.turn([Input::Tick]);
    assert!(lone.replica().is_any_parked());
    let next = |entry: EntryId| EntryId {
        term: entry.term.next(),
        index: entry.index.next(),
    };
    let append = |from, prev: EntryId| {
        let EntryId { term, index } = next(prev);
        let entry = Entry {
            term,
            index,
            kind: EntryKind::Noop,
            payload: bytes::Bytes::new(),
        };
        let message = Message::Append {
            term,
            prev,
            commit: prev.index,
            matched_by_all: LogIndex::ZERO,
            entries: vec![entry],
        };
        receive(from, message)
    };
    let first = append(2, last);
    let second = append(3, next(last));
    let ticks = std::iter::repeat_with(|| Input::Tick).take(5);
    lone.turn([first, second].into_iter().chain(ticks));
    assert_eq!(lone.reply(written), Err(Error::OutcomeUnknown));
    assert_eq!(lone.rows(), 0);
}

/// It proves that this node led after they had come, and nothing of what comes later.
#[test]
fn a_round_that_leaves_first_is_for_the_requests_that_had_come() {
    let (mut lone, session) = Lone::leading(|_| ());
    let other = lone.open(2);
    let rounds = |lone: &Lone| {
        let is_heartbeat = |message: &&Message| matches!(message, Message::Heartbeat { .. });
        lone.sent.iter().filter(is_heartbeat).count()
    };
    lone.sent.clear();
    let select = || {
        let source = Source::text("SELECT id FROM t", Vec::new());
        let limit = WHOLE;
        Request::Sql(Work::Query { source, limit })
    };
    let (read, asked) = lone.ask(session, select());
    assert!(lone.one_turn([asked]), "it has still to run");
    assert_eq!(rounds(&lone), 2, "one to each of the others");
    let (late, asked) = lone.ask(other, select());
    lone.turn([asked]);
    assert_eq!(rounds(&lone), 2, "the late one waits for that round");
    let first = lone.sent.iter().find_map(|message| match message {
        Message::Heartbeat { round, .. } => Some(*round),
        _ => None,
    });
    let term = Term(lone.replica().status().term);
    let round = first.expect("a heartbeat");
    lone.turn([receive(2, heartbeat_reply(term, round, u64::MAX))]);
    assert!(matches!(lone.reply(read), Ok(Reply::Rows(_))));
    assert!(lone.answer(late).is_none());
    assert_eq!(rounds(&lone), 4, "one more, for the late one alone");
    lone.confirm();
    assert!(matches!(lone.reply(late), Ok(Reply::Rows(_))));
}

/// Only there it is known what a reply waits for, and whether nothing was done.
#[test]
fn replies_leave_through_the_gate_alone() {
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    let mut answering = Vec::new();
    while let Some(folder) = folders.pop() {
        for item in std::fs::read_dir(folder).unwrap() {
            let path = item.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if std::fs::read_to_string(&path)
                .unwrap()
                .contains("push_back(Effect::Reply")
            {
                answering.push(path.file_name().unwrap().to_owned());
            }
        }
    }
    assert_eq!(answering, ["gate.rs"]);
}
