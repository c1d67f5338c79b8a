//! Wakes the tasks and threads that wait for a database to change.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use event_listener::{Event, EventListener, Listener as _};
use ringlite_raft::LogIndex;
use ringlite_replica::DatabaseEffect;
use ringlite_runtime::executor::Signal;
use ringlite_types::DatabaseId;

/// The index of a copy that was dropped or replaced, or whose node has stopped.
const ENDED: u64 = u64::MAX;
/// A node that has not been replicating for this long is cut off. A failover takes less.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);

/// A monotonic index, whose increases can be awaited.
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
        let has_no_alarm = self.watch.alarms.load(Ordering::SeqCst) == self.alarms;
        self.watch
            .index()
            .filter(|now| has_no_alarm && *now <= self.index)
            .map(|_| listener)
    }

    /// Waits until the event occurs.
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

/// The state that a shard shares with the watchers of its databases.
#[derive(Default)]
pub struct Watchers {
    /// The applied index.
    pub applied: Arc<Watch>,
    count: Arc<()>,
    is_cut_off: AtomicBool,
}

/// While one exists, a follower learns of commits immediately.
pub struct Watcher(#[expect(dead_code, reason = "only its count matters")] Arc<()>);

impl Watchers {
    /// Registers a watcher until the result is dropped.
    pub fn join(&self) -> Watcher {
        Watcher(Arc::clone(&self.count))
    }

    /// Whether this node has received no changes from its cluster for a long time. If this returns
    /// false, a [`Rise`] that was created before the call occurs when that changes.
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
    /// The time since which this node has not been replicating.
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

    pub(super) fn observe(&self, effect: &DatabaseEffect) {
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

    /// Wakes the watchers of the changed databases, now that readers see everything up to
    /// `applied`.
    pub(super) fn publish(&self, applied: LogIndex) {
        for database in self.changed.borrow_mut().drain(..) {
            self.of(database, applied).raise(applied.0);
        }
    }

    pub(super) fn set_unapplied(&self, unapplied: Option<LogIndex>) {
        if self.unapplied.replace(unapplied) != unapplied && unapplied.is_some() {
            self.appended.raise();
        }
    }

    /// Ends the watch of one database, or all.
    pub(super) fn end(&self, database: Option<DatabaseId>) {
        let is_selected = |id: &DatabaseId| database.is_none_or(|selected| selected == *id);
        self.changed.borrow_mut().retain(|id| !is_selected(id));
        let mut all = self.all.borrow_mut();
        all.extract_if(|id, _| is_selected(id))
            .for_each(|(_, watch)| watch.end());
    }

    /// Waits until a follower's log has new entries that are not applied.
    pub(super) async fn appended(&self) {
        self.appended.wait().await;
    }

    /// Wakes all watchers when this node becomes cut off. Called with each tick.
    pub(super) fn check_replication(&self, watchers: &Watchers, is_replicating: bool) {
        let since =
            (!is_replicating).then(|| self.stalled_since.get().unwrap_or_else(Instant::now));
        self.stalled_since.set(since);
        let is_cut_off = since.is_some_and(|since| since.elapsed() >= CUT_OFF_AFTER);
        if !watchers.is_cut_off.swap(is_cut_off, Ordering::SeqCst) && is_cut_off {
            watchers.applied.alarm();
            self.all.borrow().values().for_each(|watch| watch.alarm());
        }
    }
}
