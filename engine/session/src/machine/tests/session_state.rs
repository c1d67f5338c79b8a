//! What a new session gets, and what is lost with the old one.

use ringlite_replica::CODE_STATE_LOST;
use ringlite_replica::request::SessionCounts;
use ringlite_replica::rows::Value;

use super::*;

const CREATE: &str = "CREATE TEMP TABLE t (a)";
const CHILD: &str = "INSERT INTO child VALUES (last_insert_rowid())";

impl Client {
    fn plain() -> Self {
        Self::new(AfterLoss::Autocommit, true)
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
            let mut client = Client::in_transaction(AfterLoss::Autocommit, true);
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
fn a_write_whose_reply_is_lost_may_have_created_state() {
    let script = "CREATE TABLE IF NOT EXISTS \"Temp\".t (a); DELETE FROM u";
    for (sql, runs_again, is_lost) in [
        (script, false, true),
        (script, true, false),
        ("ATTACH 'b' AS b; DELETE FROM u", false, true),
        ("CREATE TABLE temp (temp); DELETE FROM u", false, false),
    ] {
        let mut client = Client::plain();
        let (mut call, _) = client.start(sql);
        client.lose_link(&mut call);
        client.send(&mut call);
        client.reports(1, runs_again, runs_again);
        client.reply(&mut call, Ok(Reply::Done), State::None);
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
