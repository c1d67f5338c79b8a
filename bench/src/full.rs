//! The measurements of `--full`, from which the manual's comparisons are generated.

use std::time::Duration;

use crate::systems::Kind;
use crate::workload::Workload::{
    self, Indexed, Insert, NewOrder, Read, ReadFollower, Tpcc, YcsbA, YcsbB, YcsbC, YcsbF,
};

/// The workloads of a system, with their numbers of connections. They include those of the
/// targets.
pub(crate) fn loads(kind: Kind) -> &'static [(Workload, &'static [usize])] {
    const BOTH: &[usize] = &[1, 64];
    const SEVERAL: &[usize] = &[1, 4, 64];
    match kind {
        Kind::SqliteNormal | Kind::OverHrana => &[],
        Kind::Served { nodes: 1 } => &[(Read, &[64])],
        Kind::Leased | Kind::EmbeddedLeased => &[(Read, BOTH)],
        Kind::SharedHandle { .. } => &[(Insert, &[64])],
        Kind::Secured | Kind::BackedUp | Kind::Captured => &[(Indexed, BOTH)],
        // It rejects concurrent writers as busy, so it may be fastest with fewer of them.
        Kind::Dqlite => &[
            (Read, BOTH),
            (Indexed, SEVERAL),
            (Insert, SEVERAL),
            (NewOrder, SEVERAL),
            (Tpcc, &[1, 2, 8]),
            (YcsbA, SEVERAL),
            (YcsbB, SEVERAL),
            (YcsbC, &[64]),
            (YcsbF, SEVERAL),
        ],
        _ => &[
            (Read, BOTH),
            (ReadFollower, &[64]),
            (Indexed, BOTH),
            (Insert, BOTH),
            (NewOrder, &[64]),
            (Tpcc, &[1, 8]),
            (YcsbA, &[64]),
            (YcsbB, &[64]),
            (YcsbC, &[64]),
            (YcsbF, &[64]),
        ],
    }
}

/// The window of a workload that writes. It must be long enough to include checkpoints, which
/// are rarest with indexes.
pub(crate) fn length_of(workload: Workload) -> Option<Duration> {
    let seconds = match workload {
        Tpcc => 15,
        Indexed => 10,
        _ => 5,
    };
    (!workload.only_reads()).then_some(Duration::from_secs(seconds))
}
