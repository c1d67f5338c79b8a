//! The checks. Observers run during the faults, and the others once everything is healed.

pub(super) mod backup;
mod consumers;
mod health;
mod linearizability;
mod memory;
pub(super) mod recovery;

use std::thread::{self, Scope};
use std::time::Duration;

use super::ledger::{self, DATABASES};
use super::tables::Tables;
use super::world::{CLIENT_HOST, World};

/// A request that has been delivered to a healthy cluster commits within this time.
const STABLE_TIME: Duration = Duration::from_secs(1);

/// The final state of a database.
struct Outcome {
    database: &'static str,
    tables: Tables,
    ledger: Vec<u64>,
}

/// They run until the world is quiet.
pub(super) fn start_observers<'scope>(world: &'scope World<'_>, scope: &'scope Scope<'scope, '_>) {
    scope.spawn(|| backup::observe(world));
    scope.spawn(|| health::observe(world));
    if let Some(limit_bytes) = world.setup.scarce_memory_bytes {
        scope.spawn(move || memory::observe(world, limit_bytes));
    }
}

pub(super) fn under_load(world: &World<'_>) {
    world.journal.note("everything is healed");
    if recovery::await_members(world) {
        recovery::check_writes(world);
    }
}

pub(super) fn at_rest(world: &World<'_>) {
    world.journal.note("the load has ended");
    await_late_requests(world);
    if world.setup.scarce_memory_bytes.is_some() {
        memory::check_small_requests(world);
    }
    let outcomes = DATABASES.map(|it| world.expect("final state", || outcome(world, it)));
    let outcomes = Vec::from_iter(outcomes.into_iter().flatten());
    for outcome in &outcomes {
        linearizability::check(world, outcome);
        recovery::check_replicas(world, outcome.database);
        consumers::check(world, outcome);
        backup::check_is_current(world, outcome);
    }
    health::check_is_healthy(world);
    recovery::stop(world);
    backup::check_history(world, &outcomes);
    world.journal.note("the checks have ended");
}

/// A request that has timed out during a network fault may still be delivered, and then commits.
fn await_late_requests(world: &World<'_>) {
    world.expect("late requests", || {
        let mut hosts = CLIENT_HOST..=world.machines.len();
        match hosts.find(|host| world.network.is_retransmitting(*host)) {
            Some(host) => Err(format!("host {host} is still retransmitting")),
            None => Ok(()),
        }
    });
}

/// Reads the state until it is stable, since a write with an unknown outcome may commit late.
fn outcome(world: &World<'_>, database: &'static str) -> Result<Outcome, String> {
    let read = || Tables::of_cluster(&mut world.access.open("root", database)?);
    let tables = read().map_err(|error| error.to_string())?;
    thread::sleep(STABLE_TIME);
    tables.compare(&read().map_err(|error| error.to_string())?)?;
    Ok(Outcome {
        database,
        ledger: ledger::of(&tables)?,
        tables,
    })
}
