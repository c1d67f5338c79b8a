//! Faults of the nodes' processes.

use rustix::process::Signal;

use super::{Injection, numbers};
use crate::soak::world::troubles::Trouble;

pub(super) fn kill(fault: &mut Injection<'_>) {
    let _trouble = fault.world.troubles.begin(Trouble::AbsentNode);
    fault.machine.kill();
    fault.hold(format_args!("node {}", fault.machine.number));
    fault.start(fault.machine);
}

pub(super) fn stop(fault: &mut Injection<'_>) {
    let code = fault.machine.stop(fault.world);
    let _trouble = fault.world.troubles.begin(Trouble::AbsentNode);
    fault.hold(format_args!("node {}, {code:?}", fault.machine.number));
    fault.start(fault.machine);
}

pub(super) fn freeze(fault: &mut Injection<'_>) {
    let _trouble = fault.world.troubles.begin(Trouble::AbsentNode);
    fault.machine.signal(Signal::STOP);
    fault.hold(format_args!("node {}", fault.machine.number));
    fault.machine.signal(Signal::CONT);
}

pub(super) fn power_cut(fault: &mut Injection<'_>) {
    let machines = &fault.world.machines;
    machines.iter().for_each(|machine| machine.kill());
    fault.hold("all nodes");
    machines.iter().for_each(|machine| fault.start(machine));
}

/// Restarts nodes with an earlier version of their service file.
pub(super) fn outdated_options(fault: &mut Injection<'_>) {
    let world = fault.world;
    let missing: &[&str] = fault.choose(&[
        &["--backup-retention=", "--backup-fine-retention="][..],
        &["--backup-"],
        &["--webhook="],
        &["--join=", "--spread=", "--shards="],
    ]);
    // A node cannot know of an option that no node has.
    let machines = match missing.len() {
        1 => vec![fault.machine],
        _ => fault.one_or_all(),
    };
    for machine in &machines {
        let mut options = world.options(machine.number);
        // Without `--join`, a node that has not joined yet would bootstrap a cluster.
        let is_member = machine.data().join("identity").exists();
        options.retain(|it| !(is_member && missing.iter().any(|name| it.starts_with(name))));
        machine.stop(world);
        machine.start(options);
    }
    // The node matters most as the leader.
    let address = &fault.machine.address;
    if world
        .eventually(|| world.access.probe(fault.machine.number, "/livez"))
        .is_ok()
    {
        world.administer(&[
            "cluster",
            "transfer",
            &world.access.addresses.join(","),
            address,
        ]);
    }
    fault.hold(format_args!("{:?} lack {missing:?}", numbers(&machines)));
    for machine in machines {
        machine.stop(world);
        fault.start(machine);
    }
}
