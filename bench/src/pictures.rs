//! The pictures that a page begins with: of one load the latency, of another one the rate, with a
//! bar for each system, and the percentiles of both as lines.

use crate::measure::{Figure, Subject};
use crate::plot::Line;
use crate::summary::{Summary, said};
use crate::workload::Workload;

/// So many clients show the rate best.
const MANY: usize = 64;

/// A system in a picture.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Bar {
    pub(crate) name: String,
    pub(crate) is_own: bool,
    pub(crate) value: f64,
    /// What whoever reads the value has to know.
    pub(crate) caveats: Option<String>,
}

/// A load, with the systems that are shown under it.
#[derive(Clone, Debug)]
pub(crate) struct Shown<'run> {
    /// Of the first system.
    load: &'run Subject,
    systems: Vec<&'run Summary>,
}

impl<'run> Shown<'run> {
    /// The loads of a run that tell the latency and the rate best: of one client and of many, and
    /// of these the one under which most systems were measured. `None` if there is nothing to
    /// compare.
    pub(crate) fn best(summaries: &'run [Summary]) -> Option<[Self; 2]> {
        let loads = || {
            let subjects = summaries.iter().map(|summary| &summary.subject);
            let closed = subjects.filter(|subject| !subject.open_loop && subject.connections > 0);
            closed
                .map(|load| Self::under(summaries, load))
                .filter(|shown| shown.systems.len() > 1)
        };
        let plain = |load: &Subject| {
            (
                load.pace_us == 0.0,
                load.workload == Workload::Insert.name(),
            )
        };
        let latency = loads().max_by_key(|shown| {
            let load = shown.load;
            (load.connections == 1, shown.systems.len(), plain(load))
        });
        let rate = loads().max_by_key(|shown| {
            let load = shown.load;
            let many = (load.connections > 1, load.connections == MANY);
            (many.0, shown.systems.len(), plain(load), many.1)
        });
        Some([latency?, rate?])
    }

    fn under(summaries: &'run [Summary], load: &'run Subject) -> Self {
        let is_it = |subject: &Subject| {
            let same = Subject {
                system: load.system.clone(),
                nodes: load.nodes,
                transport: load.transport.clone(),
                ..subject.clone()
            };
            same == *load && subject.stands_for_system()
        };
        let mut systems: Vec<&Summary> = summaries
            .iter()
            .filter(|summary| is_it(&summary.subject))
            .collect();
        keep_largest(&mut systems);
        Self { load, systems }
    }

    /// Whether both are the same load.
    pub(crate) fn is_under(&self, other: &Self) -> bool {
        self.title() == other.title()
    }

    /// What is asked of the systems.
    pub(crate) fn title(&self) -> String {
        let Subject {
            workload,
            connections,
            pace_us,
            ..
        } = self.load;
        let known = Workload::named(workload);
        let workload = known.map_or(workload.as_str(), |known| known.title());
        let clients = match connections {
            1 => "one client".to_owned(),
            connections => format!("{connections} clients"),
        };
        let pace = match pace_us {
            0.0 => String::new(),
            pace_us => format!(", one each {} ms", said(pace_us / 1_000.0)),
        };
        format!("{workload}, {clients}{pace}")
    }

    /// A bar for each system that has answered anything, the best one first.
    pub(crate) fn bars(&self, figure: Figure, more_is_better: bool) -> Vec<Bar> {
        let mut bars: Vec<Bar> = self
            .systems
            .iter()
            .map(|summary| Bar {
                name: summary.subject.title(),
                is_own: summary.subject.is_own(),
                value: summary.median(figure),
                caveats: summary.caveats(0),
            })
            .collect();
        bars.retain(|bar| bar.value > 0.0);
        bars.sort_by(|one, other| match more_is_better {
            true => other.value.total_cmp(&one.value),
            false => one.value.total_cmp(&other.value),
        });
        bars
    }

    /// The latencies of each system by percentile.
    pub(crate) fn percentiles(&self) -> Vec<Line> {
        let lines = self.systems.iter().map(|summary| Line {
            name: summary.subject.title(),
            is_own: summary.subject.is_own(),
            points: summary.quantiles(),
        });
        lines.collect()
    }
}

/// Leaves each system only with the most nodes that it was measured with.
fn keep_largest(systems: &mut Vec<&Summary>) {
    let all = systems.clone();
    systems.retain(|summary| {
        let subject = &summary.subject;
        let mut others = all.iter().map(|other| &other.subject);
        others.all(|other| other.system != subject.system || other.nodes <= subject.nodes)
    });
}

/// The latencies of each system by the rate that it has reached in open loops.
pub(crate) fn by_rate(summaries: &[Summary]) -> Vec<Line> {
    let is_meant = |subject: &Subject| {
        let is_insert = subject.workload == Workload::Insert.name();
        is_insert && subject.open_loop && subject.stands_for_system()
    };
    let mut open: Vec<&Summary> = summaries
        .iter()
        .filter(|summary| is_meant(&summary.subject))
        .collect();
    keep_largest(&mut open);
    let mut lines: Vec<Line> = Vec::new();
    for summary in open {
        let Some(latency) = summary.latency(0.99, |measure| measure.p99_us) else {
            continue;
        };
        let (name, point) = (
            summary.subject.title(),
            (summary.median(|measure| measure.rate), latency.median),
        );
        match lines.iter_mut().find(|line| line.name == name) {
            Some(line) => line.points.push(point),
            None => lines.push(Line {
                name,
                is_own: summary.subject.is_own(),
                points: vec![point],
            }),
        }
    }
    lines.retain(|line| line.points.len() > 1);
    lines
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::measure::{Limits, Measure};
    use crate::outcome::Outcome;

    /// Measures of `names`, such as `ringlite/3/tcp/insert-100/1`, each with a longer latency and a
    /// higher rate than the last one.
    fn summaries(names: &[&str]) -> Vec<Summary> {
        let measures = (1..).zip(names).map(|(place, name)| {
            let parts: Vec<&str> = name.split('/').collect();
            let subject = Subject {
                system: parts[0].to_owned(),
                nodes: parts[1].parse().unwrap(),
                transport: parts[2].to_owned(),
                workload: parts[3].to_owned(),
                connections: parts[4].parse().unwrap(),
                pace_us: 0.0,
                open_loop: false,
                link_mbit: None,
            };
            let mut outcome = Outcome::new();
            outcome.latencies.saturating_record(1_000 * place);
            outcome.answered_in_window = place;
            let length = Duration::from_secs(1);
            Measure::new(subject, 1, length, &outcome, &Limits::default())
        });
        Summary::of_all(&measures.collect::<Vec<_>>())
    }

    fn names(bars: &[Bar]) -> Vec<&str> {
        bars.iter().map(|bar| bar.name.as_str()).collect()
    }

    #[test]
    fn each_system_has_a_bar_and_the_best_is_first() {
        let summaries = summaries(&[
            "disk/0/io_uring/write-8192/1",
            "sqlite-full/1/embedded/insert-100/1",
            "sqlite-normal/1/embedded/insert-100/1",
            "ringlite/1/tcp/insert-100/1",
            "ringlite/3/tcp/insert-100/1",
            "ringlite-tls/3/tcp/insert-100/1",
            "etcd/3/grpc/insert-100/1",
            "ringlite/3/tcp/insert-100/64",
            "etcd/3/grpc/insert-100/64",
            "ringlite/3/tcp/new-order/64",
        ]);
        let [latency, rate] = Shown::best(&summaries).unwrap();
        assert_eq!(latency.title(), "insert of a row, one client");
        let bars = latency.bars(|measure| measure.p50_us, false);
        let [sqlite, own, etcd] = [
            "SQLite alone",
            "Ringlite, 3 nodes, TCP",
            "etcd, 3 nodes, gRPC",
        ];
        assert_eq!(names(&bars), [sqlite, own, etcd]);
        assert_eq!(bars.iter().filter(|bar| bar.is_own).count(), 1);
        assert_eq!(rate.title(), "insert of a row, 64 clients");
        assert_eq!(names(&rate.bars(|measure| measure.rate, true)), [etcd, own]);
        assert!(!rate.is_under(&latency));
    }

    #[test]
    fn one_system_is_no_comparison() {
        let summaries = summaries(&["ringlite/3/tcp/read/1", "etcd/3/grpc/insert-100/1"]);
        assert!(Shown::best(&summaries).is_none());
    }
}
