//! The soak test: real processes with all features under load and a seeded mix of faults.
//!
//! A seed determines the [`plan`]: the cluster's shape and the fault schedule. The `world` has
//! the machines, the backup store and the change consumers; `workloads` use it, `faults` break it,
//! and `checks` judge it. Each of these three lists its members in its `mod.rs`.

mod checks;
mod faults;
mod journal;
mod ledger;
pub mod plan;
mod tables;
mod workloads;
mod world;

use std::path::Path;
use std::thread;

use self::journal::Journal;
use self::plan::Plan;
use self::world::World;
use crate::netns::Network;

/// The file in a run's directory that has the plan, the events and the findings.
pub const JOURNAL: &str = "soak.log";

/// Runs a plan against the binary `program`, and returns the findings. `directory` must exist and
/// be empty. It keeps the logs, and after a finding also the nodes' data and the backup.
///
/// # Panics
/// If the machine lacks a prerequisite, or the cluster cannot be set up.
pub fn run(plan: &Plan, program: &Path, directory: &Path) -> Vec<String> {
    crate::machine::require_programs(&["setpriv"]);
    let network = Network::new(plan.setup.nodes);
    let journal = Journal::create(&directory.join(JOURNAL));
    journal.note(plan);
    network.on(world::CLIENT_HOST, || {
        let world = World::new(&plan.setup, program, directory, &network, &journal);
        thread::scope(|scope| {
            let _end = world.has_ended.raise_on_drop();
            world.start(scope);
            world.provision();
            if !checks::recovery::await_start(&world) {
                return;
            }
            thread::scope(|scope| {
                let _end = world.is_quiet.raise_on_drop();
                workloads::start(&world, scope);
                checks::start_observers(&world, scope);
                faults::inject(&world, &plan.episodes);
                checks::under_load(&world);
            });
            checks::at_rest(&world);
        });
        if !journal.findings().is_empty() {
            world.keep_evidence();
        }
    });
    journal.findings()
}
