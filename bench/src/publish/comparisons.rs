//! Ringlite's ratios to other systems: the headlines, their chart, and the cases that it loses.

use super::figure::{DASH, Figure, number, range, table};
use super::run::Metric::{
    self, DiskBytes, Failover, Memory, NetworkBytes, P50, P99, P999, Throughput,
};
use super::run::PublishedRun;
use super::tables::{LINK_CASES, SITUATIONS, TAIL_METRICS};
use crate::chart::{Bar, Chart, Panel};

/// Another system, and the form of Ringlite that applications use in the same way.
pub(super) struct Rival {
    pub(super) name: &'static str,
    pub(super) interface: &'static str,
    /// The beginnings of the names of their measurements.
    pub(super) own: &'static str,
    pub(super) other: &'static str,
    /// The insert workload of the headlines.
    workload: &'static str,
}

pub(super) const HTTP: &str = "ringlite-http/3/http";
pub(super) const TCP: &str = "ringlite/3/tcp";

const RIVALS: [Rival; 5] = [
    Rival {
        name: "rqlite",
        interface: "HTTP",
        own: HTTP,
        other: "rqlite/3/http",
        workload: "indexed",
    },
    Rival {
        name: "dqlite",
        interface: "TCP",
        own: TCP,
        other: "dqlite/3/tcp",
        workload: "indexed",
    },
    Rival {
        name: "hiqlite",
        interface: "embedded",
        own: "ringlite/3/embedded",
        other: "hiqlite/3/embedded",
        workload: "indexed",
    },
    Rival {
        name: "etcd",
        interface: "no indexes",
        own: TCP,
        other: "etcd/3/grpc",
        workload: "insert-100",
    },
    Rival {
        name: "SQLite",
        interface: "one node",
        own: "ringlite/1/embedded",
        other: "sqlite-full/1/embedded",
        workload: "indexed",
    },
];

/// Those that the run has measured.
pub(super) fn rivals(run: &PublishedRun) -> impl Iterator<Item = &'static Rival> {
    RIVALS.iter().filter(|rival| run.has_system(rival.name))
}

/// A smaller disadvantage is within the noise.
const LOSS_BELOW: f64 = 0.95;

/// The loads and metrics that are searched for losses.
const LOADS: &[(&str, &str, &[Metric])] = &[
    (
        "indexed/1",
        "indexed inserts, one client",
        &[P50, P99, P999],
    ),
    (
        "indexed/64",
        "indexed inserts, 64 clients",
        &[Throughput, P99, DiskBytes],
    ),
    ("insert-100/1", "appends, one client", &[P50, P99, P999]),
    (
        "insert-100/64",
        "appends, 64 clients",
        &[Throughput, P99, DiskBytes],
    ),
    ("new-order/64", "new-order, 64 clients", &[Throughput]),
    ("tpcc/1", "TPC-C-derived, one terminal", &[Throughput, P99]),
    (
        "tpcc/8",
        "TPC-C-derived, eight terminals",
        &[Throughput, P99],
    ),
    ("ycsb-a/64", "YCSB A", &[Throughput, P99]),
    ("ycsb-b/64", "YCSB B", &[Throughput]),
    ("ycsb-c/64", "YCSB C", &[Throughput]),
    ("ycsb-f/64", "YCSB F", &[Throughput]),
    (
        "insert-100/1+1000us",
        "appends, one client, 1 ms of delay",
        &[P50, P99],
    ),
    (
        "insert-100/64+1000us",
        "appends, 64 clients, 1 ms of delay",
        &[Throughput],
    ),
    ("read/1+1000us", "reads, one client, 1 ms of delay", &[P50]),
    (
        "read/64+1000us",
        "reads, 64 clients, 1 ms of delay",
        &[Throughput],
    ),
    ("read/1", "reads, one client", &[P50]),
    ("read/64", "reads, 64 clients", &[Throughput]),
    ("kill-leader/0", "leader killed", &[Failover]),
    ("freeze-leader/0", "leader frozen", &[Failover]),
    ("idle/0", "idle node", &[Memory]),
];

impl Rival {
    fn title(&self, run: &PublishedRun) -> Result<String, String> {
        let version = run.version(self.other.split('/').next().unwrap_or_default())?;
        let version: Vec<_> = version.trim_start_matches('v').split('.').take(2).collect();
        Ok(format!(
            "{} {}, {}",
            self.name,
            version.join("."),
            self.interface
        ))
    }

    /// Ringlite's figure and the rival's, if both exist.
    fn figures(&self, run: &PublishedRun, load: &str, metric: Metric) -> Option<[Figure; 2]> {
        // The process of an embedded node also generates the load.
        let own = match metric {
            Memory => TCP,
            _ => self.own,
        };
        let other = match metric {
            Throughput => run.best_instead_of(&format!("{}/{load}", self.other)),
            _ => format!("{}/{load}", self.other),
        };
        Some([
            run.find(&format!("{own}/{load}"), metric)?,
            run.find(&other, metric)?,
        ])
    }

    fn inserts(
        &self,
        run: &PublishedRun,
        clients: usize,
        metric: Metric,
    ) -> Result<[Figure; 2], String> {
        let name = |system| format!("{system}/{}/{clients}", self.workload);
        let other = match metric {
            Throughput => run.best_instead_of(&name(self.other)),
            _ => name(self.other),
        };
        Ok([
            run.figure(&name(self.own), metric)?,
            run.figure(&other, metric)?,
        ])
    }
}

/// Ringlite's advantage over each rival, and its own figures.
pub(super) fn headlines(run: &PublishedRun) -> Result<String, String> {
    let mut rows = Vec::new();
    for rival in rivals(run) {
        let mut row = vec![rival.title(run)?];
        let inserts = [(64, Throughput), (1, P50), (1, P99)]
            .map(|(clients, metric)| rival.inserts(run, clients, metric));
        for figures in inserts {
            let [own, other] = figures?;
            row.push(advantage(&own, &other)?);
        }
        for outage in ["kill-leader/0", "freeze-leader/0"] {
            row.push(match rival.figures(run, outage, Failover) {
                Some([own, other]) => advantage(&own, &other)?,
                None => DASH.to_owned(),
            });
        }
        rows.push(row);
    }
    let header = [
        "Ringlite's advantage over",
        "throughput, 64 clients",
        "median latency, one client",
        "p99 latency, one client",
        "failover, leader killed",
        "failover, leader frozen",
    ];
    let text = |name: &str, metric| {
        run.figure(&format!("{TCP}/{name}"), metric)
            .map(|it| it.text())
    };
    Ok(format!(
        "{}\nOver TCP, one client commits such an insert in **{}** (p99: {}), and 64 clients \
         reach\n**{}**. Writes resume **{}** after the leader's process is killed.\n",
        table(&header, &rows),
        text("indexed/1", P50)?,
        text("indexed/1", P99)?,
        text("indexed/64", Throughput)?.replace("/s", " commits/s"),
        text("kill-leader/0", Failover)?,
    ))
}

/// Ringlite's advantage in the workloads of others, over each rival that can run one of them.
pub(super) fn suites(run: &PublishedRun) -> Result<String, String> {
    let mut rows = Vec::new();
    for rival in rivals(run) {
        let mut row = vec![rival.title(run)?.replace(", no indexes", "")];
        for load in ["tpcc/8", "ycsb-a/64", "ycsb-b/64", "ycsb-c/64", "ycsb-f/64"] {
            let other = run.fastest_like(&format!("{}/{load}", rival.other));
            let Some(other) = run.find(&other, Throughput) else {
                row.push(DASH.to_owned());
                continue;
            };
            let own = run.figure(&format!("{}/{load}", rival.own), Throughput)?;
            row.push(advantage(&own, &other)?);
        }
        if row[1..].iter().any(|cell| cell != DASH) {
            rows.push(row);
        }
    }
    let header = [
        "Ringlite's advantage over",
        "TPC-C-derived",
        "YCSB A",
        "B",
        "C",
        "F",
    ];
    Ok(table(&header, &rows))
}

fn advantage(own: &Figure, other: &Figure) -> Result<String, String> {
    let advantage = own.advantage_over(other)?;
    let (median, range) = (number(advantage.median), range(advantage));
    Ok(format!("**{median}\u{d7}** ({range})"))
}

/// The throughput and the tail latency of indexed inserts, as an SVG.
pub(super) fn chart(run: &PublishedRun) -> Result<String, String> {
    let rivals = || rivals(run).filter(|rival| rival.workload == "indexed");
    let mut panels = Vec::new();
    for (title, clients, metric) in [
        ("Throughput, 64 clients", 64, Throughput),
        ("p99 latency, one client (less is better)", 1, P99),
    ] {
        let mut bars = Vec::new();
        for (group, rival) in rivals().enumerate() {
            for (series, figure) in rival.inserts(run, clients, metric)?.iter().enumerate() {
                bars.push(Bar {
                    group,
                    series,
                    value: figure.median(),
                    label: figure.text(),
                });
            }
        }
        panels.push(Panel {
            title: title.to_owned(),
            bars,
        });
    }
    let chart = Chart {
        title: "Inserts into a table with a text key and two indexes".to_owned(),
        series: vec!["Ringlite".to_owned(), "the other system".to_owned()],
        groups: rivals()
            .map(|rival| rival.title(run))
            .collect::<Result<_, _>>()?,
        panels,
        footnote: None,
    };
    Ok(chart.to_svg())
}

/// Every published comparison in which Ringlite is worse.
pub(super) fn losses(run: &PublishedRun) -> Result<String, String> {
    let mut rows = Vec::new();
    for rival in rivals(run) {
        for (what, [own, other]) in all_comparisons(run, rival) {
            let advantage = own.advantage_over(&other)?;
            if advantage.median < LOSS_BELOW {
                let ratio = format!("{} ({})", number(advantage.median), range(advantage));
                rows.push(vec![
                    rival.name.to_owned(),
                    what,
                    own.text(),
                    other.text(),
                    ratio,
                ]);
            }
        }
    }
    Ok(table(
        &[
            "system",
            "measurement",
            "Ringlite",
            "the system",
            "Ringlite's advantage",
        ],
        &rows,
    ))
}

fn all_comparisons(run: &PublishedRun, rival: &Rival) -> Vec<(String, [Figure; 2])> {
    let links = LINK_CASES.map(|(load, what)| (load, what, &[Throughput, NetworkBytes][..]));
    let mut all = Vec::new();
    for (load, what, metrics) in LOADS.iter().copied().chain(links) {
        // `links` calls Ringlite over HTTP `ringlite`.
        let rival = Rival {
            own: if load.contains('@') {
                "ringlite/3/http"
            } else {
                rival.own
            },
            ..*rival
        };
        all.extend(metrics.iter().filter_map(|metric| {
            Some((
                format!("{what}: {}", metric.title()),
                rival.figures(run, load, *metric)?,
            ))
        }));
    }
    for (situation, what) in SITUATIONS {
        all.extend(TAIL_METRICS.iter().filter_map(|(title, metric)| {
            let tail = |system| run.tail(system, situation, *metric);
            Some((
                format!("fixed rate, {what}: {title}"),
                [tail("ringlite")?, tail(rival.name)?],
            ))
        }));
    }
    all
}
