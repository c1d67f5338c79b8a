//! What a shard publishes about its leader, for all other threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringlite_replica::{Error, NodeAddress};

/// The leader of a shard, as far as this node knows.
#[derive(Default)]
pub struct Leadership {
    leader: Mutex<Option<NodeAddress>>,
    is_serving: AtomicBool,
    is_stopped: AtomicBool,
    /// Dropped at the next change of the two flags.
    watchers: Mutex<Vec<flume::Sender<()>>>,
}

impl Leadership {
    /// The leader, if one is known.
    pub fn leader(&self) -> Option<NodeAddress> {
        let leader = self.leader.lock();
        leader.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_leader(&self, leader: Option<NodeAddress>) {
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) = leader;
    }

    /// Whether the shard leads and serves.
    pub fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Acquire)
    }

    pub(crate) fn set_serving(&self, is_serving: bool) {
        if self.is_serving.swap(is_serving, Ordering::AcqRel) != is_serving {
            self.watchers().clear();
        }
    }

    /// Whether the shard has stopped.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    pub(crate) fn set_stopped(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.watchers().clear();
    }

    /// A channel that is disconnected when the shard next gains or loses leadership, or stops.
    pub fn next_change(&self) -> flume::Receiver<()> {
        let (watcher, changed) = flume::bounded(0);
        let mut watchers = self.watchers();
        watchers.retain(|watcher| !watcher.is_disconnected());
        watchers.push(watcher);
        changed
    }

    fn watchers(&self) -> MutexGuard<'_, Vec<flume::Sender<()>>> {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The error for a request that belongs on another node.
    pub fn not_leader(&self) -> Error {
        Error::NotLeader {
            leader: self.leader(),
        }
    }
}
