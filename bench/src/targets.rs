//! The performance targets that are ratios of two measurements, and the loads that they need.

use std::fmt;

use crate::measure::Figure;
use crate::summary::{Spread, Summary, said};
use crate::systems::Kind;
use crate::workload::Workload::{self, Insert, NewOrder, Read, ReadFollower};

/// A figure of one measurement, divided by a figure of another.
pub(crate) struct Target {
    pub(crate) name: &'static str,
    own: &'static str,
    other: &'static str,
    figures: [Figure; 2],
    pub(crate) required: f64,
    pub(crate) goal: f64,
}

const P50: Figure = |measure| measure.p50_us;
const RATE: Figure = |measure| measure.rate;
const REPLICATION: Figure = |measure| measure.replication_p50_us;
const LEADER_CPU: Figure = |measure| measure.leader_cpu_us.unwrap_or(f64::NAN);

const TARGETS: &[Target] = &[
    Target {
        name: "one TCP client's insert, p50, against replication alone",
        own: "ringlite/3/tcp/insert-100/1",
        other: "ringlite/3/tcp/insert-100/1",
        figures: [P50, REPLICATION],
        required: 1.6,
        goal: 1.3,
    },
    Target {
        name: "one TCP client's insert, p50, against etcd",
        own: "ringlite/3/tcp/insert-100/1",
        other: "etcd/3/grpc/insert-100/1",
        figures: [P50; 2],
        required: 0.33,
        goal: 0.26,
    },
    Target {
        name: "64 TCP clients' inserts against etcd",
        own: "ringlite/3/tcp/insert-100/64",
        other: "etcd/3/grpc/insert-100/64",
        figures: [RATE; 2],
        required: 7.0,
        goal: 10.0,
    },
    Target {
        name: "64 clients' linearizable reads, three nodes against one",
        own: "ringlite/3/tcp/read/64",
        other: "ringlite/1/tcp/read/64",
        figures: [RATE; 2],
        required: 0.8,
        goal: 0.95,
    },
    Target {
        name: "64 clients' inserts, HTTP against dqlite's protocol",
        own: "ringlite-http/3/http/insert-100/64",
        other: "ringlite/3/tcp/insert-100/64",
        figures: [RATE; 2],
        required: 0.85,
        goal: 0.95,
    },
    Target {
        name: "one client's read, p50, HTTP against dqlite's protocol",
        own: "ringlite-http/3/http/read/1",
        other: "ringlite/3/tcp/read/1",
        figures: [P50; 2],
        required: 1.25,
        goal: 1.1,
    },
    Target {
        name: "64 tasks' inserts on one handle, at a follower against at the leader",
        own: "ringlite-follower/3/embedded/insert-100/64",
        other: "ringlite-shared/3/embedded/insert-100/64",
        figures: [RATE; 2],
        required: 0.6,
        goal: 0.9,
    },
    Target {
        name: "64 writers' new-order, embedded against TCP",
        own: "ringlite/3/embedded/new-order/64",
        other: "ringlite/3/tcp/new-order/64",
        figures: [RATE; 2],
        required: 1.0,
        goal: 1.5,
    },
    Target {
        name: "one thread's inserts on one node against SQLite with FULL",
        own: "ringlite/1/embedded/insert-100/1",
        other: "sqlite-full/1/embedded/insert-100/1",
        figures: [RATE; 2],
        required: 0.9,
        goal: 1.0,
    },
    Target {
        name: "the leader's CPU time per read, at followers against at the leader",
        own: "ringlite-http/3/http/read-follower/64",
        other: "ringlite-http/3/http/read/64",
        figures: [LEADER_CPU; 2],
        required: 0.2,
        goal: 0.1,
    },
];

/// A target, and its ratio in a run.
pub(crate) struct Verdict {
    pub(crate) target: &'static Target,
    pub(crate) ratio: Spread,
}

impl Verdict {
    /// Whether a larger ratio is better.
    fn is_lower_bound(&self) -> bool {
        self.target.goal > self.target.required
    }

    /// The sign that precedes the target's bounds.
    pub(crate) fn relation(&self) -> char {
        if self.is_lower_bound() {
            '\u{2265}'
        } else {
            '\u{2264}'
        }
    }

    /// Whether the median is within the goal, or at least within the required bound.
    pub(crate) fn result(&self) -> &'static str {
        let is_within = |bound| {
            if self.is_lower_bound() {
                self.ratio.median >= bound
            } else {
                self.ratio.median <= bound
            }
        };
        match (is_within(self.target.goal), is_within(self.target.required)) {
            (true, _) => "goal met",
            (_, true) => "met",
            _ => "missed",
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target {
            name,
            required,
            goal,
            ..
        } = self.target;
        let [median, min, max] = [self.ratio.median, self.ratio.min, self.ratio.max].map(said);
        let (result, relation) = (self.result(), self.relation());
        write!(
            formatter,
            "{result}: {name}: {median}, from {min} to {max} \
             (required {relation}{required}, goal {relation}{goal})"
        )
    }
}

/// The verdicts on the targets for which a run has the figures.
pub(crate) fn judge(summaries: &[Summary]) -> Vec<Verdict> {
    let series = |name, figure| Some(Summary::named(summaries, name)?.series(figure));
    let verdicts = TARGETS.iter().filter_map(|target| {
        let own = series(target.own, target.figures[0])?;
        let ratio = own.ratio_to(&series(target.other, target.figures[1])?)?;
        Some(Verdict { target, ratio })
    });
    verdicts.collect()
}

/// The workloads of a system, with their numbers of connections.
pub(crate) fn loads(kind: Kind) -> &'static [(Workload, &'static [usize])] {
    match kind {
        Kind::SqliteFull | Kind::Embedded { nodes: 1 } => &[(Insert, &[1])],
        Kind::Embedded { .. } => &[(NewOrder, &[64])],
        Kind::SharedHandle { .. } => &[(Insert, &[64])],
        Kind::Served { nodes: 1 } => &[(Read, &[64])],
        Kind::Served { .. } => &[(Insert, &[1, 64]), (Read, &[1, 64]), (NewOrder, &[64])],
        Kind::OverHttp => &[(Insert, &[1, 64]), (Read, &[1, 64]), (ReadFollower, &[64])],
        _ if kind.is_peer() => &[(Insert, &[1, 64])],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Selection;
    use crate::plan::Plan;

    #[test]
    fn both_profiles_measure_all_that_the_targets_name() {
        for full in [false, true] {
            let plan = Plan::new(&Selection {
                full,
                targets: !full,
                ..Selection::default()
            });
            let parts = plan.parts.iter();
            let names =
                parts.flat_map(|part| part.loads.iter().map(|load| part.subject(load).name()));
            let names: Vec<_> = names.collect();
            for name in TARGETS.iter().flat_map(|target| [target.own, target.other]) {
                assert!(names.iter().any(|known| known == name), "{name}");
            }
        }
    }
}
