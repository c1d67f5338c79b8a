//! How old this node's data can be.
//!
//! A message from the leader does not make data fresh: a spare gets heartbeats but no log, and a
//! member that catches up gets both. A message counts from the moment it arrived, but only once the
//! node has applied everything that it then knew to be committed.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use ringlite_protocol::read_level::milliseconds;
use ringlite_types::{Error, Result};

/// A node that gets messages from the leader lags if its data is older than this.
const LAG_MAX: Duration = Duration::from_secs(1);
const NEVER: u64 = 0;

/// Written by the shard only. Times are nanoseconds since `base`.
pub(super) struct Freshness {
    base: Instant,
    /// When the last message of a leader arrived.
    received_at: AtomicU64,
    /// When the last message that counts arrived. A reader that sees this time must also see the
    /// data that was applied before it was stored.
    current_at: AtomicU64,
    /// Whether the last message came from a leader that sends this node no log.
    is_without_log: AtomicBool,
    /// The highest commit index that a leader has reported.
    commit: AtomicU64,
    /// The oldest message that does not count yet, and the index that it waits for.
    pending_at: AtomicU64,
    pending_index: AtomicU64,
}

impl Freshness {
    pub(super) fn new() -> Self {
        Self {
            base: Instant::now(),
            received_at: AtomicU64::new(NEVER),
            current_at: AtomicU64::new(NEVER),
            is_without_log: AtomicBool::new(false),
            commit: AtomicU64::new(0),
            pending_at: AtomicU64::new(NEVER),
            pending_index: AtomicU64::new(0),
        }
    }

    /// A message of the leader arrived. `commit` is 0 if the leader sends this node no log.
    /// `as_of` is the time that it describes, if that is earlier than its arrival.
    pub(super) fn heard(&self, at: Instant, as_of: Option<Instant>, commit: u64, applied: u64) {
        let nanoseconds = |at: Instant| {
            let at = at.saturating_duration_since(self.base).as_nanos();
            u64::try_from(at).unwrap_or(u64::MAX).max(1)
        };
        self.received_at.store(nanoseconds(at), Relaxed);
        self.is_without_log.store(commit == 0, Relaxed);
        if commit == 0 {
            return;
        }
        let commit = self.commit.fetch_max(commit, Relaxed).max(commit);
        if commit <= applied || self.pending_at.load(Relaxed) == NEVER {
            self.pending_at
                .store(nanoseconds(as_of.unwrap_or(at)), Relaxed);
            self.pending_index.store(commit, Relaxed);
        }
        self.applied(applied);
    }

    pub(super) fn applied(&self, applied: u64) {
        let at = self.pending_at.load(Relaxed);
        if at != NEVER && self.pending_index.load(Relaxed) <= applied {
            self.current_at.store(at, Release);
            self.pending_at.store(NEVER, Relaxed);
        }
    }

    /// Whether the node has never been up to date, or gets the leader's messages without its data.
    pub(super) fn lags(&self) -> bool {
        match (
            self.received_at.load(Relaxed),
            self.current_at.load(Relaxed),
        ) {
            (_, NEVER) => true,
            (heard, current) => Duration::from_nanos(heard.saturating_sub(current)) > LAG_MAX,
        }
    }

    /// Whether the node has heard a leader, and has never been up to date or gets no log: it is a
    /// spare, or waits for a snapshot.
    pub(super) fn is_outdated(&self) -> bool {
        let is_new = self.current_at.load(Relaxed) == NEVER;
        let is_left_out = self.is_without_log.load(Relaxed) && self.lags();
        self.received_at.load(Relaxed) != NEVER && (is_new || is_left_out)
    }

    /// Fails with [`Error::TooStale`] if the data can be older than `limit`.
    pub(super) fn check(&self, limit: Duration) -> Result<()> {
        let age_ms = match self.current_at.load(Acquire) {
            NEVER => u64::MAX,
            at => match self.base.elapsed().saturating_sub(Duration::from_nanos(at)) {
                age if age <= limit => return Ok(()),
                age => milliseconds(age),
            },
        };
        let limit_ms = milliseconds(limit);
        Err(Error::TooStale { age_ms, limit_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_lags_while_messages_come_from_an_old_backlog() {
        let freshness = Freshness::new();
        let at = |seconds| freshness.base + Duration::from_secs(seconds);
        freshness.heard(at(9), Some(at(1)), 5, 5);
        assert!(freshness.lags());
        freshness.heard(at(10), None, 5, 5);
        assert!(!freshness.lags());
    }

    #[test]
    fn a_spare_and_a_new_member_are_outdated_but_not_a_slow_one() {
        let freshness = Freshness::new();
        assert!(!freshness.is_outdated());
        for (second, commit, applied, is_outdated) in [
            (1, 9, 5, true),
            (2, 9, 9, false),
            (5, 20, 9, false),
            (6, 20, 20, false),
            (9, 0, 20, true),
        ] {
            let at = freshness.base + Duration::from_secs(second);
            freshness.heard(at, None, commit, applied);
            assert_eq!(freshness.is_outdated(), is_outdated, "{second}");
        }
    }

    #[test]
    fn a_message_counts_once_its_commit_index_is_applied() {
        let freshness = Freshness::new();
        let at = |seconds| freshness.base + Duration::from_secs(seconds);
        let is_fresh = || freshness.check(Duration::MAX).is_ok();
        assert!(!is_fresh() && freshness.lags());
        // A spare.
        freshness.heard(at(1), None, 0, 5);
        assert!(!is_fresh() && freshness.lags());
        // It catches up. A heartbeat reports only what it has received so far.
        freshness.heard(at(2), None, 9, 5);
        freshness.heard(at(4), None, 6, 6);
        assert!(!is_fresh());
        freshness.applied(9);
        assert!(is_fresh() && freshness.lags());
        freshness.heard(at(5), None, 9, 9);
        assert!(!freshness.lags());
        // Under load it is always slightly behind.
        for second in 6..12 {
            freshness.heard(at(second), None, second + 10, second + 9);
            freshness.applied(second + 10);
            assert!(!freshness.lags());
        }
    }
}
