//! The cases of the stored run, from which the manual's figures come.

use std::time::Duration;

use crate::case::Condition::{self, DelayUs, DistanceUs, LinkMbit, Rate};
use crate::case::{Case, Scenario};
use crate::systems::Kind::{self, *};
use crate::workload::Workload::{self, *};

pub(crate) const DISTANCES: [Option<Condition>; 3] =
    [None, Some(DistanceUs(200)), Some(DistanceUs(1_000))];
pub(crate) const DELAY: Condition = DelayUs(1_000);
pub(crate) const FIXED_RATE: Condition = Rate(500);
pub(crate) const LINKS: [Scenario; 3] = [
    Scenario::new(Indexed, 32).with(LinkMbit(100)),
    Scenario::new(Indexed, 32).with(LinkMbit(10)),
    Scenario::new(UpdateMany, 1).with(LinkMbit(100)),
];

/// The other systems, and the forms of Ringlite that they are compared with.
const COMPARED: [Kind; 10] = [
    RingliteTcp,
    Postgres,
    Dqlite,
    Etcd,
    RingliteHttp,
    Rqlite,
    RingliteEmbedded,
    Hiqlite,
    RingliteSingle,
    Sqlite,
];

/// Every combination that is possible.
pub(crate) fn combine(
    systems: &[Kind],
    workloads: &[Workload],
    clients: &[u32],
    conditions: &[Option<Condition>],
) -> Vec<Case> {
    let mut cases = Vec::new();
    for &workload in workloads {
        for &condition in conditions {
            for &clients in clients {
                let scenario = Scenario {
                    workload,
                    clients,
                    condition,
                };
                cases.extend(systems.iter().map(|&system| scenario.on(system)));
            }
        }
    }
    cases.retain(|case| case.system.supports(case.scenario));
    cases
}

pub(crate) fn full() -> Vec<Case> {
    let plain = |systems, workloads, clients| combine(systems, workloads, clients, &[None]);
    let features = [RingliteTls, RingliteBackup, RingliteCapture];
    let one_request = [Rqlite, RingliteHttp, Postgres];
    let served = [RingliteTcp, Postgres, Dqlite, Etcd, RingliteHttp, Rqlite];
    let ycsb = [YcsbA, YcsbB, YcsbC, YcsbF];
    let failover = [
        RingliteTcp,
        Dqlite,
        Etcd,
        RingliteHttp,
        Rqlite,
        RingliteFollower,
        Hiqlite,
    ];
    let cases = [
        plain(&features, &[Indexed], &[1, 64]),
        plain(&COMPARED, &[Indexed], &[1, 64]),
        plain(&[RingliteLease], &[Read], &[1, 64]),
        plain(&COMPARED, &[Read, Append], &[1, 64]),
        plain(&COMPARED, &[NewOrder], &[64]),
        combine(&one_request, &[Pgbench], &[64], &DISTANCES),
        combine(
            &[RingliteTcp, Postgres],
            &[PgbenchInteractive],
            &[64],
            &DISTANCES,
        ),
        plain(&[RingliteTcp, Dqlite], &[Tpcc], &[1, 8]),
        plain(&served, &ycsb, &[64]),
        // It rejects concurrent writers as busy, so it may be faster with few of them.
        plain(&[Dqlite], &[NewOrder, YcsbA, YcsbB, YcsbF], &[4]),
        combine(
            &[RingliteTcp, Postgres, RingliteHttp, Rqlite],
            &[Indexed, IndexedDeletes],
            &[16],
            &[Some(FIXED_RATE)],
        ),
        combine(&served, &[Read, Append], &[1, 64], &[Some(DELAY)]),
        (LINKS.iter())
            .flat_map(|scenario| [scenario.on(RingliteHttp), scenario.on(Rqlite)])
            .collect(),
        plain(&failover, &[KillLeader, FreezeLeader], &[1]),
        plain(&[RingliteTcp, Dqlite, Etcd, Rqlite, Hiqlite], &[Idle], &[1]),
    ];
    cases.concat()
}

/// The window of a scenario. For writes it must include checkpoints, which are rarest with indexes.
pub(crate) fn length_of(scenario: Scenario) -> Duration {
    Duration::from_secs(match scenario {
        Scenario { workload: Tpcc, .. } => 6,
        _ if scenario.condition == Some(FIXED_RATE) => 6,
        _ if scenario == Scenario::new(Indexed, 64) => 10,
        Scenario { clients: 1, .. } => 2,
        _ if scenario.workload.only_reads() => 2,
        _ => 4,
    })
}
