//! What a new session gets, and what is lost with the old one.

use ringlite_types::{CODE_STATE_LOST, SessionCounts, Value};

use super::*;

const CREATE: &str = "CREATE TEMP TABLE t (a)";
const CHILD: &str = "INSERT INTO child VALUES (last_insert_rowid())";

impl Client {
    fn plain() -> Self {
        Self::new(AfterLoss::Autocommit)
    }

    /// Sets the report of the next replies. The serial is also the last rowid.
    fn reports(&mut self, serial: u64, has_private_state: bool, commits_private_state: bool) {
        self.report = Some(SessionReport {
            serial,
            counts: SessionCounts {
                last_insert_rowid: serial.cast_signed(),
                changes: (1, 1),
            },
            has_private_state,
            commits_private_state,
        });
    }

    fn succeed(&mut self, sql: &str, state: State) {
        self.run(sql, Ok(Reply::Done), state).unwrap();
    }

    /// Whether a call in the new session fails for a loss of state.
    fn fails(&mut self) -> bool {
        self.reachable.0 = NEW;
        let mut call = self.issue("SELECT 1");
        let action = self.next(&mut call);
        self.machine.abandon(&mut call);
        matches!(action, Action::Return(Err(error))
            if error.code() == CODE_STATE_LOST && !error.is_retryable())
    }

    /// Expects a query of the machine's own, and replies with this row, unless it is empty.
    #[track_caller]
    fn reply_to_query(&mut self, call: &mut Call, row: &[i64]) {
        assert!(self.send(call).instead.is_some());
        let mut batch = Reply::no_rows().into_rows();
        let row = Vec::from_iter(row.iter().copied().map(Value::Integer));
        batch.rows.extend((!row.is_empty()).then_some(row));
        self.reply(call, Ok(Reply::Rows(batch)), State::None);
    }
}

#[test]
fn all_calls_fail_from_a_loss_to_the_reset() {
    let mut client = Client::plain();
    client.reports(1, true, true);
    client.succeed(CREATE, State::None);
    assert!(client.fails() && client.fails());
    client.machine.reset();
    assert!(!client.fails());
}

#[test]
fn the_newest_report_counts_in_whichever_order_replies_arrive() {
    let mut client = Client::plain();
    let [(mut create, _), (mut drop, _)] = [CREATE, "DROP TABLE t"].map(|sql| client.start(sql));
    for (call, serial) in [(&mut drop, 2), (&mut create, 1)] {
        client.reports(serial, serial == 1, serial == 1);
        client.reply(call, Ok(Reply::Done), State::None);
        client.result(call).unwrap();
    }
    assert_eq!(client.machine.carryover().counts.last_insert_rowid, 2);
    assert!(!client.fails());
}

#[test]
fn a_late_report_of_an_earlier_session_is_a_loss_unless_a_reset_has_followed_its_call() {
    for resets in [false, true] {
        let mut client = Client::plain();
        let mut call = Call::new(&Work::execute(CREATE, Vec::new()), false);
        client.machine.issue(&mut call);
        client.send(&mut call);
        if resets {
            client.machine.reset();
        }
        client.machine.state.move_to(Some(NEW));
        client.reports(1, true, true);
        client.reply(&mut call, Ok(Reply::Done), State::None);
        client.result(&mut call).unwrap();
        assert_eq!(client.fails(), !resets);
    }
}

#[test]
fn a_write_in_flight_is_looked_up_and_does_not_run_without_the_state() {
    for has_committed in [false, true] {
        let mut client = Client::plain();
        client.reports(1, true, true);
        client.succeed(CREATE, State::None);
        let (mut call, _) = client.start(INSERT);
        client.lose_link(&mut call);
        let dispatch = client.send(&mut call);
        let tag = format!("{:?}", call.tag(&dispatch, None));
        assert!(tag.contains("ResumeOnly"), "{tag}");
        client.reports(1, false, false);
        let reply = [Reply::NotCommitted, Reply::Done][usize::from(has_committed)].clone();
        client.reply(&mut call, Ok(reply), State::None);
        let code = client.result(&mut call).err().map(|error| error.code());
        assert_eq!(code, (!has_committed).then_some(CODE_STATE_LOST));
        assert!(client.fails());
    }
}

#[test]
fn the_state_of_a_transaction_is_lost_only_if_that_has_committed() {
    for (last, lookup) in [
        (INSERT, None),
        ("COMMIT", Some(Reply::NotCommitted)),
        ("COMMIT", Some(Reply::Done)),
        ("COMMIT", Some(Reply::Expired)),
    ] {
        for has_reports in [true, false] {
            let mut client = Client::in_transaction(AfterLoss::Autocommit);
            client.reports(1, false, true);
            client.report.take_if(|_| !has_reports);
            client.succeed(CREATE, Open);
            let (mut call, _) = client.start(last);
            client.lose_link(&mut call);
            client.reports(1, false, false);
            if let Some(reply) = lookup.clone() {
                client.send(&mut call);
                client.reply(&mut call, Ok(reply), State::None);
            }
            drop(client.result(&mut call));
            let may_have_committed = matches!(lookup, Some(Reply::Done | Reply::Expired));
            assert_eq!(client.fails(), may_have_committed, "{lookup:?}");
        }
    }
}

#[test]
fn a_script_whose_reply_is_lost_may_have_created_state() {
    for (sql, is_lost) in [
        (
            "CREATE TABLE IF NOT EXISTS \"Temp\".t (a); DELETE FROM u",
            true,
        ),
        ("ATTACH 'b' AS b; DELETE FROM u", true),
        ("CREATE TABLE temp (temp); DELETE FROM u", false),
    ] {
        let mut client = Client::plain();
        let (mut call, _) = client.start(sql);
        client.lose_link(&mut call);
        let action = client.next(&mut call);
        assert_eq!(
            matches!(action, Action::Return(Err(Error::OutcomeUnknown))),
            is_lost
        );
        assert_eq!(client.fails(), is_lost, "{sql}");
    }
}

#[test]
fn a_lone_statement_whose_reply_is_lost_creates_its_state_again() {
    let mut client = Client::plain();
    let (mut call, _) = client.start(CREATE);
    client.lose_link(&mut call);
    client.send(&mut call);
    client.reports(1, true, true);
    client.reply(&mut call, Ok(Reply::Done), State::None);
    client.result(&mut call).unwrap();
    assert!(!client.fails());
}

#[test]
fn a_call_does_not_run_again_behind_one_that_may_have_created_state() {
    let mut client = Client::plain();
    let mut calls = [CREATE, "DELETE FROM t"].map(|sql| client.start(sql).0);
    calls.iter_mut().for_each(|call| client.lose_link(call));
    let [first, second] = &mut calls;
    if let Action::Send(dispatch) = client.next(first) {
        client.machine.sent(first, dispatch.to);
    }
    assert!(!client.may_run(second));
}

#[test]
fn a_call_does_not_run_behind_a_script_that_may_have_created_state() {
    let mut client = Client::plain();
    let (mut script, _) = client.start(&format!("{CREATE}; INSERT INTO log VALUES (1)"));
    let mut second = client.issue("DELETE FROM t");
    client.lose_link(&mut script);
    assert!(client.waits(&mut second));
    client.machine.abandon(&mut script);
    client.result(&mut second).unwrap_err();
}

#[test]
fn a_second_reset_for_one_loss_does_nothing() {
    let mut client = Client::plain();
    client.reports(1, true, true);
    client.succeed(CREATE, State::None);
    assert!(client.fails() && client.machine.reset_if_lost());
    client.succeed("BEGIN", Begun);
    assert!(!client.machine.reset_if_lost());
    assert_eq!(client.machine.transaction(), TransactionStatus::Open);
}

#[test]
fn state_on_another_node_is_lost_once_this_one_leads() {
    struct Unopened;
    impl Environment for Unopened {
        fn session(&mut self, _: &Carryover) -> Option<Destination> {
            None
        }

        fn now(&self) -> Instant {
            Instant::now()
        }
    }
    let mut client = Client::plain();
    client.reports(1, true, true);
    client.succeed(CREATE, State::None);
    for is_on_leader in [false, true] {
        let checked = client
            .machine
            .check_private_state(&mut Unopened, is_on_leader);
        assert_eq!(checked.is_err(), is_on_leader);
    }
    assert!(client.machine.reset_if_lost());
}

#[test]
fn only_a_later_call_shows_that_a_dropped_one_has_left_no_state() {
    for has_later_call in [false, true] {
        let mut client = Client::plain();
        let [mut earlier, mut dropped] = [INSERT, CREATE].map(|sql| client.start(sql).0);
        client.machine.abandon(&mut dropped);
        client.reports(1, false, false);
        client.reply(&mut earlier, Ok(Reply::Done), State::None);
        client.result(&mut earlier).unwrap();
        if has_later_call {
            client.reports(3, false, false);
            client.succeed(INSERT, State::None);
        }
        assert_eq!(client.fails(), !has_later_call);
    }
}

#[test]
fn state_that_a_script_has_dropped_after_its_begin_counts_until_the_commit() {
    for (last, state) in [(INSERT, Open), ("COMMIT", State::None)] {
        let mut client = Client::plain();
        client.reports(1, false, false);
        client.succeed(&format!("{CREATE}; BEGIN; DROP TABLE t"), Begun);
        client.reports(2, false, false);
        client.succeed(last, state);
        client.machine.lose_transaction();
        assert_eq!(client.fails(), state == Open);
    }
}

#[test]
fn a_rejection_reports_nothing_and_its_script_may_have_created_state() {
    for (sql, is_lost) in [(CREATE, false), (&format!("{CREATE}; {INSERT}"), true)] {
        let mut client = Client::plain();
        client.reports(1, false, false);
        client.succeed(INSERT, State::None);
        client.report = Some(SessionReport::default());
        (client.run(sql, Err(Error::write_lock_held()), State::None)).unwrap_err();
        assert_eq!(client.machine.carryover().counts.last_insert_rowid, 1);
        assert_eq!(client.fails(), is_lost, "{sql}");
    }
}

#[test]
fn a_count_that_has_arrived_too_late_for_the_new_session_is_not_read() {
    let mut client = Client::plain();
    client.reports(1, false, false);
    client.succeed(INSERT, State::None);
    let (mut late, _) = client.start(INSERT);
    client.machine.state.move_to(Some(NEW));
    client.reports(2, false, false);
    client.reply(&mut late, Ok(Reply::Done), State::None);
    client.result(&mut late).unwrap();
    client.reachable.0 = NEW;
    client.reports(1, false, false);
    let mut call = client.issue(CHILD);
    client.reply_to_query(&mut call, &[1, 1]);
    assert_eq!(
        client.result(&mut call).unwrap_err().code(),
        ffi::SQLITE_ABORT
    );
}

#[test]
fn each_lost_count_fails_the_first_statement_that_reads_it() {
    let mut client = Client::plain();
    client.succeed(INSERT, State::None);
    client.reachable.0 = NEW;
    for (sql, fails) in [
        (
            &*format!("CREATE TRIGGER r AFTER INSERT ON t BEGIN {CHILD}; END"),
            false,
        ),
        ("UPDATE t SET a = 1; SELECT changes()", false),
        ("SELECT changes()", true),
        ("UPDATE t SET a = 1; SELECT last_insert_rowid()", true),
    ] {
        let mut call = client.issue(sql);
        client.reply_to_query(&mut call, &[0, 0]);
        let action = client.next(&mut call);
        assert_eq!(matches!(action, Action::Return(Err(_))), fails, "{sql}");
        client.machine.abandon(&mut call);
    }
}

#[test]
fn the_attachments_under_a_leader_without_reports_count_only_after_an_attach() {
    for (sql, is_lost) in [
        (&*format!("{CREATE}; DROP TABLE t"), false),
        ("ATTACH 'b' AS b", true),
    ] {
        let mut client = Client::plain();
        let (mut call, _) = client.start(sql);
        client.reply(&mut call, Ok(Reply::Done), State::None);
        client.reply_to_query(&mut call, &[0]);
        client.result(&mut call).unwrap();
        assert_eq!(client.fails(), is_lost, "{sql}");
    }
}

#[test]
fn a_dropped_call_may_have_created_state() {
    for (sql, is_lost) in [(CREATE, true), (INSERT, false)] {
        let mut client = Client::plain();
        let (mut call, _) = client.start(sql);
        client.machine.abandon(&mut call);
        assert_eq!(client.fails(), is_lost, "{sql}");
    }
}

#[test]
fn a_leader_without_reports_is_queried_for_private_state() {
    for (last, rows) in [("DROP TABLE u", &[1][..]), ("DROP TABLE t", &[])] {
        let mut client = Client::plain();
        for (sql, rows) in [(CREATE, &[1][..]), (last, rows)] {
            let (mut call, _) = client.start(sql);
            client.reply(&mut call, Ok(Reply::Done), State::None);
            client.reply_to_query(&mut call, rows);
            client.result(&mut call).unwrap();
        }
        assert_eq!(client.fails(), !rows.is_empty());
    }
}

#[test]
fn a_count_that_a_leader_has_not_reported_or_accepted_is_not_read_as_zero() {
    let script = &format!("{INSERT}; {CHILD}");
    for (old_reports, new_reports, sql, rowid, fails) in [
        (true, true, CHILD, 1, false),
        (true, false, CHILD, 0, true),
        (false, false, CHILD, 0, true),
        (false, false, CHILD, 7, false),
        (false, false, script, 0, false),
    ] {
        let mut client = Client::plain();
        client.reports(1, false, false);
        client.report.take_if(|_| !old_reports);
        client.succeed(INSERT, State::None);
        client.reachable.0 = NEW;
        client.report.take_if(|_| !new_reports);
        let mut call = client.issue(sql);
        client.reply_to_query(&mut call, &[rowid, rowid]);
        if fails {
            assert_eq!(
                client.result(&mut call).unwrap_err().code(),
                ffi::SQLITE_ABORT
            );
            call = client.issue(sql);
        }
        assert!(client.send(&mut call).instead.is_none());
    }
}
