//! Requests that end early after a part of them is committed. They must not report that they had no
//! effect.

use ringlite_replica::request::{Admin, Request};
use ringlite_replica::{Config, Input};
use ringlite_types::{Error, Reply, RequestId, RowLimit, SessionId};

use super::test_node::TestNode;
use super::{INSERT, WHOLE, is_not_leader};

/// Writes to its own database, and then has to wait for the write lock of another one.
const SCRIPT: &str = "INSERT INTO t VALUES (NULL, 'x'); ATTACH 'b' AS other;
    INSERT INTO other.t VALUES (NULL, 'x')";

/// A leader on which the script waits for its second part, because another session writes in `b`.
fn waiting(change: impl FnOnce(&mut Config)) -> (TestNode, RequestId) {
    let (mut node, session) = TestNode::leading(change);
    let other = node.open_database(2, "b");
    node.execute(other, "CREATE TABLE t (id INTEGER PRIMARY KEY, data TEXT)");
    node.commit_all();
    node.execute(other, "BEGIN IMMEDIATE");
    let before = node.last();
    let script = node.execute(session, SCRIPT);
    assert_eq!(node.last(), before.next(), "its first part is in an entry");
    (node, script)
}

fn drop_database(node: &mut TestNode, name: &str) -> RequestId {
    let admin = Admin::Drop { name: name.into() };
    let (dropped, request_input) = node.new_request(SessionId(900), Request::Admin(admin));
    node.handle_inputs([request_input]);
    dropped
}

#[test]
fn a_script_that_times_out_is_not_reported_as_rejected() {
    let (mut node, script) = waiting(|config| config.write_wait_ticks = 3);
    for _ in 0..4 {
        node.handle_inputs([Input::Tick]);
    }
    assert_eq!(node.reply(script), Err(Error::OutcomeUnknown));

    let (mut node, script) = waiting(|config| config.write_queue_max = 0);
    assert_eq!(node.reply(script), Err(Error::OutcomeUnknown));

    let (mut node, script) = waiting(|_| ());
    let session = script.session;
    node.handle_inputs([Input::Interrupted { session }]);
    assert_eq!(node.reply(script), Err(Error::OutcomeUnknown));

    // An embedding application would open the database again, and rerun the whole script.
    let (mut node, script) = waiting(|_| ());
    node.handle_inputs([Input::SessionClosed { session }]);
    assert_eq!(node.reply(script), Err(Error::OutcomeUnknown));

    let (mut node, script) = waiting(|_| ());
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    assert_eq!(node.reply(script), Err(Error::OutcomeUnknown));
}

/// Otherwise the next statement would join its transaction, and be rolled back with it.
#[test]
fn a_script_that_times_out_leaves_no_transaction_open() {
    let ends: [fn(&mut TestNode, SessionId); 2] = [
        |node, _| (0..4).for_each(|_| node.handle_inputs([Input::Tick])),
        |node, session| node.handle_inputs([Input::Interrupted { session }]),
    ];
    for end in ends {
        let (mut node, session) = TestNode::leading(|config| config.write_wait_ticks = 3);
        let other = node.open(2);
        node.execute(other, "BEGIN IMMEDIATE");
        let begin = node.execute(session, "BEGIN DEFERRED");
        node.commit_all();
        node.confirm();
        node.reply(begin).unwrap();
        let insert = node.execute(session, INSERT);
        end(&mut node, session);
        assert!(node.reply(insert).is_err());
        // An earlier request began the transaction, and its reply has reported that.
        let rollback = node.execute(session, "ROLLBACK");
        node.confirm();
        assert_eq!(node.reply(rollback).err(), None);

        let script = node.execute(session, &format!("BEGIN DEFERRED; {INSERT}; COMMIT"));
        end(&mut node, session);
        assert!(node.reply(script).is_err());
        let rollback = node.execute(session, "ROLLBACK");
        node.confirm();
        let error = node.reply(rollback).unwrap_err().to_string();
        assert!(error.contains("no transaction is active"), "{error}");
    }
}

#[test]
fn a_script_whose_other_database_is_dropped_is_not_reported_as_rejected() {
    for is_deposed in [false, true] {
        let (mut node, script) = waiting(|_| ());
        drop_database(&mut node, "b");
        if is_deposed {
            let deposed = node.deposed();
            node.handle_inputs([deposed]);
        } else {
            node.commit_all();
            node.commit_all();
            node.confirm();
        }
        assert_eq!(node.reply(script), Err(Error::OutcomeUnknown));
    }
}

/// Otherwise the client would rerun the whole script at the next leader.
#[test]
fn a_script_that_loses_only_its_end_with_leadership_is_not_rejected() {
    let (mut node, _) = TestNode::leading(|_| ());
    node.check_clock_often();
    let session = node.open(2);
    let before = node.last();
    let script = node.execute(session, &format!("{INSERT}; {INSERT}"));
    node.run_until_commit();
    assert_eq!(node.last(), before.next(), "its first part is in an entry");
    let returned = node.run_on_worker();
    node.report_end(returned);
    assert_eq!(node.last(), before.next(), "its end is in the batch");
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    assert_eq!(node.reply(script), Err(Error::OutcomeUnknown));
}

/// Its second part has failed, which is reported only when the first one is committed.
#[test]
fn a_script_that_fails_after_it_has_waited_waits_for_its_first_part() {
    let fails = "INSERT INTO t VALUES (7, 'x'); ATTACH 'b' AS other; INSERT INTO t VALUES (7, 'x')";
    for is_deposed in [false, true] {
        let (mut node, session) = TestNode::leading(|_| ());
        node.open_database(2, "b");
        let script = node.execute(session, fails);
        node.confirm();
        assert!(
            node.answer(script).is_none(),
            "the first part is not committed"
        );
        if is_deposed {
            let deposed = node.deposed();
            node.handle_inputs([deposed]);
            assert_eq!(node.reply(script), Err(Error::OutcomeUnknown));
        } else {
            node.commit_all();
            let code = rusqlite::ffi::SQLITE_CONSTRAINT_PRIMARYKEY;
            assert!(matches!(node.reply(script), Err(error) if error.code() == code));
        }
    }
}

/// SQLite calls its progress handler once more after the commit.
#[test]
fn an_interrupt_that_comes_after_the_commit_does_not_deny_it() {
    let script = format!("{INSERT}; {INSERT}");
    for (sql, error) in [(INSERT, None), (&script, Some(Error::OutcomeUnknown))] {
        let (mut node, _) = TestNode::leading(|_| ());
        node.check_clock_often();
        let session = node.open(2);
        let written = node.execute(session, sql);
        node.run_until_commit();
        node.handle_inputs([Input::Interrupted { session }]);
        node.finish_workers();
        node.commit_all();
        assert_eq!(node.rows(), 1);
        assert_eq!(node.reply(written).err(), error, "{sql}");
    }
}

#[test]
fn a_script_that_is_stopped_between_statements_leaves_no_transaction_open() {
    let (mut node, _) = TestNode::leading(|_| ());
    node.move_early();
    let session = node.open(2);
    let script = node.execute(session, &format!("BEGIN; {INSERT}; COMMIT"));
    node.handle_inputs([Input::Interrupted { session }]);
    node.finish_workers();
    node.commit_all();
    node.confirm();
    assert!(node.reply(script).is_err());
    node.execute(session, INSERT);
    node.finish_workers();
    node.commit_all();
    assert_eq!(node.rows(), 1);
}

#[test]
fn a_write_that_returns_too_much_changes_nothing() {
    for begins in [false, true] {
        let (mut node, session) = TestNode::leading(|_| ());
        if begins {
            node.execute(session, "BEGIN");
            node.confirm();
        }
        let limit = RowLimit::Whole { bytes_max: 1 };
        let sql = "INSERT INTO t VALUES (1, 'x'), (2, 'x') RETURNING id, data";
        let written = node.query(session, sql, limit);
        node.commit_all();
        node.confirm();
        assert_eq!(node.reply(written), Err(Error::returned_too_much()));
        let read = node.query(session, "SELECT id FROM t", WHOLE);
        node.confirm();
        assert!(matches!(node.reply(read), Ok(Reply::Rows(batch)) if batch.rows.is_empty()));
    }
}

#[test]
fn a_partly_committed_script_finishes_before_leadership_is_transferred() {
    let (mut node, _) = TestNode::leading(|_| ());
    let other = node.open_database(2, "b");
    node.execute(other, "CREATE TABLE t (id INTEGER PRIMARY KEY, data TEXT)");
    node.commit_all();
    node.check_clock_often();
    let session = node.open(3);
    let script = node.execute(session, SCRIPT);
    node.run_until_commit();
    node.handle_inputs([Input::TransferLeadership]);
    // It waits for the write locks of both databases, and gets them.
    for _ in 0..4 {
        node.finish_workers();
        node.commit_all();
    }
    assert!(matches!(node.reply(script), Ok(Reply::Executed(_))));
    assert_eq!((node.rows(), node.rows_in("b")), (1, 1));
}

/// Otherwise both would run concurrently if the first one is long.
#[test]
fn held_requests_of_one_session_resume_in_sequence() {
    let (mut node, _) = TestNode::leading(|_| ());
    node.check_clock_often();
    let session = node.open(2);
    let other = node.open(3);
    // This entry is never committed, so the transfer cannot complete.
    node.execute(other, INSERT);
    node.finish_workers();
    node.handle_inputs([Input::TransferLeadership]);
    let held_back = [(); 3].map(|()| node.execute(session, INSERT));
    assert!(node.on_workers.is_empty(), "they are held back");
    while node.replica().is_transferring_leadership() {
        node.handle_inputs([Input::Tick]);
        node.confirm();
    }
    for _ in held_back {
        assert_eq!(node.on_workers.len(), 1);
        let returned = node.run_on_worker();
        node.report_end(returned);
    }
    for _ in 0..4 {
        node.commit_all();
    }
    for id in held_back {
        assert!(matches!(node.reply(id), Ok(Reply::Executed(_))));
    }
    assert_eq!(node.rows(), 4);
}

/// No request would ever collect the error, and no second close would remove it.
#[test]
fn nothing_is_kept_for_a_client_that_has_left() {
    for is_deposed in [false, true] {
        let (mut node, _) = TestNode::leading(|_| ());
        node.check_clock_often();
        let session = node.open(2);
        node.execute(session, INSERT);
        assert_eq!(node.on_workers.len(), 1);
        node.handle_inputs([Input::SessionClosed { session }]);
        drop_database(&mut node, "app");
        if is_deposed {
            let deposed = node.deposed();
            node.handle_inputs([deposed]);
        }
        node.finish_workers();
        node.commit_all();
        assert!(!node.replica().has_session(session));
    }
}

#[test]
fn a_write_that_is_only_in_the_batch_is_rejected_when_leadership_is_lost() {
    let (mut node, session) = TestNode::leading(|_| ());
    let other = node.open(2);
    node.execute(other, INSERT);
    // The log has one write in flight at a time.
    let written = node.execute(session, INSERT);
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    assert!(is_not_leader(&mut node, written));
}

/// It already holds the write lock, so waiting for that would never end.
#[test]
fn a_statement_recompiled_after_a_schema_change_continues_in_its_transaction() {
    let (mut node, session) = TestNode::leading(|_| ());
    let other = node.open(2);
    for _ in 0..2 {
        node.execute(session, "BEGIN IMMEDIATE");
        node.execute(session, INSERT);
        let committed = node.execute(session, "COMMIT");
        node.commit_all();
        assert!(matches!(node.reply(committed), Ok(Reply::Executed(_))));
        let trigger = "CREATE TRIGGER IF NOT EXISTS counts AFTER INSERT ON t BEGIN
                           UPDATE t SET data = changes() WHERE id = new.id; END";
        node.execute(other, trigger);
        node.commit_all();
    }
    assert_eq!(node.rows(), 2);
}

/// Another caller that shares the session may have begun the open transaction.
#[test]
fn an_abandoned_request_rolls_back_only_its_own_transaction() {
    let (mut node, _) = TestNode::leading(|_| ());
    let session = node.open_handle(2);
    let begun = node.execute(session, "BEGIN");
    let rejected = node.execute(session, "BEGIN");
    for (abandoned, is_open) in [(rejected, true), (begun, false)] {
        node.handle_inputs([Input::Abandoned { request: abandoned }]);
        let another = node.execute(session, "BEGIN");
        node.confirm();
        assert_eq!(node.reply(another).is_err(), is_open);
    }
}

#[test]
fn the_close_reason_is_kept_for_a_request_whose_reply_is_awaited() {
    let (mut node, session) = TestNode::leading(|_| ());
    drop_database(&mut node, "app");
    node.commit_all();
    let request = RequestId { session, serial: 1 };
    node.handle_inputs([Input::Abandoned { request }]);
    let read = node.query(session, "SELECT id FROM t", WHOLE);
    node.confirm();
    assert!(matches!(node.reply(read), Err(Error::DatabaseGone { .. })));
}
