//! The measurements of `--embedded`, for programs that could use SQLite instead of a node.

use crate::load::Load;
use crate::pace::Pace;
use crate::plan::Part;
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
        outages: Vec::new(),
        delay_us: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Selection;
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
}
