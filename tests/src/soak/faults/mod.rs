//! The faults. Each is a function that breaks something, waits, and heals it.

mod backup;
mod clocks;
mod consumers;
mod disks;
mod network;
mod processes;
mod recovery;

use std::fmt::Display;
use std::thread;
use std::time::Duration;

use fastrand::Rng;

use self::Resource::{Clock, Consumer, Disk, Health, Network, Process, Receiver, Store};
use super::checks;
use super::plan::{Episode, Setup};
use super::world::World;
use super::world::machine::Machine;

/// Two faults that use the same resource never overlap.
#[derive(Clone, Copy, PartialEq)]
enum Resource {
    Process,
    Disk,
    Network,
    Clock,
    Store,
    Receiver,
    Consumer,
    /// The episode starts only once the cluster has recovered from the earlier ones.
    Health,
}

pub(super) struct Fault {
    pub(super) name: &'static str,
    uses: &'static [Resource],
    pub(super) applies_to: fn(&Setup) -> bool,
    run: fn(&mut Injection<'_>),
}

pub(super) static FAULTS: &[Fault] = &[
    fault("kill", &[Process], processes::kill),
    fault("stop", &[Process], processes::stop),
    fault("freeze", &[Process], processes::freeze),
    fault("power-cut", &[Process], processes::power_cut),
    fault("outdated-options", &[Process], processes::outdated_options),
    fault("partition", &[Network], network::partition),
    fault("broken-link", &[Network], network::broken_link),
    fault("unplug", &[Network], network::unplug),
    fault("full-disk", &[Disk], disks::fill_one),
    fault("full-disks", &[Disk], disks::fill_all),
    fault("start-on-full-disk", &[Disk, Process, Health], disks::start),
    fault("replace-disk", &[Process, Health], disks::replace),
    fault("wrong-file", &[Disk, Process, Health], disks::wrong_file),
    fault("clone", &[Disk, Process, Network, Health], disks::clone).with_standby(),
    fault(
        "older-directory",
        &[Disk, Process, Network, Health],
        disks::older_directory,
    )
    .with_standby(),
    fault(
        "recover",
        &[Disk, Process, Network, Health],
        recovery::recover,
    )
    .without_embedded(),
    fault("clock-jump", &[Clock], clocks::jump),
    fault("boot-in-1970", &[Clock, Process], clocks::boot_in_1970),
    fault("failing-store", &[Store], backup::fail),
    fault("full-store", &[Store], backup::fill).in_directory(),
    fault("unmounted-store", &[Store], backup::unmount).in_directory(),
    fault("lost-object", &[Store], backup::lose_object).in_directory(),
    fault(
        "takeover",
        &[Store, Process, Network, Disk, Health],
        backup::take_over,
    )
    .in_directory(),
    fault("failing-receiver", &[Receiver], consumers::fail_receiver),
    fault("absent-consumer", &[Consumer], consumers::pause_stream),
];

const fn fault(
    name: &'static str,
    uses: &'static [Resource],
    run: fn(&mut Injection<'_>),
) -> Fault {
    Fault {
        name,
        uses,
        applies_to: |_| true,
        run,
    }
}

impl Fault {
    const fn in_directory(mut self) -> Self {
        self.applies_to = |setup| !setup.s3;
        self
    }

    const fn with_standby(mut self) -> Self {
        self.applies_to = |setup| setup.nodes > 3;
        self
    }

    const fn without_embedded(mut self) -> Self {
        self.applies_to = |setup| !setup.embedded;
        self
    }

    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        self.uses.iter().any(|it| other.uses.contains(it))
    }
}

/// One occurrence of a fault.
struct Injection<'a> {
    world: &'a World<'a>,
    name: &'static str,
    /// The victim of a fault that has one.
    machine: &'a Machine,
    duration: Duration,
    random: Rng,
}

impl<'a> Injection<'a> {
    /// Records what has been broken, and waits until it is time to heal it.
    fn hold(&self, what: impl Display) {
        (self.world.journal).note(format_args!("{}: {what}", self.name));
        thread::sleep(self.duration);
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.usize(..choices.len())]
    }

    /// The victim, or all machines.
    fn one_or_all(&mut self) -> Vec<&'a Machine> {
        if self.random.bool() {
            vec![self.machine]
        } else {
            self.world.machines.iter().collect()
        }
    }

    fn start(&self, machine: &Machine) {
        machine.start(self.world.options(machine.number));
    }
}

fn numbers(machines: &[&Machine]) -> Vec<usize> {
    machines.iter().map(|machine| machine.number).collect()
}

/// Runs the episodes. Afterwards every fault is healed.
pub(super) fn inject(world: &World<'_>, episodes: &[Episode]) {
    for (number, episode) in episodes.iter().enumerate() {
        let needs_health = (episode.steps.iter()).any(|step| step.fault.uses.contains(&Health));
        if needs_health && !checks::recovery::await_members(world) {
            return;
        }
        let leader = leader(world).unwrap_or_default();
        (world.journal).note(format_args!("episode {number}, led by node {leader}"));
        thread::scope(|scope| {
            for step in &episode.steps {
                let mut injection = Injection {
                    world,
                    name: step.fault.name,
                    machine: &world.machines[(leader + step.rank) % world.machines.len()],
                    duration: step.duration,
                    random: Rng::with_seed(step.seed),
                };
                scope.spawn(move || {
                    thread::sleep(step.delay);
                    (step.fault.run)(&mut injection);
                    (world.journal).note(format_args!("{}: healed", step.fault.name));
                });
            }
        });
        thread::sleep(episode.pause);
    }
}

fn leader(world: &World<'_>) -> Option<usize> {
    let overview = world.access.overview(0).ok()?;
    let address = overview["status"]["leader"]["address"].as_str()?;
    world.access.addresses.iter().position(|it| it == address)
}
