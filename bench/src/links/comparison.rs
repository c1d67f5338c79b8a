//! The table of a run over limited links: medians per system, and Ringlite's ratio to the others.

use super::{clients_label, link_label, link_order};
use crate::about::About;
use crate::html::grouped;
use crate::measure::{Measure, Subject};
use crate::summary::{Spread, Summary, said};
use crate::tables::Table;

/// A figure, or `None` where it is not reported.
type Figure = fn(&Measure) -> Option<f64>;

const SECTIONS: [(&str, Figure); 4] = [
    ("commits/s", |measure| Some(measure.rate)),
    ("p50 latency, \u{b5}s", |measure| {
        (measure.subject.connections == 1 && measure.commits > 0).then_some(measure.p50_us)
    }),
    ("network bytes per commit and follower", |measure| {
        measure.network_bytes_per_commit
    }),
    ("disk bytes per commit at the leader", |measure| {
        measure.leader_disk_bytes_per_commit
    }),
];

/// `None` unless this is a run over limited links. The first system is the one under test.
pub(crate) fn comparison(about: &About, summaries: &[Summary]) -> Option<Table> {
    let mut cases: Vec<_> = summaries
        .iter()
        .filter_map(|one| case(&one.subject))
        .collect();
    cases.sort_by_key(|&(workload, connections, mbit)| {
        (
            workload != "indexed",
            workload,
            connections,
            link_order(mbit),
        )
    });
    cases.dedup();
    let (own, others) = about.systems.split_first().filter(|_| !cases.is_empty())?;
    let mut header = vec![String::new(), own.label().to_owned()];
    for other in others {
        header.extend([other.label().to_owned(), "ratio".to_owned()]);
    }
    let mut rows = Vec::new();
    for (heading, figure) in SECTIONS {
        let start = rows.len();
        for &wanted in &cases {
            let cells = about.systems.iter().map(|system| {
                let summary = summaries.iter().find(|one| {
                    one.subject.system == system.system && case(&one.subject) == Some(wanted)
                });
                Cell::of(summary?, figure, about.repetitions)
            });
            rows.extend(row(wanted, &cells.collect::<Vec<_>>()));
        }
        if rows.len() > start {
            rows.insert(start, vec![heading.to_owned()]);
        }
    }
    Some(Table {
        title: "Limited links",
        header,
        rows,
    })
}

fn case(subject: &Subject) -> Option<(&str, usize, u32)> {
    Some((&subject.workload, subject.connections, subject.link_mbit?))
}

struct Cell {
    median: f64,
    text: String,
}

impl Cell {
    fn of(summary: &Summary, figure: Figure, repetitions: usize) -> Option<Self> {
        // A repetition without this figure counts as missing.
        let mut summary = summary.clone();
        summary.measures.retain(|measure| figure(measure).is_some());
        let spread = Spread::of(summary.measures.iter().filter_map(figure))?;
        let mut text = grouped(spread.median);
        if summary.measures.len() > 1 && spread.median > 0.0 {
            text = format!("{text} \u{b1}{:.0} %", spread.percent());
        }
        if let Some(caveats) = summary.caveats(repetitions) {
            text = format!("{text} {caveats}");
        }
        let median = spread.median;
        Some(Self { median, text })
    }
}

/// `None` if no system has the figure.
fn row(
    (workload, connections, mbit): (&str, usize, u32),
    cells: &[Option<Cell>],
) -> Option<Vec<String>> {
    cells.iter().flatten().next()?;
    let text = |cell: Option<&Cell>| cell.map_or_else(String::new, |cell| cell.text.clone());
    let (own, others) = cells.split_first()?;
    let name = format!(
        "{workload}, {}, {}",
        clients_label(connections),
        link_label(mbit)
    );
    let mut row = vec![name, text(own.as_ref())];
    for other in others {
        let ratio = match (own, other) {
            (Some(own), Some(other)) if other.median > 0.0 => said(own.median / other.median),
            _ => String::new(),
        };
        row.extend([text(other.as_ref()), ratio]);
    }
    Some(row)
}
