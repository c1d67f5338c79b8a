//! Statements that are stopped at each of their checks.

use super::*;

/// Runs work, and stops it after this many pauses. Also returns whether it got that far.
pub(super) fn stop_after(
    sql: &mut Sql,
    work: Work,
    (pauses, reason): (usize, StopReason),
) -> (Ran, bool) {
    let request = RequestId {
        session: SESSION,
        serial: 1,
    };
    let mut paused = match sql.start(request, work, MayWrite::Anywhere) {
        Started::Left { paused, .. } => paused,
        Started::Ran(ran) => return (ran, false),
    };
    for pause in 0.. {
        // The replica repeats a cancellation until the run has ended.
        if pause >= pauses {
            paused.stop(reason);
        }
        match paused.resume(Duration::ZERO) {
            Resumed::Returned(returned) => {
                return (sql.take_back(returned).unwrap(), pause >= pauses);
            }
            Resumed::Paused(again) | Resumed::NeedsEventLoop(again) => paused = again,
        }
    }
    unreachable!("the statement ends")
}

#[test]
fn a_stopped_statement_fails_only_if_it_has_no_effect() {
    for (before, statement) in [
        ("", "INSERT INTO t VALUES (1)"),
        ("BEGIN IMMEDIATE", "INSERT INTO t VALUES (1)"),
        ("BEGIN IMMEDIATE", "INSERT INTO t VALUES (1); -- a comment"),
        ("BEGIN; INSERT INTO t VALUES (1)", "COMMIT"),
    ] {
        let limits = RunLimits {
            check_steps: 1,
            ..RunLimits::default()
        };
        let (_directory, mut sql) = connected_with(limits);
        execute(&mut sql, "CREATE TABLE t (a)");
        for pauses in 0.. {
            sql.set_limits(limits);
            execute(&mut sql, "DELETE FROM t");
            execute(&mut sql, before);
            sql.set_limits(RunLimits {
                event_loop_time: Duration::ZERO,
                ..limits
            });
            let (ran, was_stopped) = stop_after(
                &mut sql,
                Work::Execute(text(statement)),
                (pauses, StopReason::StatementTime),
            );
            sql.set_limits(limits);
            let has_failed = matches!(ran.outcome, Outcome::Failed(_));
            let ends = if has_failed && statement == "COMMIT" {
                "ROLLBACK"
            } else {
                "COMMIT"
            };
            execute(&mut sql, ends);
            let rows = Value::Integer(i64::from(!has_failed));
            assert_eq!(count(&mut sql, "t"), rows, "{statement}, pause {pauses}");
            if !was_stopped {
                assert!(pauses > 0, "{statement} has never paused");
                break;
            }
        }
    }
}
