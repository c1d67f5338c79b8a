//! The relation between a backup's moments, which only increase, and the wall clock of its writers.
//!
//! A moment equals the wall time until that goes backwards. Each discontinuity starts a *period*.
//! Ages leave out the time between periods, since downtime cannot be told from a wrong clock.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::moment::{CLOCK_TOLERANCE, Moment};

/// A smaller step of the wall clock starts no period.
const STEP_TOLERANCE: Duration = Duration::from_secs(2);
/// Beyond this, the oldest downtime is forgotten: so many restarts have confirmed it.
const PERIODS_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Clock {
    /// Ascending. Before the first one, moments are wall times.
    periods: Vec<Period>,
    /// The writer's moment when it last wrote the manifest.
    pub(crate) seen: Moment,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Period {
    since: Moment,
    /// How far the wall time is behind the moments.
    behind_ms: u64,
    /// The moments before `since` that no writer has seen pass.
    skipped_ms: u64,
    /// Whether the clock is known to have been changed. Otherwise the nodes may have been down.
    pub(crate) is_step: bool,
}

/// The present moment according to a monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    pub(crate) earliest: Moment,
    /// `None` after a restart.
    pub(crate) latest: Option<Moment>,
}

/// The moment of a new state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) moment: Moment,
    pub(crate) time: Moment,
    /// The period that starts with it.
    pub(crate) period: Option<Period>,
}

/// The moments that a wall time may mean.
#[derive(Debug, PartialEq)]
pub(crate) struct Candidates {
    pub(crate) moments: Vec<Moment>,
    /// Whether the time may also be earlier than the backup.
    pub(crate) may_precede: bool,
    /// Whether a writer's clock has shown this time.
    pub(crate) was_shown: bool,
}

/// The restorable part of a period.
#[derive(Clone, Copy)]
struct Span {
    period: Period,
    first: Moment,
    /// The last moment that a writer has seen, and the last one before the next period.
    last: Moment,
    until: Moment,
}

impl Span {
    fn start(&self) -> Moment {
        Moment(self.first.0.saturating_sub(self.period.behind_ms))
    }

    fn end(&self) -> Moment {
        Moment(self.last.0.saturating_sub(self.period.behind_ms))
    }

    fn moment_at(&self, time: Moment) -> Moment {
        Moment(time.0.saturating_add(self.period.behind_ms)).min(self.until)
    }
}

impl Clock {
    /// For a manifest that has no stored clock: distances between `moments` that exceed `limit`
    /// count as downtime.
    pub(crate) fn infer(moments: &[Moment], limit: Duration) -> Self {
        let long = moments.windows(2).filter(|it| it[1].since(it[0]) > limit);
        let periods = long.map(|pair| Period {
            since: pair[1],
            skipped_ms: pair[1].0 - pair[0].0 - 1,
            ..Period::default()
        });
        Self {
            periods: periods.collect(),
            seen: Moment(0),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The wall time at a moment.
    pub(crate) fn time_of(&self, moment: Moment) -> Moment {
        Moment(moment.0.saturating_sub(self.behind_ms(moment)))
    }

    fn behind_ms(&self, moment: Moment) -> u64 {
        let period = self.periods.iter().rfind(|it| it.since <= moment);
        period.map_or(0, |it| it.behind_ms)
    }

    /// The moment without all skipped time before it.
    fn elapsed_ms(&self, moment: Moment) -> u64 {
        let skipped = self.periods.iter().map(|period| {
            let from = period.since.0.saturating_sub(period.skipped_ms);
            moment.0.saturating_sub(from).min(period.skipped_ms)
        });
        moment.0.saturating_sub(skipped.sum())
    }

    /// The time that has certainly passed between two moments.
    pub(crate) fn age(&self, moment: Moment, now: Moment) -> Duration {
        Duration::from_millis(self.elapsed_ms(now).saturating_sub(self.elapsed_ms(moment)))
    }

    /// Gives the state at the wall time `time` a moment after `floor`.
    pub(crate) fn stamp(&self, time: Moment, expected: Expected, floor: Moment) -> Stamp {
        let shown = Moment(time.0.saturating_add(self.behind_ms(Moment(u64::MAX))));
        let latest = expected.latest.unwrap_or(expected.earliest);
        let tolerance = if expected.latest == Some(expected.earliest) {
            STEP_TOLERANCE
        } else {
            CLOCK_TOLERANCE
        };
        let is_back = expected.earliest.since(shown) > STEP_TOLERANCE;
        if !is_back && shown.since(latest) <= tolerance {
            let (moment, period) = (shown.max(floor.next()), None);
            let time = self.time_of(moment);
            return Stamp {
                moment,
                time,
                period,
            };
        }
        let least = latest.max(floor).next();
        let moment = time.max(least);
        let period = Some(Period {
            since: moment,
            behind_ms: moment.0 - time.0,
            skipped_ms: moment.0 - least.0,
            is_step: is_back || expected.latest.is_some(),
        });
        Stamp {
            moment,
            time,
            period,
        }
    }

    pub(crate) fn add(&mut self, stamp: Stamp) {
        self.periods.extend(stamp.period);
        let is_downtime = |it: &[Period]| !it[1].is_step && it[1].behind_ms == it[0].behind_ms;
        if self.periods.len() > PERIODS_MAX
            && let Some(before) = self.periods.windows(2).position(is_downtime)
        {
            self.periods.remove(before + 1);
        }
    }

    pub(crate) fn forget_before(&mut self, oldest: Moment) {
        let begun = self.periods.partition_point(|it| it.since <= oldest);
        self.periods.drain(..begun.saturating_sub(1));
    }

    fn spans(&self, oldest: Moment, newest: Moment) -> Vec<Span> {
        let periods = [&[Period::default()][..], &self.periods].concat();
        let spans = periods.iter().enumerate().map(|(index, period)| {
            let next = periods.get(index + 1);
            let until = next.map_or(newest.max(self.seen), |it| it.since.previous());
            let first = period.since.max(oldest);
            let last = until.0.saturating_sub(next.map_or(0, |it| it.skipped_ms));
            Span {
                period: *period,
                first,
                last: Moment(last).max(first),
                until,
            }
        });
        spans.filter(|span| span.first <= span.until).collect()
    }

    /// The moment of each known change of the clock, and the wall times before and after it.
    pub(crate) fn steps(&self, oldest: Moment, newest: Moment) -> Vec<(Moment, Moment, Moment)> {
        let spans = self.spans(oldest, newest);
        // Across a restart, only a clock that was not set is known to have changed.
        let was_set = |it: &[Span]| !it[0].end().is_plausible() && it[1].start().is_plausible();
        let steps = (spans.windows(2)).filter(|pair| pair[1].period.is_step || was_set(pair));
        steps
            .map(|it| (it[1].first, it[0].end(), it[1].start()))
            .collect()
    }

    /// The moments of the backup from `oldest` to `newest` that a wall time may mean. `now` is the
    /// reader's time.
    pub(crate) fn candidates(
        &self,
        time: Moment,
        (oldest, newest): (Moment, Moment),
        now: Moment,
    ) -> Candidates {
        let spans = self.spans(oldest, newest);
        let showing = (spans.iter()).filter(|it| (it.start()..=it.end()).contains(&time));
        let mut moments: Vec<_> = showing.map(|span| span.moment_at(time)).collect();
        if moments.is_empty() {
            return self.estimate(time, &spans, now);
        }
        // The last period continues while nothing is written.
        let has_passed = |last: &Span| last.end().is_plausible() && last.end() < time;
        moments.extend((spans.last().is_some_and(has_passed) && time <= now).then_some(newest));
        Candidates {
            moments,
            may_precede: false,
            was_shown: true,
        }
    }

    /// For a time that no writer's clock has shown. Unless the nodes were merely down, the clock of
    /// the period before it may have been right, or that of the period after it.
    fn estimate(&self, time: Moment, spans: &[Span], now: Moment) -> Candidates {
        let is_future = |it: &Span| now.is_plausible() && it.start().since(now) > CLOCK_TOLERANCE;
        let is_before =
            |it: &&Span| it.end() < time && it.end().is_plausible() == time.is_plausible();
        let before = spans.iter().filter(is_before).max_by_key(|it| it.end());
        let follows = |span: &Span| before.is_none_or(|before| before.first < span.first);
        let later = spans.iter().filter(|it| it.start() > time);
        let later = later.filter(|it| follows(it) || !is_future(it));
        let after = later.min_by_key(|it| it.start());
        let is_adjacent = before
            .zip(after)
            .is_some_and(|(before, after)| before.until.next() == after.first);
        let is_downtime =
            is_adjacent && after.is_some_and(|it| !it.period.is_step && !is_future(it));
        let limit = match after.filter(|it| follows(it)) {
            Some(after) => after.first.previous(),
            None => spans.last().map_or(Moment(0), |it| it.until),
        };
        // Between adjacent periods, the limit is the last state of the first one.
        let mut moments = Vec::from_iter((!is_adjacent).then_some(limit));
        if let Some(before) = before {
            let elapsed_ms = self.elapsed_ms(before.last) + (time.0 - before.end().0);
            // If the later clock is the wrong one, the time lies within its period.
            let is_unlimited = is_adjacent || after.is_some_and(is_future);
            let continued = self.moment_after(elapsed_ms, spans);
            let continued = continued.map(|it| if is_unlimited { it } else { it.min(limit) });
            moments.extend(continued.into_iter().chain([before.moment_at(time)]));
        }
        if let Some(after) = after {
            let elapsed_ms = (self.elapsed_ms(after.first)).checked_sub(after.start().0 - time.0);
            moments.extend(elapsed_ms.and_then(|it| self.moment_after(it, spans)));
        }
        Candidates {
            moments: match before.filter(|_| is_downtime) {
                Some(before) => vec![before.moment_at(time)],
                None => moments,
            },
            may_precede: before.is_none() || after.is_some_and(|it| !follows(it)),
            was_shown: false,
        }
    }

    /// The inverse of [`Clock::elapsed_ms`]; `None` before the first span.
    fn moment_after(&self, elapsed_ms: u64, spans: &[Span]) -> Option<Moment> {
        spans.iter().rev().find_map(|span| {
            let within = elapsed_ms.checked_sub(self.elapsed_ms(span.first))?;
            Some(Moment(span.first.0.saturating_add(within)).min(span.until))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const MINUTE: i64 = 60_000;
    const HOUR: i64 = 60 * MINUTE;
    const YEARS: i64 = 10 * 365 * 24 * HOUR;
    const START: i64 = 1_900_000_000_000;
    const TO_1970: i64 = -START;

    /// A writer that stores a state each minute.
    #[derive(Default)]
    struct History {
        clock: Clock,
        /// The true time since the start.
        elapsed: i64,
        /// The moment and true time of each state.
        states: Vec<(Moment, i64)>,
    }

    impl History {
        /// Stores states with a clock that is off by `error`, after a restart if `down` is given.
        fn run(mut self, down: Option<i64>, error: i64, states: usize) -> Self {
            self.elapsed += down.unwrap_or(0);
            for index in 0..states {
                self.elapsed += MINUTE;
                let time = Moment((START + self.elapsed + error) as u64);
                let floor = self.states.last().map_or(time.previous(), |it| it.0);
                let earliest = if self.states.is_empty() {
                    time
                } else {
                    Moment(floor.0 + MINUTE as u64)
                };
                let latest = (index > 0 || down.is_none()).then_some(earliest);
                let stamp = self.clock.stamp(time, Expected { earliest, latest }, floor);
                self.clock.add(stamp);
                self.states.push((stamp.moment, self.elapsed));
            }
            self
        }

        /// The states that a true time may mean, and whether it may precede them all.
        fn at(&self, elapsed: i64) -> (Vec<usize>, bool) {
            let range = (self.states[0].0, self.states.last().unwrap().0);
            let [time, now] =
                [elapsed, self.elapsed + MINUTE].map(|it| Moment((START + it) as u64));
            let found = self.clock.candidates(time, range, now);
            let state = |at: &Moment| self.states.iter().rposition(|it| it.0 <= *at);
            let states = BTreeSet::from_iter(found.moments.iter().filter_map(state));
            (states.into_iter().collect(), found.may_precede)
        }

        /// The candidates for half a minute after a state.
        fn after(&self, state: usize) -> Vec<usize> {
            self.at(self.states[state].1 + MINUTE / 2).0
        }
    }

    fn right(states: usize) -> History {
        History::default().run(None, 0, states)
    }

    #[test]
    fn downtime_is_neither_ambiguous_nor_counted() {
        let history = right(5).run(Some(48 * HOUR), 0, 5);
        assert_eq!(history.at(24 * HOUR), (vec![4], false));
        assert_eq!(history.at(0), (vec![], true));
        (0..10).for_each(|state| assert_eq!(history.after(state), [state]));
        let age = history.clock.age(history.states[0].0, history.states[9].0);
        assert_eq!(age.as_secs(), 9 * 60);
    }

    #[test]
    fn only_the_times_of_a_wrong_clock_are_ambiguous() {
        for (error, down) in [YEARS, TO_1970]
            .into_iter()
            .flat_map(|it| [(it, None), (it, Some(0))])
        {
            let wrong = right(5).run(down, error, 5);
            assert!(wrong.after(6).contains(&6) && wrong.after(6).len() > 1);
            let corrected = wrong.run(down, 0, 5);
            for state in (0..4).chain(10..15) {
                assert_eq!(corrected.after(state), [state]);
            }
            assert!(corrected.after(6).contains(&6) && corrected.after(6).len() > 1);
        }
    }

    #[test]
    fn a_clock_that_is_set_during_a_restart_has_jumped() {
        let history = right(5).run(Some(0), TO_1970, 5).run(Some(HOUR), 0, 5);
        let steps = (history.clock).steps(history.states[0].0, history.states[14].0);
        assert_eq!(steps.len(), 2);
    }

    #[test]
    fn the_true_state_is_a_candidate_while_the_clock_is_still_ahead() {
        for error in [HOUR, YEARS] {
            assert_eq!(right(5).run(None, error, 90).after(6), [4, 6]);
        }
    }

    #[test]
    fn a_repeated_time_has_a_candidate_for_each_occurrence() {
        let history = right(30).run(None, -10 * MINUTE, 30);
        assert_eq!(history.after(25), [25, 35]);
        assert_eq!(history.after(10), [10]);
        // The writer has been idle since soon after the step.
        assert_eq!(right(30).run(None, -10 * MINUTE, 2).after(25), [25, 31]);
    }

    #[test]
    fn a_first_boot_in_1970_is_placed_by_the_corrected_clock() {
        let history = History::default().run(None, TO_1970, 5).run(Some(0), 0, 5);
        assert_eq!(history.after(1), [1, 4]);
        assert_eq!(history.at(-HOUR), (vec![4], true));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(50), ..Default::default() })]

        #[test]
        fn no_clock_ages_a_state_early_or_hides_one_with_a_right_time(
            runs in prop::collection::vec((
                prop::option::of(0..100 * HOUR),
                prop::sample::select(&[0, 0, YEARS, TO_1970, HOUR, -HOUR][..]),
                1..5_usize,
            ), 1..8),
        ) {
            let (mut history, mut errors) = (right(1), vec![0]);
            for (down, error, states) in runs {
                history = history.run(down, error, states);
                errors.resize(history.states.len(), error);
            }
            prop_assert!(history.states.is_sorted_by(|a, b| a.0 < b.0));
            let newest = history.states.last().unwrap().0;
            for (state, (moment, at)) in history.states.iter().enumerate() {
                let age = history.clock.age(*moment, newest).as_millis() as i64;
                // Each restart may add the tolerance.
                prop_assert!(age <= history.elapsed - at + 8 * MINUTE);
                prop_assert!(errors[state] != 0 || history.at(*at).0.contains(&state));
            }
        }
    }
}
