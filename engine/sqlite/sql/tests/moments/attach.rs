//! Sessions with several databases, and transactions over them.

use ringlite_entries::payload::{Section, decode};
use ringlite_raft::{Entry, EntryKind};
use ringlite_replica::request::{Admin, Request};
use ringlite_replica::{Config, Input};
use ringlite_sql::Paused;
use ringlite_types::{Error, Reply, RequestId, RowLimit, SessionId, Value};
use rusqlite::ffi;

use super::test_node::{TestNode, WorkerStop, next_leader_begins, receive, sql_request};
use super::{INSERT, WHOLE, is_not_leader};

const BOTH: &str = "BEGIN; INSERT INTO main.t VALUES (NULL, 'x');
                    INSERT INTO other.t VALUES (NULL, 'x'); COMMIT";
const COUNT_BOTH: &str =
    "SELECT (SELECT count(*) FROM main.t) * 10 + (SELECT count(*) FROM other.t)";
/// Runs long enough to move to a worker, and inserts one row into each database.
const LONG_BOTH: &str = "BEGIN; INSERT INTO main.t VALUES (NULL, 'x');
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
    INSERT INTO other.t SELECT NULL, max(i) FROM n; COMMIT";

/// A leader with the databases `app` and `b`, each with an empty table `t`, and a session on `app`
/// that has attached `b` as `other`.
fn leading(change: impl FnOnce(&mut Config)) -> (TestNode, SessionId) {
    add_other(TestNode::leading(change))
}

fn add_other((mut node, session): (TestNode, SessionId)) -> (TestNode, SessionId) {
    let on_b = node.open_database(50, "b");
    done(
        &mut node,
        on_b,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, data TEXT)",
    );
    node.handle_inputs([Input::SessionClosed { session: on_b }]);
    done(&mut node, session, "ATTACH 'b' AS other");
    (node, session)
}

/// Runs the statement on the worker until it is about to commit.
fn run_to_commit(node: &mut TestNode) -> Paused {
    loop {
        match node.run_until_stop() {
            WorkerStop::Returned(returned) => node.report_end(returned),
            WorkerStop::NeedsEventLoop(paused) => return paused,
        }
        assert!(!node.on_workers.is_empty(), "it has committed on a worker");
    }
}

fn settle(node: &mut TestNode) {
    for _ in 0..4 {
        node.commit_all();
    }
    node.confirm();
}

/// Runs a script that must succeed.
fn done(node: &mut TestNode, session: SessionId, sql: &str) {
    let id = node.execute(session, sql);
    settle(node);
    let reply = node.reply(id);
    assert!(matches!(reply, Ok(Reply::Executed(_))), "{sql}: {reply:?}");
}

/// Runs a script that must fail.
fn error(node: &mut TestNode, session: SessionId, sql: &str) -> Error {
    let id = node.execute(session, sql);
    settle(node);
    node.reply(id).expect_err(sql)
}

fn integer(reply: ringlite_types::Result<Reply>) -> i64 {
    match reply {
        Ok(Reply::Rows(batch)) => match batch.rows[0][0] {
            Value::Integer(integer) => integer,
            ref other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

fn read(node: &mut TestNode, session: SessionId, sql: &str) -> i64 {
    let id = node.query(session, sql, WHOLE);
    settle(node);
    integer(node.reply(id))
}

fn counts(node: &mut TestNode) -> (usize, usize) {
    (node.rows_in("app"), node.rows_in("b"))
}

fn drop_database(node: &mut TestNode, name: &str) -> RequestId {
    let admin = Admin::Drop { name: name.into() };
    let (id, request_input) = node.new_request(SessionId(900), Request::Admin(admin));
    node.handle_inputs([request_input]);
    id
}

/// The entries with pages, and how many databases each changes.
fn page_entries(node: &TestNode) -> Vec<(Entry, usize)> {
    let entries = node.appends.iter().flat_map(|append| &append.entries);
    let entries =
        entries.filter(|entry| [EntryKind::Data, EntryKind::DataPart].contains(&entry.kind));
    let changed = entries.map(|entry| {
        let sections = decode(&entry.payload).unwrap();
        let pages = sections.iter().filter(|at| matches!(at, Section::Pages(_)));
        (entry.clone(), pages.count())
    });
    changed.filter(|(_, databases)| *databases > 0).collect()
}

#[test]
fn a_transaction_over_two_databases_is_one_entry() {
    let (mut node, session) = leading(|_| ());
    let before = node.last();
    let id = node.execute(session, BOTH);
    assert_eq!(node.last(), before.next());
    assert_eq!(page_entries(&node).last().unwrap().1, 2);
    node.confirm();
    assert!(node.answer(id).is_none(), "its entry is not committed");
    node.commit_all();
    assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    assert_eq!(counts(&mut node), (1, 1));
    node.replica().check_invariants();
}

#[test]
fn a_large_transaction_over_two_databases_is_one_run_and_takes_effect_atomically() {
    let (mut node, session) = leading(|config| config.part_bytes = 5_000);
    let fill = |schema: &str| {
        format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
             INSERT INTO {schema}.t SELECT i, replace(hex(zeroblob(900)), '00', 'xy') FROM n;"
        )
    };
    let before = node.last();
    let sql = format!("BEGIN; {} {} COMMIT", fill("other"), fill("main"));
    let id = node.execute(session, &sql);
    assert!(node.last().0 > before.0 + 6, "a run of several entries");
    let entries = page_entries(&node);
    let run = entries.iter().filter(|(entry, _)| entry.index > before);
    let kinds: Vec<_> = run.map(|(entry, _)| entry.kind).collect();
    let (last, parts) = kinds.split_last().unwrap();
    assert_eq!(*last, EntryKind::Data);
    assert!(parts.iter().all(|kind| *kind == EntryKind::DataPart));
    // This leader learns of the commit of the first parts only, which hold one of the databases.
    let inputs = [node.persisted(), node.accepted(before.next().next())];
    node.handle_inputs(inputs);
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    assert!(matches!(node.reply(id), Err(Error::OutcomeUnknown)));
    assert_eq!(counts(&mut node), (0, 0));
    // The next leader commits the rest, so the run is applied from its first part.
    let last = node.last();
    node.handle_inputs([receive(3, next_leader_begins(last, last.next()))]);
    assert_eq!(counts(&mut node), (20, 20));
}

#[test]
fn a_deposed_leader_keeps_nothing_of_a_transaction_over_two_databases() {
    for sql in [
        BOTH,
        "BEGIN; INSERT INTO main.t VALUES (1, 'x'); INSERT INTO other.t VALUES (1, 'x')",
    ] {
        let (mut node, session) = leading(|_| ());
        let (_, request_input) = node.new_request(session, sql_request(sql));
        let deposed = node.deposed();
        node.handle_inputs([request_input, deposed]);
        assert_eq!(counts(&mut node), (0, 0));
        node.win();
        let session = node.open(70);
        done(&mut node, session, "ATTACH 'b' AS other");
        done(&mut node, session, BOTH);
        assert_eq!(counts(&mut node), (1, 1));
    }
}

/// SQLite commits `main` first. The other database cannot hold the transaction's changes, which
/// shows only at its own commit.
#[test]
fn a_commit_that_fails_in_the_second_database_leaves_nothing_in_the_first() {
    let (mut node, session) = add_other(TestNode::bounded(40 * 4096, |_| ()).lead());
    let neighbour = node.open(2);
    done(&mut node, neighbour, "INSERT INTO t VALUES (7, 'mine')");
    // This session is in the middle of a read, with a page cache from before the rollback.
    done(&mut node, neighbour, "BEGIN");
    assert_eq!(read(&mut node, neighbour, "SELECT count(*) FROM t"), 1);
    let before = node.last();
    done(&mut node, session, "BEGIN");
    done(&mut node, session, "INSERT INTO main.t VALUES (1, 'x')");
    done(
        &mut node,
        session,
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60)
         INSERT INTO other.t SELECT i, hex(zeroblob(1900)) FROM n",
    );
    let failed = error(&mut node, session, "COMMIT");
    assert_eq!(failed.code(), ffi::SQLITE_FULL, "{failed}");
    assert_eq!(node.last(), before, "nothing is in the log");
    assert_eq!(counts(&mut node), (1, 0));
    // This session and all others continue as before.
    assert_eq!(read(&mut node, session, COUNT_BOTH), 10);
    assert_eq!(read(&mut node, neighbour, "SELECT count(*) FROM t"), 1);
    done(
        &mut node,
        neighbour,
        "INSERT INTO t VALUES (8, 'mine'); COMMIT",
    );
    done(&mut node, session, BOTH);
    assert_eq!(read(&mut node, neighbour, "SELECT count(*) FROM t"), 3);
    assert_eq!(counts(&mut node), (3, 1));
    for check in [
        "PRAGMA main.integrity_check",
        "PRAGMA other.integrity_check",
    ] {
        let id = node.query(session, check, WHOLE);
        settle(&mut node);
        let Ok(Reply::Rows(rows)) = node.reply(id) else {
            panic!("rows")
        };
        assert_eq!(rows.rows[0][0], Value::Text("ok".into()));
    }
}

/// The commit of an earlier statement in the same script survives when a later commit is undone.
#[test]
fn an_undone_commit_keeps_an_earlier_one() {
    let (mut node, session) = add_other(TestNode::bounded(40 * 4096, |_| ()).lead());
    let script = "INSERT INTO main.t VALUES (1, 'x'); INSERT INTO other.t VALUES (100, 'x');
        BEGIN; INSERT INTO main.t VALUES (2, 'x');
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60)
        INSERT INTO other.t SELECT i, hex(zeroblob(1900)) FROM n; COMMIT";
    let failed = error(&mut node, session, script);
    assert_eq!(failed.code(), ffi::SQLITE_FULL, "{failed}");
    assert_eq!(counts(&mut node), (1, 1));
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    assert_eq!(counts(&mut node), (1, 1), "they are committed");
}

#[test]
fn a_long_transaction_over_two_databases_is_captured_atomically() {
    let (mut node, session) = leading(|_| ());
    let neighbour = node.open(2);
    node.move_early();
    let before = node.last();
    let id = node.execute(session, LONG_BOTH);
    let paused = run_to_commit(&mut node);
    // None of it is visible before its commit.
    let seen = node.query(neighbour, "SELECT count(*) FROM t", WHOLE);
    node.confirm();
    assert_eq!(integer(node.reply(seen)), 0);
    let parked = node.execute(neighbour, INSERT);
    node.visit(paused);
    assert_eq!(node.last(), before.next());
    assert_eq!(page_entries(&node).last().unwrap().1, 2);
    node.finish_workers();
    settle(&mut node);
    for id in [id, parked] {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
    assert_eq!(counts(&mut node), (2, 1));
}

#[test]
fn a_transaction_that_is_stopped_at_its_commit_is_rolled_back() {
    for is_deposed in [false, true] {
        let (mut node, session) = leading(|_| ());
        node.move_early();
        let id = node.execute(session, LONG_BOTH);
        let paused = run_to_commit(&mut node);
        if is_deposed {
            let deposed = node.deposed();
            node.handle_inputs([deposed]);
            assert!(is_not_leader(&mut node, id));
        } else {
            node.handle_inputs([Input::Interrupted { session }]);
        }
        node.visit(paused);
        node.finish_workers();
        if !is_deposed {
            settle(&mut node);
            let error = node.reply(id).unwrap_err();
            assert_eq!(error.code(), ffi::SQLITE_INTERRUPT, "{error}");
        }
        assert_eq!(counts(&mut node), (0, 0));
    }
}

#[test]
fn writers_that_attach_in_opposite_orders_do_not_deadlock() {
    let (mut node, first) = leading(|_| ());
    let second = node.open_database(2, "b");
    done(&mut node, second, "ATTACH 'app' AS other");
    let third = node.open_database(3, "b");
    done(&mut node, first, "BEGIN IMMEDIATE");
    let opposite = node.execute(second, BOTH);
    let alone = node.execute(third, INSERT);
    settle(&mut node);
    assert!(node.answer(opposite).is_none() && node.answer(alone).is_none());
    done(&mut node, first, "INSERT INTO other.t VALUES (NULL, 'x')");
    done(&mut node, first, "COMMIT");
    settle(&mut node);
    for id in [opposite, alone] {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
    assert_eq!(counts(&mut node), (1, 3));
    // Both write concurrently and repeatedly, while their runs move to workers.
    node.move_early();
    let mut ids = Vec::new();
    for _ in 0..5 {
        ids.push(node.execute(first, LONG_BOTH));
        ids.push(node.execute(second, LONG_BOTH));
        ids.push(node.execute(third, INSERT));
        node.finish_workers();
    }
    settle(&mut node);
    for id in ids {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
    assert_eq!(counts(&mut node), (11, 18));
}

/// A commit in the middle of a statement would keep the rest of that statement on the event loop,
/// for an unlimited time.
#[test]
fn a_statement_that_commits_while_it_reads_is_rejected_with_attached_databases() {
    let (mut node, session) = leading(|_| ());
    done(
        &mut node,
        session,
        "CREATE VIRTUAL TABLE x USING fts4(a);
         INSERT INTO x VALUES ('a'); INSERT INTO x VALUES ('b')",
    );
    let optimize = "SELECT optimize(x) FROM x LIMIT 1";
    let query = node.query(session, optimize, WHOLE);
    settle(&mut node);
    let rejected = node.reply(query).unwrap_err();
    assert!(rejected.to_string().contains("detach"), "{rejected}");
    done(&mut node, session, "DETACH other");
    let query = node.query(session, optimize, WHOLE);
    settle(&mut node);
    node.reply(query).unwrap();
}

#[test]
fn changes_that_a_statement_keeps_despite_a_conflict_are_committed() {
    let (mut node, session) = leading(|_| ());
    let insert = "INSERT OR FAIL INTO t VALUES (7, 'x'), (7, 'y')";
    let conflict = error(&mut node, session, insert);
    assert!(conflict.to_string().contains("UNIQUE"), "{conflict}");
    assert_eq!(counts(&mut node), (1, 0));
}

#[test]
fn a_reply_waits_for_commits_seen_in_a_detached_database() {
    let (mut node, session) = leading(|_| ());
    let on_b = node.open_database(51, "b");
    node.execute(on_b, INSERT);
    let script = "UPDATE t SET data = 'y' WHERE 0 = (SELECT count(*) FROM other.t); DETACH other";
    let script = node.execute(session, script);
    node.confirm();
    assert!(
        node.answer(script).is_none(),
        "it has seen a write that may be lost"
    );
    settle(&mut node);
    node.reply(script).unwrap();
}

#[test]
fn a_reply_waits_for_commits_seen_in_an_attached_database() {
    let (mut node, session) = leading(|_| ());
    let writer = node.open_database(2, "b");
    let written = node.execute(writer, INSERT);
    let seen = node.query(session, "SELECT count(*) FROM other.t", WHOLE);
    node.confirm();
    assert!(
        node.answer(seen).is_none(),
        "it has seen a write that may be lost"
    );
    node.commit_all();
    assert_eq!(integer(node.reply(seen)), 1);
    assert!(node.reply(written).is_ok());
}

#[test]
fn a_write_conflicts_with_a_commit_in_another_database_of_its_transaction() {
    let (mut node, reader) = leading(|_| ());
    let writer = node.open(2);
    done(&mut node, writer, "ATTACH 'b' AS other");
    done(&mut node, reader, "CREATE TEMP TABLE notes (a)");
    let insert = |schema| format!("INSERT INTO {schema}.t VALUES (NULL, 'x')");
    for (source, target) in [("main", "other"), ("other", "main")] {
        let count = format!("SELECT count(*) FROM {source}.t");
        done(&mut node, reader, "BEGIN");
        read(&mut node, reader, &count);
        done(&mut node, writer, &insert(source));
        done(&mut node, reader, "INSERT INTO notes VALUES (1)");
        let conflict = error(&mut node, reader, &insert(target));
        assert_eq!(conflict.code(), ffi::SQLITE_BUSY_SNAPSHOT);

        // A commit before the first read is no conflict.
        done(&mut node, reader, "ROLLBACK; BEGIN; SAVEPOINT s");
        done(&mut node, writer, &insert(source));
        read(&mut node, reader, &count);
        done(&mut node, reader, &(insert(target) + "; COMMIT"));
    }
}

#[test]
fn a_transaction_takes_all_its_snapshots_at_one_moment() {
    let (mut node, reader) = leading(|_| ());
    let writer = node.open(2);
    done(&mut node, writer, "ATTACH 'b' AS other");
    for begin in [
        "BEGIN",
        "SAVEPOINT s",
        "BEGIN; PRAGMA capture_changes = OFF",
    ] {
        done(&mut node, reader, begin);
        let in_main = read(&mut node, reader, "SELECT count(*) FROM main.t");
        done(&mut node, writer, BOTH);
        let in_other = read(&mut node, reader, "SELECT count(*) FROM other.t");
        assert_eq!(in_main, in_other, "{begin}");
        // So it cannot write on the basis of its reads.
        let sql = "INSERT INTO other.t VALUES (NULL, 'x')";
        assert_eq!(
            error(&mut node, reader, sql).code(),
            ffi::SQLITE_BUSY_SNAPSHOT
        );
        done(&mut node, reader, "ROLLBACK");
    }
    // A writer takes its snapshots at the same moment as its locks.
    done(
        &mut node,
        reader,
        "BEGIN; INSERT INTO main.t VALUES (NULL, 'x')",
    );
    let parked = node.execute(writer, BOTH);
    done(
        &mut node,
        reader,
        "INSERT INTO other.t VALUES (NULL, 'x'); COMMIT",
    );
    settle(&mut node);
    assert!(node.reply(parked).is_ok());
    assert_eq!(counts(&mut node), (5, 5));
}

/// On a worker, the event loop could commit between the first snapshot and the second.
#[test]
fn a_recompiled_read_takes_its_snapshots_on_the_event_loop() {
    let (mut node, reader) = leading(|_| ());
    let sql = format!(
        "SELECT count(*) FROM main.t AS a, other.t AS b WHERE a.id IN ({})",
        vec!["b.id"; 32].join(", ")
    );
    assert_eq!(read(&mut node, reader, &sql), 0);
    let other = node.open(2);
    done(&mut node, other, "CREATE TABLE u (a)");
    node.move_early();
    let counted = node.query(reader, &sql, WHOLE);
    assert_eq!(node.on_workers.len(), 1, "it is recompiled");
    let WorkerStop::NeedsEventLoop(paused) = node.run_until_stop() else {
        panic!("it has read on a worker");
    };
    node.visit(paused);
    node.finish_workers();
    node.confirm();
    assert_eq!(integer(node.reply(counted)), 0);
}

#[test]
fn one_script_can_attach_write_and_detach_a_database() {
    let (mut node, first) = leading(|_| ());
    let second = node.open(2);
    let holder = node.open_database(3, "b");
    done(&mut node, holder, "BEGIN IMMEDIATE");
    let script = format!(
        "INSERT INTO t VALUES (1, 'x'); ATTACH 'b' AS other; {BOTH}; DETACH other;
                          INSERT INTO t VALUES (NULL, 'x')"
    );
    let scripted = node.execute(second, &script);
    settle(&mut node);
    assert!(node.answer(scripted).is_none(), "b is locked");
    assert_eq!(counts(&mut node), (1, 0));
    done(&mut node, holder, "COMMIT");
    settle(&mut node);
    let reply = node.reply(scripted);
    assert!(reply.is_ok(), "{reply:?}");
    assert_eq!(counts(&mut node), (3, 1));
    // It no longer waits for b.
    done(&mut node, holder, "BEGIN IMMEDIATE");
    done(&mut node, second, INSERT);
    let parked = node.execute(first, INSERT);
    settle(&mut node);
    assert!(node.answer(parked).is_none(), "it needs both locks");
    done(&mut node, holder, "ROLLBACK");
    assert!(node.reply(parked).is_ok());
}

/// "Not leader" means that nothing was done, so the client would run the whole script again.
#[test]
fn a_script_that_has_written_is_not_reported_as_rejected() {
    let script = format!("{INSERT}; ATTACH 'b' AS other; INSERT INTO other.t VALUES (NULL, 'x')");
    for resumes in [false, true] {
        let (mut node, _) = leading(|_| ());
        let second = node.open(2);
        let holder = node.open_database(3, "b");
        done(&mut node, holder, "BEGIN IMMEDIATE");
        let scripted = node.execute(second, &script);
        settle(&mut node);
        assert!(node.answer(scripted).is_none(), "b is locked");
        assert_eq!(counts(&mut node), (1, 0));
        let deposed = node.deposed();
        if resumes {
            // The rest of the script has just been resumed, and must not start.
            let (_, request_input) = node.new_request(holder, sql_request("ROLLBACK"));
            node.handle_inputs([request_input, deposed]);
        } else {
            node.handle_inputs([deposed]);
        }
        assert_eq!(node.reply(scripted), Err(Error::OutcomeUnknown));
        assert_eq!(counts(&mut node), (1, 0));
    }
}

#[test]
fn an_invalid_attach_is_rejected_with_the_reason() {
    let (mut node, session) = leading(|_| ());
    for (sql, words) in [
        (
            "ATTACH 'b' AS again",
            "already open in this session, as other",
        ),
        (
            "ATTACH 'app' AS again",
            "already open in this session, as main",
        ),
        ("ATTACH 'c' AS c", "there is no database of this name"),
        ("ATTACH ':memory:' AS c", "give the name of a database"),
        ("ATTACH '' AS c", "give the name of a database"),
        ("ATTACH '/etc/passwd' AS c", "give the name of a database"),
        (
            "ATTACH 'file:b?vfs=unix' AS c",
            "give the name of a database",
        ),
        ("ATTACH 'b-wal' AS c", "give the name of a database"),
        ("ATTACH ('b' || '') AS c", "name is a literal"),
        ("ATTACH ?1 AS c", "name is a literal"),
        ("BEGIN; ATTACH 'c' AS c", "within a transaction"),
        ("DETACH other", "within a transaction"),
        ("ROLLBACK; DETACH main", "cannot detach database main"),
        ("DETACH nobody", "no such database: nobody"),
    ] {
        let error = error(&mut node, session, sql).to_string();
        assert!(error.contains(words), "{sql}: {error}");
    }
    assert_eq!(read(&mut node, session, COUNT_BOTH), 0);
    done(
        &mut node,
        session,
        "DETACH DATABASE other; ATTACH DATABASE b AS other",
    );
    done(&mut node, session, BOTH);
    let pragma = node.query(session, "PRAGMA other.synchronous", WHOLE);
    settle(&mut node);
    assert_eq!(integer(node.reply(pragma)), 0, "as for its own database");
}

#[test]
fn dropping_a_database_ends_the_sessions_that_have_attached_it() {
    for state in [
        "idle",
        "open",
        "writing",
        "between rows",
        "on a worker",
        "at its commit",
    ] {
        let (mut node, session) = leading(|_| ());
        let own = node.open(2);
        let mut request_input = None;
        match state {
            "open" => done(
                &mut node,
                session,
                "BEGIN; INSERT INTO other.t VALUES (1, 'x')",
            ),
            "writing" => done(
                &mut node,
                session,
                "BEGIN; INSERT INTO main.t VALUES (1, 'x')",
            ),
            "between rows" => {
                let sql = "INSERT INTO main.t VALUES (1, 'x'), (2, 'x') RETURNING id";
                let first = node.query(session, sql, RowLimit::Batches { bytes: 1 });
                node.confirm();
                assert!(node.reply(first).is_ok());
            }
            "on a worker" | "at its commit" => {
                node.move_early();
                request_input = Some(node.execute(session, LONG_BOTH));
            }
            _ => {}
        }
        let paused = (state == "at its commit").then(|| run_to_commit(&mut node));
        let parked = node.execute(own, INSERT);
        let dropped = drop_database(&mut node, "b");
        settle(&mut node);
        if let Some(paused) = paused {
            node.visit(paused);
        }
        node.finish_workers();
        settle(&mut node);
        assert_eq!(node.reply(dropped), Ok(Reply::Done), "{state}");
        let reply = node.answer(parked);
        assert!(matches!(reply, Some(Ok(_))), "{state}: {reply:?}");
        if let Some(request_input) = request_input {
            assert!(node.reply(request_input).is_err(), "{state}");
        }
        let rows = if state == "between rows" { 3 } else { 1 };
        assert_eq!(
            node.rows_in("app"),
            rows,
            "{state}: nothing of the transaction"
        );
        let reported = error(&mut node, session, INSERT);
        match state {
            "between rows" => assert_eq!(reported, Error::OutcomeUnknown),
            _ => assert!(
                matches!(reported, Error::DatabaseGone { .. }),
                "{state}: {reported}"
            ),
        }
        assert_eq!(error(&mut node, session, INSERT), Error::NoDatabaseOpened);
        node.replica().check_invariants();
    }
}

#[test]
fn dropping_a_detached_database_ends_no_session() {
    let (mut node, session) = leading(|_| ());
    done(&mut node, session, "DETACH other");
    let dropped = drop_database(&mut node, "b");
    settle(&mut node);
    assert!(node.reply(dropped).is_ok());
    done(&mut node, session, INSERT);
    assert_eq!(node.rows(), 1);
}

#[test]
fn a_database_whose_drop_is_in_the_log_is_not_kept_attached() {
    let (mut node, session) = leading(|_| ());
    done(&mut node, session, "DETACH other");
    let dropped = drop_database(&mut node, "b");
    let attached = node.execute(session, "ATTACH 'b' AS other");
    let written = node.execute(session, BOTH);
    settle(&mut node);
    assert!(node.reply(dropped).is_ok());
    assert!(node.reply(attached).is_ok());
    assert!(matches!(
        node.reply(written),
        Err(Error::DatabaseGone { .. })
    ));
    assert_eq!(node.rows(), 0);
}
