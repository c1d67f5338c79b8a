//! What is measured: of which systems which loads, in which order, how often and how long.

use std::time::Duration;

use rustix::process::Signal;

use crate::beside_sqlite;
use crate::full;
use crate::limits::Limit;
use crate::load::Load;
use crate::measure::Subject;
use crate::options::Selection;
use crate::pace::{Pace, Window};
use crate::systems::Kind;
use crate::targets;
use crate::workload::Workload;

/// The pace of an appliance: one commit in each such time.
pub(crate) const PACED: Pace = Pace::Closed(Duration::from_millis(5));

const SECONDS_DEFAULT: f64 = 2.5;
const SECONDS_EMBEDDED: f64 = 1.0;
const REPETITIONS_EMBEDDED: usize = 3;
/// Of the full profile and the targets.
const REPETITIONS_LONG: usize = 5;
/// The failovers whose median is one measure of the full profile.
const FAILOVERS_FULL: usize = 5;
/// In so many turns the measure of one connection is taken at the most, unless it is one of those
/// beside SQLite.
const TURNS_MAX: u32 = 8;
/// No turn is shorter than this.
const TURN_MIN: Duration = Duration::from_millis(100);
/// Nor those beside a peer, which may take tens of milliseconds for each of many requests: a short
/// turn would end before it has got going.
const PEER_TURN_MIN: Duration = Duration::from_millis(500);
/// What a system is compared with is measured for so long at the most.
const REFERENCE_LENGTH_MAX: Duration = Duration::from_secs(1);
/// What starting, preparing and stopping a system takes.
const START_TIME: Duration = Duration::from_secs(6);
/// The idle nodes are watched for so long: their CPU time is counted in hundredths of a second.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(3);

/// A way to stop the leader: the name of the measure, and the signal.
pub(crate) type Outage = (&'static str, Signal);

const OUTAGES: [Outage; 2] = [
    ("kill-leader", Signal::KILL),
    ("freeze-leader", Signal::STOP),
];

/// A system and how it is loaded.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) kind: Kind,
    /// Whether it is first watched while it does nothing.
    pub(crate) idle: bool,
    /// Of the open loops of a workload, the slower ones come first.
    pub(crate) loads: Vec<Load>,
    /// Each of these happens to a new cluster.
    pub(crate) outages: Vec<Outage>,
    /// The delay between its nodes, in microseconds.
    pub(crate) delay_us: Option<u32>,
}

impl Part {
    /// What a load of it is called.
    pub(crate) fn subject(&self, load: &Load) -> Subject {
        Subject {
            workload: load.workload.name().to_owned(),
            connections: load.connections,
            ..self.idle_subject()
        }
        .at(load.pace)
    }

    /// What watching it idle is called.
    pub(crate) fn idle_subject(&self) -> Subject {
        Subject {
            system: self.kind.system().to_owned(),
            nodes: self.kind.nodes(),
            transport: self.kind.transport().to_owned(),
            workload: "idle".to_owned(),
            connections: 0,
            pace_us: 0.0,
            open_loop: false,
            link_mbit: None,
            delay_us: self.delay_us,
        }
    }

    /// What the time from an outage of its leader until the next commit is called.
    pub(crate) fn failover_subject(&self, (name, _): Outage) -> Subject {
        Subject {
            workload: name.to_owned(),
            ..self.idle_subject()
        }
    }

    pub(crate) fn delay(&self) -> Option<Duration> {
        self.delay_us
            .map(|delay| Duration::from_micros(delay.into()))
    }

    /// One of its workloads, if they are those of an external suite.
    pub(crate) fn external_workload(&self) -> Option<Workload> {
        let first = self.loads.first().map(|load| load.workload);
        first.filter(|workload| workload.is_external())
    }

    /// Gives each external suite a cluster of its own. dqlite copies all its databases for each
    /// snapshot, so the tables of one suite would slow down the other workloads.
    fn split_by_suite(mut self) -> Vec<Self> {
        let mut parts = Vec::new();
        while let Some(suite) = self.loads.iter().find_map(|load| load.workload.suite()) {
            let loads = (self.loads).extract_if(.., |load| load.workload.suite() == Some(suite));
            parts.push(Self {
                loads: loads.collect(),
                idle: false,
                outages: Vec::new(),
                ..self
            });
        }
        parts.insert(0, self);
        parts
    }

    /// How many measures it is.
    fn measures(&self) -> usize {
        self.loads.len() + usize::from(self.idle) + self.outages.len()
    }
}

/// All loads of some systems, each once. Those of one connection come first, so that what they are
/// compared with is measured in turns with them.
pub(crate) fn loads_of(group: &[&Part]) -> Vec<Load> {
    let mut loads: Vec<Load> = Vec::new();
    for load in group.iter().flat_map(|part| &part.loads) {
        if !loads.contains(load) {
            loads.push(*load);
        }
    }
    loads.sort_by_key(|load| load.connections != 1);
    loads
}

/// All of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Measured at the beginning of each repetition.
    pub(crate) limits: Vec<(Limit, Pace)>,
    pub(crate) parts: Vec<Part>,
    pub(crate) repetitions: usize,
    /// The number of tables that no workload uses.
    pub(crate) tables: usize,
    /// How long a measure takes, without its warm-up; see [`Plan::length_of`].
    pub(crate) length: Duration,
    /// Whether `length` applies to all loads.
    has_one_length: bool,
    profile: Profile,
}

/// Which measures they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Profile {
    /// A few, or those that were chosen.
    Short,
    /// Those of [`full`].
    Full,
    /// Those of [`beside_sqlite`].
    Embedded,
    /// Those of [`targets`].
    Targets,
}

impl Profile {
    fn of(selection: &Selection) -> Self {
        match (selection.full, selection.embedded) {
            (true, _) => Self::Full,
            (_, true) => Self::Embedded,
            _ if selection.targets => Self::Targets,
            _ => Self::Short,
        }
    }

    fn repetitions(self) -> usize {
        match self {
            Self::Short => 1,
            Self::Embedded => REPETITIONS_EMBEDDED,
            Self::Full | Self::Targets => REPETITIONS_LONG,
        }
    }

    fn seconds(self) -> f64 {
        match self {
            Self::Short | Self::Full | Self::Targets => SECONDS_DEFAULT,
            Self::Embedded => SECONDS_EMBEDDED,
        }
    }
}

impl Plan {
    /// The plan that `selection` asks for.
    pub(crate) fn new(selection: &Selection) -> Self {
        let profile = Profile::of(selection);
        let parts = match profile {
            Profile::Embedded => parts_beside_sqlite(selection),
            Profile::Short | Profile::Full | Profile::Targets => parts(selection),
        };
        let limits = match profile {
            Profile::Embedded | Profile::Targets => Vec::new(),
            Profile::Short | Profile::Full => limits(selection, &parts),
        };
        let seconds = selection.seconds.unwrap_or(profile.seconds());
        Self {
            limits,
            parts,
            repetitions: selection.repetitions.unwrap_or(profile.repetitions()),
            tables: selection.tables.unwrap_or(0),
            length: Duration::from_secs_f64(seconds),
            has_one_length: !selection.full || selection.seconds.is_some(),
            profile,
        }
    }

    /// Leaves out the systems that `is_there` does not know, and SQLite where it would run alone
    /// then.
    pub(crate) fn retain(&mut self, mut is_there: impl FnMut(Kind) -> bool) {
        self.parts.retain(|part| is_there(part.kind));
        if self.profile == Profile::Embedded {
            let groups = self.groups().into_iter();
            let compared = groups.filter(|group| group.len() > 1).flatten().cloned();
            self.parts = compared.collect();
        }
    }

    /// How many measures all repetitions are.
    pub(crate) fn measures(&self) -> usize {
        let parts: usize = self.parts.iter().map(Part::measures).sum();
        self.repetitions * (self.limits.len() + parts)
    }

    /// The systems that run at the same time. SQLite with FULL and a single embedded node are
    /// compared with each other, and so are three nodes and their variants; each other system
    /// runs alone. For the targets, all systems alternate. In a full run each system runs alone,
    /// so that no other system's checkpoints or heartbeats fall into its windows.
    pub(crate) fn groups(&self) -> Vec<Vec<&Part>> {
        // A thread can be in only one private network.
        if self.profile == Profile::Full || self.parts.iter().any(|part| part.delay_us.is_some()) {
            return self.parts.iter().map(|part| vec![part]).collect();
        }
        if self.profile == Profile::Targets {
            return vec![self.parts.iter().collect()];
        }
        if self.profile == Profile::Embedded {
            let groups = self.parts.chunk_by(|_, next| next.kind != Kind::SqliteFull);
            return groups.map(|group| group.iter().collect()).collect();
        }
        let has_variants = self.parts.iter().any(|part| part.kind.is_variant());
        let is_variant = |kind: Kind| kind.is_variant() || kind == Kind::Served { nodes: 3 };
        let is_beside = |one: Kind, other: Kind| match one {
            Kind::SqliteFull | Kind::Embedded { nodes: 1 } => {
                matches!(other, Kind::SqliteFull | Kind::Embedded { nodes: 1 })
            }
            one if has_variants && is_variant(one) => is_variant(other),
            _ => false,
        };
        let mut groups: Vec<Vec<&Part>> = Vec::new();
        for part in &self.parts {
            let mut known = groups.iter_mut();
            match known.find(|group| is_beside(group[0].kind, part.kind)) {
                Some(group) => group.push(part),
                None => groups.push(vec![part]),
            }
        }
        groups
    }

    /// How long the measure of a load takes.
    pub(crate) fn length_of(&self, load: &Load) -> Duration {
        if self.has_one_length {
            self.length
        } else {
            full::length_of(load.workload).unwrap_or(self.length)
        }
    }

    /// In how many turns the measure of a load on some systems is taken, which may be compared with
    /// others that are taken meanwhile.
    pub(crate) fn turns_of(&self, load: &Load, kinds: &[Kind], is_compared: bool) -> u32 {
        let shortest = match self.profile {
            Profile::Embedded if kinds.iter().any(|kind| kind.is_peer()) => PEER_TURN_MIN,
            Profile::Targets if load.connections > 1 => PEER_TURN_MIN,
            _ => TURN_MIN,
        };
        let turns_in = |length: Duration| {
            let turns = length.as_millis() / shortest.as_millis();
            u32::try_from(turns).unwrap_or(u32::MAX).max(1)
        };
        let length = self.length_of(load);
        match self.profile {
            // A checkpoint could run unobserved in a pause.
            Profile::Full => 1,
            Profile::Embedded => turns_in(length),
            Profile::Targets if load.connections > 1 => turns_in(length),
            _ if load.connections == 1 && is_compared => {
                turns_in(length.min(self.reference_length())).min(TURNS_MAX)
            }
            _ => 1,
        }
    }

    /// How many failovers a measure has at most.
    pub(crate) fn failovers_max(&self) -> usize {
        if self.profile == Profile::Full {
            FAILOVERS_FULL
        } else {
            1
        }
    }

    /// How long that of a reference takes.
    pub(crate) fn reference_length(&self) -> Duration {
        self.length.min(REFERENCE_LENGTH_MAX)
    }

    /// What the measures of some systems are compared with, besides SQLite.
    pub(crate) fn references(&self, group: &[&Part]) -> Vec<(Limit, Pace)> {
        let is_delayed = group.iter().any(|part| part.delay_us.is_some());
        if is_delayed || matches!(self.profile, Profile::Embedded | Profile::Full) {
            return Vec::new();
        }
        let loads = loads_of(group);
        let mut paces: Vec<Pace> = loads.iter().map(|load| load.pace).collect();
        paces.retain(|pace| !matches!(pace, Pace::Open(_)));
        paces.sort_by_key(|pace| pace.every());
        paces.dedup();
        let mut limits = vec![Limit::RAW_WRITE];
        let is_replicated = group.iter().any(|part| part.kind.nodes() == 3);
        limits.extend(is_replicated.then_some(Limit::Replication));
        let paced = paces.iter().flat_map(|pace| {
            let limits = limits.iter();
            limits.map(|limit| (*limit, *pace))
        });
        let reads = loads.iter().any(|load| load.workload.mostly_reads());
        let round_trip = reads.then_some((Limit::RoundTrip, Pace::BackToBack));
        paced.chain(round_trip).collect()
    }

    /// How long the run takes, about.
    pub(crate) fn time(&self) -> Duration {
        let with_warm_up = |length: Duration| length + Window::warm_up(length);
        let part = |part: &Part| {
            let loads = part.loads.iter().map(|load| self.length_of(load));
            START_TIME.mul_f64(1.0 + 2.0 * part.outages.len() as f64)
                + IDLE_TIME * u32::from(part.idle)
                + loads.map(with_warm_up).sum::<Duration>()
        };
        let parts: Duration = self.parts.iter().map(part).sum();
        let groups = self.groups();
        let references: usize = groups
            .iter()
            .map(|group| self.references(group).len())
            .sum();
        let times = |length, count: usize| with_warm_up(length).mul_f64(count as f64);
        let limits = times(self.length, self.limits.len());
        let references = times(self.reference_length(), references);
        (parts + limits + references).mul_f64(self.repetitions as f64)
    }
}

/// The systems that are wanted, with their loads.
fn parts(selection: &Selection) -> Vec<Part> {
    let wants = |subject: &Subject| selection.wants_measure(&subject.name());
    let mut parts: Vec<Part> = Kind::ALL
        .into_iter()
        .filter(|kind| selection.wants_system(*kind))
        .map(|kind| Part {
            kind,
            idle: is_watched(kind, selection),
            outages: Vec::from_iter(OUTAGES.into_iter().filter(|_| fails_over(kind, selection))),
            delay_us: selection.delay,
            loads: loads(kind, selection),
        })
        .flat_map(Part::split_by_suite)
        .collect();
    for part in &mut parts {
        let whole = part.clone();
        part.idle &= wants(&whole.idle_subject());
        (part.outages).retain(|outage| wants(&whole.failover_subject(*outage)));
        part.loads.retain(|load| wants(&whole.subject(load)));
    }
    parts.retain(|part| part.measures() > 0);
    parts
}

/// Those of [`beside_sqlite`]. SQLite stays beside what is wanted.
fn parts_beside_sqlite(selection: &Selection) -> Vec<Part> {
    let parts = beside_sqlite::parts();
    let groups = parts.chunk_by(|_, next| next.kind != Kind::SqliteFull);
    let chosen = groups.flat_map(|group| {
        let wants = |load: &Load| {
            let mut parts = group.iter().filter(|part| part.loads.contains(load));
            parts.any(|part| selection.wants_measure(&part.subject(load).name()))
        };
        group.iter().cloned().map(move |mut part| {
            part.loads.retain(wants);
            part
        })
    });
    chosen.filter(|part| part.measures() > 0).collect()
}

/// Whether a system is watched while it does nothing: not those in this process, which is busy.
fn is_watched(kind: Kind, selection: &Selection) -> bool {
    let apart = match kind {
        Kind::Hiqlite => true,
        // It does nothing else then than without leases.
        Kind::Leased => false,
        _ => kind.transport() != "embedded",
    };
    let chosen = if selection.targets {
        kind == Kind::Served { nodes: 3 }
    } else {
        kind.nodes() == 3 && !(selection.full && kind.is_variant())
    };
    apart && chosen && !selection.has_loads()
}

/// A full run also measures the forms of Ringlite that rqlite and hiqlite are compared with.
fn fails_over(kind: Kind, selection: &Selection) -> bool {
    let is_compared = matches!(kind, Kind::OverHttp | Kind::Embedded { nodes: 3 });
    is_watched(kind, selection) && !selection.targets
        || is_compared && selection.full && !selection.has_loads()
}

fn limits(selection: &Selection, parts: &[Part]) -> Vec<(Limit, Pace)> {
    let mut paces: Vec<Pace> = parts
        .iter()
        .flat_map(|part| &part.loads)
        .map(|load| load.pace)
        .filter(|pace| matches!(pace, Pace::Closed(_)))
        .collect();
    paces.dedup();
    paces.sort_by_key(|pace| match pace {
        Pace::Closed(every) => *every,
        _ => Duration::ZERO,
    });
    paces.dedup();
    let needed = [Limit::RAW_WRITE, Limit::RoundTrip, Limit::Replication];
    let back_to_back = Limit::ALL
        .into_iter()
        .filter(|limit| needed.contains(limit) || !(selection.full || selection.has_loads()))
        .filter(|limit| limit.is_possible())
        .map(|limit| (limit, Pace::BackToBack));
    let paced = paces.iter().flat_map(|pace| {
        let limits = needed.into_iter().filter(|limit| limit.can_be_paced());
        limits.map(|limit| (limit, *pace))
    });
    back_to_back.chain(paced).collect()
}

/// The loads of a system.
fn loads(kind: Kind, selection: &Selection) -> Vec<Load> {
    let mut loads = if selection.has_loads() {
        chosen_loads(selection)
    } else if selection.full {
        expand(full::loads(kind))
    } else if selection.targets {
        expand(targets::loads(kind))
    } else {
        short_loads(kind)
    };
    loads.retain(|load| kind.can(load.workload));
    loads
}

/// Every combination of what was chosen.
fn chosen_loads(selection: &Selection) -> Vec<Load> {
    let workloads = selection.workloads.as_deref();
    let connections = selection.connections.as_deref().unwrap_or(&[1]);
    let paces = selection.chosen_paces();
    let mut loads = Vec::new();
    for workload in workloads.unwrap_or(&[Workload::Insert]) {
        for connections in connections {
            loads.extend(paces.iter().map(|pace| Load {
                workload: *workload,
                connections: *connections,
                pace: *pace,
            }));
        }
    }
    loads
}

fn back_to_back(workload: Workload, connections: &[usize]) -> impl Iterator<Item = Load> {
    connections.iter().map(move |connections| Load {
        workload,
        connections: *connections,
        pace: Pace::BackToBack,
    })
}

fn short_loads(kind: Kind) -> Vec<Load> {
    let connections: &[usize] = match kind {
        Kind::SqliteFull | Kind::SqliteNormal => &[1],
        Kind::Embedded { nodes: 1 } => &[1, 64],
        Kind::Embedded { .. } | Kind::Served { nodes: 1 } => &[1],
        _ => &[1, 16, 64],
    };
    let mut loads: Vec<Load> = back_to_back(Workload::Insert, connections).collect();
    if kind != Kind::SqliteNormal {
        loads.push(paced());
    }
    if kind.transport() != "embedded" && kind.nodes() == 3 {
        loads.extend(back_to_back(Workload::Read, &[1]));
    }
    loads
}

fn expand(loads: &[(Workload, &[usize])]) -> Vec<Load> {
    let loads = loads.iter();
    (loads.flat_map(|(workload, connections)| back_to_back(*workload, connections))).collect()
}

/// One writer at the pace of an appliance.
fn paced() -> Load {
    Load {
        workload: Workload::Insert,
        connections: 1,
        pace: PACED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(plan: &Plan) -> Vec<String> {
        let limits = plan.limits.iter().map(|(limit, pace)| limit.subject(*pace));
        let parts = plan.parts.iter().flat_map(|part| {
            let loads = part.loads.iter().map(|load| part.subject(load));
            let idle = part.idle.then(|| part.idle_subject());
            idle.into_iter().chain(loads)
        });
        limits.chain(parts).map(|subject| subject.name()).collect()
    }

    fn selection(full: bool) -> Selection {
        Selection {
            full,
            ..Selection::default()
        }
    }

    #[test]
    fn names_are_unique() {
        for full in [false, true] {
            let mut names = names(&Plan::new(&selection(full)));
            names.sort_unstable();
            assert!(names.is_sorted_by(|left, right| left < right), "{names:?}");
        }
    }

    #[test]
    fn choices_are_combined() {
        let chosen = Selection {
            systems: Some(vec!["etcd".to_owned(), "ringlite".to_owned()]),
            workloads: Some(vec![Workload::Insert, Workload::NewOrder]),
            connections: Some(vec![1, 8]),
            paces: Some(vec![5000]),
            rates: Some(vec![2000, 1000]),
            only: Some("/3/".to_owned()),
            ..Selection::default()
        };
        let names = names(&Plan::new(&chosen));
        for name in [
            "disk/0/io_uring/write-8192/1@5000us",
            "replication/3/tcp/write-4096/1@5000us",
            "etcd/3/grpc/insert-100/8@1000/s",
            "ringlite/3/embedded/new-order/1@5000us",
            "ringlite/3/tcp/new-order/8@2000/s",
        ] {
            assert!(names.iter().any(|known| known == name), "{name}: {names:?}");
        }
        for part in ["etcd/3/grpc/new-order", "ringlite/1/", "sqlite", "idle"] {
            assert!(!names.iter().any(|name| name.contains(part)), "{part}");
        }
        // Three limits, two of them paced; of etcd, and of Ringlite embedded and over the wire,
        // two numbers of connections at three paces.
        assert_eq!(names.len(), 3 + 2 + 6 + 2 * 12);
    }
}
