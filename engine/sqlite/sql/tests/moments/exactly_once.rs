//! Tagged writes: replay, resumption, fences and expiry.

use ringlite_entries::payload;
use ringlite_entries::payload::Section;
use ringlite_raft::Message;
use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{
    Attempt, Error, Executed, LogIndex, PendingWrite, Reply, RequestId, Result, RowLimit,
    SessionId, Source, Term, Value, Work, WriteIds, WriteTag,
};

use super::batches::{ENDLESS, batch};
use super::long_runs::LONG_INSERT;
use super::read_after_write::LONG_READ;
use super::test_node::{TestNode, WorkerStop, receive};

const INSERT: &str = "INSERT INTO t (data) VALUES ('x')";
/// It takes the write lock, and commits nothing.
const NO_CHANGE: &str = "DELETE FROM t WHERE 0";
const NOT_LEADER: Result<Reply> = Err(Error::NotLeader { leader: None });

struct Scene {
    node: TestNode,
    ids: WriteIds,
    sessions: u64,
}

fn inserted(last_insert_rowid: i64) -> Result<Reply> {
    Ok(Reply::Executed(Executed {
        last_insert_rowid,
        changes: 1,
    }))
}

fn script(sql: &str) -> Work {
    Work::Execute(Source::text(sql, Vec::new()))
}

impl Scene {
    fn new() -> Self {
        Self {
            node: TestNode::leading(|_| ()).0,
            ids: WriteIds::new(1),
            sessions: 1,
        }
    }

    fn session(&mut self) -> SessionId {
        self.sessions += 1;
        self.node.open(self.sessions)
    }

    fn tag(&self, pending: &mut PendingWrite, attempt: Attempt) -> WriteTag {
        self.ids.publish(self.node.replica().log_position());
        pending.tag(attempt)
    }

    fn send_in(&mut self, session: SessionId, work: Work, tag: WriteTag) -> RequestId {
        let (id, request_input) = self.node.new_request(session, Request::Write { work, tag });
        self.node.handle_inputs([request_input]);
        id
    }

    /// Sends an attempt in a new session.
    fn send(&mut self, pending: &mut PendingWrite, attempt: Attempt, sql: &str) -> RequestId {
        let (session, tag) = (self.session(), self.tag(pending, attempt));
        self.send_in(session, script(sql), tag)
    }

    fn reply(&mut self, request: RequestId) -> Result<Reply> {
        for _ in 0..3 {
            self.node.commit_all();
            self.node.confirm();
        }
        self.node.reply(request)
    }

    fn call(&mut self, pending: &mut PendingWrite, attempt: Attempt, sql: &str) -> Result<Reply> {
        let request = self.send(pending, attempt, sql);
        self.reply(request)
    }

    /// The node loses its leadership and regains it. The entries in its log then commit.
    fn fail_over(&mut self) {
        let deposed = self.node.deposed();
        self.node.handle_inputs([deposed]);
        self.node.on_workers.clear();
        self.node.win();
        super::surveys::agree(&mut self.node);
    }

    /// Runs a script on a worker until its first commit is in the log, and fails over.
    fn commit_half(&mut self, pending: &mut PendingWrite, sql: &str) {
        self.node.check_clock_often();
        let first = self.send(pending, Attempt::First, sql);
        self.node.run_until_commit();
        self.fail_over();
        assert_eq!(self.node.reply(first), Err(Error::OutcomeUnknown));
        assert_eq!(self.node.rows(), 1);
    }
}

#[test]
fn a_retry_after_a_failover_gets_the_reply_and_the_counters() {
    let mut scene = Scene::new();
    let mut pending = scene.ids.begin();
    let first = scene.send(&mut pending, Attempt::First, INSERT);
    scene.fail_over();
    assert_eq!(scene.node.reply(first), Err(Error::OutcomeUnknown));
    let retry = scene.send(&mut pending, Attempt::Retry, INSERT);
    assert_eq!(scene.reply(retry), inserted(1));
    let next = "INSERT INTO t VALUES (last_insert_rowid() + changes() + 5, '')";
    let next = scene.node.execute(retry.session, next);
    assert_eq!(scene.reply(next), inserted(7));
    assert_eq!(scene.node.rows(), 2);
}

#[test]
fn a_script_resumes_after_its_last_committed_statement() {
    let mut scene = Scene::new();
    let mut pending = scene.ids.begin();
    let sql = "INSERT INTO t VALUES (10, ''); INSERT INTO t VALUES (last_insert_rowid() * 2, '')";
    scene.commit_half(&mut pending, sql);
    let retry = scene.send(&mut pending, Attempt::ResumeOnly, sql);
    scene.node.finish_workers();
    assert_eq!(scene.reply(retry), inserted(20));
    assert_eq!(scene.node.rows(), 2);
}

#[test]
fn a_script_that_depends_on_its_session_is_not_resumed() {
    for change in ["PRAGMA foreign_keys = 0", "CREATE TEMP TABLE u (a)"] {
        let mut scene = Scene::new();
        let (mut pending, sql) = (
            scene.ids.begin(),
            format!("{NO_CHANGE}; {change}; {INSERT}; {INSERT}"),
        );
        scene.commit_half(&mut pending, &sql);
        let reply = scene.call(&mut pending, Attempt::Retry, &sql);
        assert_eq!((reply, scene.node.rows()), (Ok(Reply::Expired), 1));
    }
}

#[test]
fn an_interrupted_script_is_not_offered_for_a_retry() {
    let mut scene = Scene::new();
    scene.node.check_clock_often();
    let (mut pending, sql) = (scene.ids.begin(), format!("{INSERT}; {INSERT}"));
    let first = scene.send(&mut pending, Attempt::First, &sql);
    scene.node.run_until_commit();
    let session = first.session;
    scene.node.handle_inputs([Input::Interrupted { session }]);
    scene.node.finish_workers();
    assert_eq!(scene.reply(first), Ok(Reply::Expired));
}

/// Sends a write that an operator cancels. Its reply waits at the gate.
fn cancelled(scene: &mut Scene, pending: &mut PendingWrite, work: Work) -> RequestId {
    scene.node.move_early();
    let (session, tag) = (scene.session(), scene.tag(pending, Attempt::First));
    let request = scene.send_in(session, work, tag);
    scene.node.run_for_a_while();
    scene
        .node
        .handle_inputs([Input::HolderCancelled { session }]);
    scene.node.finish_workers();
    assert_eq!(scene.node.answer(request), None);
    request
}

#[test]
fn a_cancelled_write_does_not_run_again_if_its_reply_is_lost() {
    let mut scene = Scene::new();
    let mut pending = scene.ids.begin();
    let first = cancelled(&mut scene, &mut pending, script(ENDLESS));
    assert_eq!(scene.reply(first), Err(Error::stopped_by_operator()));
    assert_eq!(
        scene.call(&mut pending, Attempt::Retry, INSERT),
        Ok(Reply::Expired)
    );
    pending.finish();
    let mut next = scene.ids.begin();
    assert_eq!(scene.call(&mut next, Attempt::First, INSERT), inserted(1));
}

#[test]
fn a_duplicate_that_waits_for_a_cancelled_write_does_not_run() {
    let mut scene = Scene::new();
    let [mut first, mut second] = [(); 2].map(|()| scene.ids.begin_with_key([1; 16]));
    scene.node.move_early();
    let session = scene.send(&mut first, Attempt::First, ENDLESS).session;
    scene.node.run_for_a_while();
    let duplicate = scene.send(&mut second, Attempt::First, INSERT);
    (scene.node).handle_inputs([Input::HolderCancelled { session }]);
    scene.node.finish_workers();
    assert_eq!(scene.reply(duplicate), Ok(Reply::Expired));
    assert_eq!(scene.node.rows(), 0);
}

#[test]
fn a_cancelled_write_is_not_sent_to_the_next_leader() {
    for (work, expected) in [
        (script(ENDLESS), Err(Error::stopped_by_operator())),
        (script(&format!("{INSERT}; {ENDLESS}")), Ok(Reply::Expired)),
        (
            Work::Batch(batch(&[ENDLESS])),
            Err(Error::stopped_by_operator()),
        ),
        (Work::Batch(batch(&[INSERT, ENDLESS])), Ok(Reply::Expired)),
    ] {
        let mut scene = Scene::new();
        let mut pending = scene.ids.begin();
        let request = cancelled(&mut scene, &mut pending, work);
        scene.fail_over();
        assert_eq!(scene.node.reply(request), expected);
    }
}

#[test]
fn a_late_attempt_is_fenced_in_its_own_term_and_in_later_ones() {
    let mut scene = Scene::new();
    let mut pending = scene.ids.begin();
    let late = scene.tag(&mut pending, Attempt::First);
    let reply = scene.call(&mut pending, Attempt::ResumeOnly, INSERT);
    assert_eq!(reply, Ok(Reply::NotCommitted));
    for expected in [Ok(Reply::Expired), NOT_LEADER] {
        let session = scene.session();
        let request = scene.send_in(session, script(INSERT), late);
        assert_eq!(scene.reply(request), expected);
        scene.fail_over();
    }
    assert_eq!(scene.node.rows(), 0);
}

#[test]
fn a_retry_waits_for_an_attempt_that_is_queued_or_uncommitted() {
    let mut scene = Scene::new();
    let (holder, session) = (scene.session(), scene.session());
    scene.node.execute(holder, "BEGIN IMMEDIATE");
    let mut pending = scene.ids.begin();
    let first = scene.send(&mut pending, Attempt::First, INSERT);
    let tag = scene.tag(&mut pending, Attempt::Retry);
    let retry = scene.send_in(session, script(INSERT), tag);
    scene.node.execute(holder, "ROLLBACK");
    scene.node.confirm();
    assert_eq!(scene.node.answer(retry), None);
    assert_eq!(
        [first, retry].map(|at| scene.reply(at)),
        [1, 1].map(inserted)
    );
    assert_eq!(scene.node.rows(), 1);
}

#[test]
fn a_dropped_write_still_commits_after_later_ones() {
    let mut scene = Scene::new();
    let late = scene.tag(&mut scene.ids.begin(), Attempt::First);
    let mut next = scene.ids.begin();
    scene.tag(&mut next, Attempt::First);
    assert_eq!(scene.call(&mut next, Attempt::Retry, INSERT), inserted(1));
    let session = scene.session();
    let request = scene.send_in(session, script(INSERT), late);
    assert_eq!(scene.reply(request), inserted(2));
    assert_eq!(scene.call(&mut next, Attempt::Retry, INSERT), inserted(1));
}

#[test]
fn small_results_are_replayed_and_large_ones_are_lost() {
    let mut scene = Scene::new();
    // The largest one is still between two batches when its session closes, which commits it.
    for (rows, bytes) in [(1, 2_000), (2, 5_000), (3, 300_000)] {
        let sql = format!("{INSERT} RETURNING zeroblob({bytes})");
        let (source, limit) = (
            Source::text(sql, Vec::new()),
            RowLimit::Batches { bytes: 1 },
        );
        let (work, mut pending) = (Work::Query { source, limit }, scene.ids.begin());
        let [first, retry] = [Attempt::First, Attempt::Retry].map(|attempt| {
            let (session, tag) = (scene.session(), scene.tag(&mut pending, attempt));
            scene.send_in(session, work.clone(), tag)
        });
        scene.reply(first).unwrap();
        let session = first.session;
        scene.node.handle_inputs([Input::SessionClosed { session }]);
        match scene.reply(retry) {
            Ok(Reply::Rows(batch)) if rows == 1 && batch.complete => {
                assert_eq!(batch.rows, [[Value::Blob(vec![0; bytes])]]);
            }
            other => assert_eq!((other, rows > 1), (Err(Error::ResultLost), true)),
        }
        assert_eq!(scene.node.rows(), rows);
    }
}

#[test]
fn a_batch_that_has_released_the_lock_for_a_read_resumes_after_its_write() {
    let mut scene = Scene::new();
    let work = Work::Batch(batch(&[LONG_INSERT, LONG_READ]));
    let (mut pending, session) = (scene.ids.begin(), scene.session());
    let tag = scene.tag(&mut pending, Attempt::First);
    scene.node.move_early();
    let first = scene.send_in(session, work.clone(), tag);
    let WorkerStop::NeedsEventLoop(paused) = scene.node.run_until_stop() else {
        panic!("it has kept the lock to its end");
    };
    scene.node.visit(paused);
    scene.fail_over();
    assert_eq!(scene.node.reply(first), Err(Error::OutcomeUnknown));
    let (session, tag) = (scene.session(), scene.tag(&mut pending, Attempt::Retry));
    let retry = scene.send_in(session, work, tag);
    scene.node.finish_workers();
    assert!(matches!(scene.reply(retry), Ok(Reply::Batch { .. })));
    assert_eq!(scene.node.rows(), 1);
}

#[test]
fn a_batch_with_a_key_keeps_the_lock_during_a_read() {
    let mut scene = Scene::new();
    let (mut pending, session) = (scene.ids.begin_with_key([1; 16]), scene.session());
    let tag = scene.tag(&mut pending, Attempt::First);
    scene.node.move_early();
    let request = scene.send_in(session, Work::Batch(batch(&[INSERT, LONG_READ])), tag);
    let returned = scene.node.run_on_worker();
    assert!(scene.node.replica().lock_holders().contains(&session));
    scene.node.report_end(returned);
    assert!(matches!(scene.reply(request), Ok(Reply::Batch { .. })));
}

#[test]
fn a_key_is_looked_up_on_its_first_attempt() {
    let mut scene = Scene::new();
    for (key, rowid) in [(1, 1), (1, 1), (2, 2)] {
        scene.ids = WriteIds::new(scene.sessions * 100);
        let mut pending = scene.ids.begin_with_key([key; 16]);
        assert_eq!(
            scene.call(&mut pending, Attempt::First, INSERT),
            inserted(rowid)
        );
    }
}

#[test]
fn a_spare_learns_a_committed_index_from_heartbeats() {
    let mut spare = TestNode::new(|_| ());
    let heartbeat = Message::Heartbeat {
        term: Term(4),
        commit: LogIndex::ZERO,
        matched_by_all: LogIndex(90),
        round: 1,
    };
    spare.handle_inputs([receive(2, heartbeat)]);
    let position = spare.replica().log_position();
    assert_eq!((position.term, position.committed), (Term(4), LogIndex(90)));
}

#[test]
fn a_record_takes_a_few_bytes_and_only_a_commit_has_one() {
    let mut scene = Scene::new();
    let mut record_bytes = |sql| {
        scene.node.appends.clear();
        let mut pending = scene.ids.begin();
        scene.call(&mut pending, Attempt::First, sql).unwrap();
        pending.finish();
        let entries = scene.node.appends.iter().flat_map(|append| &append.entries);
        let sections = entries.flat_map(|entry| payload::decode(&entry.payload).unwrap());
        let lengths = sections.filter_map(|section| match section {
            Section::Writes(records) => Some(records.len()),
            _ => None,
        });
        lengths.sum::<usize>()
    };
    let writes = [INSERT, INSERT, NO_CHANGE, INSERT];
    assert_eq!(writes.map(&mut record_bytes), [12, 4, 0, 6]);
}

#[test]
fn the_deletion_of_a_database_is_not_repeated() {
    let mut scene = Scene::new();
    let mut pending = scene.ids.begin();
    let sql = "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT";
    scene.call(&mut pending, Attempt::First, sql).unwrap();
    let reply = scene.call(&mut pending, Attempt::Retry, sql);
    assert_eq!(reply, Ok(Reply::Expired));
}

#[test]
fn the_retries_of_one_session_keep_their_order() {
    let mut scene = Scene::new();
    let (holder, old, new) = (scene.session(), scene.session(), scene.session());
    scene.node.execute(holder, "BEGIN IMMEDIATE");
    let mut writes = [scene.ids.begin(), scene.ids.begin()];
    // Both were sent over a link that has broken, and only the first has arrived.
    let [arrived, _] = writes.each_mut().map(|at| scene.tag(at, Attempt::First));
    scene.send_in(old, script(INSERT), arrived);
    let retries = writes.each_mut().map(|write| {
        let tag = scene.tag(write, Attempt::Retry);
        scene.send_in(new, script(INSERT), tag)
    });
    (scene.node).handle_inputs([Input::SessionClosed { session: old }]);
    scene.node.execute(holder, "COMMIT");
    assert_eq!(retries.map(|at| scene.reply(at)), [1, 2].map(inserted));
}
