//! No write of an aborted transaction is visible, each acknowledged write is applied once, and the
//! writes of a session take effect in the order of their calls.
//!
//! Each write inserts a row with its own id. Rows are never deleted, so one that was ever visible
//! is there at the end.

use std::collections::BTreeMap;

/// What the caller of a write or of a COMMIT has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    Success,
    /// An error that means "no effect".
    Failure,
    /// An unknown outcome, or nothing because it has dropped the call.
    Nothing,
}

/// A transaction, or a series of writes without one.
#[derive(Debug)]
pub(crate) struct Round {
    pub(crate) caller: usize,
    pub(crate) writes: BTreeMap<i64, Seen>,
    /// `None` without a transaction. One that has issued no COMMIT counts as failed.
    pub(crate) commit: Option<Seen>,
}

/// `rows` has the ids in the order of their insertion.
pub(crate) fn check(rounds: &[Round], rows: &[i64]) {
    let mut positions = BTreeMap::new();
    for (position, id) in rows.iter().enumerate() {
        let is_new = positions.insert(*id, position).is_none();
        assert!(is_new, "write {id} was applied twice");
    }
    let mut last_of_caller = BTreeMap::new();
    for round in rounds {
        let is_applied = |id: &i64| positions.contains_key(id);
        let is_committed = match round.commit {
            None | Some(Seen::Success) => true,
            Some(Seen::Failure) => false,
            Some(Seen::Nothing) => round.writes.keys().any(is_applied),
        };
        for (id, seen) in &round.writes {
            let Some(position) = positions.get(id) else {
                let is_lost = is_committed && *seen == Seen::Success;
                assert!(
                    !is_lost,
                    "write {id} was acknowledged, and is lost: {round:?}"
                );
                continue;
            };
            assert!(
                is_committed,
                "write {id} of an aborted transaction is visible: {round:?}"
            );
            assert_ne!(
                *seen,
                Seen::Failure,
                "write {id} was rejected, and is visible: {round:?}"
            );
            if *seen == Seen::Success {
                let last = last_of_caller.insert(round.caller, position);
                assert!(
                    last < Some(position),
                    "write {id} has overtaken an earlier one"
                );
            }
        }
    }
}
