//! What Ringlite aims at on a machine of two cores that holds all nodes, and whether this run shows
//! it.

use std::fmt;

use crate::measure::{Figure, Measure};
use crate::summary::{Spread, Summary, said};
use crate::targets::{TARGETS, Target};

/// The peers whose clients come over the network.
const REMOTE_PEERS: [&str; 3] = ["dqlite/3/tcp", "rqlite/3/http", "etcd/3/grpc"];

/// A goal and the figure of this run.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Verdict {
    /// What is measured.
    pub(crate) goal: &'static str,
    /// How much it is over the repetitions, in `unit`.
    pub(crate) figure: Spread,
    pub(crate) unit: String,
    /// What is aimed at, and what is to be reached at the least.
    pub(crate) aim: f64,
    pub(crate) least: f64,
    /// Whether a larger figure is better.
    pub(crate) more_is_better: bool,
}

/// How far a goal is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Aim,
    Least,
    Missed,
}

impl Verdict {
    /// How far the median reaches it.
    pub(crate) fn mark(&self) -> Mark {
        let reaches = |bound: f64| {
            if self.more_is_better {
                self.figure.median >= bound
            } else {
                self.figure.median <= bound
            }
        };
        if reaches(self.aim) {
            Mark::Aim
        } else if reaches(self.least) {
            Mark::Least
        } else {
            Mark::Missed
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = match self.mark() {
            Mark::Aim => "\u{2713}",
            Mark::Least => "~",
            Mark::Missed => "\u{2717}",
        };
        let Self {
            goal,
            figure,
            unit,
            aim,
            least,
            ..
        } = self;
        let bound = if self.more_is_better {
            "at least"
        } else {
            "at most"
        };
        let [median, min, max, aim, least] =
            [figure.median, figure.min, figure.max, *aim, *least].map(said);
        write!(formatter, "{mark} {goal}: {median} {unit}")?;
        if min != max {
            write!(formatter, ", from {min} to {max}")?;
        }
        write!(formatter, " (aim {aim}, {bound} {least})")
    }
}

/// Judges the goals that this run has figures for. What is a ratio is one of figures of the same
/// repetition.
pub(crate) fn judge(summaries: &[Summary]) -> Vec<Verdict> {
    let run = Figures { summaries };
    let goals = [
        ratios(&run),
        one_writer(&run),
        clients(&run),
        reads_and_resources(&run),
    ];
    goals.into_iter().flatten().flatten().collect()
}

/// The goals that are ratios of two measurements.
fn ratios(run: &Figures<'_>) -> Vec<Option<Verdict>> {
    let judge = |target: &Target| {
        let (own, other) = (run.find(target.own)?, run.find(target.other)?);
        let figure = ratio_of((own, target.figures[0]), (other, target.figures[1]));
        let bounds = [target.goal, target.required];
        match target.goal > target.required {
            true => at_least(target.name, figure, "x", bounds),
            false => at_most(target.name, figure, "x", bounds),
        }
    };
    TARGETS.iter().map(judge).collect()
}

/// The goals for one writer in the node's own process.
fn one_writer(run: &Figures<'_>) -> Vec<Option<Verdict>> {
    let embedded = "ringlite/1/embedded/insert-100/1";
    let embedded_paced = "ringlite/1/embedded/insert-100/1@5000us";
    let leader = "ringlite/3/embedded/insert-100/1";
    let leader_paced = "ringlite/3/embedded/insert-100/1@5000us";
    let p50: Figure = |measure| measure.p50_us;
    vec![
        at_most(
            "one node, embedded, one writer, p50",
            run.ratio(embedded, "sqlite-full/1/embedded/insert-100/1", p50),
            "x SQLite FULL",
            [1.0, 1.4],
        ),
        at_most(
            "the same, one commit each 5 ms",
            run.spread(embedded_paced, |measure| {
                measure.p50_us / measure.raw_write_p50_us
            }),
            "x the raw write at that pace",
            [1.15, 1.4],
        ),
        at_most(
            "the same, beside SQLite",
            run.ratio(
                embedded_paced,
                "sqlite-full/1/embedded/insert-100/1@5000us",
                p50,
            ),
            "x SQLite FULL at that pace",
            [1.0, 1.0],
        ),
        at_most(
            "three nodes, embedded on the leader, one writer, p50",
            run.spread(leader, p50),
            "\u{b5}s",
            [105.0, 150.0],
        ),
        // Where these times come from, replication alone took 85 us.
        at_most(
            "the same, beside what the machine allows",
            run.spread(leader, |measure| {
                measure.p50_us / measure.replication_p50_us
            }),
            "x replication alone",
            [105.0 / 85.0, 150.0 / 85.0],
        ),
        at_most(
            "the same, one commit each 5 ms",
            run.spread(leader_paced, |measure| {
                measure.p50_us / measure.replication_p50_us
            }),
            "x replication alone at that pace",
            [1.1, 1.4],
        ),
    ]
}

/// The goals for one client over the network, and for many writers.
fn clients(run: &Figures<'_>) -> Vec<Option<Verdict>> {
    let client = run.find("ringlite/3/tcp/insert-100/1");
    let clients = "ringlite/3/tcp/insert-100/64";
    let rate: Figure = |measure| measure.rate;
    let best = run.best_peer("insert-100/1");
    let beside_best = |quantile, figure| {
        let best = run.find(best.as_ref()?)?;
        best.latency(quantile, figure)?;
        client?.latency(quantile, figure)?;
        ratio(client?, best, figure)
    };
    let best_system = best.as_ref().and_then(|best| best.split('/').next());
    let unit_of_best = format!("x the best peer, {}", best_system.unwrap_or("none"));
    vec![
        // 125 us, where the best peer took 722.
        at_most(
            "three nodes, one TCP client, p50",
            beside_best(0.5, |measure| measure.p50_us),
            &unit_of_best,
            [125.0 / 722.0, 0.25],
        ),
        at_most(
            "the same, p99.9",
            beside_best(0.999, |measure| measure.p999_us),
            &unit_of_best,
            [0.1, 0.25],
        ),
        at_least(
            "three nodes, 64 TCP clients",
            run.spread(clients, rate),
            "commits/s",
            [60_000.0, 30_000.0],
        ),
        at_least(
            "the same, beside SQLite",
            run.ratio(clients, "sqlite-full/1/embedded/insert-100/1", rate),
            "x SQLite FULL",
            [60_000.0 / 17_200.0, 1.0],
        ),
        at_least(
            "one node, embedded, 64 writers",
            run.spread("ringlite/1/embedded/insert-100/64", rate),
            "commits/s",
            [150_000.0, 76_000.0],
        ),
    ]
}

/// The goals for reads, for the loss of a leader, and for what a node takes of the machine.
fn reads_and_resources(run: &Figures<'_>) -> Vec<Option<Verdict>> {
    let idle = "ringlite/3/tcp/idle/0";
    let p50: Figure = |measure| measure.p50_us;
    vec![
        at_most(
            "linearizable read by key, three nodes, one TCP client, p50",
            run.spread("ringlite/3/tcp/read/1", p50),
            "\u{b5}s",
            [60.0, 80.0],
        ),
        at_most(
            "the same with --lease",
            run.spread("ringlite-lease/3/tcp/read/1", p50),
            "\u{b5}s",
            [35.0, 80.0],
        ),
        at_most(
            "disk bytes of a node per row, three nodes, 64 TCP clients",
            run.nodes("ringlite/3/tcp/insert-100/64", |measure| {
                &measure.disk_bytes_per_commit
            }),
            "bytes",
            [300.0, 1_000.0],
        ),
        at_most(
            "kill -9 of the leader to the next commit",
            run.find("ringlite/3/tcp/kill-leader/0")
                .and_then(Summary::failover_ms),
            "ms",
            [10.0, 50.0],
        ),
        at_most(
            "an idle node of three",
            run.nodes(idle, |measure| &measure.cpu_percent),
            "% of a core",
            [1.0, 2.0],
        ),
        at_most(
            "an idle node's resident memory",
            run.nodes(idle, |measure| &measure.resident_mib),
            "MiB",
            [20.0, 40.0],
        ),
    ]
}

/// A goal of which less is better, with its aim and what is to be reached at the least.
fn at_most(
    goal: &'static str,
    figure: Option<Spread>,
    unit: &str,
    [aim, least]: [f64; 2],
) -> Option<Verdict> {
    Some(Verdict {
        goal,
        figure: figure?,
        unit: unit.to_owned(),
        aim,
        least,
        more_is_better: false,
    })
}

/// One of which more is better.
fn at_least(
    goal: &'static str,
    figure: Option<Spread>,
    unit: &str,
    bounds: [f64; 2],
) -> Option<Verdict> {
    Some(Verdict {
        more_is_better: true,
        ..at_most(goal, figure, unit, bounds)?
    })
}

/// The figures of a run by the names of its measures.
struct Figures<'run> {
    summaries: &'run [Summary],
}

impl Figures<'_> {
    fn find(&self, name: &str) -> Option<&Summary> {
        let mut summaries = self.summaries.iter();
        summaries.find(|summary| summary.subject.name() == name)
    }

    fn spread(&self, name: &str, figure: Figure) -> Option<Spread> {
        self.find(name)?.spread(figure)
    }

    fn ratio(&self, name: &str, other: &str, figure: Figure) -> Option<Spread> {
        ratio(self.find(name)?, self.find(other)?, figure)
    }

    fn nodes(&self, name: &str, figures: fn(&Measure) -> &[f64]) -> Option<Spread> {
        self.find(name)?.of_nodes(figures)
    }

    /// The name of a load on the peer that takes the least time for it, of those that are reached
    /// over the network.
    fn best_peer(&self, load: &str) -> Option<String> {
        let peers = REMOTE_PEERS.iter().filter_map(|peer| {
            let name = format!("{peer}/{load}");
            let p50 = self.spread(&name, |measure| measure.p50_us)?.median;
            (p50 > 0.0).then_some((p50, name))
        });
        let best = peers.min_by(|one, other| one.0.total_cmp(&other.0));
        best.map(|(_, name)| name)
    }
}

/// A figure as a multiple of another system's in the same repetition.
fn ratio(own: &Summary, other: &Summary, figure: Figure) -> Option<Spread> {
    ratio_of((own, figure), (other, figure))
}

fn ratio_of(
    (own, figure): (&Summary, Figure),
    (other, other_figure): (&Summary, Figure),
) -> Option<Spread> {
    let ratios = own.measures.iter().filter_map(|own| {
        let same = |other: &&Measure| other.repetition == own.repetition;
        let other = other.measures.iter().find(same)?;
        Some(figure(own) / other_figure(other))
    });
    Spread::of(ratios)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::measure::tests::subject;
    use crate::measure::{Limits, Measure, Subject};
    use crate::outcome::Outcome;

    fn measured(system: &str, transport: &str, p50_us: f64) -> Summary {
        let subject = Subject {
            system: system.to_owned(),
            transport: transport.to_owned(),
            connections: 1,
            ..subject()
        };
        let length = Duration::from_secs(1);
        let limits = Limits::default();
        let measure = Measure::new(subject.clone(), 1, length, &Outcome::new(), &limits);
        let measure = Measure {
            p50_us,
            p999_us: 2.0 * p50_us,
            commits: 1_000,
            ..measure
        };
        Summary {
            subject,
            measures: vec![measure],
        }
    }

    fn verdict_on_client(p50_us: f64, peers: &[Summary]) -> Option<Verdict> {
        let own = measured("ringlite", "tcp", p50_us);
        let all: Vec<Summary> = peers.iter().cloned().chain([own]).collect();
        let goal = "three nodes, one TCP client, p50";
        judge(&all).into_iter().find(|verdict| verdict.goal == goal)
    }

    #[test]
    fn the_best_peer_sets_the_bound() {
        let peers = [
            measured("etcd", "grpc", 720.0),
            measured("dqlite", "tcp", 960.0),
        ];
        let mark = |p50_us| verdict_on_client(p50_us, &peers).unwrap().mark();
        assert_eq!(mark(124.0), Mark::Aim);
        assert_eq!(mark(179.0), Mark::Least);
        assert_eq!(mark(181.0), Mark::Missed);
        assert_eq!(verdict_on_client(179.0, &[]), None);
    }

    #[test]
    fn ratios_are_of_the_same_repetition() {
        let with = |p50s: &[f64]| {
            let summary = measured("ringlite", "tcp", 0.0);
            let measures = (1..).zip(p50s).map(|(repetition, p50_us)| Measure {
                repetition,
                p50_us: *p50_us,
                ..summary.measures[0].clone()
            });
            Summary {
                measures: measures.collect(),
                ..summary.clone()
            }
        };
        let own = with(&[100.0, 200.0, 900.0]);
        let other = with(&[100.0, 400.0, 300.0]);
        let spread = ratio(&own, &other, |measure| measure.p50_us).unwrap();
        assert_eq!((spread.min, spread.median, spread.max), (0.5, 1.0, 3.0));
    }

    #[test]
    fn the_slowest_of_a_few_requests_is_not_judged() {
        let judged = |commits| {
            let mut own = measured("ringlite", "tcp", 100.0);
            own.measures[0].commits = commits;
            let verdicts = judge(&[own, measured("etcd", "grpc", 1_000.0)]);
            let goal = "the same, p99.9";
            verdicts.iter().any(|verdict| verdict.goal == goal)
        };
        assert!(judged(1_000) && !judged(999));
    }

    #[test]
    fn a_verdict_is_a_sentence() {
        let verdict = Verdict {
            goal: "three nodes, 64 TCP clients",
            figure: Spread::of([42_123.4, 40_000.0, 43_000.0]).unwrap(),
            unit: "commits/s".to_owned(),
            aim: 60_000.0,
            least: 30_000.0,
            more_is_better: true,
        };
        assert_eq!(
            verdict.to_string(),
            "~ three nodes, 64 TCP clients: 42123 commits/s, from 40000 to 43000 (aim 60000, at \
             least 30000)"
        );
    }

    #[test]
    fn what_was_not_measured_is_not_judged() {
        assert_eq!(judge(&[]), []);
    }
}
