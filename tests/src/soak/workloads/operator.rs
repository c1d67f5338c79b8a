//! An operator who finds idle lock holders in the status, and cancels them.

use std::time::Duration;

use fastrand::Rng;
use ringlite::{Client, ClientError};

use crate::soak::ledger::{self, Action, Call, DATABASES, Failure};
use crate::soak::world::World;

const CLIENT: &str = "forgetful";
/// A value that no status may show.
const SECRET: &str = "soak-secret";
/// A lock holder is listed after 100 ms.
const POLL: Duration = Duration::from_millis(60);
const POLLS_MAX: usize = 5;

/// Leaves transactions open. The history records their writes as rejected, so its check fails if
/// one commits.
pub(super) fn run(world: &World<'_>, mut random: Rng) {
    while (world.is_quiet).stays_down(Duration::from_millis(random.u64(2_000..6_000))) {
        let (op, start) = (world.history.next_op(), world.journal.now());
        let database = DATABASES[random.usize(..DATABASES.len())];
        let outcome = match forget_and_cancel(world, database, op) {
            Ok(outcome) => outcome.to_owned(),
            Err(error) => error.to_string(),
        };
        (world.journal).note(format_args!("    {CLIENT} leaves {op} open: {outcome}"));
        world.history.record(Call {
            client: CLIENT,
            database,
            start,
            end: world.journal.now(),
            action: Action::Append(op, Err(Failure::Rejected(outcome))),
        });
    }
}

fn forget_and_cancel(
    world: &World<'_>,
    database: &str,
    op: u64,
) -> Result<&'static str, ClientError> {
    let mut holder = world.access.open("app", database)?;
    let mut operator = world.access.connect_to(holder.address())?;
    holder.execute(&format!("BEGIN; {}", ledger::append(op, 100)), &[])?;
    let alias = format!("AS open_{op}");
    holder.query(&format!("SELECT '{SECRET}' {alias}"), &[])?;
    let Some(id) = find_holder(world, &mut operator, &alias)? else {
        return Ok("not listed");
    };
    if !operator.stop_statement(id)? {
        return Ok("it had ended");
    }
    if holder.execute("COMMIT", &[]).is_ok() {
        (world.journal).finding(
            "cancel",
            format_args!("{op} has committed although cancelled"),
        );
    }
    Ok("cancelled")
}

/// The id of the lock holder whose last statement ends with `sql`.
fn find_holder(
    world: &World<'_>,
    operator: &mut Client,
    sql: &str,
) -> Result<Option<u64>, ClientError> {
    for _ in 0..POLLS_MAX {
        std::thread::sleep(POLL);
        let status = operator.node_status_with_totals()?;
        let (running, totals) = (status.running_statements, status.statement_totals);
        let texts = running.iter().map(|it| &it.sql);
        let mut texts = texts.chain(totals.iter().map(|it| &it.sql));
        if let Some(text) = texts.find(|text| text.contains(SECRET)) {
            (world.journal).finding("statements", format_args!("the status shows {text}"));
        }
        if let Some(holder) = running.iter().find(|it| it.sql.ends_with(sql)) {
            return Ok(Some(holder.id));
        }
    }
    Ok(None)
}
