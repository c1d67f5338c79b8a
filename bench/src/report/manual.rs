//! The tables of the README and of the performance page.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail};

use super::figure::{DASH, table};
use crate::case::{Case, Condition, Scenario, name_of};
use crate::measurement::Metric::{self, *};
use crate::measurement::{FAILED_PERCENT_MAX, Run};
use crate::plan::{DELAY, DISTANCES, FIXED_RATE, LINKS};
use crate::systems::Kind;
use crate::workload::Workload::{self, *};

/// A smaller disadvantage is far within the noise.
const LOSS_BELOW: f64 = 0.95;

type Column = (&'static str, Scenario, Metric);

const fn one(workload: Workload) -> Scenario {
    Scenario::new(workload, 1)
}

const fn many(workload: Workload) -> Scenario {
    Scenario::new(workload, 64)
}

const fn paced(workload: Workload) -> Scenario {
    Scenario::new(workload, 16).with(FIXED_RATE)
}

const fn inserts(workload: Workload) -> [Column; 5] {
    [
        ("one client: p50", one(workload), P50Ms),
        ("p99", one(workload), P99Ms),
        ("64 clients", many(workload), Throughput),
        ("p99", many(workload), P99Ms),
        ("disk writes per commit", many(workload), DiskBytes),
    ]
}

const HEADLINES: [Column; 5] = [
    ("inserts, 64 clients", many(Indexed), Throughput),
    ("insert, one client: p50", one(Indexed), P50Ms),
    ("p99", one(Indexed), P99Ms),
    ("reads, 64 clients", many(Read), Throughput),
    ("failover", one(KillLeader), FailoverMs),
];

const READS: [Column; 3] = [
    ("read, one client: p50", one(Read), P50Ms),
    ("reads, 64 clients", many(Read), Throughput),
    ("new-order, 64 clients", many(NewOrder), Throughput),
];

const SUITES: [Column; 6] = [
    ("TPC-C-derived, one terminal", one(Tpcc), Throughput),
    ("eight terminals", Scenario::new(Tpcc, 8), Throughput),
    ("YCSB A", many(YcsbA), Throughput),
    ("B", many(YcsbB), Throughput),
    ("C", many(YcsbC), Throughput),
    ("F", many(YcsbF), Throughput),
];

const FAILOVER: [Column; 3] = [
    ("leader killed", one(KillLeader), FailoverMs),
    ("leader frozen", one(FreezeLeader), FailoverMs),
    ("memory of an idle node", one(Idle), MemoryMib),
];

const TAILS: [Column; 5] = [
    ("inserts: p50", paced(Indexed), P50Ms),
    ("p99", paced(Indexed), P99Ms),
    ("p99.9", paced(Indexed), P999Ms),
    ("with deletes: p50", paced(IndexedDeletes), P50Ms),
    ("p99", paced(IndexedDeletes), P99Ms),
];

const DELAYED: [Column; 4] = [
    ("append, one client: p50", one(Append).with(DELAY), P50Ms),
    ("64 clients", many(Append).with(DELAY), Throughput),
    ("read, one client: p50", one(Read).with(DELAY), P50Ms),
    ("64 clients", many(Read).with(DELAY), Throughput),
];

const LIMITED: [Column; 5] = [
    ("inserts, 100 Mbit/s", LINKS[0], Throughput),
    ("10 Mbit/s", LINKS[1], Throughput),
    ("traffic", LINKS[1], NetworkBytes),
    ("updates of 10,000 rows, 100 Mbit/s", LINKS[2], Throughput),
    ("traffic", LINKS[2], NetworkBytes),
];

/// The tables with a row for each system, by their names in the pages.
const TABLES: [(&str, &[Column]); 8] = [
    ("indexed", &inserts(Indexed)),
    ("appends", &inserts(Append)),
    ("reads", &READS),
    ("suites", &SUITES),
    ("failover", &FAILOVER),
    ("tails", &TAILS),
    ("delay", &DELAYED),
    ("links", &LIMITED),
];

pub(super) fn part(run: &Run, name: &str) -> Result<String> {
    match (name, TABLES.iter().find(|table| table.0 == name)) {
        (_, Some((_, columns))) => Ok(by_system(run, columns)),
        ("headlines", _) => headlines(run),
        ("pgbench", _) => Ok(pgbench(run)),
        ("losses", _) => Ok(losses(run)),
        ("method", _) => Ok(method(run)),
        _ => bail!("there are no figures named {name}"),
    }
}

pub(super) fn repetitions(run: &Run) -> u32 {
    let repetitions = run.measurements.iter().map(|it| it.repetition);
    repetitions.max().unwrap_or(0)
}

/// Ringlite's advantage over the system of `other`.
pub(super) fn advantage(run: &Run, other: Case, metric: Metric) -> String {
    let comparison = run.comparison(other, metric);
    comparison.map_or(DASH.to_owned(), |[own, other]| {
        own.advantage_over(&other).text()
    })
}

fn headlines(run: &Run) -> Result<String> {
    let rows = Kind::PEERS.map(|system| {
        let version = run.about.peers.get(&system).map_or("", String::as_str);
        let minor = Vec::from_iter(version.split(['.', ' ']).take(2)).join(".");
        let mut title = format!("{} {minor}", system.title());
        let mut columns = HEADLINES;
        match system {
            Kind::Sqlite => title += ", against one node",
            Kind::Etcd => {
                title += ", without indexes";
                (columns.iter_mut().take(3)).for_each(|column| column.1.workload = Append);
            }
            _ => {}
        }
        let cells =
            columns.map(|(_, scenario, metric)| advantage(run, scenario.on(system), metric));
        [title].into_iter().chain(cells).collect()
    });
    let own = |(_, scenario, metric): Column| {
        let figure = run.figure(scenario.on(Kind::RingliteTcp), metric);
        figure.map(|it| it.text()).context("a headline is missing")
    };
    let [inserts, p50, p99, reads, failover] = HEADLINES.map(own);
    let own = vec![
        "*Ringlite over TCP*".to_owned(),
        inserts?,
        p50?,
        p99?,
        reads?,
        failover?,
    ];
    let header = [
        &["Ringlite's advantage over"],
        &HEADLINES.map(|it| it.0)[..],
    ]
    .concat();
    Ok(table(&header, rows.into_iter().chain([own])))
}

fn pgbench_scenarios() -> impl Iterator<Item = Scenario> {
    [Pgbench, PgbenchInteractive]
        .into_iter()
        .flat_map(|workload| {
            DISTANCES.map(|condition| Scenario {
                condition,
                ..many(workload)
            })
        })
}

fn pgbench(run: &Run) -> String {
    let rows = pgbench_scenarios().map(|scenario| {
        let own = Kind::Postgres.counterpart(scenario.workload);
        let rate = |system| {
            let figure = run.figure(scenario.on(system), Throughput);
            figure.map_or(DASH.to_owned(), |it| it.text())
        };
        let form = if scenario.workload == Pgbench {
            "one request"
        } else {
            "interactive"
        };
        let distance_us = match scenario.condition {
            Some(Condition::DistanceUs(us)) => us,
            _ => 0,
        };
        vec![
            form.to_owned(),
            format!("{} ms", f64::from(distance_us) / 1e3),
            rate(own),
            rate(Kind::Postgres),
            rate(Kind::Rqlite),
            advantage(run, scenario.on(Kind::Postgres), Throughput),
        ]
    });
    let header = [
        "transaction",
        "added round trip",
        "Ringlite",
        "PostgreSQL",
        "rqlite",
        "advantage over PostgreSQL",
    ];
    table(&header, rows)
}

/// A throughput has its range, or the share of failed attempts if that is large.
fn by_system(run: &Run, columns: &[Column]) -> String {
    let has_column = |case: &Case| columns.iter().any(|column| column.1 == case.scenario);
    let systems = BTreeSet::from_iter(run.cases().filter(has_column).map(|case| case.system));
    let rows = systems.into_iter().map(|system| {
        let cells = columns.iter().map(|&(_, scenario, metric)| {
            let figure = |metric| run.figure(scenario.on(system), metric);
            let failed =
                figure(FailedPercent).filter(|failed| failed.median() > FAILED_PERCENT_MAX);
            match (figure(metric), metric, failed) {
                (None, ..) => DASH.to_owned(),
                (Some(it), Throughput, Some(failed)) => {
                    format!("{} ({} failed)", it.text(), failed.text())
                }
                (Some(it), Throughput | FailoverMs, _) => it.text_with_range(),
                (Some(it), ..) => it.text(),
            }
        });
        [system.title().to_owned()]
            .into_iter()
            .chain(cells)
            .collect()
    });
    let titles = ["system"].into_iter().chain(columns.iter().map(|it| it.0));
    table(&Vec::from_iter(titles), rows)
}

/// Every figure in the other tables in which Ringlite is worse.
fn losses(run: &Run) -> String {
    let columns = TABLES.iter().flat_map(|table| table.1);
    let columns = columns.map(|&(_, scenario, metric)| (scenario, metric));
    let all = Vec::from_iter(
        pgbench_scenarios()
            .map(|it| (it, Throughput))
            .chain(columns),
    );
    let mut rows = Vec::new();
    for system in Kind::PEERS {
        for &(scenario, metric) in &all {
            if let Some([own, other]) = run.comparison(scenario.on(system), metric)
                && let advantage = own.advantage_over(&other)
                && advantage.ratio < LOSS_BELOW
            {
                let (title, what) = (system.title().to_owned(), describe(scenario, metric));
                rows.push(vec![
                    title,
                    what,
                    own.text(),
                    other.text(),
                    advantage.text(),
                ]);
            }
        }
    }
    table(
        &[
            "system",
            "measurement",
            "Ringlite",
            "the system",
            "advantage",
        ],
        rows,
    )
}

fn describe(scenario: Scenario, metric: Metric) -> String {
    let workload = name_of(scenario.workload);
    let clients = match (scenario.workload, scenario.clients) {
        (Idle | KillLeader | FreezeLeader, _) => String::new(),
        (_, 1) => ", one client".to_owned(),
        (_, clients) => format!(", {clients} clients"),
    };
    let ms = |us| f64::from(us) / 1e3;
    let condition = match scenario.condition {
        None => String::new(),
        Some(Condition::Rate(rate)) => format!(", {rate}/s"),
        Some(Condition::DistanceUs(us)) => format!(", {} ms away", ms(us)),
        Some(Condition::DelayUs(us)) => format!(", {} ms between nodes", ms(us)),
        Some(Condition::LinkMbit(mbit)) => format!(", {mbit} Mbit/s"),
    };
    let metric = match metric {
        P50Ms => ": p50",
        P99Ms => ": p99",
        P999Ms => ": p99.9",
        DiskBytes => ": disk writes",
        NetworkBytes => ": traffic",
        MemoryMib => ": memory",
        Throughput | FailoverMs | FailedPercent => "",
    };
    format!("`{workload}`{clients}{condition}{metric}")
}

fn method(run: &Run) -> String {
    let about = &run.about;
    let own = format!("{}, commit `{}`", about.version, about.commit);
    let repetitions = repetitions(run).to_string();
    let first = [
        ("date", &about.date),
        ("repetitions", &repetitions),
        ("Ringlite", &own),
    ];
    let peers = (about.peers.iter()).map(|(system, version)| (system.title(), version));
    let machine = (about.machine.iter()).map(|(name, value)| (name.as_str(), value));
    let rows = first.into_iter().chain(peers).chain(machine);
    table(
        &["this run", ""],
        rows.map(|(name, value)| vec![name.to_owned(), value.clone()]),
    )
}
