//! Limits how often a warning is logged.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// The limits apply to each period of this length.
const PERIOD: Duration = Duration::from_secs(60);
const KEYS_MAX: usize = 1_024;

/// Counts the lines with each key, in bounded memory.
#[derive(Debug)]
pub struct RepeatLimit<Key> {
    lines_max: u64,
    periods: HashMap<Key, Period>,
}

#[derive(Debug)]
struct Period {
    start: Instant,
    lines: u64,
}

impl<Key: Hash + Eq> RepeatLimit<Key> {
    /// Allows `lines_max` lines a minute for each key.
    pub fn new(lines_max: u64) -> Self {
        let periods = HashMap::new();
        Self { lines_max, periods }
    }

    /// Counts a line. Returns `None` if it must be omitted, and otherwise the number of lines that
    /// were omitted since the last one.
    pub fn admit(&mut self, key: Key, now: Instant) -> Option<u64> {
        let is_current = |period: &Period| now.duration_since(period.start) < PERIOD;
        if self.periods.len() >= KEYS_MAX && !self.periods.contains_key(&key) {
            self.periods.retain(|_, period| is_current(period));
            if self.periods.len() >= KEYS_MAX {
                self.periods.clear();
            }
        }
        let new = || Period {
            start: now,
            lines: 0,
        };
        let period = self.periods.entry(key).or_insert_with(new);
        let omitted = if is_current(period) {
            0
        } else {
            (std::mem::replace(period, new()).lines).saturating_sub(self.lines_max)
        };
        period.lines += 1;
        (period.lines <= self.lines_max).then_some(omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_period_reports_the_omitted_lines() {
        let (mut limit, start) = (RepeatLimit::new(2), Instant::now());
        let admitted = [0; 5].map(|key| limit.admit(key, start));
        assert_eq!(admitted, [Some(0), Some(0), None, None, None]);
        assert_eq!(limit.admit(1, start), Some(0));
        let admitted = [0; 3].map(|key| limit.admit(key, start + PERIOD));
        assert_eq!(admitted, [Some(3), Some(0), None]);
    }

    #[test]
    fn many_keys_take_bounded_memory() {
        let (mut limit, now) = (RepeatLimit::new(1), Instant::now());
        assert!((0..3 * KEYS_MAX).all(|key| limit.admit(key, now) == Some(0)));
        assert!(limit.periods.len() <= KEYS_MAX);
    }
}
