//! Idempotency keys in their database's table.

use ringlite_types::{Attempt, Batch, RecordedWork, StatementResult, StoredKey, WriteIds};

use super::interrupts::stop_after;
use super::requests::request;
use super::*;

const HOUR_MS: u64 = 3_600_000;
const INSERT: &str = "INSERT INTO log VALUES (1)";

/// A batch with the key `number`, at this reading of this leader's clock.
fn keyed(number: u128, (clock, clock_ms): (u64, u64), batch: Batch) -> Work {
    let hash = number.to_le_bytes();
    let tag = WriteIds::new(0).begin_with_key(hash).tag(Attempt::First);
    Work::Recorded(Box::new(RecordedWork {
        work: Work::Batch(batch),
        id: tag.id(),
        key: Some(StoredKey {
            hash,
            clock,
            clock_ms,
        }),
        progress: None,
        has_changed_session: false,
        has_committed: false,
    }))
}

fn run_keyed(sql: &mut Sql, number: u128, now: (u64, u64), batch: Batch) -> Outcome {
    let request = RequestId {
        session: SESSION,
        serial: 1,
    };
    (sql.run(request, keyed(number, now, batch), MayWrite::Anywhere)).outcome
}

/// The rowid that a keyed INSERT reports.
fn insert(sql: &mut Sql, number: u128, now: (u64, u64)) -> i64 {
    match run_keyed(sql, number, now, request(&[INSERT])) {
        Outcome::Reply(Reply::Batch { answers, .. }) => match answers[0].0 {
            StatementResult::Executed(executed) => executed.last_insert_rowid,
            ref other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_key_expires_once_the_clocks_of_its_leaders_have_measured_an_hour() {
    let (_directory, mut sql) = two_sessions();
    let mut others = 1..;
    let mut is_kept_at = |sql: &mut Sql, now| {
        (others.by_ref().take(5)).for_each(|number| _ = insert(sql, number, now));
        insert(sql, 0, now) == 1
    };
    assert_eq!(insert(&mut sql, 0, (1, 7 * HOUR_MS)), 1);
    assert!(is_kept_at(&mut sql, (1, 7 * HOUR_MS + HOUR_MS / 2)));
    // The clocks of other leaders are far ahead, or behind.
    assert!(is_kept_at(&mut sql, (2, 900 * HOUR_MS)));
    assert!(is_kept_at(&mut sql, (3, 0)));
    assert!(is_kept_at(&mut sql, (3, HOUR_MS / 2)));
    assert!(!is_kept_at(&mut sql, (3, HOUR_MS / 2 + 1)));
}

#[test]
fn a_steady_rate_of_keys_does_not_grow_the_database() {
    let (_directory, mut sql) = two_sessions();
    let large = request(&["UPDATE log SET a = a RETURNING zeroblob(20000)"]);
    insert(&mut sql, 0, (1, 0));
    let mut pages_after = |numbers: std::ops::Range<u64>| {
        for number in numbers {
            let now = (1, number * HOUR_MS / 10);
            run_keyed(&mut sql, number.into(), now, large.clone());
        }
        first_value(&mut sql, SESSION, "PRAGMA page_count")
    };
    let pages = [1..40, 40..250].map(|it| pages_after(it).parse::<u32>().unwrap());
    assert!(pages[0] > 50 && pages[1] <= pages[0] + 2, "{pages:?}");
}

/// What a client sees of an outcome. `None` if the outcome is unknown.
fn response(outcome: Outcome) -> Option<Vec<String>> {
    let text = |(result, _)| match result {
        StatementResult::Rows(rows) => {
            let values = Vec::from_iter(rows.values());
            format!("{values:?}")
        }
        StatementResult::Executed(executed) => format!("{executed:?}"),
        StatementResult::Failed(error) => error.to_string(),
    };
    match outcome {
        Outcome::Reply(Reply::Batch { answers, .. }) => {
            Some(answers.into_iter().map(text).collect())
        }
        Outcome::Reply(Reply::Expired) => None,
        Outcome::Failed(error) => (!error.is_interrupt()).then(|| vec![error.to_string()]),
        other => panic!("{other:?}"),
    }
}

/// Requests with each way to commit.
fn requests() -> Vec<Batch> {
    const ORPHAN: &str = "INSERT INTO child VALUES (99)";
    let texts: [&[&str]; 7] = [
        &[INSERT],
        &[
            INSERT,
            "INSERT INTO log VALUES (last_insert_rowid()) RETURNING a",
            "SELECT 1",
        ],
        &["BEGIN", INSERT, "COMMIT; BEGIN", INSERT, "END"],
        &[
            "SAVEPOINT a; SAVEPOINT b",
            INSERT,
            "ROLLBACK TO b",
            INSERT,
            "RELEASE a",
            INSERT,
        ],
        &[
            "INSERT OR FAIL INTO t (a) VALUES (1), (1)",
            "INSERT OR ROLLBACK INTO t (a) VALUES (1)",
        ],
        &[
            ORPHAN,
            "INSERT INTO log VALUES (2); INSERT INTO log VALUES (3)",
        ],
        &[
            "CREATE TABLE u AS SELECT 5 AS a; INSERT INTO log SELECT a FROM u",
            "DROP TABLE u",
        ],
    ];
    let transaction = |texts: &[&str]| Batch {
        is_transaction: true,
        ..request(texts)
    };
    let transactions = [[INSERT, INSERT], [INSERT, ORPHAN]].map(|it| transaction(&it));
    texts.map(request).into_iter().chain(transactions).collect()
}

/// Stops each request at each of its checks. A repetition has to return the first response, or
/// complete a request without one. Returns how often a stop was that response.
fn repeat_after_each_stop(reason: StopReason) -> usize {
    let limits = RunLimits {
        check_steps: 7,
        ..RunLimits::default()
    };
    let (_directory, mut sql) = two_sessions_with(limits);
    let schema = "CREATE TABLE child (t REFERENCES t DEFERRABLE INITIALLY DEFERRED)";
    execute(&mut sql, schema);
    let with_rows = |sql: &mut Sql, outcome| {
        sql.set_limits(limits);
        run(sql, Work::Abort);
        let rows = first_value(sql, SESSION, "SELECT json_group_array(a) FROM log");
        (response(outcome), rows)
    };
    let reset = "DELETE FROM t; DELETE FROM log; DROP TABLE IF EXISTS u";
    let (mut numbers, mut stops) = (0.., 0);
    for batch in requests() {
        execute(&mut sql, reset);
        let outcome = run(&mut sql, Work::Batch(batch.clone()));
        let undisturbed = with_rows(&mut sql, outcome);
        for (pauses, number) in (0..).zip(&mut numbers) {
            execute(&mut sql, reset);
            sql.set_limits(RunLimits {
                event_loop_time: Duration::ZERO,
                ..limits
            });
            let work = keyed(number, (1, 0), batch.clone());
            let (ran, was_stopped) = stop_after(&mut sql, work, (pauses, reason));
            let stopped = with_rows(&mut sql, ran.outcome);
            let outcome = run_keyed(&mut sql, number, (1, 0), batch.clone());
            let expected = if stopped.0.is_some() {
                &stopped
            } else {
                &undisturbed
            };
            stops += usize::from(*expected != undisturbed);
            let first = &batch.statements[0].sql;
            assert_eq!(with_rows(&mut sql, outcome), *expected, "{first}, {pauses}");
            if !was_stopped {
                assert!(pauses > 3, "it has hardly paused");
                break;
            }
        }
    }
    stops
}

#[test]
fn a_request_whose_client_has_gone_is_completed_by_its_repetition() {
    assert_eq!(repeat_after_each_stop(StopReason::Interrupted), 0);
}

#[test]
fn a_timeout_or_a_cancellation_is_the_response_of_each_repetition() {
    for reason in [StopReason::StatementTime, StopReason::Operator] {
        assert!(repeat_after_each_stop(reason) > 20);
    }
}
