//! Wakes the tasks and threads that wait for a database to change.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use event_listener::{Event, EventListener, Listener as _};
use ringlite_raft::LogIndex;
use ringlite_replica::request::{Request, SessionId, SessionOptions};
use ringlite_replica::{DatabaseEffect, DatabaseId, Replica};

use super::Shard;
use crate::executor::Signal;

/// How often a follower requests the commit index for one append. The next tick brings it anyway.
const REQUESTS_MAX: usize = 4;
/// The index of a copy that was dropped or replaced, or whose node has stopped.
const ENDED: u64 = u64::MAX;
/// A node that has not been replicating for this long is cut off. A failover takes less.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);

/// An index that only rises, and those who wait for that.
#[derive(Default)]
pub struct Watch {
    index: AtomicU64,
    /// Counts the times that the node was cut off, which also ends each wait.
    alarms: AtomicU64,
    risen: Event,
}

impl Watch {
    /// For a database, an index at or after its last change. `None` once this copy has ended.
    pub fn index(&self) -> Option<u64> {
        Some(self.index.load(Ordering::Acquire)).filter(|index| *index != ENDED)
    }

    /// The event that the index rises above its current value.
    pub fn next_rise(self: &Arc<Self>) -> Rise {
        self.rise_above(self.index.load(Ordering::Acquire))
    }

    /// The event that the index is above `index`.
    pub fn rise_above(self: &Arc<Self>, index: u64) -> Rise {
        Rise {
            watch: Arc::clone(self),
            alarms: self.alarms.load(Ordering::SeqCst),
            index,
        }
    }

    pub(super) fn raise(&self, index: u64) {
        self.index.fetch_max(index, Ordering::AcqRel);
        self.risen.notify(usize::MAX);
    }

    fn alarm(&self) {
        self.alarms.fetch_add(1, Ordering::SeqCst);
        self.risen.notify(usize::MAX);
    }

    pub(super) fn end(&self) {
        self.raise(ENDED);
    }
}

/// The event that a [`Watch`] has passed an index or has ended, or that its node is cut off.
pub struct Rise {
    watch: Arc<Watch>,
    alarms: u64,
    index: u64,
}

impl Rise {
    /// `None` if it has occurred.
    fn listen(&self) -> Option<EventListener> {
        let listener = self.watch.risen.listen();
        let is_calm = self.watch.alarms.load(Ordering::SeqCst) == self.alarms;
        self.watch
            .index()
            .filter(|now| is_calm && *now <= self.index)
            .map(|_| listener)
    }

    pub async fn wait(&self) {
        while let Some(listener) = self.listen() {
            listener.await;
        }
    }

    /// Blocks the thread. Returns false if the deadline has passed first.
    pub fn wait_until(&self, deadline: Instant) -> bool {
        while let Some(listener) = self.listen() {
            if listener.wait_deadline(deadline).is_none() {
                return false;
            }
        }
        true
    }
}

/// What a shard shares with all who watch its databases.
#[derive(Default)]
pub struct Watchers {
    /// The applied index.
    pub applied: Arc<Watch>,
    count: Arc<()>,
    is_cut_off: AtomicBool,
}

/// While one exists, a follower learns of commits at once.
pub struct Watcher(#[expect(dead_code, reason = "only its count matters")] Arc<()>);

impl Watchers {
    pub fn join(&self) -> Watcher {
        Watcher(Arc::clone(&self.count))
    }

    /// Whether this node has long received no changes from its cluster. A [`Rise`] that was created
    /// before a negative result occurs when this changes.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::SeqCst)
    }

    pub(super) fn exist(&self) -> bool {
        Arc::strong_count(&self.count) > 1
    }
}

/// The watches of a shard's databases.
#[derive(Default)]
pub(super) struct Watches {
    all: RefCell<HashMap<DatabaseId, Arc<Watch>>>,
    /// The databases that have changed in this iteration.
    changed: RefCell<Vec<DatabaseId>>,
    /// The end of a follower's log on disk, while that is not applied.
    unapplied: Cell<Option<LogIndex>>,
    appended: Signal,
    /// Since when this node has not been replicating.
    stalled_since: Cell<Option<Instant>>,
}

impl Watches {
    /// A database's last change is unknown at first, so its watch starts at the applied index.
    pub(super) fn of(&self, database: DatabaseId, applied: LogIndex) -> Arc<Watch> {
        let mut all = self.all.borrow_mut();
        Arc::clone(all.entry(database).or_insert_with(|| {
            let watch = Watch::default();
            watch.raise(applied.0);
            Arc::new(watch)
        }))
    }

    pub(super) fn note(&self, effect: &DatabaseEffect) {
        let database = match effect {
            DatabaseEffect::ShowCommitted { database, .. } => *database,
            DatabaseEffect::Apply { change, .. } => change.database,
            _ => return,
        };
        let mut changed = self.changed.borrow_mut();
        if changed.last() != Some(&database) {
            changed.push(database);
        }
    }

    /// Readers see everything up to `applied` now.
    pub(super) fn publish(&self, applied: LogIndex) {
        for database in self.changed.borrow_mut().drain(..) {
            self.of(database, applied).raise(applied.0);
        }
    }

    pub(super) fn note_log(&self, unapplied: Option<LogIndex>) {
        if self.unapplied.replace(unapplied) != unapplied && unapplied.is_some() {
            self.appended.raise();
        }
    }

    /// Ends the watch of one database, or all.
    pub(super) fn end(&self, database: Option<DatabaseId>) {
        let is_meant = |id: &DatabaseId| database.is_none_or(|meant| meant == *id);
        self.changed.borrow_mut().retain(|id| !is_meant(id));
        let mut all = self.all.borrow_mut();
        all.extract_if(|id, _| is_meant(id))
            .for_each(|(_, watch)| watch.end());
    }
}

impl Shard {
    /// Wakes all watchers when this node becomes cut off. Called with each tick.
    pub(super) fn check_replication(&self) {
        let (watches, watchers) = (&self.watches, &self.handle().watchers);
        let since = (!self.readers.is_replicating())
            .then(|| watches.stalled_since.get().unwrap_or_else(Instant::now));
        watches.stalled_since.set(since);
        let is_cut_off = since.is_some_and(|since| since.elapsed() >= CUT_OFF_AFTER);
        if !watchers.is_cut_off.swap(is_cut_off, Ordering::SeqCst) && is_cut_off {
            watchers.applied.alarm();
            watches.all.borrow().values().for_each(|it| it.alarm());
        }
    }

    /// While anybody watches, a follower requests the commit index after each append. It would
    /// otherwise learn it only with the next append or tick.
    pub(super) async fn follow_commits(self: Rc<Self>) {
        loop {
            self.watches.appended.wait().await;
            for _ in 0..REQUESTS_MAX {
                let index = self.with_replica(Replica::last_unapplied);
                let request = Request::CatchUp { index };
                let ask = || self.ask(SessionId(0), SessionOptions::default(), request);
                if index.is_none() || ask().reply().await.is_err() {
                    break;
                }
            }
        }
    }
}
