//! The totals of each normalised statement, in a table of bounded size.
//!
//! A compiled statement keeps a reference to its entry, so only its first call looks it up. That
//! call never waits for the table's lock: it leaves its sample for the next holder instead.
//!
//! Eviction follows the Space-Saving algorithm. Entries are ranked by their time, and a new one
//! starts at the highest rank that was evicted. So expensive statements stay, and a cheap but
//! frequent one can still displace those that are no longer called.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringlite_os::lock;
use ringlite_os::printable::shorten;
use ringlite_types::statistics::StatementTotal;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const ENTRIES_MAX: usize = 2_000;
/// How many entries are evicted together, since each eviction ranks all of them.
const EVICTED: usize = 100;
/// How many samples may wait for the lock. Further ones are lost.
const DEFERRED_MAX: usize = 1_024;
/// The most characters of a statement that are kept. Its hash covers the others too.
const CHARACTERS_MAX: usize = 1_000;

/// An addition to the totals of a statement.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) calls: u64,
    pub(super) time: Duration,
    pub(super) lock_wait: Duration,
    pub(super) pages: u64,
}

/// The normalised text of a compiled statement, and its entry in the totals.
#[derive(Clone)]
pub(crate) struct Meter {
    pub(super) sql: Arc<str>,
    pub(super) hash: u64,
    entry: Option<Arc<Entry>>,
}

impl Meter {
    /// The start of the statement's normalised text.
    pub(crate) fn sql(&self) -> &str {
        &self.sql
    }

    /// A meter for a statement of one connection.
    pub(crate) fn new(normalised: &str) -> Self {
        Self {
            sql: if normalised.len() <= CHARACTERS_MAX {
                normalised.into()
            } else {
                shorten(normalised, CHARACTERS_MAX).into()
            },
            hash: xxh3_64(normalised.as_bytes()),
            entry: None,
        }
    }
}

#[derive(Default)]
struct Entry {
    database: Arc<str>,
    sql: Arc<str>,
    initial_rank: u64,
    is_evicted: AtomicBool,
    calls: AtomicU64,
    time_ns: AtomicU64,
    max_time_ns: AtomicU64,
    lock_wait_ns: AtomicU64,
    pages: AtomicU64,
}

impl Entry {
    fn add(&self, sample: Sample) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let time_ns = nanos(sample.time);
        self.calls.fetch_add(sample.calls, Relaxed);
        self.time_ns.fetch_add(time_ns, Relaxed);
        if time_ns > self.max_time_ns.load(Relaxed) {
            self.max_time_ns.fetch_max(time_ns, Relaxed);
        }
        if !sample.lock_wait.is_zero() {
            (self.lock_wait_ns).fetch_add(nanos(sample.lock_wait), Relaxed);
        }
        if sample.pages > 0 {
            self.pages.fetch_add(sample.pages, Relaxed);
        }
    }

    fn rank(&self) -> u64 {
        let rank = self.initial_rank.saturating_add(self.time_ns.load(Relaxed));
        rank.saturating_add(self.lock_wait_ns.load(Relaxed))
    }

    fn total(&self) -> StatementTotal {
        StatementTotal {
            database: self.database.to_string(),
            sql: self.sql.to_string(),
            calls: self.calls.load(Relaxed),
            time_us: self.time_ns.load(Relaxed) / 1_000,
            max_time_us: self.max_time_ns.load(Relaxed) / 1_000,
            lock_wait_us: self.lock_wait_ns.load(Relaxed) / 1_000,
            pages_written: self.pages.load(Relaxed),
        }
    }
}

type Deferred = (Arc<str>, Meter, Sample);

struct Table {
    /// By the hash of the database and the text.
    entries: BTreeMap<u64, Arc<Entry>>,
    evicted_rank: u64,
    deferred: Receiver<Deferred>,
}

impl Table {
    fn add(&mut self, database: &Arc<str>, meter: &Meter, sample: Sample) -> Arc<Entry> {
        let key = xxh3_64_with_seed(database.as_bytes(), meter.hash);
        if self.entries.len() >= ENTRIES_MAX && !self.entries.contains_key(&key) {
            self.evict();
        }
        let entry = self.entries.entry(key).or_insert_with(|| {
            Arc::new(Entry {
                database: Arc::clone(database),
                sql: Arc::clone(&meter.sql),
                initial_rank: self.evicted_rank,
                ..Entry::default()
            })
        });
        entry.add(sample);
        Arc::clone(entry)
    }

    fn add_deferred(&mut self) {
        for _ in 0..DEFERRED_MAX {
            let Ok((database, meter, sample)) = self.deferred.try_recv() else {
                return;
            };
            self.add(&database, &meter, sample);
        }
    }

    fn evict(&mut self) {
        let mut ranks = Vec::from_iter(self.entries.iter().map(|(key, it)| (it.rank(), *key)));
        ranks.select_nth_unstable(EVICTED);
        for (rank, key) in &ranks[..EVICTED] {
            self.evicted_rank = self.evicted_rank.max(*rank);
            if let Some(entry) = self.entries.remove(key) {
                entry.is_evicted.store(true, Relaxed);
            }
        }
    }
}

/// The totals of a node's statements since its start.
pub struct Totals {
    table: Mutex<Table>,
    defer: SyncSender<Deferred>,
}

impl Default for Totals {
    fn default() -> Self {
        let (defer, deferred) = sync_channel(DEFERRED_MAX);
        let table = Mutex::new(Table {
            entries: BTreeMap::new(),
            evicted_rank: 0,
            deferred,
        });
        Self { table, defer }
    }
}

impl Totals {
    /// Adds to the totals of a statement, without blocking.
    pub(super) fn add(&self, database: &Arc<str>, meter: &mut Meter, sample: Sample) {
        if let Some(entry) = &meter.entry
            && !entry.is_evicted.load(Relaxed)
        {
            entry.add(sample);
        } else if let Ok(mut table) = self.table.try_lock() {
            table.add_deferred();
            meter.entry = Some(table.add(database, meter, sample));
        } else {
            drop((self.defer).try_send((Arc::clone(database), meter.clone(), sample)));
        }
    }

    /// The most expensive statements. This may block, so an event loop must not call it.
    pub fn report(&self) -> Vec<StatementTotal> {
        let mut table = lock(&self.table);
        table.add_deferred();
        let entries = Vec::from_iter(table.entries.values().cloned());
        drop(table);
        let totals = entries.iter().map(|entry| entry.total());
        StatementTotal::ranked(totals.filter(|total| total.calls > 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(totals: &Totals, meter: &mut Meter, time_us: u64) {
        let sample = Sample {
            calls: 1,
            time: Duration::from_micros(time_us),
            ..Sample::default()
        };
        totals.add(&"app".into(), meter, sample);
    }

    #[test]
    fn a_flood_of_unique_statements_evicts_neither_expensive_nor_frequent_ones() {
        let totals = Totals::default();
        call(&totals, &mut Meter::new("expensive"), 1_000_000);
        let mut frequent = Meter::new("frequent");
        for number in 0..10 * ENTRIES_MAX {
            call(&totals, &mut Meter::new(&format!("unique {number}")), 1_000);
            // It arrives when the table is full of entries that are more expensive.
            if number > ENTRIES_MAX {
                call(&totals, &mut frequent, 5);
            }
        }
        assert!(totals.table.lock().unwrap().entries.len() <= ENTRIES_MAX);
        let report = totals.report();
        assert_eq!([&report[0].sql, &report[1].sql], ["expensive", "frequent"]);
        assert_eq!(report.len(), 100);
    }

    #[test]
    fn a_call_is_counted_without_waiting_for_the_lock() {
        let totals = Totals::default();
        let mut meter = Meter::new("a");
        let held = totals.table.lock().unwrap();
        call(&totals, &mut meter, 7);
        drop(held);
        call(&totals, &mut meter, 2);
        let total = &totals.report()[0];
        assert_eq!((total.calls, total.time_us, total.max_time_us), (2, 9, 7));
    }

    #[test]
    fn a_long_text_keeps_both_ends() {
        let sql = Meter::new(&format!("SELECT {} WHERE b", "a, ".repeat(5_000))).sql;
        assert!(sql.len() < 1_100 && sql.starts_with("SELECT") && sql.ends_with("WHERE b"));
    }
}
