//! Statements that continue on a worker, and how their commits affect other sessions.

use ringlite_raft::Message;
use ringlite_replica::request::{Admin, MemberRequest, Request};
use ringlite_replica::{Config, Input};
use ringlite_types::{Error, NodeId, Reply, RequestId, Result, RowLimit, SessionId, Source, Work};

use super::test_node::TestNode;
use super::{INSERT, WHOLE, is_not_leader};

/// Runs long enough to move to a worker, and inserts one row.
pub(super) const LONG_INSERT: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
    INSERT INTO t SELECT NULL, max(i) FROM n";
const LONG_READ: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
    SELECT max(i), (SELECT count(*) FROM t) FROM n";
const COUNT: &str = "SELECT count(*) FROM t";

fn leading(change: impl FnOnce(&mut Config)) -> (TestNode, SessionId) {
    let (mut node, session) = TestNode::leading(change);
    node.move_early();
    (node, session)
}

fn long_insert(node: &mut TestNode, session: SessionId) -> RequestId {
    let id = node.execute(session, LONG_INSERT);
    assert_eq!(node.on_workers.len(), 1, "it has moved to a worker");
    id
}

/// One entry is written at a time.
fn commit_everything(node: &mut TestNode) {
    for _ in 0..4 {
        node.commit_all();
    }
}

fn is_interrupted(reply: &ringlite_types::Result<Reply>) -> bool {
    matches!(reply, Err(Error::Sqlite { code, .. }) if *code == rusqlite::ffi::SQLITE_INTERRUPT)
}

fn count(reply: ringlite_types::Result<Reply>) -> i64 {
    match reply {
        Ok(Reply::Rows(batch)) => match batch.rows[0][0] {
            ringlite_types::Value::Integer(count) => count,
            ref other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[test]
fn others_read_and_write_elsewhere_while_a_statement_is_on_a_worker() {
    let (mut node, first) = leading(|_| ());
    let second = node.open(2);
    let long = node.query(first, LONG_READ, WHOLE);
    assert_eq!(node.on_workers.len(), 1);
    let written = node.execute(second, INSERT);
    node.commit_all();
    assert!(
        matches!(node.reply(written), Ok(Reply::Executed(_))),
        "a reader stops no writer"
    );
    let returned = node.run_on_worker();
    node.report_end(returned);
    node.confirm();
    let Ok(Reply::Rows(batch)) = node.reply(long) else {
        panic!("rows")
    };
    assert_eq!(
        batch.rows[0][1],
        ringlite_types::Value::Integer(0),
        "its snapshot is from before"
    );
}

/// The write's outcome would be unknown, as it may have committed already.
#[test]
fn a_transfer_waits_for_a_writer_on_a_worker() {
    for is_captured in [false, true] {
        let (mut node, session) = leading(|_| ());
        let long = long_insert(&mut node, session);
        node.handle_inputs([Input::TransferLeadership]);
        let returned = node.run_on_worker();
        if is_captured {
            let other = node.query(session, COUNT, WHOLE);
            assert!(node.answer(other).is_none(), "it is held back");
        }
        commit_everything(&mut node);
        let is_reported = |node: &TestNode| {
            let mut sent = node.sent.iter();
            sent.any(|message| matches!(message, Message::TimeoutNow { .. }))
        };
        assert!(!is_reported(&node), "the run is on a worker");
        node.report_end(returned);
        commit_everything(&mut node);
        assert!(matches!(node.reply(long), Ok(Reply::Executed(_))));
        assert!(is_reported(&node));
    }
}

/// A database is dropped while one of its statements is on a worker, and has a commit that a reader
/// has seen.
#[test]
fn a_run_on_a_worker_gets_one_reply_when_its_database_is_dropped() {
    for is_captured in [false, true] {
        let (mut node, writer) = leading(|_| ());
        let reader = node.open(2);
        let long = long_insert(&mut node, writer);
        let next = node.execute(writer, INSERT);
        let returned = node.run_on_worker();
        node.hide_captures = !is_captured;
        let read = node.query(reader, COUNT, WHOLE);
        let admin = Admin::Drop { name: "app".into() };
        let (dropped, request_input) = node.new_request(SessionId(900), Request::Admin(admin));
        node.handle_inputs([request_input]);
        assert!(node.answer(long).is_none() && node.answer(next).is_none());
        commit_everything(&mut node);
        node.confirm();
        assert_eq!(node.reply(dropped), Ok(Reply::Done));
        if is_captured {
            assert_eq!(node.reply(long), Err(Error::OutcomeUnknown));
            assert_eq!(count(node.reply(read)), 1, "it came before the drop");
        } else {
            for id in [long, read] {
                assert!(matches!(node.reply(id), Err(Error::DatabaseGone { .. })));
            }
        }
        assert!(matches!(node.reply(next), Err(Error::DatabaseGone { .. })));
        node.report_end(returned);
        assert!(node.replies.is_empty(), "a second reply");
        assert!(node.replica().databases().is_empty());
    }
}

#[test]
fn a_commit_on_a_worker_is_acknowledged_by_its_entry_alone() {
    let (mut node, session) = leading(|_| ());
    let before = node.last();
    let long = long_insert(&mut node, session);
    let returned = node.run_on_worker();
    node.handle_inputs([Input::Tick]);
    assert_eq!(node.last(), before, "the commit is not captured yet");
    node.report_end(returned);
    assert_eq!(node.last(), before.next());
    assert!(node.answer(long).is_none(), "its entry is not committed");
    node.commit_all();
    assert!(matches!(node.reply(long), Ok(Reply::Executed(_))));
}

/// Without rules 1 and 2 of the replica's `long_runs.rs`, the reader's capture would leave the
/// writer with none, and its reply would be released before its entry is committed.
#[test]
fn a_commit_that_a_reader_captures_still_counts_for_its_writer() {
    let (mut node, writer) = leading(|_| ());
    let reader = node.open(2);
    let before = node.last();
    let long = long_insert(&mut node, writer);
    let returned = node.run_on_worker();
    // The commit is visible, but the end of its run is not reported yet.
    let read = node.query(reader, COUNT, WHOLE);
    assert_eq!(node.last(), before.next(), "it was proposed immediately");
    node.confirm();
    assert!(
        node.answer(read).is_none(),
        "it has seen an uncommitted write"
    );
    node.report_end(returned);
    assert!(node.answer(long).is_none(), "its write is not committed");
    node.commit_all();
    assert_eq!(count(node.reply(read)), 1);
    assert!(matches!(node.reply(long), Ok(Reply::Executed(_))));
}

#[test]
fn a_commit_that_a_reader_captures_does_not_count_for_the_reader() {
    for is_back in [false, true] {
        let (mut node, writer) = leading(|_| ());
        let reader = node.open(2);
        let long = long_insert(&mut node, writer);
        let returned = node.run_on_worker();
        let read = node.query(reader, COUNT, WHOLE);
        let returned = if is_back {
            node.report_end(returned);
            None
        } else {
            Some(returned)
        };
        let deposed = node.deposed();
        node.handle_inputs([deposed]);
        assert!(is_not_leader(&mut node, read), "it may be retried");
        assert!(matches!(node.reply(long), Err(Error::OutcomeUnknown)));
        assert_eq!(node.rows(), 0);
        if let Some(returned) = returned {
            node.report_end(returned);
        }
        assert_eq!(node.rows(), 0);
    }
}

/// Another thread publishes its commit a few instructions before it can be captured.
#[test]
fn a_reader_ahead_of_the_captures_waits_for_the_capture() {
    let (mut node, writer) = leading(|_| ());
    let reader = node.open(2);
    let long = long_insert(&mut node, writer);
    let returned = node.run_on_worker();
    node.hide_captures = true;
    let read = node.query(reader, COUNT, WHOLE);
    node.hide_captures = false;
    node.confirm();
    assert!(
        node.answer(read).is_none(),
        "it has seen a write that is in no entry"
    );
    let hidden = node.hidden.take().expect("the reader found it");
    node.handle_inputs([hidden]);
    node.confirm();
    assert!(node.answer(read).is_none(), "the entry is not committed");
    node.commit_all();
    assert_eq!(count(node.reply(read)), 1);
    node.report_end(returned);
    assert!(matches!(node.reply(long), Ok(Reply::Executed(_))));
}

#[test]
fn no_run_begins_to_write_while_a_writer_is_on_a_worker() {
    let (mut node, first) = leading(|_| ());
    let second = node.open(2);
    let long = long_insert(&mut node, first);
    let written = node.execute(second, INSERT);
    let returned = node.run_on_worker();
    // SQLite's lock is free by now.
    let third = node.open(3);
    let also = node.execute(third, INSERT);
    assert_eq!(
        node.rows(),
        1,
        "the queue still counts the first one as the holder"
    );
    node.report_end(returned);
    assert_eq!(node.rows(), 3);
    commit_everything(&mut node);
    for id in [long, written, also] {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
}

#[test]
fn a_script_that_moved_to_a_worker_before_writing_queues_for_the_lock() {
    let (mut node, first) = leading(|_| ());
    let second = node.open(2);
    // It moves to a worker after its first statement.
    let script = format!("SAVEPOINT s; RELEASE s; {INSERT}; {LONG_INSERT}; {INSERT}");
    let scripted = node.execute(first, &script);
    assert_eq!(node.on_workers.len(), 1);
    let long = node.execute(second, LONG_INSERT);
    assert_eq!(
        node.on_workers.len(),
        2,
        "the script does not hold the lock"
    );
    let returned = node.run_on_worker();
    node.report_end(returned);
    assert_eq!(node.on_workers.len(), 1, "the script waits for the lock");
    while !node.on_workers.is_empty() {
        let returned = node.run_on_worker();
        node.report_end(returned);
    }
    commit_everything(&mut node);
    for id in [scripted, long] {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
    assert_eq!(node.rows(), 4);
}

#[test]
fn the_requests_of_a_session_wait_for_its_long_run() {
    let (mut node, session) = leading(|_| ());
    let long = node.query(session, LONG_READ, WHOLE);
    let written = node.execute(session, INSERT);
    let read = node.query(session, COUNT, WHOLE);
    let returned = node.run_on_worker();
    node.report_end(returned);
    node.confirm();
    commit_everything(&mut node);
    assert!(node.reply(long).is_ok());
    assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));
    assert_eq!(count(node.reply(read)), 1);
}

/// A session runs one request at a time, however many are queued.
#[test]
fn a_queued_request_waits_for_the_whole_long_script() {
    let (mut node, session) = leading(|_| ());
    let script = format!("SAVEPOINT s; RELEASE s; {LONG_INSERT}");
    let scripted = node.execute(session, &script);
    let waiting = node.execute(session, INSERT);
    // It returns for the write lock, and is resumed immediately.
    let returned = node.run_on_worker();
    node.report_end(returned);
    assert_eq!(node.on_workers.len(), 1);
    assert_eq!(node.rows(), 0, "the other request has begun");
    node.finish_workers();
    commit_everything(&mut node);
    for id in [scripted, waiting] {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
    assert_eq!(node.rows(), 2);
}

#[test]
fn an_interrupt_stops_running_and_waiting_requests() {
    let (mut node, first) = leading(|_| ());
    let second = node.open(2);
    let long = long_insert(&mut node, first);
    let parked = node.execute(second, INSERT);
    node.handle_inputs([Input::Interrupted { session: second }]);
    assert!(is_interrupted(&node.reply(parked)));
    node.handle_inputs([Input::Interrupted { session: first }]);
    let returned = node.run_on_worker();
    node.report_end(returned);
    node.confirm();
    assert!(is_interrupted(&node.reply(long)));
    assert_eq!(node.rows(), 0);
    // The session and the lock are free again.
    let again = node.execute(first, INSERT);
    node.commit_all();
    assert!(matches!(node.reply(again), Ok(Reply::Executed(_))));
}

#[test]
fn an_interrupted_run_does_not_queue_for_the_lock() {
    let (mut node, session) = leading(|_| ());
    let script = node.execute(session, &format!("SAVEPOINT s; RELEASE s; {INSERT}"));
    let returned = node.run_on_worker();
    node.handle_inputs([Input::Interrupted { session }]);
    node.report_end(returned);
    node.finish_workers();
    node.commit_all();
    assert!(is_interrupted(&node.reply(script)));
    assert_eq!(node.rows(), 0);
}

#[test]
fn the_lock_of_a_client_that_left_is_free_when_its_statement_has_ended() {
    let (mut node, first) = leading(|_| ());
    let second = node.open(2);
    long_insert(&mut node, first);
    let parked = node.execute(second, INSERT);
    node.handle_inputs([Input::SessionClosed { session: first }]);
    let returned = node.run_on_worker();
    node.report_end(returned);
    node.commit_all();
    assert!(matches!(node.reply(parked), Ok(Reply::Executed(_))));
    assert_eq!(node.rows(), 1, "the long one was interrupted");
}

#[test]
fn the_commit_of_a_client_that_left_reaches_the_log() {
    let (mut node, session) = leading(|_| ());
    long_insert(&mut node, session);
    let before = node.last();
    let returned = node.run_on_worker();
    node.handle_inputs([Input::SessionClosed { session }]);
    node.report_end(returned);
    assert_eq!(node.rows(), 1);
    assert_eq!(node.last(), before.next());
}

/// Its commit would be in this node's database, but in no entry.
#[test]
fn a_script_whose_client_left_does_not_begin_to_write() {
    let (mut node, session) = leading(|_| ());
    let scripted = node.execute(session, &format!("SAVEPOINT s; RELEASE s; {INSERT}"));
    // It has run as far as it can without the write lock, which is free when it returns.
    let returned = node.run_on_worker();
    node.handle_inputs([Input::SessionClosed { session }]);
    node.report_end(returned);
    assert_eq!(node.rows(), 0);
    assert_eq!(node.reply(scripted), Err(Error::NoDatabaseOpened));
    // Its place in the write queue is free again.
    let other = node.open(2);
    let written = node.execute(other, INSERT);
    commit_everything(&mut node);
    assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));
    assert_eq!(node.rows(), 1);
}

#[test]
fn a_request_queued_after_a_stream_whose_client_left_does_not_start() {
    let (mut node, session) = leading(|_| ());
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
        INSERT INTO t SELECT NULL, i FROM n WHERE i % 20000 = 1 RETURNING id";
    node.query(session, sql, RowLimit::Batches { bytes: 1 });
    let waiting = node.execute(session, INSERT);
    assert!(node.answer(waiting).is_none());
    let before = node.last();
    // It is between two of its rows, and ends with a commit.
    let returned = node.run_on_worker();
    node.handle_inputs([Input::SessionClosed { session }]);
    node.report_end(returned);
    assert_eq!((node.rows(), node.last()), (3, before.next()));
    assert_eq!(node.reply(waiting), Err(Error::NoDatabaseOpened));
}

#[test]
fn a_step_down_leaves_nothing_of_a_run_on_a_worker() {
    // The run continues before, during and after the rollback.
    for moment in 0..3 {
        let (mut node, session) = leading(|_| ());
        let long = long_insert(&mut node, session);
        let mut returned = (moment == 0).then(|| node.run_on_worker());
        let deposed = node.deposed();
        node.handle_inputs([deposed]);
        assert!(
            is_not_leader(&mut node, long),
            "nothing of it is in an entry"
        );
        if moment == 1 {
            returned = Some(node.run_on_worker());
        }
        assert_eq!(node.rows(), 0);
        node.win();
        // The session's id is used again.
        let session = node.open(session.0);
        let returned = returned.unwrap_or_else(|| node.run_on_worker());
        node.report_end(returned);
        assert_eq!(node.rows(), 0);
        let written = node.execute(session, INSERT);
        node.commit_all();
        assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));
        assert_eq!(node.rows(), 1);
    }
}

#[test]
fn a_transaction_keeps_its_lock_while_it_is_on_a_worker() {
    let (mut node, first) = leading(|_| ());
    let second = node.open(2);
    node.execute(first, "BEGIN IMMEDIATE");
    let read = node.query(first, LONG_READ, WHOLE);
    assert_eq!(
        node.on_workers.len(),
        1,
        "a read within a transaction that holds the lock"
    );
    let parked = node.execute(second, INSERT);
    let returned = node.run_on_worker();
    node.report_end(returned);
    node.confirm();
    assert!(node.reply(read).is_ok());
    assert!(
        node.answer(parked).is_none(),
        "the transaction is still open"
    );
    let inserted = node.execute(first, INSERT);
    let committed = node.execute(first, "COMMIT");
    commit_everything(&mut node);
    for id in [inserted, committed, parked] {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
}

#[test]
fn a_stream_moves_to_a_worker_between_two_batches() {
    let (mut node, session) = leading(|_| ());
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000)
        SELECT i FROM n WHERE i % 40000 = 1";
    let limit = RowLimit::Batches { bytes: 1 };
    let mut id = node.query(session, sql, limit);
    let mut rows = Vec::new();
    loop {
        if !node.on_workers.is_empty() {
            let returned = node.run_on_worker();
            node.report_end(returned);
        }
        node.confirm();
        let Ok(Reply::Rows(batch)) = node.reply(id) else {
            panic!("rows")
        };
        rows.extend(batch.rows.into_iter().flatten());
        if batch.complete {
            break;
        }
        let (next, request_input) = node.new_request(session, Request::Sql(Work::Continue));
        node.handle_inputs([request_input]);
        id = next;
    }
    let numbers: Vec<_> = [1, 40_001, 80_001]
        .map(ringlite_types::Value::Integer)
        .into();
    assert_eq!(rows, numbers);
}

#[test]
fn a_reader_is_aborted_when_it_blocks_the_restart_of_a_full_wal() {
    let (mut node, session) = leading(|config| config.set_wal_bytes(30_000));
    node.execute(session, "BEGIN");
    let read = node.query(session, COUNT, WHOLE);
    node.confirm();
    node.reply(read).unwrap();
    let writer = node.open(2);
    let mut rounds = 0;
    let reported = loop {
        let written = node.execute(writer, "INSERT INTO t VALUES (NULL, 'x')");
        node.commit_all();
        node.reply(written).unwrap();
        for _ in 0..5 {
            node.handle_inputs([Input::Tick]);
        }
        let again = node.query(session, COUNT, WHOLE);
        if let Err(error) = node.reply(again) {
            break error.to_string();
        }
        rounds += 1;
        assert!(rounds < 100, "the WAL may grow for ever");
    };
    assert!(reported.contains("snapshot too old"), "{reported}");
    assert!(rounds > 2, "it was ended too early");
}

fn is_too_old(reply: &Result<Reply>) -> bool {
    let error = reply.as_ref().err().map(ToString::to_string);
    error.is_some_and(|error| error.contains("snapshot too old"))
}

/// Another session writes until the WAL needs a checkpoint, which readers block.
fn outgrow(node: &mut TestNode, writer: SessionId) {
    for _ in 0..6 {
        let written = node.execute(writer, "INSERT INTO t VALUES (NULL, 'x')");
        node.commit_all();
        node.reply(written).unwrap();
    }
}

#[test]
fn an_old_reader_is_aborted_only_once_it_blocks_a_checkpoint() {
    let (mut node, session) = leading(|config| {
        config.set_wal_bytes(20_000);
        config.snapshot_ticks = 30;
    });
    let writer = node.open(2);
    // Idle in a transaction.
    node.execute(session, "BEGIN");
    let read = node.query(session, COUNT, WHOLE);
    node.confirm();
    node.reply(read).unwrap();
    node.wait(500);
    outgrow(&mut node, writer);
    let in_time = node.query(session, COUNT, WHOLE);
    assert!(node.reply(in_time).is_ok());
    node.wait(30);
    let late = node.query(session, COUNT, WHOLE);
    assert!(is_too_old(&node.reply(late)));
    let after = node.query(session, COUNT, WHOLE);
    node.confirm();
    assert!(node.reply(after).is_ok(), "the session is usable");
    // In the middle of a statement.
    let long = node.query(session, LONG_READ, WHOLE);
    outgrow(&mut node, writer);
    node.wait(60);
    let returned = node.run_on_worker();
    node.report_end(returned);
    node.confirm();
    assert!(is_too_old(&node.reply(long)));
}

#[test]
fn a_long_prepared_statement_is_kept() {
    let (mut node, session) = leading(|_| ());
    let work = Work::Prepare {
        sql: LONG_INSERT.into(),
        allow_tail: false,
    };
    let (id, request_input) = node.new_request(session, Request::Sql(work));
    node.handle_inputs([request_input]);
    node.confirm();
    let Ok(Reply::Prepared { statement, .. }) = node.reply(id) else {
        panic!("a statement")
    };
    for rows in 1..=2 {
        let parameters = Vec::new();
        let work = Work::Execute(Source::Prepared {
            statement,
            parameters,
        });
        let (id, request_input) = node.new_request(session, Request::Sql(work));
        node.handle_inputs([request_input]);
        let returned = node.run_on_worker();
        node.report_end(returned);
        node.commit_all();
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
        assert_eq!(node.rows(), rows);
    }
}

/// Otherwise it would begin and commit a transaction of its own, while the client must retry
/// the original one.
#[test]
fn a_waiting_write_ends_with_its_transaction() {
    let (mut node, first) = TestNode::leading(|config| {
        config.set_wal_bytes(20_000);
        config.snapshot_ticks = 20;
    });
    let second = node.open(2);
    node.execute(second, "BEGIN");
    let read = node.query(second, COUNT, WHOLE);
    node.confirm();
    assert_eq!(count(node.reply(read)), 0);
    outgrow(&mut node, first);
    node.wait(3);
    node.execute(first, "BEGIN IMMEDIATE");
    node.confirm();
    let waiting = node.execute(second, INSERT);
    for _ in 0..40 {
        node.handle_inputs([Input::Tick]);
        node.confirm();
    }
    node.execute(first, "ROLLBACK");
    commit_everything(&mut node);
    assert_eq!(node.reply(waiting), Err(Error::snapshot_too_old()));
    assert_eq!(node.rows(), 6);
    // It has received the error, and starts over.
    let again = node.execute(second, INSERT);
    commit_everything(&mut node);
    assert!(matches!(node.reply(again), Ok(Reply::Executed(_))));
}

/// The requests that a leadership transfer has held back resume in one step, and each of them may
/// turn out to be long.
#[test]
fn writers_that_resume_together_begin_to_write_one_at_a_time() {
    let (mut node, _) = leading(|_| ());
    // A run moves to a worker before it has the lock, as it does when it has to wait for the disk.
    node.check_clock_often();
    let [first, second] = [2, 3].map(|session| node.open(session));
    let to = Some(NodeId(2));
    let (_, transfer) = node.new_request(
        SessionId(99),
        Request::Members(MemberRequest::Transfer { to }),
    );
    node.handle_inputs([transfer]);
    let writes = [first, second].map(|session| node.execute(session, LONG_INSERT));
    while node.on_workers.is_empty() {
        node.handle_inputs([Input::Tick]);
        node.confirm();
    }
    assert_eq!(node.on_workers.len(), 1, "two runs write concurrently");
    node.finish_workers();
    // The first one has committed, but only locally.
    assert!(node.answer(writes[0]).is_none());
    while writes.iter().any(|id| node.answer(*id).is_none()) {
        node.finish_workers();
        node.commit_all();
    }
    assert_eq!(node.rows(), 2);
}

/// Each attempt holds all other requests back, until the writer returns or the attempt times out.
#[test]
fn requests_continue_between_attempts_to_transfer_leadership() {
    let (mut node, first) = leading(|_| ());
    let second = node.open(2);
    long_insert(&mut node, first);
    let leaves = MemberRequest::Remove { id: NodeId(1) };
    let (_, request_input) = node.new_request(SessionId(900), Request::Members(leaves));
    node.handle_inputs([request_input]);
    let read = node.query(second, COUNT, WHOLE);
    for _ in 0..100 {
        node.handle_inputs([Input::Tick]);
        node.confirm_by(2, u64::MAX);
        node.confirm_by(3, u64::MAX);
    }
    assert_eq!(count(node.reply(read)), 0);
}

#[test]
fn a_cancelled_read_ends_and_the_other_requests_of_its_session_continue() {
    let (mut node, session) = leading(|_| ());
    let running = node.query(session, LONG_READ, WHOLE);
    let [waiting, other] = [(); 2].map(|()| node.query(session, COUNT, WHOLE));
    node.handle_inputs([Input::ReadCancelled { request: waiting }]);
    assert!(is_interrupted(&node.reply(waiting)));
    node.handle_inputs([Input::ReadCancelled { request: running }]);
    node.finish_workers();
    node.confirm();
    assert!(is_interrupted(&node.reply(running)));
    assert_eq!(count(node.reply(other)), 0);
}

#[test]
fn a_transaction_that_is_cancelled_while_its_reply_is_held_cannot_commit() {
    for is_pipelined in [false, true] {
        let (mut node, session) = TestNode::leading(|_| ());
        let held = node.execute(session, &format!("BEGIN; {INSERT}"));
        assert!(node.answer(held).is_none());
        node.handle_inputs([Input::HolderCancelled { session }]);
        if !is_pipelined {
            node.confirm();
        }
        let commit = node.execute(session, "COMMIT");
        node.commit_all();
        node.confirm();
        assert_eq!(node.reply(commit), Err(Error::stopped_by_operator()));
        node.wait(1);
        assert!(node.replica().lock_holders().is_empty());
        assert_eq!(node.rows(), 0);
    }
}
