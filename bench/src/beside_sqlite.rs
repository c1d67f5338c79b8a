//! The table for programs that could use SQLite instead of a node of their own: what is measured,
//! and how it is shown.

use comfy_table::Table;

use crate::load::Load;
use crate::measure::Subject;
use crate::pace::Pace;
use crate::plan::Part;
use crate::report::sectioned_table;
use crate::summary::{Spread, Summary, said};
use crate::systems::Kind;
use crate::workload::Workload;

const READS: [(Workload, &[usize]); 3] = [
    (Workload::Read, &[1, 4, 16]),
    (Workload::ReadLeader, &[4, 16]),
    (Workload::ReadLocal, &[4, 16]),
];
const WRITES: [(Workload, &[usize]); 3] = [
    (Workload::ReadsAndWrites, &[1, 16]),
    (Workload::Insert, &[1, 64]),
    (Workload::NewOrder, &[16]),
];
const ORDERS: [(Workload, &[usize]); 1] = [(Workload::NewOrder, &[16])];

/// Each system that is measured behind SQLite with FULL, which runs beside it.
pub(crate) fn parts() -> Vec<Part> {
    let one_node = [READS, WRITES].concat();
    let in_program = |workload: Workload| !workload.is_for_programs();
    let hiqlite: Vec<_> = one_node
        .iter()
        .copied()
        .filter(|(workload, _)| in_program(*workload))
        .collect();
    [
        vec![
            part(Kind::SqliteFull, &one_node),
            part(Kind::SqliteNormal, &WRITES),
            part(Kind::Embedded { nodes: 1 }, &one_node),
        ],
        beside_sqlite(Kind::EmbeddedLeased, &READS),
        beside_sqlite(Kind::Embedded { nodes: 3 }, &ORDERS),
        beside_sqlite(Kind::Served { nodes: 3 }, &ORDERS),
        beside_sqlite(Kind::Hiqlite, &hiqlite),
    ]
    .concat()
}

fn beside_sqlite(kind: Kind, loads: &[(Workload, &[usize])]) -> Vec<Part> {
    vec![part(Kind::SqliteFull, loads), part(kind, loads)]
}

fn part(kind: Kind, loads: &[(Workload, &[usize])]) -> Part {
    let loads = loads.iter().flat_map(|(workload, connections)| {
        connections.iter().map(|connections| Load {
            workload: *workload,
            connections: *connections,
            pace: Pace::BackToBack,
        })
    });
    Part {
        kind,
        idle: false,
        loads: loads.collect(),
        fails_over: false,
    }
}

/// The columns of its rows.
pub(crate) const HEADER: [&str; 6] = [
    "",
    "threads",
    "rate/s",
    "x SQLite",
    "\u{b1} %",
    "p50 \u{b5}s",
];

/// It as text.
pub(crate) fn table(summaries: &[Summary], repetitions: usize) -> Table {
    sectioned_table(&HEADER, rows(summaries, repetitions))
}

/// The measures that were taken in turns with SQLite, by workload, of which each has a row with
/// nothing but its title.
pub(crate) fn rows(summaries: &[Summary], repetitions: usize) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for (workload, connections) in [READS, WRITES].concat() {
        rows.push(vec![workload.title().to_owned()]);
        for connections in connections {
            let is_of_load = |subject: &Subject| {
                subject.workload == workload.name() && subject.connections == *connections
            };
            let mut of_load: Vec<&Summary> = summaries
                .iter()
                .filter(|summary| is_of_load(&summary.subject) && ratio(summary).is_some())
                .collect();
            of_load.sort_by_key(|summary| place(&summary.subject));
            let of_load = of_load.into_iter();
            rows.extend(of_load.map(|summary| row(summary, repetitions)));
        }
        // Nothing of it was measured.
        rows.pop_if(|row| row.len() == 1);
    }
    rows
}

/// The rate beside SQLite's.
fn ratio(summary: &Summary) -> Option<Spread> {
    summary.spread(|measure| measure.sqlite_ratio.unwrap_or(f64::NAN))
}

/// Where a system stands among all.
fn place(subject: &Subject) -> Option<usize> {
    let is_it = |kind: &Kind| {
        (kind.system(), kind.nodes(), kind.transport())
            == (&subject.system, subject.nodes, &subject.transport)
    };
    Kind::ALL.iter().position(is_it)
}

fn row(summary: &Summary, repetitions: usize) -> Vec<String> {
    let ratio = ratio(summary);
    let name = summary.subject.title();
    let name = match summary.caveats(repetitions) {
        Some(caveats) => format!("{name} {caveats}"),
        None => name,
    };
    let spread = ratio.filter(|ratio| ratio.min < ratio.max);
    vec![
        name,
        summary.subject.connections.to_string(),
        format!("{:.0}", summary.median(|measure| measure.rate)),
        ratio.map_or_else(String::new, |ratio| said(ratio.median)),
        spread.map_or_else(String::new, |ratio| format!("{:.0}", ratio.percent())),
        format!("{:.1}", summary.median(|measure| measure.p50_us)),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::measure::{Limits, Measure};
    use crate::options::Selection;
    use crate::outcome::Outcome;
    use crate::plan::Plan;

    fn plan(only: Option<&str>) -> Plan {
        Plan::new(&Selection {
            embedded: true,
            only: only.map(str::to_owned),
            ..Selection::default()
        })
    }

    #[test]
    fn all_run_beside_sqlite() {
        let mut plan = plan(None);
        for group in plan.groups() {
            assert_eq!(group[0].kind, Kind::SqliteFull);
            for part in &group[1..] {
                let is_beside = |load| group[0].loads.contains(load);
                assert!(part.loads.iter().all(is_beside), "{part:?}");
                let can = |load: &Load| part.kind.can(load.workload);
                assert!(part.loads.iter().all(can), "{part:?}");
            }
        }
        let before = plan.groups().len();
        plan.retain(|kind| kind != Kind::Hiqlite);
        assert_eq!(plan.groups().len(), before - 1, "SQLite alone is no row");
    }

    #[test]
    fn turns_are_short_and_beside_slow_systems_longer() {
        let plan = plan(None);
        let turns = |kind| {
            let part = plan.parts.iter().find(|part| part.kind == kind).unwrap();
            plan.turns_of(&part.loads[0], &[Kind::SqliteFull, kind], true)
        };
        assert_eq!(turns(Kind::Embedded { nodes: 1 }), 10);
        assert_eq!(turns(Kind::Hiqlite), 2);
    }

    #[test]
    fn sqlite_stays_beside_what_is_chosen() {
        let plan = plan(Some("ringlite/3/embedded"));
        let kinds: Vec<Kind> = plan.parts.iter().map(|part| part.kind).collect();
        assert_eq!(kinds, [Kind::SqliteFull, Kind::Embedded { nodes: 3 }]);
        assert_eq!(plan.parts[0].loads, plan.parts[1].loads);
    }

    #[test]
    fn the_table_has_the_ratios_in_the_order_of_the_systems() {
        let measures = plan(Some("new-order")).parts.into_iter().map(|part| {
            let subject = part.subject(&part.loads[0]);
            let length = Duration::from_secs(1);
            let measure = Measure::new(subject, 1, length, &Outcome::new(), &Limits::default());
            Measure {
                sqlite_ratio: Some(part.kind.nodes() as f64),
                ..measure
            }
        });
        let table = table(&Summary::of_all(&measures.collect::<Vec<_>>()), 1).to_string();
        let place = |words: &str| table.find(words).unwrap_or_else(|| panic!("{table}"));
        assert!(place("SQLite alone ") < place("Ringlite, 1 node, embedded "));
        assert!(place("Ringlite, 1 node, embedded ") < place("Ringlite, 3 nodes, TCP "));
        assert!(place("3.00") < place("hiqlite, 3 nodes"));
        assert!(!table.contains("by key"), "{table}");
    }
}
