//! The measurements of `--full`, from which the manual's comparisons are generated.

use std::time::Duration;

use crate::systems::Kind;
use crate::workload::Workload::{self, Indexed, Insert, NewOrder, Read, ReadFollower};

/// The workloads of a system, with their numbers of connections. They include those of the
/// targets.
pub(crate) fn loads(kind: Kind) -> &'static [(Workload, &'static [usize])] {
    const BOTH: &[usize] = &[1, 64];
    match kind {
        Kind::SqliteNormal => &[],
        Kind::Served { nodes: 1 } => &[(Read, &[64])],
        Kind::Leased | Kind::EmbeddedLeased => &[(Read, BOTH)],
        Kind::SharedHandle { .. } => &[(Insert, &[64])],
        Kind::Secured | Kind::BackedUp | Kind::Captured => &[(Indexed, BOTH)],
        _ => &[
            (Read, BOTH),
            (ReadFollower, &[64]),
            (Indexed, BOTH),
            (Insert, BOTH),
            (NewOrder, &[64]),
        ],
    }
}

/// The window of a workload that writes. It must be long enough to include checkpoints, which
/// are rarest with indexes.
pub(crate) fn length_of(workload: Workload) -> Option<Duration> {
    let seconds = if workload == Indexed { 10 } else { 5 };
    (!workload.only_reads()).then_some(Duration::from_secs(seconds))
}
