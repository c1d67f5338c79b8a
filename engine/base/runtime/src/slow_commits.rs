//! Attributes the latency of the slowest commits to its causes.
//!
//! Histograms by stage cannot do that, since the slowest commits of one stage need not be those of
//! another. So each commit carries a [`Trace`], and the slowest 1 % of every period are added to
//! totals that only grow.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringlite_types::statistics::SlowCommits;

/// The commits of this long a period are ranked against each other.
const PERIOD: Duration = Duration::from_secs(10);
/// One in this many commits counts as slow, and at least one in each period.
const SLOW_ONE_IN: u64 = 100;
/// Commits whose latencies have this many leading bits in common are ranked as equal.
const SIGNIFICANT_BITS: u32 = 3;

/// What a commit is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Another transaction holds the write lock.
    Lock,
    /// A page is read from the disk.
    ColdRead,
    /// Its own statements run.
    Sql,
    /// The event loop does other work.
    EventLoop,
    /// This node writes its log.
    OwnDisk,
    /// The other voters have not acknowledged it.
    Quorum,
    /// A checkpoint throttles writers, or shares the disk with this node's log write.
    Checkpoint,
    /// The event loop restarts a WAL.
    WalRestart,
}

impl Cause {
    /// All causes, in order.
    pub(crate) const ALL: [Self; 8] = [
        Self::Lock,
        Self::ColdRead,
        Self::Sql,
        Self::EventLoop,
        Self::OwnDisk,
        Self::Quorum,
        Self::Checkpoint,
        Self::WalRestart,
    ];

    /// Its name in the status and the metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::ColdRead => "cold_read",
            Self::Sql => "sql",
            Self::EventLoop => "event_loop",
            Self::OwnDisk => "own_disk",
            Self::Quorum => "quorum",
            Self::Checkpoint => "checkpoint",
            Self::WalRestart => "wal_restart",
        }
    }
}

/// Microseconds for each [`Cause`].
type ByCause = [u64; Cause::ALL.len()];

/// The time that one request has spent, by cause.
#[derive(Clone, Copy, Debug)]
pub struct Trace {
    cause: Cause,
    since: Instant,
    spent_us: ByCause,
}

impl Trace {
    /// A request that has just arrived, and waits for the event loop.
    pub fn new(now: Instant) -> Self {
        Self {
            cause: Cause::EventLoop,
            since: now,
            spent_us: ByCause::default(),
        }
    }

    /// When its current wait has begun.
    pub fn since(&self) -> Instant {
        self.since
    }

    /// Ends the current wait at `now`, and begins one for `cause`.
    pub fn enter(&mut self, cause: Cause, now: Instant) {
        self.spent_us[self.cause as usize] += micros(now.saturating_duration_since(self.since));
        (self.cause, self.since) = (cause, now.max(self.since));
    }

    /// Attributes up to `time` that was spent on `from` to `to` instead. Returns the rest of
    /// `time`.
    pub fn reassign(&mut self, from: Cause, to: Cause, time: Duration) -> Duration {
        let moved_us = micros(time).min(self.spent_us[from as usize]);
        self.spent_us[from as usize] -= moved_us;
        self.spent_us[to as usize] += moved_us;
        time - Duration::from_micros(moved_us)
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Sums over a number of commits.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    count: u64,
    spent_us: ByCause,
}

impl Sums {
    /// Adds `count` commits that are like the average one of `others`.
    fn add(&mut self, others: &Sums, count: u64) {
        self.count += count;
        for (own_us, others_us) in self.spent_us.iter_mut().zip(others.spent_us) {
            *own_us += others_us.saturating_mul(count) / others.count;
        }
    }
}

/// Ranks the commits of one shard.
#[derive(Debug, Default)]
pub struct SlowCommitTracker {
    period_start: Option<Instant>,
    /// The commits of the current period, by rounded latency.
    period: BTreeMap<u64, Sums>,
    /// The slow commits of all earlier periods.
    slow: Sums,
}

impl SlowCommitTracker {
    /// Records a commit whose trace ends with its reply.
    pub fn record(&mut self, trace: &Trace) {
        let start = *self.period_start.get_or_insert(trace.since);
        if trace.since.saturating_duration_since(start) >= PERIOD {
            self.slow = self.with_current_period();
            self.period.clear();
            self.period_start = Some(trace.since);
        }
        let latency_us: u64 = trace.spent_us.iter().sum();
        let shift = (u64::BITS - latency_us.leading_zeros()).saturating_sub(SIGNIFICANT_BITS);
        let sums = self.period.entry(latency_us >> shift << shift).or_default();
        sums.count += 1;
        for (sum_us, spent_us) in sums.spent_us.iter_mut().zip(trace.spent_us) {
            *sum_us += spent_us;
        }
    }

    fn with_current_period(&self) -> Sums {
        let count: u64 = self.period.values().map(|sums| sums.count).sum();
        let (mut slow, mut wanted) = (self.slow, count.div_ceil(SLOW_ONE_IN));
        for sums in self.period.values().rev() {
            let count = wanted.min(sums.count);
            slow.add(sums, count);
            wanted -= count;
        }
        slow
    }

    /// The totals of the periods that have ended by `now`.
    pub fn read(&self, now: Instant) -> SlowCommits {
        let has_ended = |start| now.saturating_duration_since(start) >= PERIOD;
        let slow = if self.period_start.is_some_and(has_ended) {
            self.with_current_period()
        } else {
            self.slow
        };
        let names = Cause::ALL.map(|cause| cause.name().to_owned());
        SlowCommits {
            count: slow.count,
            causes_us: names.into_iter().zip(slow.spent_us).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// A commit that has waited for one cause, and ends at `end`.
    fn trace(cause: Cause, ms: u32, end: Instant) -> Trace {
        let start = end - ms * MILLISECOND;
        let mut trace = Trace::new(start);
        trace.enter(cause, start);
        trace.enter(Cause::EventLoop, end);
        trace
    }

    #[test]
    fn only_the_slowest_commits_of_each_period_count() {
        let (mut tracker, start) = (SlowCommitTracker::default(), Instant::now() + PERIOD);
        (0..298).for_each(|_| tracker.record(&trace(Cause::Quorum, 1, start)));
        tracker.record(&trace(Cause::Lock, 50, start));
        tracker.record(&trace(Cause::WalRestart, 7, start));
        assert_eq!(tracker.read(start).count, 0);
        let first = tracker.read(start + PERIOD);
        let causes = ["lock", "wal_restart", "quorum", "sql"].map(|name| first.causes_us[name]);
        assert_eq!((first.count, causes), (3, [50_000, 7_000, 1_000, 0]));

        tracker.record(&trace(Cause::Sql, 2, start + PERIOD));
        assert_eq!(tracker.read(start + PERIOD), first);
        let second = tracker.read(start + 2 * PERIOD);
        assert_eq!((second.count, second.causes_us["sql"]), (4, 2_000));
    }

    #[test]
    fn no_more_time_is_reassigned_than_was_spent() {
        let mut trace = trace(Cause::OwnDisk, 3, Instant::now() + PERIOD);
        let rest = trace.reassign(Cause::OwnDisk, Cause::Checkpoint, 5 * MILLISECOND);
        assert_eq!(rest, 2 * MILLISECOND);
        assert_eq!(trace.spent_us[Cause::Checkpoint as usize], 3_000);
        assert_eq!(trace.spent_us.iter().sum::<u64>(), 3_000);
    }
}
