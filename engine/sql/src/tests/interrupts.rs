//! Statements that are stopped at each of their checks.

use super::*;

/// Runs a statement, and stops it after this many pauses. Also returns whether it got that far.
fn stop_after(sql: &mut Sql, statement: &str, pauses: usize) -> (Ran, bool) {
    let request = RequestId {
        session: SESSION,
        serial: 1,
    };
    let work = Work::Execute(text(statement));
    let mut paused = match sql.start(request, work, MayWrite::OnEventLoop) {
        Started::Left { paused, .. } => paused,
        Started::Ran(ran) => return (ran, false),
    };
    for pause in 0.. {
        if pause == pauses {
            paused.stop(StopReason::StatementTime);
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
        let (_directory, mut sql) = sql();
        let limits = RunLimits {
            check_steps: 1,
            ..RunLimits::default()
        };
        sql.set_writable(true);
        sql.set_limits(limits);
        sql.create_database(id(1), "app", PageSize::DEFAULT)
            .unwrap();
        let (database, options) = (id(1), SessionOptions::default());
        run(&mut sql, Work::Connect { database, options });
        execute(&mut sql, "CREATE TABLE t (a)");
        for pauses in 0.. {
            sql.set_limits(limits);
            execute(&mut sql, "DELETE FROM t");
            execute(&mut sql, before);
            sql.set_limits(RunLimits {
                event_loop_time: Duration::ZERO,
                ..limits
            });
            let (ran, was_stopped) = stop_after(&mut sql, statement, pauses);
            sql.set_limits(limits);
            let has_failed = matches!(ran.outcome, Outcome::Failed(_));
            let ends = match has_failed && statement == "COMMIT" {
                true => "ROLLBACK",
                false => "COMMIT",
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
