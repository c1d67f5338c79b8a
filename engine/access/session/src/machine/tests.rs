//! Single sequences of the machine. The simulator runs it against real replicas.

use std::path::Path;

use ringlite_types::TransactionState::{Begun, Open};
use ringlite_types::{SessionReport, TransactionState as State, WriteIds};

use super::*;

mod session_state;

const INSERT: &str = "INSERT INTO t VALUES (1)";
const OLD: Destination = Destination::Remote(1);
const NEW: Destination = Destination::Remote(2);

/// The session that a transport has.
struct Reachable(Destination);

impl Environment for Reachable {
    fn session(&mut self, _: &Carryover) -> Option<Destination> {
        Some(self.0)
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

struct Client {
    machine: ClientMachine,
    reachable: Reachable,
    ids: WriteIds,
    /// That of the next reply.
    report: Option<SessionReport>,
}

impl Client {
    fn new(after_loss: AfterLoss) -> Self {
        Self {
            machine: ClientMachine::new(Settings::NONE, after_loss),
            reachable: Reachable(OLD),
            ids: WriteIds::new(0),
            report: None,
        }
    }

    fn in_transaction(after_loss: AfterLoss) -> Self {
        let mut client = Self::new(after_loss);
        client.run("BEGIN", Ok(Reply::Done), Begun).unwrap();
        client
    }

    fn issue(&mut self, sql: &str) -> Call {
        let mut call = Call::new(&Work::execute(sql, Vec::new()), true);
        self.machine.issue(&mut call);
        call
    }

    fn next(&mut self, call: &mut Call) -> Action {
        self.machine.next(call, &mut self.reachable)
    }

    #[track_caller]
    fn send(&mut self, call: &mut Call) -> Dispatch {
        let Action::Send(dispatch) = self.next(call) else {
            panic!("{call:?} is not sent");
        };
        call.tag(&dispatch, Some(&self.ids));
        self.machine.sent(call, dispatch.to);
        dispatch
    }

    fn start(&mut self, sql: &str) -> (Call, Dispatch) {
        let mut call = self.issue(sql);
        let dispatch = self.send(&mut call);
        (call, dispatch)
    }

    fn reply(&mut self, call: &mut Call, reply: Result<Reply>, state: State) {
        let delivery = Delivery::of_reply(reply, Some(state), self.report);
        self.machine.delivered(call, self.reachable.0, delivery);
    }

    /// The link of a request breaks, and another leader is found.
    fn lose_link(&mut self, call: &mut Call) {
        (self.machine).delivered(call, OLD, Delivery::Lost);
        self.reachable.0 = NEW;
    }

    #[track_caller]
    fn result(&mut self, call: &mut Call) -> Result<Reply> {
        match self.next(call) {
            Action::Return(result) => result,
            other => panic!("{other:?} in place of a result"),
        }
    }

    fn run(&mut self, sql: &str, reply: Result<Reply>, state: State) -> Result<Reply> {
        let (mut call, _) = self.start(sql);
        self.reply(&mut call, reply, state);
        self.result(&mut call)
    }

    fn waits(&mut self, call: &mut Call) -> bool {
        matches!(self.next(call), Action::Wait(_))
    }
}

#[test]
fn calls_are_marked_until_the_caller_has_seen_the_loss() {
    let mut client = Client::in_transaction(AfterLoss::Autocommit);
    let (mut dropped, _) = client.start("RELEASE s");
    client.reply(&mut dropped, Err(Error::interrupted()), State::None);
    client.machine.abandon(&mut dropped);
    let (mut call, dispatch) = client.start(INSERT);
    assert!(dispatch.is_marked);
    client.reply(&mut call, Err(Error::interrupted()), State::None);
    client.result(&mut call).unwrap_err();
    assert!(!client.start(INSERT).1.in_transaction);
}

#[test]
fn a_loss_that_only_the_end_of_a_query_has_reported_is_not_seen() {
    let mut client = Client::in_transaction(AfterLoss::Autocommit);
    let mut end = Call::new(&Work::Interrupt, false);
    client.machine.issue(&mut end);
    client.send(&mut end);
    client.reply(&mut end, Ok(Reply::Done), State::None);
    client.result(&mut end).unwrap();
    assert!(client.start(INSERT).1.is_marked);
}

#[test]
fn a_loss_cancels_the_unsent_calls_up_to_the_callers_commit() {
    let mut client = Client::in_transaction(AfterLoss::Autocommit);
    let (mut first, _) = client.start(INSERT);
    let [mut second, mut commit, mut after] = [INSERT, "COMMIT", INSERT].map(|it| client.issue(it));
    client.lose_link(&mut first);
    for call in [&mut first, &mut second, &mut commit] {
        assert_eq!(client.result(call), Err(Error::NotLeader { leader: None }));
    }
    assert_eq!(client.send(&mut after).to, NEW);
}

impl Client {
    /// Calls whose replies are lost.
    fn with_lost<const COUNT: usize>(statements: [&str; COUNT]) -> (Self, [Call; COUNT]) {
        let mut client = Self::new(AfterLoss::Autocommit);
        let mut calls = statements.map(|sql| client.start(sql).0);
        calls.iter_mut().for_each(|call| client.lose_link(call));
        (client, calls)
    }

    /// Sends a call, and returns whether the leader may run it.
    #[track_caller]
    fn may_run(&mut self, call: &mut Call) -> bool {
        let dispatch = self.send(call);
        let tag = call.tag(&dispatch, Some(&self.ids));
        !format!("{tag:?}").contains("ResumeOnly")
    }
}

#[test]
fn a_write_that_has_committed_nothing_does_not_run_after_a_later_one() {
    let (mut client, [mut delete, mut insert]) = Client::with_lost(["DELETE FROM t", INSERT]);
    assert!(!client.may_run(&mut delete) && !client.may_run(&mut insert));
    client.reply(&mut delete, Ok(Reply::NotCommitted), State::None);
    assert!(client.waits(&mut delete));
    client.reply(&mut insert, Ok(Reply::Done), State::None);
    client.result(&mut insert).unwrap();
    let error = Error::NotLeader { leader: None };
    assert_eq!(client.result(&mut delete), Err(error));
}

#[test]
fn lost_calls_run_again_in_order_if_none_has_committed() {
    let (mut client, mut calls) = Client::with_lost([INSERT, "SELECT 1", INSERT]);
    let [first, read, last] = &mut calls;
    assert!(!client.may_run(first) && client.waits(read) && !client.may_run(last));
    client.reply(last, Ok(Reply::NotCommitted), State::None);
    assert!(client.waits(last));
    // A rejected lookup is repeated.
    client.reply(first, Err(Error::write_lock_held()), State::None);
    assert!(matches!(client.next(first), Action::Pause(_)));
    assert!(!client.may_run(first));
    client.reply(first, Ok(Reply::NotCommitted), State::None);
    assert!(client.waits(last));
    assert!(calls.iter_mut().all(|call| client.may_run(call)));
}

/// Its retry would run the statements after its last commit.
#[test]
fn no_call_follows_a_script_that_has_not_returned() {
    let mut client = Client::new(AfterLoss::Autocommit);
    let (mut script, _) = client.start("DELETE FROM u; DELETE FROM t");
    let mut insert = client.issue(INSERT);
    assert!(client.waits(&mut insert));
    client.lose_link(&mut script);
    assert!(client.may_run(&mut script) && client.waits(&mut insert));
    client.reply(&mut script, Ok(Reply::Done), State::None);
    client.result(&mut script).unwrap();
    assert!(!client.waits(&mut insert));
}

#[test]
fn a_later_read_or_rejected_write_does_not_keep_a_write_from_running_again() {
    for (sql, reply) in [
        ("WITH a AS (SELECT 1) SELECT * FROM a", Ok(Reply::Done)),
        (INSERT, Err(Error::write_lock_held())),
    ] {
        let mut client = Client::new(AfterLoss::Autocommit);
        let [mut first, mut later] = [INSERT, sql].map(|sql| client.start(sql).0);
        client.reply(&mut later, reply, State::None);
        drop(client.result(&mut later));
        client.lose_link(&mut first);
        assert!(client.may_run(&mut first), "{sql}");
    }
}

#[test]
fn a_lost_commit_is_looked_up_and_its_statements_are_not_denied() {
    let mut client = Client::in_transaction(AfterLoss::Autocommit);
    let [(mut insert, _), (mut commit, _)] = [INSERT, "COMMIT"].map(|sql| client.start(sql));
    client.lose_link(&mut insert);
    client.lose_link(&mut commit);
    assert_eq!(client.result(&mut insert), Err(Error::OutcomeUnknown));
    assert_eq!(client.send(&mut commit).to, NEW);
    client.reply(&mut commit, Ok(Reply::NotCommitted), State::None);
    let result = client.result(&mut commit);
    assert_eq!(result, Err(Error::NotLeader { leader: None }));
}

#[test]
fn calls_fail_up_to_the_rollback_if_the_front_end_asks_for_that() {
    let mut client = Client::in_transaction(AfterLoss::FailUntilEnd);
    (client.run(INSERT, Err(Error::interrupted()), Open)).unwrap_err();
    (client.run(INSERT, Err(Error::interrupted()), State::None)).unwrap_err();
    let [mut insert, mut rollback] = [INSERT, "rollback;"].map(|sql| client.issue(sql));
    assert_eq!(client.result(&mut insert), Err(transaction_aborted()));
    client.result(&mut rollback).unwrap();
    assert_eq!(client.machine.transaction(), TransactionStatus::None);
}

#[test]
fn a_call_follows_its_predecessor_to_a_new_leader() {
    let mut client = Client::new(AfterLoss::Autocommit);
    let (mut first, _) = client.start(INSERT);
    client.reachable.0 = NEW;
    let mut second = client.issue(INSERT);
    assert!(client.waits(&mut second));
    client.lose_link(&mut first);
    client.send(&mut first);
    assert!(client.waits(&mut second), "only a retry follows a retry");
    client.reply(&mut first, Ok(Reply::Done), State::None);
    client.result(&mut first).unwrap();
    assert_eq!(client.send(&mut second).to, NEW);
}

#[test]
fn a_begin_is_in_flight_alone() {
    let mut client = Client::new(AfterLoss::Autocommit);
    let (mut before, _) = client.start(INSERT);
    let [mut begin, mut after] = ["BEGIN", INSERT].map(|sql| client.issue(sql));
    assert!(client.waits(&mut begin));
    client.machine.abandon(&mut before);
    client.send(&mut begin);
    assert!(client.waits(&mut after));
    client.machine.abandon(&mut begin);
    assert_eq!(
        client.result(&mut after).unwrap_err().code(),
        ffi::SQLITE_ABORT
    );
}

#[test]
fn the_failure_of_a_blocking_begin_does_not_concern_other_threads() {
    let mut client = Client::new(AfterLoss::Autocommit);
    let mut begin = Call::new(&Work::execute("BEGIN IMMEDIATE", Vec::new()), false);
    client.machine.issue(&mut begin);
    client.send(&mut begin);
    assert_eq!(client.machine.transaction(), TransactionStatus::None);
    let mut other = client.issue(INSERT);
    assert!(client.waits(&mut other));
    client.reply(&mut begin, Err(Error::write_lock_held()), State::None);
    client.result(&mut begin).unwrap_err();
    assert!(!client.send(&mut other).in_transaction);
}

#[test]
fn the_end_of_a_dropped_query_does_not_count_as_seeing_a_loss() {
    let ended = Delivery::of_reply(Ok(Reply::Done), Some(State::None), None);
    for delivery in [ended, Delivery::Unsent] {
        let mut client = Client::in_transaction(AfterLoss::Autocommit);
        let mut end = Call::new(&Work::Interrupt, false);
        client.machine.issue(&mut end);
        client.send(&mut end);
        client.machine.delivered(&mut end, OLD, delivery);
        drop(client.result(&mut end));
        let (_, dispatch) = client.start(INSERT);
        assert!(dispatch.is_marked && dispatch.to == OLD && dispatch.instead.is_none());
    }
}

#[test]
fn a_call_that_is_rejected_behind_a_commit_says_nothing_about_it() {
    let mut client = Client::in_transaction(AfterLoss::Autocommit);
    let _commit = client.start("COMMIT");
    (client.run(INSERT, Err(Error::write_lock_held()), Open)).unwrap_err();
    assert!(client.start(INSERT).1.may_commit);
}

#[test]
fn an_interrupted_write_is_not_run_again() {
    for (sql, is_looked_up) in [(INSERT, true), ("DELETE FROM a; DELETE FROM b", false)] {
        let mut client = Client::new(AfterLoss::Autocommit);
        let (mut call, _) = client.start(sql);
        client.machine.interrupt();
        client.lose_link(&mut call);
        if is_looked_up {
            let dispatch = client.send(&mut call);
            let tag = format!("{:?}", call.tag(&dispatch, None));
            assert!(tag.contains("ResumeOnly"), "{tag}");
            client.reply(&mut call, Ok(Reply::NotCommitted), State::None);
        }
        let expected = [Error::OutcomeUnknown, Error::interrupted()];
        assert_eq!(
            client.result(&mut call).as_ref(),
            Err(&expected[usize::from(is_looked_up)])
        );
    }
}

#[test]
fn no_later_error_denies_a_commit_whose_outcome_is_unknown() {
    let mut client = Client::in_transaction(AfterLoss::FailUntilEnd);
    let without_id = Retry::new(LEADER_TIMEOUT, WriteId::None);
    let mut release = client.issue("RELEASE s").with_retry(without_id);
    client.send(&mut release);
    (client.machine).delivered(&mut release, OLD, Delivery::Lost);
    assert_eq!(client.result(&mut release), Err(Error::OutcomeUnknown));
    let mut undo = client.issue("ROLLBACK TO s");
    assert_eq!(client.result(&mut undo), Err(Error::OutcomeUnknown));
}

#[test]
fn the_pragmas_of_a_script_whose_reply_was_recorded_are_replayed() {
    let mut client = Client::new(AfterLoss::Autocommit);
    let (mut call, _) = client.start("PRAGMA recursive_triggers = ON; DELETE FROM t");
    client.lose_link(&mut call);
    client.send(&mut call);
    client.reply(&mut call, Ok(Reply::Done), State::None);
    let replay = Work::query("PRAGMA recursive_triggers = 1", Vec::new());
    assert_eq!(client.send(&mut call).instead, Some(replay));
    client.reply(&mut call, Ok(Reply::Done), State::None);
    client.result(&mut call).unwrap();
}

/// Otherwise the simulator could not run it.
#[test]
fn the_machine_has_no_clock_lock_or_future() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/machine");
    let files = std::fs::read_dir(&root)
        .unwrap()
        .map(|it| it.unwrap().path())
        .filter(|path| path.is_file());
    for path in files.chain([root.with_extension("rs")]) {
        let text = std::fs::read_to_string(&path).unwrap();
        let code = text.split("mod tests {").next().unwrap();
        for word in [
            "Instant::now",
            ".elapsed()",
            "Mutex",
            "Atomic",
            "async ",
            "crate::",
        ] {
            assert!(
                path.ends_with("tests.rs") || !code.contains(word),
                "{path:?}: {word}"
            );
        }
    }
}
