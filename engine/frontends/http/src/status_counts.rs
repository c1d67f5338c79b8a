//! Counts the responses of all executors by status code.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use hyper::StatusCode;
use ringlite_os::lock;

/// The counters of a node. Each executor has its own, so that shards do not contend for a lock.
#[derive(Default)]
pub(super) struct StatusCounts(Mutex<Vec<Arc<StatusCounter>>>);

#[derive(Default)]
pub(super) struct StatusCounter(Mutex<BTreeMap<u16, u64>>);

impl StatusCounts {
    pub(super) fn new_counter(&self) -> Arc<StatusCounter> {
        let counter = Arc::default();
        lock(&self.0).push(Arc::clone(&counter));
        counter
    }

    pub(super) fn totals(&self) -> BTreeMap<u16, u64> {
        let mut totals = BTreeMap::new();
        for counter in lock(&self.0).iter() {
            for (status, count) in lock(&counter.0).iter() {
                *totals.entry(*status).or_default() += count;
            }
        }
        totals
    }
}

impl StatusCounter {
    pub(super) fn count(&self, status: StatusCode) {
        *lock(&self.0).entry(status.as_u16()).or_default() += 1;
    }
}
