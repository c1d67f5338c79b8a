//! Disaster recovery under load, with an operator's mistakes.

use std::fs;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Injection, disks};
use crate::process;
use crate::soak::world::machine::Machine;
use crate::soak::world::troubles::Trouble;
use crate::soak::world::{CLIENT_HOST, TIMEOUT, World};

/// The command is killed after up to 2 to the power of this many microseconds.
const INTERRUPTION_EXPONENTS: Range<u32> = 12..18;

/// The power fails, and an operator follows the procedure for a lost quorum. The command is
/// interrupted, and may be run on a second node too. Since the latest log continues, no
/// acknowledged write may be lost.
pub(super) fn recover(fault: &mut Injection<'_>) {
    let world = fault.world;
    let _trouble = world.troubles.begin(Trouble::AbsentNode);
    world.machines.iter().for_each(Machine::kill);
    if let Some(source) = latest_in_all_shards(world) {
        let _trouble = world.troubles.begin(Trouble::Recovery);
        recover_with_interruptions(fault, source);
        fault.start(source);
        fault.hold(format_args!("node {}", source.number));
        if fault.machine.number != source.number {
            start_rival(fault, source);
        }
        let others = world.machines.iter();
        (others.filter(|it| it.number != source.number)).for_each(|it| disks::wipe(world, it));
    }
    world.machines.iter().for_each(|it| fault.start(it));
}

fn latest_in_all_shards<'a>(world: &'a World<'_>) -> Option<&'a Machine> {
    let shards = 0..world.setup.shards;
    let ends_of = |machine| Vec::from_iter(shards.clone().map(|it| last_entry(machine, it)));
    let all = Vec::from_iter(world.machines.iter().map(ends_of));
    let is_latest = |own: &Vec<_>| {
        (all.iter()).all(|other| own.iter().zip(other).all(|(own, other)| own >= other))
    };
    all.iter().position(is_latest).map(|at| &world.machines[at])
}

/// Its term and index, as `ringlite inspect` shows them.
fn last_entry(machine: &Machine, shard: u32) -> Option<(u64, u64)> {
    let inspection = json!(ringlite_log::inspect::inspect(&machine.data(), shard, true).ok()?);
    let last = inspection["log"]["good"]["last"].as_u64()?;
    let entries = inspection["segments"].as_array()?.iter().flat_map(|it| {
        let records = it["list"].as_array().into_iter().flatten();
        records.chain([&it["follows_on"]])
    });
    let term_of = |entry: &Value| entry["term"].as_u64().filter(|_| entry["index"] == last);
    Some((entries.filter_map(term_of).max()?, last))
}

fn recover_with_interruptions(fault: &mut Injection<'_>, machine: &Machine) {
    let world = fault.world;
    let command = || -> Command {
        let mut command = world.command();
        command.arg("recover").arg(machine.data());
        command.args(["--yes", "--keep-backup"]);
        command
    };
    for _ in 0..fault.random.u8(..4) {
        let child = command()
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let mut child = child.expect("the binary starts");
        let exponent = fault.random.u32(INTERRUPTION_EXPONENTS);
        let time = fault.random.u64(..1 << exponent);
        thread::sleep(Duration::from_micros(time));
        child.kill().and_then(|()| child.wait()).unwrap();
        remove_copies(machine);
    }
    let finished = process::run(&mut command(), b"", TIMEOUT);
    // The kill may have come too late.
    if finished.code != Some(0) && !finished.stderr.contains("needs no recovery") {
        world.journal.finding("recover", finished.stderr);
    }
    remove_copies(machine);
}

/// The disks are too small for the copies of several recoveries.
fn remove_copies(machine: &Machine) {
    for entry in fs::read_dir(machine.data()).unwrap().flatten() {
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with("before-recover")
        {
            fs::remove_dir_all(entry.path()).expect("the directory is writable");
        }
    }
}

/// A second recovery makes a second cluster, which must be reported. Its writes would be lost, so
/// it gets no clients, and has neither the backup nor the webhook.
fn start_rival(fault: &mut Injection<'_>, source: &Machine) {
    let (world, rival) = (fault.world, fault.machine);
    recover_with_interruptions(fault, rival);
    world.network.drop_packets(CLIENT_HOST, rival.host, true);
    let mut options = world.options(rival.number);
    options.retain(|it| !it.starts_with("--backup") && !it.starts_with("--webhook"));
    rival.start(options);
    world.expect("report of two recoveries", || {
        let warnings = world.access.overview(source.number)?["status"]["warnings"].to_string();
        (warnings.contains("made two clusters").then_some(())).ok_or(warnings)
    });
    rival.kill();
    world.network.drop_packets(CLIENT_HOST, rival.host, false);
}
