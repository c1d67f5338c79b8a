//! The history is linearizable. The final ledger gives the order, so this needs no search.

use std::collections::HashMap;

use super::Outcome;
use crate::soak::journal::Time;
use crate::soak::ledger::{Action, Call, Failure};
use crate::soak::world::World;

pub(super) fn check(world: &World<'_>, outcome: &Outcome) {
    let (database, calls) = (outcome.database, world.history.calls(outcome.database));
    let (count, rows) = (calls.len(), outcome.ledger.len());
    (world.journal).note(format_args!("{database}: {count} calls, {rows} rows"));
    if let Err(error) = verify(&calls, &outcome.ledger) {
        (world.journal).finding("linearizability", format_args!("{database}: {error}"));
    }
}

fn verify(calls: &[Call], ledger: &[u64]) -> Result<(), String> {
    let mut positions = HashMap::new();
    let mut sums = vec![0];
    for (op, position) in ledger.iter().zip(1..) {
        sums.push(sums[sums.len() - 1] + op);
        if positions.insert(*op, position).is_some() {
            return Err(format!("the write {op} was applied twice"));
        }
    }
    // A write takes effect at its position, and a read between that one and the next.
    let mut order = Vec::new();
    for call in calls {
        match &call.action {
            Action::Read(length, sum) if sums.get(*length as usize) == Some(sum) => {
                order.push((2 * length + 1, call));
            }
            Action::Read(..) => return Err(format!("no state has the result of {call:?}")),
            Action::Append(op, result) => match (result, positions.remove(op)) {
                (Ok(told), Some(position)) if *told == position => order.push((2 * position, call)),
                (Err(Failure::Unknown(_)), Some(position)) => order.push((2 * position, call)),
                (Err(_), None) => {}
                (_, position) => return Err(format!("{call:?} has the position {position:?}")),
            },
        }
    }
    if let Some(op) = positions.keys().next() {
        return Err(format!("no client has written {op}"));
    }
    // Reads of one state can take effect in the order of their starts.
    order.sort_by_key(|(rank, call)| (*rank, call.start));
    let mut latest: Option<&Call> = None;
    for (_, call) in order {
        let end = call.position().map_or(Time::MAX, |_| call.end);
        match latest {
            Some(earlier) if earlier.start > end => {
                return Err(format!("{call:?} takes effect after {earlier:?}"));
            }
            Some(earlier) if earlier.start > call.start => {}
            _ => latest = Some(call),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(start: u64, end: u64, action: Action) -> Call {
        Call {
            client: "test",
            database: "test",
            start: Time::from_secs(start),
            end: Time::from_secs(end),
            action,
        }
    }

    #[test]
    fn each_kind_of_anomaly_is_found() {
        let first = call(2, 3, Action::Append(7, Ok(1)));
        let unknown = || Action::Append(8, Err(Failure::Unknown(String::new())));
        let rejected = || Action::Append(8, Err(Failure::Rejected(String::new())));
        for (second, ledger, is_linearizable) in [
            (call(4, 5, Action::Append(8, Ok(2))), &[7, 8][..], true),
            (call(0, 1, unknown()), &[7, 8], true),
            (call(4, 5, unknown()), &[7], true),
            (call(4, 5, rejected()), &[7], true),
            (call(2, 5, Action::Read(0, 0)), &[7], true),
            (call(0, 2, Action::Read(1, 7)), &[7], true),
            (call(4, 5, Action::Append(8, Ok(2))), &[7], false),
            (call(0, 1, Action::Append(8, Ok(2))), &[7, 8], false),
            (call(4, 5, unknown()), &[7, 8, 8], false),
            (call(4, 5, unknown()), &[7, 9], false),
            (call(4, 5, rejected()), &[7, 8], false),
            (call(4, 5, Action::Read(0, 0)), &[7], false),
            (call(0, 1, Action::Read(1, 7)), &[7], false),
            (call(4, 5, Action::Read(1, 9)), &[7], false),
        ] {
            let result = verify(&[first.clone(), second.clone()], ledger);
            assert_eq!(result.is_ok(), is_linearizable, "{second:?}: {result:?}");
        }
    }
}
