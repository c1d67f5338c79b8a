//! Publishes a shard's state to the reader threads and to the node's other shards.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ringlite_raft::{LogIndex, NodeId};
use ringlite_replica::{GuidanceStamp, Replica};
use ringlite_sql::Sql;

use super::clock::Clock;
use super::handles::{ShardHandle, Shards};
use super::readers::Published;
use super::replica_handle::ReplicaHandle;
use ringlite_peers::Peers;

/// Remembers the last published state, so that an iteration publishes only changes.
pub(super) struct Publisher {
    /// The applied index, whether this node is serving, and the leader.
    published: Cell<Option<(LogIndex, bool, Option<NodeId>)>>,
    /// On the first shard: identifies the guidance that the other shards last received.
    guidance: Cell<Option<GuidanceStamp>>,
    warns_of_fences: Cell<bool>,
    handle: ShardHandle,
    shards: Shards,
    replica: ReplicaHandle,
    peers: Rc<Peers>,
}

impl Publisher {
    pub(super) fn new(replica: &ReplicaHandle, peers: &Rc<Peers>, shards: &Shards) -> Self {
        Self {
            published: Cell::new(None),
            guidance: Cell::new(None),
            warns_of_fences: Cell::new(false),
            handle: shards.at(peers.place()).clone(),
            shards: shards.clone(),
            replica: replica.clone(),
            peers: Rc::clone(peers),
        }
    }

    /// Makes the next call of [`Self::publish`] publish everything, changed or not.
    pub(super) fn invalidate(&self) {
        self.published.set(None);
    }

    /// Publishes the log position, the applied index and the leader.
    pub(super) fn publish(&self, sql: &Sql) {
        let readers = &self.handle.readers;
        let position = self.replica.with(Replica::log_position);
        readers.write_ids().publish(position);
        let now = self.replica.with(|replica| {
            let (applied, serving) = replica.serves_at();
            (applied, serving, replica.serving_leader())
        });
        let (applied, serving, _) = now;
        let before = self.published.replace(Some(now));
        if before.is_none_or(|before| (before.1, before.2) != (now.1, now.2)) {
            self.publish_leader();
        }
        if before != Some(now) {
            readers.publish(Published {
                applied: applied.0,
                serving,
            });
            self.handle.watchers.applied.raise(applied.0);
            sql.set_cluster(self.handle.positions.cluster());
        }
    }

    /// Publishes the time until which no other node can become leader, and the term for forwarded
    /// requests. Both must precede the messages of the iteration.
    pub(super) fn publish_lease(&self, clock: &Clock) {
        let until = match self.replica.with(Replica::leads_alone_for) {
            0 => Duration::ZERO,
            u64::MAX => Duration::MAX,
            ticks => clock.end_of(ticks),
        };
        self.handle.readers.leads_alone_until(until);
        let term = self
            .replica
            .with(|at| at.leader_id().map(|_| at.consensus().term));
        self.handle.readers.leadership().set_term(term);
    }

    /// Warns for as long as the table of write fences is full. Called with each tick.
    pub(super) fn report_fences(&self) {
        let is_full = self.replica.with(Replica::has_too_many_fences);
        if self.warns_of_fences.replace(is_full) == is_full {
            return;
        }
        let prefix = self.peers.place().prefix();
        let warning = is_full.then(|| {
            format!(
                "{prefix}too many writers have retried at this leader, so a write whose connection \
                 breaks may now report an unknown outcome: check the network, and run `ringlite \
                 cluster transfer` to reset the limit"
            )
        });
        let source = format!("{prefix}write fences");
        self.shards.set_warnings(&source, Vec::from_iter(warning));
    }

    fn publish_leader(&self) {
        let leader = self.replica.leader(&self.peers);
        let leadership = self.handle.readers.leadership();
        if leader == leadership.leader() {
            return;
        }
        info!(
            "{}{}",
            self.peers.place().prefix(),
            leader.as_ref().map_or_else(
                || "no leader is known".to_owned(),
                |leader| format!("{leader} leads")
            )
        );
        leadership.set_leader(leader);
    }

    /// On the first shard: publishes the decisions that the other shards follow, if they changed.
    pub(super) fn guide_other_shards(&self) {
        let place = self.peers.place();
        if place.count == 1 || !place.is_first() {
            return;
        }
        let stamp = self.replica.with(Replica::guidance_stamp);
        if stamp.is_some() && self.guidance.replace(stamp) != stamp {
            self.shards.guide(self.replica.with(Replica::guidance));
        }
    }
}
