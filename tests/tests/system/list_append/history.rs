//! Histories of list-append transactions, and the search for their anomalies.
//!
//! Each value is appended only once, so the final lists give the order of all committed writes. The
//! dependencies between transactions follow from it, and the history is strictly serialisable if
//! they have no cycle. This is the method of Jepsen's checker Elle.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

pub(super) type Key = u64;
pub(super) type Element = u64;
/// The state of the database. A missing list is empty.
pub(super) type Lists = BTreeMap<Key, Vec<Element>>;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Append(Key, Element),
    /// With the list, if the client has received it.
    Read(Key, Option<Vec<Element>>),
    Savepoint,
    /// Undoes the appends since the last savepoint, which remains.
    RollbackTo,
    Release,
}

/// What the client knows about a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Committed,
    /// The client has sent no `COMMIT`, or got an error that rules a commit out.
    Aborted,
    /// It may have committed, or may still commit later.
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) struct Transaction {
    pub(super) steps: Vec<Step>,
    pub(super) outcome: Outcome,
    pub(super) start: Duration,
    pub(super) end: Duration,
    /// The protocol and the first error.
    #[expect(dead_code, reason = "a failure prints it")]
    pub(super) note: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anomaly {
    /// A list has an element that no transaction has appended to it.
    Phantom,
    /// A read or a final list has an element of an aborted transaction, or one that was undone.
    AbortedRead,
    /// A final list lacks an element of a committed transaction.
    LostAppend,
    DuplicateAppend,
    /// A read is not a prefix of the final list, or contradicts its transaction's own appends.
    IncompatibleOrder,
    /// No serial order agrees with the dependencies and with real time.
    Cycle,
}

/// An anomaly, with the indexes of the transactions that show it.
type Finding = (Anomaly, Vec<usize>);

/// Returns the first anomaly of a history that has ended in the state `lists`.
pub(super) fn check(history: &[Transaction], lists: &Lists) -> Result<(), Finding> {
    let mut checker = Checker {
        history,
        lists,
        writers: HashMap::new(),
        positions: HashMap::new(),
        predecessors: vec![Vec::new(); 2 * history.len()],
    };
    for (index, transaction) in history.iter().enumerate() {
        for step in &transaction.steps {
            if let Step::Append(key, element) = step {
                checker.writers.insert((*key, *element), index);
            }
        }
    }
    checker.check_final_lists()?;
    for index in 0..history.len() {
        checker.check_appends(index)?;
        checker.check_reads(index)?;
    }
    checker.order_by_time();
    let Some(mut cycle) = find_cycle(&checker.predecessors) else {
        return Ok(());
    };
    cycle.retain(|vertex| *vertex < history.len());
    Err((Anomaly::Cycle, cycle))
}

impl Transaction {
    fn may_commit(&self, key: Key, element: Element) -> bool {
        self.outcome != Outcome::Aborted && remaining_appends(&self.steps).contains(&(key, element))
    }
}

/// The appends that these steps have not undone.
fn remaining_appends(steps: &[Step]) -> Vec<(Key, Element)> {
    let (mut appends, mut savepoints) = (Vec::new(), Vec::new());
    for step in steps {
        match step {
            Step::Append(key, element) => appends.push((*key, *element)),
            Step::Read(..) => {}
            Step::Savepoint => savepoints.push(appends.len()),
            Step::RollbackTo => appends.truncate(savepoints[savepoints.len() - 1]),
            Step::Release => savepoints.truncate(savepoints.len() - 1),
        }
    }
    appends
}

struct Checker<'a> {
    history: &'a [Transaction],
    lists: &'a Lists,
    writers: HashMap<(Key, Element), usize>,
    /// In the final lists.
    positions: HashMap<(Key, Element), usize>,
    /// The dependency graph. Its vertices are the transactions, followed by their end times.
    predecessors: Vec<Vec<usize>>,
}

impl Checker<'_> {
    fn order(&mut self, earlier: usize, later: usize) {
        if earlier != later {
            self.predecessors[later].push(earlier);
        }
    }

    /// The transaction that has appended an element which others have seen.
    fn visible_writer(&self, key: Key, element: Element) -> Result<usize, Finding> {
        match self.writers.get(&(key, element)).copied() {
            None => Err((Anomaly::Phantom, Vec::new())),
            Some(writer) if !self.history[writer].may_commit(key, element) => {
                Err((Anomaly::AbortedRead, vec![writer]))
            }
            Some(writer) => Ok(writer),
        }
    }

    /// Also adds the write-write dependencies.
    fn check_final_lists(&mut self) -> Result<(), Finding> {
        for (&key, list) in self.lists {
            let mut previous = None;
            for (position, &element) in list.iter().enumerate() {
                let writer = self.visible_writer(key, element)?;
                if self.positions.insert((key, element), position).is_some() {
                    return Err((Anomaly::DuplicateAppend, vec![writer]));
                }
                self.order(previous.replace(writer).unwrap_or(writer), writer);
            }
        }
        Ok(())
    }

    /// A transaction with an unknown outcome has committed if any of its elements is in a list.
    fn check_appends(&self, index: usize) -> Result<(), Finding> {
        let transaction = &self.history[index];
        let appends = remaining_appends(&transaction.steps);
        let is_stored = |append| self.positions.contains_key(append);
        if transaction.outcome != Outcome::Committed && !appends.iter().any(is_stored) {
            return Ok(());
        }
        let mut previous = HashMap::new();
        for (key, element) in appends {
            let Some(position) = self.positions.get(&(key, element)) else {
                return Err((Anomaly::LostAppend, vec![index]));
            };
            if previous.insert(key, position) > Some(position) {
                return Err((Anomaly::IncompatibleOrder, vec![index]));
            }
        }
        Ok(())
    }

    /// Also adds the write-read and read-write dependencies. The reads of a transaction that has
    /// not committed count too: it must have seen a real state.
    fn check_reads(&mut self, index: usize) -> Result<(), Finding> {
        let steps = &self.history[index].steps;
        for (number, step) in steps.iter().enumerate() {
            let &Step::Read(key, Some(ref seen)) = step else {
                continue;
            };
            let own = remaining_appends(&steps[..number]).into_iter();
            let own = Vec::from_iter(own.filter(|it| it.0 == key).map(|it| it.1));
            let incompatible = || (Anomaly::IncompatibleOrder, vec![index]);
            let seen = seen.strip_suffix(own.as_slice());
            let seen = seen.ok_or_else(incompatible)?;
            let mut last_writer = index;
            for element in seen {
                last_writer = self.visible_writer(key, *element)?;
            }
            let list = self.lists.get(&key).map_or(&[][..], Vec::as_slice);
            let unseen = list.strip_prefix(seen).ok_or_else(incompatible)?;
            self.order(last_writer, index);
            if let Some(next) = unseen.first() {
                self.order(index, self.writers[&(key, *next)]);
            }
        }
        Ok(())
    }

    /// Orders each transaction after all that had ended when it started. A chain of the end times
    /// keeps the number of edges linear.
    fn order_by_time(&mut self) {
        let (history, first_end) = (self.history, self.history.len());
        let mut ended = Vec::from_iter(0..history.len());
        ended.retain(|index| history[*index].outcome != Outcome::Unknown);
        ended.sort_by_key(|index| history[*index].end);
        for (rank, index) in ended.iter().enumerate() {
            self.order(*index, first_end + rank);
            self.order(first_end + rank.saturating_sub(1), first_end + rank);
        }
        for (index, transaction) in history.iter().enumerate() {
            let count = ended.partition_point(|other| history[*other].end < transaction.start);
            if let Some(rank) = count.checked_sub(1) {
                self.order(first_end + rank, index);
            }
        }
    }
}

/// A depth-first search. Each vertex of the result precedes the next, and the last one the first.
fn find_cycle(predecessors: &[Vec<usize>]) -> Option<Vec<usize>> {
    let mut unvisited = Vec::from_iter(predecessors.iter().map(|edges| edges.iter()));
    let mut is_on_path = vec![false; predecessors.len()];
    for root in 0..predecessors.len() {
        let mut path = vec![root];
        while let Some(&vertex) = path.last() {
            is_on_path[vertex] = true;
            match unvisited[vertex].next() {
                Some(&next) if is_on_path[next] => {
                    let cycle = path.iter().rev().take_while(|it| **it != next);
                    return Some(cycle.copied().chain([next]).collect());
                }
                Some(&next) => path.push(next),
                None => {
                    is_on_path[vertex] = false;
                    path.pop();
                }
            }
        }
    }
    None
}

mod tests {
    use super::Outcome::{Aborted, Committed, Unknown};
    use super::Step::Append;
    use super::*;

    const X: Key = 0;
    const Y: Key = 1;

    fn read(key: Key, list: &[Element]) -> Step {
        Step::Read(key, Some(list.to_vec()))
    }

    /// All such transactions are concurrent.
    fn run(outcome: Outcome, steps: &[Step]) -> Transaction {
        Transaction {
            steps: steps.to_vec(),
            outcome,
            start: Duration::ZERO,
            end: Duration::ZERO,
            note: String::new(),
        }
    }

    /// A transaction that starts and ends at this second.
    fn at(second: u64, outcome: Outcome, steps: &[Step]) -> Transaction {
        let time = Duration::from_secs(second);
        Transaction {
            start: time,
            end: time,
            ..run(outcome, steps)
        }
    }

    fn anomaly(history: &[Transaction], x: &[Element], y: &[Element]) -> Option<Anomaly> {
        let lists = Lists::from([(X, x.to_vec()), (Y, y.to_vec())]);
        check(history, &lists).err().map(|(anomaly, _)| anomaly)
    }

    #[test]
    fn a_serial_history_has_no_anomaly() {
        let history = [
            at(1, Committed, &[read(X, &[]), Append(X, 1), read(X, &[1])]),
            at(2, Aborted, &[Append(X, 2), read(X, &[1, 2])]),
            at(3, Unknown, &[Append(X, 3), Append(Y, 4)]),
            at(4, Unknown, &[Append(X, 5), Step::Read(Y, None)]),
            // An unknown outcome may be decided after the client has given up.
            at(5, Committed, &[read(X, &[1]), Append(Y, 6)]),
            at(6, Committed, &[read(X, &[1, 3]), read(Y, &[6, 4])]),
        ];
        assert_eq!(anomaly(&history, &[1, 3], &[6, 4]), None);
    }

    #[test]
    fn an_aborted_append_must_not_be_visible() {
        let (aborted, expected) = (run(Aborted, &[Append(X, 1)]), Some(Anomaly::AbortedRead));
        let history = [aborted, run(Committed, &[read(X, &[1])])];
        assert_eq!(anomaly(&history[..1], &[1], &[]), expected);
        assert_eq!(anomaly(&history, &[], &[]), expected);
    }

    #[test]
    fn a_rollback_to_a_savepoint_undoes_only_the_later_appends() {
        use Step::{Release, RollbackTo, Savepoint};
        let undone = [
            Savepoint,
            Append(X, 2),
            Savepoint,
            Release,
            read(X, &[1, 2]),
            RollbackTo,
        ];
        let ending_with = |last| {
            [run(
                Committed,
                &[&[Append(X, 1)], &undone[..], &[last]].concat(),
            )]
        };
        let history = ending_with(read(X, &[1]));
        assert_eq!(anomaly(&history, &[1], &[]), None);
        assert_eq!(anomaly(&history, &[1, 2], &[]), Some(Anomaly::AbortedRead));
        assert_eq!(anomaly(&history, &[], &[]), Some(Anomaly::LostAppend));
        assert!(anomaly(&ending_with(read(X, &[1, 2])), &[1], &[]).is_some());
    }

    #[test]
    fn a_commit_applies_each_append_exactly_once() {
        let steps = [Append(X, 1), Append(Y, 2)];
        let (committed, unknown) = (&[run(Committed, &steps)], &[run(Unknown, &steps)]);
        assert_eq!(anomaly(committed, &[], &[]), Some(Anomaly::LostAppend));
        assert_eq!(anomaly(unknown, &[], &[2]), Some(Anomaly::LostAppend));
        let twice = anomaly(unknown, &[1, 1], &[2]);
        assert_eq!(twice, Some(Anomaly::DuplicateAppend));
        assert_eq!(anomaly(committed, &[1, 2], &[2]), Some(Anomaly::Phantom));
    }

    #[test]
    fn all_transactions_see_one_order() {
        let expected = Some(Anomaly::IncompatibleOrder);
        let [first, second] = [1, 2].map(|element| run(Committed, &[Append(X, element)]));
        let history = [first, second, run(Aborted, &[read(X, &[2])])];
        assert_eq!(anomaly(&history, &[1, 2], &[]), expected);
        let misses_its_append = [run(Committed, &[Append(X, 1), read(X, &[])])];
        assert_eq!(anomaly(&misses_its_append, &[1], &[]), expected);
        let reordered = [run(Committed, &[Append(X, 1), Append(X, 2)])];
        assert_eq!(anomaly(&reordered, &[2, 1], &[]), expected);
    }

    #[test]
    fn each_kind_of_dependency_can_form_a_cycle() {
        let assert_cycle = |first: &[Step], second: &[Step], x: &[Element], y: &[Element]| {
            let history = [run(Committed, first), run(Committed, second)];
            assert_eq!(anomaly(&history, x, y), Some(Anomaly::Cycle), "{history:?}");
        };
        // Interleaved writes.
        let (first, second) = ([Append(X, 1), Append(Y, 2)], [Append(X, 3), Append(Y, 4)]);
        assert_cycle(&first, &second, &[1, 3], &[4, 2]);
        // A read of half a transaction.
        assert_cycle(&first, &[read(X, &[1]), read(Y, &[])], &[1], &[2]);
        // Each has read the other's write.
        let (first, second) = ([Append(X, 1), read(Y, &[2])], [Append(Y, 2), read(X, &[1])]);
        assert_cycle(&first, &second, &[1], &[2]);
        // Write skew.
        let (first, second) = ([read(Y, &[]), Append(X, 1)], [read(X, &[]), Append(Y, 2)]);
        assert_cycle(&first, &second, &[1], &[2]);
    }

    #[test]
    fn a_stale_read_forms_a_cycle_with_real_time() {
        let history = [
            at(1, Committed, &[Append(X, 1)]),
            at(2, Committed, &[Append(Y, 2)]),
            at(3, Committed, &[read(X, &[])]),
        ];
        let lists = Lists::from([(X, vec![1]), (Y, vec![2])]);
        assert_eq!(
            check(&history, &lists),
            Err((Anomaly::Cycle, vec![1, 2, 0]))
        );
    }
}
