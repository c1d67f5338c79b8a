//! Several threads share one session, and no thread's request may join another one's transaction.

use ringlite_replica::Input;
use ringlite_types::{Error, Reply, RequestId, SessionId, TransactionState};

use super::long_runs::LONG_INSERT;
use super::test_node::TestNode;
use super::{INSERT, WHOLE};

/// A leader on which another session holds the write lock, and a session that threads share.
fn locked() -> (TestNode, SessionId, SessionId) {
    let (mut node, holder) = TestNode::leading(|config| config.write_wait_ticks = 3);
    let handle = node.open_handle(2);
    node.execute(holder, "BEGIN IMMEDIATE");
    (node, holder, handle)
}

/// Frees the lock, and lets every remaining wait time out.
fn free_lock(node: &mut TestNode, holder: SessionId) {
    node.execute(holder, "COMMIT");
    for _ in 0..4 {
        node.finish_workers();
        node.commit_all();
        node.confirm();
        node.handle_inputs([Input::Tick]);
    }
}

fn has_written(node: &mut TestNode, id: RequestId) -> bool {
    matches!(node.reply(id), Ok(Reply::Executed(_)))
}

#[test]
fn requests_do_not_overtake_one_that_waits_for_the_write_lock() {
    for (begin, end, rows) in [
        ("BEGIN", "ROLLBACK", 0),
        ("BEGIN", "COMMIT", 1),
        ("BEGIN IMMEDIATE", "COMMIT", 1),
        ("CREATE TABLE u (a)", "INSERT INTO u VALUES (1)", 1),
    ] {
        let (mut node, holder, handle) = locked();
        let requests = [begin, INSERT, end].map(|sql| node.execute(handle, sql));
        free_lock(&mut node, holder);
        for id in requests {
            assert!(has_written(&mut node, id), "{begin} ... {end}");
        }
        assert_eq!(node.rows(), rows, "{begin} ... {end}");
    }
}

#[test]
fn a_read_overtakes_them_and_their_lock_timeouts_run_concurrently() {
    let (mut node, _holder, handle) = locked();
    let writes = [(); 3].map(|()| node.execute(handle, INSERT));
    let read = node.query(handle, "SELECT count(*) FROM t", WHOLE);
    node.confirm();
    assert!(node.reply(read).is_ok());
    node.wait(3 + writes.len());
    for id in writes {
        assert!(matches!(node.reply(id), Err(Error::Busy { .. })));
    }
}

#[test]
fn a_waiting_write_does_not_join_a_transaction_that_is_queued_after_it() {
    let (mut node, holder, handle) = locked();
    let alone = node.execute(handle, INSERT);
    let script = node.execute(handle, &format!("BEGIN; {INSERT}; COMMIT"));
    // Nor does one that comes later.
    let late = node.execute(handle, INSERT);
    free_lock(&mut node, holder);
    for id in [alone, script, late] {
        assert!(has_written(&mut node, id));
    }
    assert_eq!(node.rows(), 3);
}

#[test]
fn a_waiting_write_does_not_join_the_transaction_of_a_long_script_that_fails() {
    for insert in [INSERT, LONG_INSERT] {
        let (mut node, holder, handle) = locked();
        node.move_early();
        let alone = node.execute(handle, insert);
        let script = node.execute(
            handle,
            "BEGIN; SELECT * FROM
                 (WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
                 SELECT max(i) AS i FROM n) WHERE i = 0; SELECT missing",
        );
        assert!(node.on_workers.is_empty(), "the script has overtaken it");
        free_lock(&mut node, holder);
        assert!(has_written(&mut node, alone));
        assert!(node.reply(script).is_err());
        assert_eq!(node.rows(), 1);
    }
}

/// The transaction that it began is over then, and that was already reported.
#[test]
fn a_write_that_times_out_with_a_too_old_snapshot_ends_once() {
    let (mut node, other) = TestNode::leading(|config| {
        config.write_wait_ticks = 5;
        config.snapshot_ticks = 4;
    });
    let session = node.open_handle(2);
    node.execute(other, "BEGIN IMMEDIATE");
    let script = format!("BEGIN DEFERRED; SELECT id FROM t; {INSERT}");
    let waits = node.execute(session, &script);
    let next = [(); 2].map(|()| node.query(session, "SELECT id FROM t", WHOLE));
    for _ in 0..6 {
        node.handle_inputs([Input::Tick]);
    }
    assert!(matches!(node.reply(waits), Err(Error::Busy { .. })));
    node.confirm();
    for id in next {
        assert!(matches!(node.reply(id), Ok(Reply::Rows(_))));
    }
}

/// Each of them is recompiled when it gets the lock, and moves to a worker meanwhile.
#[test]
fn writes_that_are_compiled_on_a_worker_do_not_deadlock() {
    let (mut node, _) = TestNode::leading(|_| ());
    node.move_early();
    let handle = node.open_handle(2);
    let insert = format!(
        "INSERT INTO t SELECT NULL, count(*) FROM t WHERE id IN ({}) -- {}",
        vec!["id"; 32].join(", "),
        "x".repeat(8 << 10)
    );
    let writes = [(); 2].map(|()| node.execute(handle, &insert));
    for _ in 0..20 {
        if !node.on_workers.is_empty() {
            let returned = node.run_on_worker();
            node.report_end(returned);
        }
        node.commit_all();
    }
    for id in writes {
        assert!(has_written(&mut node, id));
    }
}

/// No other request could commit the transaction that it began, or run in it.
#[test]
fn a_script_abandoned_while_it_waits_for_the_lock_unblocks_others() {
    for is_away in [false, true] {
        let (mut node, _, handle) = locked();
        let read = "SELECT id FROM t";
        let script = if is_away {
            node.move_early();
            format!("SAVEPOINT s; RELEASE s; BEGIN; {INSERT}")
        } else {
            format!("BEGIN; {INSERT}")
        };
        let script = node.execute(handle, &script);
        assert_eq!(node.on_workers.len(), usize::from(is_away));
        let before = node.query(handle, read, WHOLE);
        node.handle_inputs([Input::Abandoned { request: script }]);
        let after = node.query(handle, read, WHOLE);
        node.finish_workers();
        node.confirm();
        for id in [before, after] {
            assert!(matches!(node.reply(id), Ok(Reply::Rows(_))));
        }
        assert!(node.reply(script).is_err());
    }
}

/// Later writes would be acknowledged within its transaction, and never committed.
#[test]
fn a_begin_that_is_abandoned_before_it_runs_leaves_no_transaction() {
    for (earlier, begin) in [(0, "BEGIN IMMEDIATE"), (1, "BEGIN"), (2, "BEGIN IMMEDIATE")] {
        let (mut node, holder, handle) = locked();
        for _ in 0..earlier {
            node.execute(handle, INSERT);
        }
        let request = node.execute(handle, begin);
        node.handle_inputs([Input::Abandoned { request }]);
        let later = node.execute(handle, INSERT);
        free_lock(&mut node, holder);
        assert!(has_written(&mut node, later));
        assert_eq!(node.transactions[&later], TransactionState::None, "{begin}");
        assert_eq!(node.rows(), earlier + 1);
    }
}

#[test]
fn nor_does_one_that_a_failing_leadership_transfer_has_held_back() {
    let (mut node, _) = TestNode::leading(|_| ());
    let handle = node.open_handle(2);
    // It is not committed in time.
    node.execute(handle, INSERT);
    node.handle_inputs([Input::TransferLeadership]);
    let request = node.execute(handle, "BEGIN");
    node.handle_inputs([Input::Abandoned { request }]);
    let later = node.execute(handle, INSERT);
    assert!(node.answer(request).is_none(), "it is held back");
    node.wait(100);
    for _ in 0..3 {
        node.commit_all();
        node.confirm();
    }
    assert!(has_written(&mut node, later));
    assert_eq!(node.transactions[&later], TransactionState::None);
}

#[test]
fn each_reply_reports_whether_a_transaction_is_open() {
    use TransactionState::{Begun, None, Open};
    let (mut node, _) = TestNode::leading(|_| ());
    let handle = node.open_handle(2);
    for (sql, expected) in [
        (INSERT, None),
        ("BEGIN", Begun),
        (INSERT, Open),
        ("SELECT missing", Open),
        ("COMMIT", None),
        ("SAVEPOINT s", Begun),
        ("RELEASE s", None),
        ("BEGIN; SELECT missing", None),
        ("BEGIN", Begun),
        ("ROLLBACK; BEGIN; DELETE FROM t", Begun),
        ("INSERT OR ROLLBACK INTO t (id) VALUES (1), (1)", None),
    ] {
        let request_input = node.execute(handle, sql);
        node.commit_all();
        node.confirm();
        assert_eq!(node.transactions[&request_input], expected, "{sql}");
    }
}

#[test]
fn a_script_that_times_out_leaves_no_transaction_open() {
    let (mut node, _, handle) = locked();
    let script = node.execute(handle, &format!("BEGIN; {INSERT}"));
    for _ in 0..4 {
        node.handle_inputs([Input::Tick]);
    }
    assert!(node.reply(script).is_err());
    assert_eq!(node.transactions[&script], TransactionState::None);
}
