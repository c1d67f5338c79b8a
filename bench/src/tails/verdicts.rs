//! The project's targets for tail latency, and whether a run meets them.

use comfy_table::Table;

use super::results::{DURABLE_WRITE, REPLICATION};
use super::samples::{Figures, ratio};
use super::situation::Situation::{self, *};
use crate::report::plain_table;
use crate::servers::{BASELINE, RINGLITE, RQLITE};
use crate::summary::said;

/// How long a cluster must run undisturbed to show that it has no spurious elections.
const ELECTION_FREE_SECONDS: f64 = 600.0;

/// A figure's name, and how to read it.
type Figure = (&'static str, fn(&Figures) -> Option<f64>);

const P50: Figure = ("p50", |figures| figures.p50_ms);
const P99: Figure = ("p99", |figures| figures.p99_ms);
const P999: Figure = ("p99.9", |figures| figures.p999_ms);
const CPU: Figure = ("CPU per commit", |figures| figures.cpu_us_per_commit);
const RATE: Figure = ("throughput", |figures| Some(figures.rate));
const PAUSE: Figure = ("pause in ms", |figures| figures.pause_ms);
const ELECTIONS: Figure = ("elections in 10 minutes or more", |figures| {
    (figures.seconds >= ELECTION_FREE_SECONDS).then_some(figures.elections as f64)
});

/// A limit on one of Ringlite's figures.
#[derive(Clone, Copy)]
enum Bound {
    AtMost(f64),
    /// At most this multiple of the baseline's figure in the same situation.
    Baseline(f64),
    /// At most this multiple of a system's figure in the steady situation.
    Undisturbed(f64, &'static str, Figure),
    /// At least this multiple of rqlite's figure in the same situation.
    Rqlite(f64),
}

/// Ringlite's figure must be within one of the required bounds.
struct Target {
    situation: Situation,
    figure: Figure,
    required: Vec<Bound>,
    goal: Option<Bound>,
}

fn targets() -> Vec<Target> {
    use Bound::{AtMost, Baseline, Rqlite, Undisturbed};
    let target = |situation, figure, required: &[Bound], goal| Target {
        situation,
        figure,
        required: required.to_vec(),
        goal,
    };
    let own = |factor, figure| Undisturbed(factor, RINGLITE, figure);
    let near_floor = Undisturbed(2.0, DURABLE_WRITE, P999);
    let mut targets = vec![
        target(
            Steady,
            P50,
            &[Baseline(1.0)],
            Some(Undisturbed(1.5, REPLICATION, P50)),
        ),
        target(Steady, P99, &[Baseline(0.25)], Some(own(3.0, P50))),
        target(
            Steady,
            P999,
            &[Baseline(0.33), near_floor],
            Some(own(10.0, P50)),
        ),
        target(Steady, ELECTIONS, &[AtMost(0.0)], None),
    ];
    for (situations, required, goal) in [
        (
            &[Report, Backup, FollowerCatchesUp][..],
            Baseline(0.33),
            own(2.0, P99),
        ),
        (
            &[Deletes, BusyCores, BusyDisk],
            Baseline(0.6),
            Baseline(0.25),
        ),
        (
            &[SlowLeaderDisk, SlowFollowerDisk],
            own(2.0, P99),
            own(1.0, P99),
        ),
    ] {
        targets.extend(
            situations
                .iter()
                .map(|&one| target(one, P99, &[required], Some(goal))),
        );
    }
    targets.extend([
        target(Saturated, CPU, &[Baseline(0.7)], Some(Baseline(0.5))),
        target(Saturated, RATE, &[Rqlite(2.0)], Some(Rqlite(5.0))),
        target(LeaderFrozen, PAUSE, &[AtMost(100.0)], Some(AtMost(50.0))),
    ]);
    targets
}

/// Looks up the figures of a system in a situation.
type Lookup<'a> = &'a dyn Fn(&str, Situation) -> Option<Figures>;

impl Target {
    /// Whether `bound` holds, and the comparison as text. `None` if the run lacks a figure.
    fn check(&self, bound: Bound, lookup: Lookup<'_>) -> Option<(bool, String)> {
        let read = |system, situation, figure: Figure| figure.1(&lookup(system, situation)?);
        let own = read(RINGLITE, self.situation, self.figure);
        let relative = |system| ratio(own, read(system, self.situation, self.figure));
        let (value, limit, unit) = match bound {
            Bound::AtMost(limit) => (own?, limit, String::new()),
            Bound::Baseline(limit) => (relative(BASELINE)?, limit, format!(" x {BASELINE}")),
            Bound::Rqlite(limit) => (relative(RQLITE)?, limit, format!(" x {RQLITE}")),
            Bound::Undisturbed(limit, system, figure) => {
                let name = if system == RINGLITE { "steady" } else { system };
                let value = ratio(own, read(system, Steady, figure))?;
                (value, limit, format!(" x {name} {}", figure.0))
            }
        };
        let (holds, relation) = match bound {
            Bound::Rqlite(_) => (value >= limit, "min"),
            _ => (value <= limit, "max"),
        };
        Some((holds, format!("{}{unit} ({relation} {limit})", said(value))))
    }

    /// The verdict on alternative bounds. Empty if the run has the figures for none of them.
    fn verdict(&self, bounds: &[Bound], lookup: Lookup<'_>) -> String {
        let checks: Vec<_> = bounds
            .iter()
            .filter_map(|&one| self.check(one, lookup))
            .collect();
        // The latency of an insert that never succeeded is only a lower bound.
        let has_errors = lookup(RINGLITE, self.situation).is_some_and(|own| own.errors > 0);
        let word = match checks.iter().any(|(holds, _)| *holds) {
            _ if checks.is_empty() => return String::new(),
            _ if has_errors => "MISSED, with errors",
            true => "met",
            false if checks.len() < bounds.len() => "undecided",
            false => "MISSED",
        };
        let comparisons: Vec<String> = checks.into_iter().map(|(_, text)| text).collect();
        format!("{}: {word}", comparisons.join(" or\n"))
    }
}

fn rows(lookup: Lookup<'_>) -> Vec<Vec<String>> {
    let rows = targets().into_iter().filter_map(|target| {
        let required = target.verdict(&target.required, lookup);
        let goal = target.verdict(target.goal.as_slice(), lookup);
        let name = format!("{}, {}", target.situation.name(), target.figure.0);
        (!required.is_empty() || !goal.is_empty()).then(|| vec![name, required, goal])
    });
    rows.collect()
}

/// The verdicts on all targets for which the run has the figures. `None` if there are none.
pub(super) fn table(lookup: Lookup<'_>) -> Option<Table> {
    let table = plain_table(&["target", "required", "goal"], rows(lookup).into_iter());
    (!table.is_empty()).then_some(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Figures with a p50 of 1 ms.
    fn tail(p99_ms: f64, p999_ms: f64) -> Figures {
        Figures {
            p50_ms: Some(1.0),
            p99_ms: Some(p99_ms),
            p999_ms: Some(p999_ms),
            ..Figures::default()
        }
    }

    /// The verdicts on the required figure and on the goal of one target.
    fn judge(run: &[(&str, Situation, Figures)], target: &str) -> Option<String> {
        let rows = rows(&|system, situation| {
            let found = run.iter().find(|one| (one.0, one.1) == (system, situation));
            found.map(|one| one.2.clone())
        });
        let row = rows.into_iter().find(|row| row[0] == target)?;
        Some(row[1..].join(" | "))
    }

    #[test]
    fn ratios_use_the_right_reference() {
        let rate = |rate| Figures {
            rate,
            ..Figures::default()
        };
        let run = [
            (RINGLITE, Steady, tail(4.0, 20.0)),
            (BASELINE, Steady, tail(16.0, 40.0)),
            (RINGLITE, Backup, tail(6.0, 20.0)),
            (BASELINE, Backup, tail(12.0, 40.0)),
            (RINGLITE, Saturated, rate(3000.0)),
            (RQLITE, Saturated, rate(1000.0)),
        ];
        assert_eq!(
            judge(&run, "steady, p99").unwrap(),
            "0.25 x baseline (max 0.25): met | 4.00 x steady p50 (max 3): MISSED"
        );
        assert_eq!(
            judge(&run, "backup, p99").unwrap(),
            "0.50 x baseline (max 0.33): MISSED | 1.50 x steady p99 (max 2): met"
        );
        assert_eq!(
            judge(&run, "saturated, throughput").unwrap(),
            "3.00 x rqlite (min 2): met | 3.00 x rqlite (min 5): MISSED"
        );
        assert_eq!(judge(&run, "report, p99"), None);
        assert_eq!(judge(&run, "steady, elections in 10 minutes or more"), None);
    }

    #[test]
    fn either_alternative_suffices_unless_inserts_failed() {
        let verdict = |floor: Option<f64>, errors| {
            let mut run = vec![
                (
                    RINGLITE,
                    Steady,
                    Figures {
                        errors,
                        ..tail(4.0, 20.0)
                    },
                ),
                (BASELINE, Steady, tail(16.0, 40.0)),
            ];
            run.extend(floor.map(|floor| (DURABLE_WRITE, Steady, tail(2.0, floor))));
            judge(&run, "steady, p99.9").unwrap()
        };
        assert!(verdict(Some(10.0), 0).contains(": met |"));
        assert!(verdict(Some(9.0), 0).contains(": MISSED |"));
        assert!(verdict(None, 0).contains(": undecided |"));
        assert!(verdict(Some(10.0), 1).contains(": MISSED, with errors |"));
    }
}
