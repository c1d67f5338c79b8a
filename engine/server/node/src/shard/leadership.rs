//! What a shard publishes about its leader, for all other threads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use event_listener::{Event, EventListener};
use ringlite_os::lock;
use ringlite_raft::{NodeId, Term};
use ringlite_types::{Error, NodeAddress};

/// After a leadership transfer the former leader responds within this time, which spares a retry.
const FORMER_LEADER_GRACE_MAX: Duration = Duration::from_millis(100);
/// How long a former leader gets for the requests whose outcome its successor could not report.
/// After a leadership transfer, it always responds.
pub const FORMER_LEADER_TIME_MAX: Duration = Duration::from_secs(3);

/// The leader of a shard, as far as this node knows.
#[derive(Default)]
pub struct Leadership {
    leader: Mutex<Option<NodeAddress>>,
    /// The leader's id, or 0.
    leader_id: AtomicU64,
    term: AtomicU64,
    is_serving: AtomicBool,
    is_stopped: AtomicBool,
    changed: Event,
    changed_at: Mutex<Option<Instant>>,
    election_timeout: OnceLock<Duration>,
}

impl Leadership {
    pub(crate) fn set_election_timeout(&self, timeout: Duration) {
        self.election_timeout.get_or_init(|| timeout);
    }

    /// How long a request waits for a former leader before it is retried. A frozen one never
    /// responds, so this is short compared with the election timeout.
    pub fn former_leader_grace(&self) -> Duration {
        let short = self.election_timeout.get().map(|it| *it * 2 / 5);
        FORMER_LEADER_GRACE_MAX.min(short.unwrap_or(Duration::MAX))
    }

    /// The leader, if one is known.
    pub fn leader(&self) -> Option<NodeAddress> {
        lock(&self.leader).clone()
    }

    /// The leader's id, if one is known.
    pub fn leader_id(&self) -> Option<NodeId> {
        let id = self.leader_id.load(Ordering::Acquire);
        (id != 0).then_some(NodeId(id))
    }

    /// Publishes the leader.
    pub fn set_leader(&self, leader: Option<NodeAddress>) {
        let id = leader.as_ref().map_or(0, |leader| leader.id.0);
        *lock(&self.leader) = leader;
        self.leader_id.store(id, Ordering::Release);
        self.notify();
    }

    /// The term in which this node knows a leader, or 0. The node has sent no message of a later
    /// term, so a request that carries this term confirms that leader as a heartbeat would.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::SeqCst)
    }

    /// Whether this node knows an elected leader, which may not serve.
    pub fn has_elected_leader(&self) -> bool {
        self.term() != 0
    }

    /// Must precede all messages of the iteration.
    pub(crate) fn set_term(&self, term: Option<Term>) {
        let term = term.map_or(0, |term| term.0);
        if self.term.load(Ordering::Relaxed) != term {
            self.term.store(term, Ordering::SeqCst);
        }
    }

    /// Whether the shard leads and serves.
    pub fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Acquire)
    }

    pub(crate) fn set_serving(&self, is_serving: bool) {
        if self.is_serving.swap(is_serving, Ordering::AcqRel) != is_serving {
            self.notify();
        }
    }

    /// Whether the shard has stopped.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    pub(crate) fn set_stopped(&self) {
        self.set_term(None);
        self.is_stopped.store(true, Ordering::Release);
        self.notify();
    }

    fn notify(&self) {
        *lock(&self.changed_at) = Some(Instant::now());
        self.changed.notify(usize::MAX);
    }

    /// Completes when the leader next changes, or the shard begins or ceases to serve, or stops.
    pub fn next_change(&self) -> EventListener {
        self.changed.listen()
    }

    /// The time since the last such change.
    pub fn stable_for(&self) -> Duration {
        lock(&self.changed_at).map_or(Duration::MAX, |at| at.elapsed())
    }

    /// The error for a request that belongs on another node.
    pub fn not_leader(&self) -> Error {
        Error::NotLeader {
            leader: self.leader(),
        }
    }
}
