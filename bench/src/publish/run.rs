//! The files that `bench/publish.sh` stores, and the lookup of their figures.

use std::path::Path;

use serde::de::DeserializeOwned;

use super::figure::{Figure, Unit};
use crate::about::About;
use crate::measure::{self, Measure, Subject};
use crate::stored::StoredRun;
use crate::summary::{Series, Summary};
use crate::tails::{Figures, Record};

pub(super) const DIRECTORY: &str = "docs/benchmarks";
/// The one system that a run may lack, since no distribution packages it. Its rows are left out.
const OPTIONAL_SYSTEM: &str = "rqlite";

/// What is read from a measurement.
#[derive(Clone, Copy, Debug)]
pub(super) enum Metric {
    Throughput,
    P50,
    P99,
    P999,
    Failover,
    /// Per commit, at the node that writes most.
    DiskBytes,
    /// Per commit and follower.
    NetworkBytes,
    /// Of the largest node.
    Memory,
}

impl Metric {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Throughput => "throughput",
            Self::P50 => "p50",
            Self::P99 => "p99",
            Self::P999 => "p99.9",
            Self::Failover => "time to the next commit",
            Self::DiskBytes => "disk writes per commit",
            Self::NetworkBytes => "network traffic per commit",
            Self::Memory => "memory",
        }
    }

    fn definition(self) -> (measure::Figure, Unit) {
        fn largest(figures: &[f64]) -> f64 {
            figures.iter().copied().fold(f64::NAN, f64::max)
        }
        use Unit::{Bytes, Mebibytes, Milliseconds, PerSecond};
        match self {
            Self::Throughput => (|it| it.rate, PerSecond),
            Self::P50 => (|it| it.p50_us / 1e3, Milliseconds),
            Self::P99 => (|it| it.p99_us / 1e3, Milliseconds),
            Self::P999 => (|it| it.p999_us / 1e3, Milliseconds),
            Self::Failover => (|it| it.failover_ms.unwrap_or(f64::NAN), Milliseconds),
            Self::DiskBytes => (|it| largest(&it.disk_bytes_per_commit), Bytes),
            Self::NetworkBytes => (|it| it.network_bytes_per_commit.unwrap_or(f64::NAN), Bytes),
            Self::Memory => (|it| largest(&it.resident_mib), Mebibytes),
        }
    }
}

/// A latency in the results of `tails`.
pub(super) type TailMetric = fn(&Figures) -> Option<f64>;

pub(super) struct PublishedRun {
    pub(super) about: About,
    pub(super) full: Vec<Summary>,
    pub(super) links_about: About,
    pub(super) links: Vec<Summary>,
    delayed: Vec<Summary>,
    delayed_repetitions: usize,
    tails: Vec<Record>,
}

impl PublishedRun {
    /// Reads the run, and checks that it is complete and from one build on one machine.
    pub(super) fn read(root: &Path) -> Result<Self, String> {
        let full = read_part::<Measure>(root, "run.json")?;
        let links = read_part::<Measure>(root, "links.json")?;
        let tails = read_part::<Record>(root, "tails.json")?;
        let delayed = read_part::<Measure>(root, "delay.json")?;
        for other in [&links.about, &tails.about, &delayed.about] {
            if (&other.commit, &other.machine) != (&full.about.commit, &full.about.machine) {
                return Err(remeasure(
                    "its parts differ in their commit or their machine",
                ));
            }
        }
        let run = Self {
            about: full.about,
            full: Summary::of_all(&full.measures),
            links_about: links.about,
            links: Summary::of_all(&links.measures),
            delayed: Summary::of_all(&delayed.measures),
            delayed_repetitions: delayed.about.repetitions,
            tails: tails.measures,
        };
        let version = run.version("ringlite")?;
        if series_of(version) != series_of(env!("CARGO_PKG_VERSION")) {
            return Err(remeasure(&format!("it has measured version {version}")));
        }
        Ok(run)
    }

    /// The version number in the text that a system has reported.
    pub(super) fn version(&self, system: &str) -> Result<&str, String> {
        let about = self.about.systems.iter().find(|it| it.system == system);
        let mut words = about
            .into_iter()
            .flat_map(|it| it.version.split([' ', '-']));
        let number = words.find(|word| word.trim_start_matches('v').starts_with(char::is_numeric));
        number.ok_or_else(|| remeasure(&format!("it has no version of {system}")))
    }

    /// Whether the system was installed.
    pub(super) fn has_system(&self, system: &str) -> bool {
        self.about.missing.iter().all(|it| it.system != system)
    }

    fn summaries(&self) -> impl Iterator<Item = &Summary> {
        self.full.iter().chain(&self.links).chain(&self.delayed)
    }

    /// A measurement of any part but `tails`, by its name.
    pub(super) fn summary(&self, name: &str) -> Option<&Summary> {
        self.summaries().find(|it| it.subject.name() == name)
    }

    /// The planned repetitions of the part that has this measurement.
    pub(super) fn repetitions_of(&self, name: &str) -> usize {
        let has_it = |part: &[Summary]| part.iter().any(|it| it.subject.name() == name);
        if has_it(&self.delayed) {
            self.delayed_repetitions
        } else if has_it(&self.links) {
            self.links_about.repetitions
        } else {
            self.about.repetitions
        }
    }

    /// The name of this measurement. If many of its attempts failed, as they do in a system that
    /// rejects concurrent writers, it is that of the system's fastest number of clients.
    pub(super) fn best_instead_of(&self, name: &str) -> String {
        if self.summary(name).is_some_and(Summary::is_failing) {
            self.fastest_like(name)
        } else {
            name.to_owned()
        }
    }

    /// The name of the same measurement with the number of clients that has the highest rate.
    pub(super) fn fastest_like(&self, name: &str) -> String {
        let like = self.summary(name).map(|it| &it.subject);
        let alternatives = self.summaries().filter(|summary| {
            like.is_some_and(|like| {
                let connections = like.connections;
                *like
                    == Subject {
                        connections,
                        ..summary.subject.clone()
                    }
            })
        });
        let rate = |summary: &Summary| summary.median(|measure| measure.rate);
        let best = alternatives.max_by(|a, b| rate(a).total_cmp(&rate(b)));
        best.map_or_else(|| name.to_owned(), |best| best.subject.name())
    }

    /// `None` without the measurement, or without enough requests for the quantile.
    pub(super) fn find(&self, name: &str, metric: Metric) -> Option<Figure> {
        let (summary, (figure, unit)) = (self.summary(name)?, metric.definition());
        let has_enough = match metric {
            Metric::P99 => summary.tells(0.99),
            Metric::P999 => summary.tells(0.999),
            _ => true,
        };
        Figure::new(summary.series(figure), unit).filter(|_| has_enough)
    }

    pub(super) fn figure(&self, name: &str, metric: Metric) -> Result<Figure, String> {
        let figure = self.find(name, metric);
        figure.ok_or_else(|| remeasure(&format!("it lacks {metric:?} of {name}")))
    }

    /// The runs of `tails` for a system in a situation.
    pub(super) fn tail_runs(&self, system: &str, situation: &str) -> Vec<&Record> {
        let kept = self.tails.iter().filter(|it| !it.discarded);
        Vec::from_iter(kept.filter(|it| it.system == system && it.situation == situation))
    }

    pub(super) fn tail(&self, system: &str, situation: &str, metric: TailMetric) -> Option<Figure> {
        let runs = self.tail_runs(system, situation).into_iter();
        let series = runs.filter_map(|it| Some((it.repetition, metric(&it.figures)?)));
        Figure::new(Series(series.collect()), Unit::Milliseconds)
    }
}

fn read_part<M: DeserializeOwned>(root: &Path, name: &str) -> Result<StoredRun<M>, String> {
    let part = StoredRun::read(&root.join(DIRECTORY).join(name));
    let part = part.map_err(|error| error.to_string())?;
    let commit = part.about.commit.as_deref().unwrap_or("unknown");
    let is_commit = commit.chars().all(|digit| digit.is_ascii_hexdigit());
    let missing = part
        .about
        .missing
        .iter()
        .filter(|it| it.system != OPTIONAL_SYSTEM);
    let mut problems = (missing.map(|it| it.why.clone()))
        .chain(part.failed.iter().map(|it| format!("{} failed", it.failed)))
        .chain(part.about.warning.clone())
        .chain((!is_commit).then(|| format!("its commit is {commit}")));
    match problems.next() {
        Some(problem) => Err(remeasure(&format!("{name}: {problem}"))),
        None => Ok(part),
    }
}

/// The version without its patch number. A release that only fixes bugs needs no new run.
fn series_of(version: &str) -> &str {
    version
        .rsplit_once('.')
        .map_or(version, |(series, _)| series)
}

fn remeasure(problem: &str) -> String {
    format!("cannot publish the run in {DIRECTORY}: {problem}; repeat it with bench/publish.sh")
}
