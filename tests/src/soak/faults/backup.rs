//! Faults of the backup's destination.

use std::fs;
use std::path::{Path, PathBuf};

use ringlite_object_store::testing::Fault;

use super::{Injection, disks};
use crate::small_disk::SmallDisk;
use crate::soak::checks;
use crate::soak::ledger::DATABASES;
use crate::soak::world::store::Kind;
use crate::soak::world::troubles::Trouble;

pub(super) fn fail(fault: &mut Injection<'_>) {
    match &fault.world.store.kind {
        Kind::Directory { share, disk } => {
            let _read_only = disk.bind(share.path().to_owned(), true);
            fault.hold("the share is read-only");
        }
        Kind::S3 { proxy, .. } => {
            let behaviour = fault.choose(&[
                Fault::Refuse,
                Fault::Hang,
                Fault::ServerErrors(0.5),
                Fault::LoseResponses(0.5),
                Fault::CutResponses(100),
            ]);
            proxy.set(behaviour);
            fault.hold(format_args!("{behaviour:?}"));
            proxy.set(Fault::None);
        }
    }
}

pub(super) fn fill(fault: &mut Injection<'_>) {
    let free_bytes = fault.choose(&[0, 20_000, 200_000]);
    let _filler = fault.world.store.disk().map(|disk| disk.fill(free_bytes));
    fault.hold(format_args!("{free_bytes} bytes are free"));
}

/// The nodes see an empty, writable directory in place of the share.
pub(super) fn unmount(fault: &mut Injection<'_>) {
    if let Kind::Directory { share, .. } = &fault.world.store.kind {
        let _mount_point = SmallDisk::mount(share.path().to_owned(), 64 << 20);
        fault.hold("the share is empty");
    }
}

/// A clean-up script deletes the full copies of a database. The nodes must upload a new one.
pub(super) fn lose_object(fault: &mut Injection<'_>) {
    let (world, database) = (fault.world, fault.choose(&DATABASES));
    let _trouble = world.troubles.begin(Trouble::LostObjects(database));
    let timelines = Path::new(&world.store.direct_url).join("databases");
    for timeline in entries(&timelines.join(database)) {
        for file in entries(&timeline.join("ltx/9")) {
            // The node may be renaming or deleting it.
            drop(fs::remove_file(file));
        }
    }
    fault.hold(database);
    world.expect("lost object", || checks::backup::latest(world, database));
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// A node boots with a new disk and a forgotten `--restore-from`. It must not start.
pub(super) fn take_over(fault: &mut Injection<'_>) {
    let (world, machine) = (fault.world, fault.machine);
    let _trouble = world.troubles.begin(Trouble::Takeover(machine.number));
    disks::wipe(world, machine);
    let mut options = world.options(machine.number);
    options.retain(|option| !option.starts_with("--join="));
    options.push(format!("--restore-from={}", world.store.url));
    machine.start(options);
    world.expect("refusal", || {
        let line = machine.last_log_line();
        line.contains("archive release").then_some(()).ok_or(line)
    });
    machine.kill();
    fault.start(machine);
}
