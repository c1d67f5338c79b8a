//! Faults of the nodes' disks.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::Injection;
use crate::clock::Clock;
use crate::process;
use crate::soak::ledger::{DATABASES, READ};
use crate::soak::world::access::Request;
use crate::soak::world::machine::{DISK_BYTES, Machine};
use crate::soak::world::troubles::{Ongoing, Trouble};
use crate::soak::world::{CLIENT_HOST, TIMEOUT, World};

/// Less than the twentieth of the disk below which a node counts it as nearly full.
const LITTLE_BYTES: u64 = DISK_BYTES as u64 / 25;
const CLONE_PORT: u16 = 9100;

/// Another program takes the free space, until the result is dropped.
fn fill<'a>(world: &'a World<'_>, machine: &Machine, free_bytes: u64) -> (File, Ongoing<'a>) {
    let trouble = world.troubles.begin(Trouble::FullDisk(machine.number));
    (machine.disk.fill(free_bytes), trouble)
}

pub(super) fn fill_one(fault: &mut Injection<'_>) {
    let free_bytes = fault.choose(&[0, LITTLE_BYTES]);
    let _full = fill(fault.world, fault.machine, free_bytes);
    let number = fault.machine.number;
    fault.hold(format_args!("node {number} has {free_bytes} bytes"));
}

/// A statement that frees space must still run.
pub(super) fn fill_all(fault: &mut Injection<'_>) {
    let world = fault.world;
    let run = |sql: &str| {
        let client = world.access.open("app", DATABASES[1]);
        let executed = client.and_then(|mut client| client.execute(sql, &[]));
        executed.map_err(|error| format!("{sql}: {error}"))
    };
    drop(run(
        "INSERT INTO scratch (data) VALUES (hex(zeroblob(9000)))",
    ));
    let machines = world.machines.iter();
    let _full = Vec::from_iter(machines.map(|machine| fill(world, machine, LITTLE_BYTES)));
    fault.hold("all nodes");
    world.expect("delete on full disks", || run("DELETE FROM scratch"));
}

/// The power fails while the disk is full. The node must start, and serve reads.
pub(super) fn start(fault: &mut Injection<'_>) {
    let (world, machine) = (fault.world, fault.machine);
    let _full = fill(world, machine, 0);
    fault.hold(format_args!("node {}", machine.number));
    machine.kill();
    let _rest = machine.disk.fill(0);
    fault.start(machine);
    world.expect("start on a full disk", || read_locally(world, machine));
}

fn read_locally(world: &World<'_>, machine: &Machine) -> Result<(), String> {
    let body = json!([READ]);
    let request = Request::post(machine.number, "/db/query?level=none", &body);
    match world.access.http(request) {
        Ok(response) if response.body["results"][0]["values"].is_array() => Ok(()),
        other => Err(format!("{other:?}; {}", machine.last_log_line())),
    }
}

pub(super) fn replace(fault: &mut Injection<'_>) {
    let _trouble = fault.world.troubles.begin(Trouble::AbsentNode);
    wipe(fault.world, fault.machine);
    fault.hold(format_args!("node {}", fault.machine.number));
    fault.start(fault.machine);
}

/// An operator deletes or truncates a database file on a stopped node, or replaces it with an older
/// copy or with another database's. The node must repair it.
pub(super) fn wrong_file(fault: &mut Injection<'_>) {
    let (world, machine) = (fault.world, fault.machine);
    let mistake = fault.choose(&["deleted", "truncated", "older", "foreign"]);
    let files_of = |database: &str| {
        let path = |shard| {
            machine
                .data()
                .join(format!("shard-{shard}/databases/{database}"))
        };
        let found = (0..world.setup.shards)
            .map(path)
            .find(|path| path.exists())?;
        Some([found.with_added_extension("sum"), found])
    };
    // A node that has just replaced its disk may have no files yet.
    let (Some(files), Some(foreign)) = (files_of(DATABASES[0]), files_of(DATABASES[1])) else {
        return;
    };
    let sources = if mistake == "foreign" {
        &foreign
    } else {
        &files
    };
    let copies = sources
        .each_ref()
        .map(|path| fs::read(path).unwrap_or_default());
    fault.hold(format_args!("node {}, {mistake}", machine.number));
    let trouble = world.troubles.begin(Trouble::AbsentNode);
    machine.kill();
    let ([_, path], [_, pages]) = (&files, &copies);
    let made = match mistake {
        "deleted" => fs::remove_file(path),
        "truncated" => (File::options().write(true).open(path))
            .and_then(|file| file.set_len(pages.len() as u64 / 2)),
        _ => (files.iter().zip(&copies)).try_for_each(|(path, copy)| fs::write(path, copy)),
    };
    made.expect("the files of a database");
    fault.start(machine);
    drop(trouble);
    world.expect("repair of a wrong file", || read_locally(world, machine));
}

/// A copy of the standby's directory runs at another address, and the members must report that.
/// Two copies of a voter could vote differently, which is beyond the fault model.
pub(super) fn clone(fault: &mut Injection<'_>) {
    let world = fault.world;
    let Some(machine) = standby(world) else {
        return;
    };
    let _trouble = world.troubles.begin(Trouble::AbsentNode);
    let copy = copy_directory(fault, machine);
    let mut options = world.options(machine.number);
    options.retain(|option| !option.starts_with("--listen="));
    let host = world.network.ip_address(machine.host);
    options.push(format!("--listen={host}:{CLONE_PORT}"));
    // A process does not outlive the thread that has started it.
    world.network.on(machine.host, || {
        let mut clone = machine.spawn(world, copy.path(), &options);
        let fault = &*fault;
        world.network.on(CLIENT_HOST, || {
            fault.hold(format_args!("node {}", machine.number));
            world.expect("report of a clone", || {
                let overview = world.access.overview(machine.number + 1)?;
                let warnings = overview["status"]["warnings"].to_string();
                warnings
                    .contains("runs twice")
                    .then_some(())
                    .ok_or(warnings)
            });
        });
        process::signal(clone.id(), Signal::KILL);
        process::wait(&mut clone, TIMEOUT);
        Clock::clean_up_after(clone.id());
    });
}

/// The standby is reset to an earlier copy of its directory, and must catch up. A voter would have
/// forgotten its votes, which is beyond the fault model.
pub(super) fn older_directory(fault: &mut Injection<'_>) {
    let Some(machine) = standby(fault.world) else {
        return;
    };
    let _trouble = fault.world.troubles.begin(Trouble::AbsentNode);
    let older = copy_directory(fault, machine);
    fault.hold(format_args!("node {}", machine.number));
    wipe(fault.world, machine);
    copy_tree(older.path(), &machine.data());
    fault.start(machine);
}

/// Kills a node, copies its directory, and starts it again.
fn copy_directory(fault: &Injection<'_>, machine: &Machine) -> TempDir {
    let copy = tempfile::tempdir_in(fault.world.directory).expect("the directory is writable");
    machine.kill();
    copy_tree(&machine.data(), copy.path());
    fault.start(machine);
    copy
}

fn copy_tree(from: &Path, to: &Path) {
    let mut command = Command::new("cp");
    process::run(command.arg("-aT").args([from, to]), b"", TIMEOUT).succeeded();
}

fn standby<'a>(world: &'a World<'_>) -> Option<&'a Machine> {
    let overview = world.access.overview(0).ok()?;
    let members = overview["status"]["members"].as_array()?;
    world.machines.iter().find(|machine| {
        (members.iter()).any(|it| it["address"] == machine.address && it["role"] == "standby")
    })
}

pub(super) fn wipe(world: &World<'_>, machine: &Machine) {
    let _trouble = world.troubles.begin(Trouble::LostDisk);
    machine.kill();
    fs::remove_dir_all(machine.data()).expect("the node has run");
}
