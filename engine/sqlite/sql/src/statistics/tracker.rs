//! The statement that a connection is running, and the accounting of its calls.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ringlite_os::lock;
use ringlite_types::statistics::RunningStatement;

use crate::statistics::totals::{Meter, Sample, Totals};

/// The age from which a statement or a lock holder is listed. So an ordinary status lists none.
const LISTED_TIME: Duration = Duration::from_millis(100);
/// How many different statements of a transaction share the pages of its commit.
const WRITERS_MAX: usize = 32;

/// How a call has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallEnd {
    /// When it ended.
    pub(crate) at: Instant,
    /// Its duration.
    pub(crate) time: Duration,
    /// The pages that the connection has written during the call.
    pub(crate) pages: u64,
    /// The rows that it has changed, if it writes and its transaction continues.
    pub(crate) uncommitted_rows: Option<u64>,
    /// Whether it may have committed the writes of earlier statements.
    pub(crate) may_commit: bool,
}

/// A call that waits for the write lock. It may continue on another connection.
pub(crate) struct Postponed {
    meter: Meter,
    since: Instant,
}

impl Postponed {
    /// How long a request that now has the write lock has waited for it.
    pub(crate) fn wait(postponed: Option<Self>, received_at: Instant) -> Duration {
        (postponed.map_or(received_at, |it| it.since.max(received_at))).elapsed()
    }

    /// Counts it as a call, if it belongs to a request that has timed out.
    pub(crate) fn fail(mut self, received_at: Instant, totals: &Totals, database: &str) {
        if self.since >= received_at {
            let sample = Sample {
                calls: 1,
                lock_wait: self.since.elapsed(),
                ..Sample::default()
            };
            totals.add(&database.into(), &mut self.meter, sample);
        }
    }
}

#[derive(Default)]
struct State {
    /// The number of calls that have begun and not ended. An application can nest them.
    open_calls: u32,
    /// The text of the outermost call or of the last one, and when it began or ended.
    statement: Option<(Arc<str>, Instant)>,
    account: u32,
    /// Assigned when the statement is first listed.
    id: Option<u64>,
    /// How long the next call has waited for the write lock.
    lock_wait: Duration,
    postponed: Option<Postponed>,
    /// The writing statements of the open transaction, with the rows that they have changed.
    writers: Vec<(Meter, u64)>,
}

/// Tracks the calls of one connection. Other threads lock it only to list or cancel a statement.
pub(crate) struct Tracker {
    database: Arc<str>,
    totals: Option<Arc<Totals>>,
    state: Mutex<State>,
}

impl Tracker {
    /// A tracker for a connection to this database, whose calls count in `totals`.
    pub(crate) fn new(database: &str, totals: Option<Arc<Totals>>) -> Self {
        Self {
            database: database.into(),
            totals,
            state: Mutex::default(),
        }
    }

    /// The name of the connection's main database.
    pub(crate) fn database(&self) -> &str {
        &self.database
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn add(&self, meter: &mut Meter, sample: Sample) {
        if let Some(totals) = &self.totals {
            totals.add(&self.database, meter, sample);
        }
    }

    /// Begins a call. [`Tracker::end`] or [`Tracker::postpone`] must follow.
    pub(crate) fn begin(&self, meter: &Meter, at: Instant, account: u32, has_write_lock: bool) {
        let mut state = self.lock();
        state.open_calls += 1;
        if state.open_calls == 1 {
            state.statement = Some((Arc::clone(&meter.sql), at));
            state.account = account;
            if !has_write_lock {
                state.id = None;
                state.writers.clear();
            }
        }
    }

    /// Ends a call, and adds it to the totals.
    pub(crate) fn end(&self, meter: &mut Meter, end: CallEnd) {
        let mut state = self.lock();
        state.open_calls -= 1;
        if let (0, Some((_, since))) = (state.open_calls, &mut state.statement) {
            *since = end.at;
        }
        let mut pages = end.pages;
        if end.may_commit && pages > 0 && !state.writers.is_empty() {
            self.share_pages(&mut state.writers, std::mem::take(&mut pages));
        }
        let sample = Sample {
            calls: 1,
            time: end.time,
            lock_wait: std::mem::take(&mut state.lock_wait),
            pages,
        };
        self.add(meter, sample);
        if let Some(rows) = end.uncommitted_rows {
            let writers = &mut state.writers;
            match writers.iter().position(|(it, _)| it.hash == meter.hash) {
                Some(known) => writers[known].1 += rows.max(1),
                None if writers.len() < WRITERS_MAX => writers.push((meter.clone(), rows.max(1))),
                None => {}
            }
        }
    }

    /// SQLite writes a transaction's pages at its commit, and does not record which statement has
    /// changed them. So they are divided in proportion to the changed rows.
    fn share_pages(&self, writers: &mut Vec<(Meter, u64)>, mut pages_left: u64) {
        let mut rows_left: u64 = writers.iter().map(|(_, rows)| rows).sum();
        for (mut meter, rows) in writers.drain(..) {
            let pages = (pages_left.saturating_mul(rows) + rows_left / 2) / rows_left;
            (pages_left, rows_left) = (pages_left - pages, rows_left - rows);
            let sample = Sample {
                pages,
                ..Sample::default()
            };
            self.add(&mut meter, sample);
        }
    }

    /// Withdraws a call, because its statement starts again when it has the write lock.
    pub(crate) fn postpone(&self, meter: &mut Meter) {
        let mut state = self.lock();
        state.open_calls -= 1;
        let sample = Sample {
            lock_wait: std::mem::take(&mut state.lock_wait),
            ..Sample::default()
        };
        if !sample.lock_wait.is_zero() {
            self.add(meter, sample);
        }
        state.postponed = Some(Postponed {
            meter: meter.clone(),
            since: Instant::now(),
        });
    }

    /// The last call that was withdrawn, unless it has been taken.
    pub(crate) fn take_postponed(&self) -> Option<Postponed> {
        self.lock().postponed.take()
    }

    /// Attributes a wait for the write lock to the next call.
    pub(crate) fn set_lock_wait(&self, time: Duration) {
        if !time.is_zero() {
            self.lock().lock_wait = time;
        }
    }

    /// Describes the connection, if it has run a statement or held the write lock for long enough.
    /// This does not block: it omits a connection that is just beginning or ending a call.
    pub(crate) fn describe(&self, lock_time: Option<Duration>) -> Option<RunningStatement> {
        let state = &mut *self.state.try_lock().ok()?;
        let idle = state.open_calls == 0;
        let (sql, since) = (state.statement.as_ref()).filter(|_| !idle || lock_time.is_some())?;
        let time = since.elapsed();
        let seconds = |time: Duration| time.as_millis() as f64 / 1e3;
        // Random, so that it is unique among the nodes, and after a restart.
        let new_id = || 1 + RandomState::new().hash_one(()) % 999_999_999;
        (time.max(lock_time.unwrap_or_default()) >= LISTED_TIME).then(|| RunningStatement {
            id: *state.id.get_or_insert_with(new_id),
            database: self.database.to_string(),
            account: state.account,
            sql: sql.to_string(),
            idle,
            seconds: seconds(time),
            lock_seconds: lock_time.map(seconds),
            ..RunningStatement::default()
        })
    }

    /// Whether the connection was listed with this id.
    pub(crate) fn has_id(&self, id: u64) -> bool {
        self.lock().id == Some(id)
    }

    /// Calls `stop` if the statement with this id is running, and returns whether it is. No later
    /// statement can begin meanwhile.
    pub(crate) fn stop_if_running(&self, id: u64, stop: impl FnOnce()) -> bool {
        let state = self.lock();
        (state.id == Some(id) && state.open_calls > 0)
            .then(stop)
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended() -> CallEnd {
        CallEnd {
            at: Instant::now(),
            time: Duration::ZERO,
            pages: 0,
            uncommitted_rows: None,
            may_commit: false,
        }
    }

    #[test]
    fn an_id_does_not_cancel_a_later_statement() {
        let (tracker, mut meter) = (Tracker::new("app", None), Meter::new("a"));
        tracker.begin(&meter, Instant::now() - LISTED_TIME, 0, false);
        let id = tracker.describe(None).unwrap().id;
        assert!(tracker.stop_if_running(id, || {}));
        tracker.end(&mut meter, ended());
        assert_eq!(tracker.describe(None), None);
        assert!(!tracker.stop_if_running(id, || unreachable!()));
        tracker.begin(&meter, Instant::now(), 0, false);
        assert!(!tracker.stop_if_running(id, || unreachable!()));
    }

    #[test]
    fn a_lock_holder_keeps_its_id_for_its_transaction() {
        let (tracker, mut meter) = (Tracker::new("app", None), Meter::new("a"));
        let ids = [false, true].map(|has_write_lock| {
            tracker.begin(&meter, Instant::now(), 0, has_write_lock);
            tracker.end(&mut meter, ended());
            tracker.describe(Some(LISTED_TIME)).unwrap().id
        });
        assert_eq!(ids[0], ids[1]);
    }
}
