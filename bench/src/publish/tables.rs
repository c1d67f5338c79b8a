//! The tables of absolute figures.

use std::collections::BTreeSet;

use super::comparisons::{HTTP, TCP, rivals};
use super::figure::{DASH, Figure, number, range, table};
use super::run::Metric::{
    self, DiskBytes, Failover, Memory, NetworkBytes, P50, P99, P999, Throughput,
};
use super::run::{PublishedRun, TailMetric};
use crate::links::clients_label;
use crate::targets;

/// The cases of `links` that are published.
pub(super) const LINK_CASES: [(&str, &str); 4] = [
    (
        "indexed/1@100Mbit",
        "indexed inserts, one client, 100 Mbit/s",
    ),
    (
        "indexed/32@100Mbit",
        "indexed inserts, 32 clients, 100 Mbit/s",
    ),
    (
        "indexed/32@10Mbit",
        "indexed inserts, 32 clients, 10 Mbit/s",
    ),
    (
        "update-many/1@100Mbit",
        "updates of 10,000 rows, one client, 100 Mbit/s",
    ),
];

/// The situations of `tails` that are published.
pub(super) const SITUATIONS: [(&str, &str); 4] = [
    ("steady", "undisturbed"),
    ("backup", "backup downloads"),
    ("deletes", "250 deletes twice a second"),
    ("leader-frozen", "leader frozen"),
];

pub(super) const TAIL_METRICS: [(&str, TailMetric); 4] = [
    ("p50", |it| it.p50_ms),
    ("p99", |it| it.p99_ms),
    ("p99.9", |it| it.p999_ms),
    ("longest pause", |it| it.pause_ms),
];

/// A column's title, and the load and the metric in it.
type Column<'a> = (&'a str, &'a str, Metric);

/// The build, the machine and its baselines.
pub(super) fn method(run: &PublishedRun) -> Result<String, String> {
    let about = &run.about;
    let row = |name: &str, value: String| vec![name.to_owned(), value];
    let commit = about.commit.as_deref().unwrap_or_default();
    let mut rows = vec![
        row(
            "Ringlite",
            format!("{}, commit `{commit}`", run.version("ringlite")?),
        ),
        row(
            "date",
            about.date.chars().take_while(|it| *it != ' ').collect(),
        ),
        row("repetitions", about.repetitions.to_string()),
    ];
    rows.extend(
        about
            .machine
            .iter()
            .map(|(name, value)| row(name, value.clone())),
    );
    let missing: BTreeSet<_> = about.missing.iter().map(|it| &it.system).collect();
    rows.extend(missing.iter().map(|it| row("not measured", (*it).clone())));
    for (title, name) in [
        ("durable write of 8 KiB", "disk/0/io_uring/write-8192/1"),
        (
            "replication to a quorum, without SQL",
            "replication/3/tcp/write-4096/1",
        ),
    ] {
        rows.push(row(title, run.figure(name, P50)?.text_with_range()));
    }
    Ok(table(&["this run", ""], &rows))
}

/// One of the insert workloads.
pub(super) fn inserts(run: &PublishedRun, workload: &str) -> Result<String, String> {
    let [one, many] = [1, 64].map(|clients| format!("{workload}/{clients}"));
    let columns: [Column<'_>; 6] = [
        ("one client: p50", &one, P50),
        ("p99", &one, P99),
        ("p99.9", &one, P999),
        ("64 clients: throughput", &many, Throughput),
        ("p99", &many, P99),
        ("disk writes per commit", &many, DiskBytes),
    ];
    by_system(run, &compared_systems(run), &columns)
}

/// Reads, and the transactions of several statements.
pub(super) fn reads(run: &PublishedRun) -> Result<String, String> {
    let columns = [
        ("reads, one client: p50", "read/1", P50),
        ("reads, 64 clients", "read/64", Throughput),
        ("new-order, 64 clients", "new-order/64", Throughput),
    ];
    let mut systems = compared_systems(run);
    systems.extend(["ringlite-lease/3/tcp", "ringlite-lease/3/embedded"]);
    by_system(run, &systems, &columns)
}

pub(super) fn tpcc(run: &PublishedRun) -> Result<String, String> {
    let columns = [
        ("one terminal: new orders", "tpcc/1", Throughput),
        ("p99", "tpcc/1", P99),
        ("eight terminals: new orders", "tpcc/8", Throughput),
        ("p99", "tpcc/8", P99),
    ];
    by_system(run, &compared_systems(run), &columns)
}

pub(super) fn ycsb(run: &PublishedRun) -> Result<String, String> {
    let columns = [
        ("A", "ycsb-a/64", Throughput),
        ("p99 of A", "ycsb-a/64", P99),
        ("B", "ycsb-b/64", Throughput),
        ("C", "ycsb-c/64", Throughput),
        ("F", "ycsb-f/64", Throughput),
    ];
    by_system(run, &compared_systems(run), &columns)
}

/// With 1 ms of delay between the nodes.
pub(super) fn delay(run: &PublishedRun) -> Result<String, String> {
    let columns = [
        ("appends, one client: p50", "insert-100/1+1000us", P50),
        ("p99", "insert-100/1+1000us", P99),
        ("64 clients", "insert-100/64+1000us", Throughput),
        ("reads, one client: p50", "read/1+1000us", P50),
        ("64 clients", "read/64+1000us", Throughput),
    ];
    by_system(run, &compared_systems(run), &columns)
}

pub(super) fn failover(run: &PublishedRun) -> Result<String, String> {
    let columns = [
        (
            "from `kill -9` to the next commit",
            "kill-leader/0",
            Failover,
        ),
        ("from SIGSTOP", "freeze-leader/0", Failover),
        ("memory of an idle node", "idle/0", Memory),
    ];
    by_system(run, &compared_systems(run), &columns)
}

/// Each form of Ringlite, followed by the systems that it is compared with.
fn compared_systems(run: &PublishedRun) -> Vec<&'static str> {
    let mut systems = vec![HTTP];
    for rival in rivals(run) {
        match systems.iter().position(|system| *system == rival.own) {
            Some(own) => systems.insert(own + 1, rival.other),
            None => systems.extend([rival.own, rival.other]),
        }
    }
    systems
}

/// A row for each system that has the first column.
fn by_system(
    run: &PublishedRun,
    systems: &[&str],
    columns: &[Column<'_>],
) -> Result<String, String> {
    let mut rows = Vec::new();
    for system in systems {
        if let Some(first) = run.summary(&format!("{system}/{}", columns[0].1)) {
            let cells = columns
                .iter()
                .map(|(_, load, metric)| cell(run, &format!("{system}/{load}"), *metric));
            rows.push([first.subject.title()].into_iter().chain(cells).collect());
        }
    }
    let header: Vec<_> = ["system"]
        .into_iter()
        .chain(columns.iter().map(|it| it.0))
        .collect();
    if rows.is_empty() {
        Err(format!("the run lacks {}", columns[0].1))
    } else {
        Ok(table(&header, &rows))
    }
}

/// A throughput has its range, and the share of failed requests if that is large. Then it also
/// has the best rate with any number of clients.
fn cell(run: &PublishedRun, name: &str, metric: Metric) -> String {
    let Some(figure) = run.find(name, metric) else {
        return DASH.to_owned();
    };
    match (
        metric,
        run.summary(name)
            .and_then(|it| it.caveats(run.repetitions_of(name))),
    ) {
        (Throughput, Some(caveats)) => {
            let best = run.summary(&run.best_instead_of(name));
            let best = best
                .filter(|best| best.subject.name() != name)
                .and_then(|best| {
                    let rate = run.find(&best.subject.name(), metric)?.text();
                    Some(format!(
                        "; {rate} with {}",
                        clients_label(best.subject.connections)
                    ))
                });
            format!("{} {caveats}{}", figure.text(), best.unwrap_or_default())
        }
        (Throughput | Failover, _) => figure.text_with_range(),
        _ => figure.text(),
    }
}

pub(super) fn tails(run: &PublishedRun) -> Result<String, String> {
    let mut rows = Vec::new();
    for (situation, title) in SITUATIONS {
        let mut title = title.to_owned();
        for (system, name) in [
            ("ringlite", "Ringlite"),
            ("rqlite", "rqlite"),
            ("etcd", "etcd"),
        ] {
            let runs = run.tail_runs(system, situation);
            // etcd has neither SQL nor the endpoint for backups.
            if runs.is_empty() && system == "etcd" || !run.has_system(system) {
                continue;
            }
            let name = match runs.iter().map(|it| it.figures.errors).sum::<u64>() {
                0 => name.to_owned(),
                errors => format!("{name} ({errors} inserts failed)"),
            };
            let mut row = vec![std::mem::take(&mut title), name];
            for (column, metric) in TAIL_METRICS {
                let figure = run.tail(system, situation, metric);
                let figure = figure.ok_or(format!("the run lacks {system} in {situation}"))?;
                let text = if column == "p99" {
                    Figure::text_with_range
                } else {
                    Figure::text
                };
                row.push(text(&figure));
            }
            rows.push(row);
        }
    }
    let header = [&["situation", "system"][..], &TAIL_METRICS.map(|it| it.0)].concat();
    Ok(table(&header, &rows))
}

pub(super) fn links(run: &PublishedRun) -> Result<String, String> {
    let mut systems = vec!["ringlite"];
    let mut header = vec!["load", "commits", "network per commit and follower"];
    if run.has_system("rqlite") {
        systems.push("rqlite");
        header.insert(2, "those of rqlite");
        header.push("that of rqlite");
    }
    let mut rows = Vec::new();
    for (case, title) in LINK_CASES {
        let mut row = vec![title.to_owned()];
        for metric in [Throughput, NetworkBytes] {
            for system in &systems {
                row.push(
                    run.figure(&format!("{system}/3/http/{case}"), metric)?
                        .text(),
                );
            }
        }
        rows.push(row);
    }
    Ok(table(&header, &rows))
}

/// The figures with each optional feature, divided by those without it.
pub(super) fn features(run: &PublishedRun) -> Result<String, String> {
    let mut rows = Vec::new();
    for (title, system) in [
        ("TLS", "tls"),
        ("continuous backup", "backup"),
        ("change capture", "capture"),
    ] {
        let mut row = vec![title.to_owned()];
        for (clients, metric) in [(1, P50), (1, P99), (64, Throughput)] {
            let with = run.figure(
                &format!("ringlite-{system}/3/tcp/indexed/{clients}"),
                metric,
            )?;
            let ratio = with.ratio_to(&run.figure(&format!("{TCP}/indexed/{clients}"), metric)?)?;
            row.push(format!("{} ({})", number(ratio.median), range(ratio)));
        }
        rows.push(row);
    }
    Ok(table(
        &[
            "feature",
            "one client: p50",
            "p99",
            "64 clients: throughput",
        ],
        &rows,
    ))
}

pub(super) fn targets(run: &PublishedRun) -> String {
    let rows = targets::judge(&run.full).into_iter().map(|verdict| {
        let (target, ratio, relation) = (verdict.target, verdict.ratio, verdict.relation());
        vec![
            target.name.to_owned(),
            format!(
                "{:.2} ({:.2}\u{2013}{:.2})",
                ratio.median, ratio.min, ratio.max
            ),
            format!("{relation}{}", target.required),
            format!("{relation}{}", target.goal),
            verdict.result().to_owned(),
        ]
    });
    table(
        &["ratio", "measured", "required", "goal", "result"],
        &rows.collect::<Vec<_>>(),
    )
}
