//! How long the start of a node waits for it.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ringlite_log::Identity;
use ringlite_raft::{MemberRole, NodeId};
use ringlite_replica::Status;

use super::error::{NodeError, stopped};
use super::running::RunningNode;

/// How long a single node waits for a leader, unless it is certain to become the leader itself.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_POLL: Duration = Duration::from_millis(100);
/// How long a node that may move to another cluster waits for the addresses of `--join`.
const SEEDS_TIMEOUT: Duration = Duration::from_secs(1);
const SEEDS_POLL: Duration = Duration::from_millis(10);

/// What a node can reach without the other members.
pub(super) struct Readiness {
    /// The number of shards whose start is awaited.
    shards: usize,
    /// The incarnation of a managed node.
    managed: Option<u64>,
    /// Set if the node may move. It gets a message once the node has found no cluster to move to.
    seeds_checked: Option<flume::Receiver<()>>,
}

impl Readiness {
    /// Also returns the sender for `seeds_checked`.
    pub(super) fn of(identity: &Identity, has_seeds: bool) -> (Self, flume::Sender<()>) {
        let starts_alone = match &identity.pending_recovery {
            Some(pending) => pending.voters() == [NodeId(identity.node)],
            // Its application has no other way to learn that its directory is unusable.
            None if identity.is_managed => identity.cluster.is_some() || !identity.joins,
            None => !identity.joins && identity.members.len() == 1,
        };
        let (checked, seeds_checked) = flume::bounded(1);
        let may_move = has_seeds && identity.has_bootstrapped_alone();
        let readiness = Self {
            shards: usize::from(starts_alone) * identity.shards as usize,
            managed: identity.is_managed.then_some(identity.incarnation),
            seeds_checked: may_move.then_some(seeds_checked),
        };
        (readiness, checked)
    }

    /// Whether the node stops before it has checked the addresses of `--join`.
    fn stops_to_move(&self, node: &RunningNode) -> bool {
        let Some(checked) = &self.seeds_checked else {
            return false;
        };
        let deadline = Instant::now() + SEEDS_TIMEOUT;
        let is_pending = || checked.recv_timeout(SEEDS_POLL).is_err();
        while Instant::now() < deadline && !node.handle.has_stopped() && is_pending() {}
        node.handle.has_stopped()
    }

    /// Waits until the shards have reported their start to `has_started`, and lead if they need no
    /// other node for that. Otherwise returns the reason why not.
    pub(super) fn wait(
        &self,
        node: RunningNode,
        has_started: &flume::Receiver<()>,
        data: PathBuf,
    ) -> Result<RunningNode, NodeError> {
        // A shard that fails to start drops its sender, and its thread returns the reason.
        if (0..self.shards).any(|_| has_started.recv().is_err()) || self.stops_to_move(&node) {
            return Err(node.wait().err().unwrap_or_else(stopped));
        }
        if self.shards == 0 || !node.handle.status().is_some_and(|it| self.leads_alone(&it)) {
            return Ok(node);
        }
        self.wait_until_serving(node, data)
    }

    /// Whether the node is the only member, or the only voter of a managed cluster.
    fn leads_alone(&self, status: &Status) -> bool {
        let members = status.members.iter().map(|it| &it.member);
        let needed = members.filter(|it| self.managed.is_none() || it.role == MemberRole::Voter);
        matches!(needed.collect::<Vec<_>>()[..], [only] if only.id == status.id
            && self.managed.is_none_or(|own| own == only.incarnation))
    }

    /// Whether a shard has a leader, or needs nothing but its own disk and CPU time to become one.
    fn will_have_leader(&self, status: &Status) -> bool {
        status.leader.is_some() || (self.leads_alone(status) && status.debt.is_none())
    }

    fn wait_until_serving(
        &self,
        node: RunningNode,
        data: PathBuf,
    ) -> Result<RunningNode, NodeError> {
        let mut waiting_since = Instant::now();
        let waited = loop {
            if node.handle.wait_for_all_leaders(LEADER_POLL).is_ok() {
                return Ok(node);
            }
            // Such a node cannot become the leader yet, but can serve local reads.
            let mut shards = node.handle.shards.all().unwrap_or_default().iter();
            if shards.any(|shard| shard.is_log_exhausted.load(Ordering::Relaxed)) {
                return Ok(node);
            }
            if waiting_since.elapsed() < LEADER_TIMEOUT && !node.handle.has_stopped() {
                continue;
            }
            let waited = std::mem::replace(&mut waiting_since, Instant::now()).elapsed();
            // A slow machine is no reason to fail: the next start would be as slow.
            let statuses = node.handle.shard_statuses();
            if !statuses.is_ok_and(|statuses| statuses.iter().all(|it| self.will_have_leader(it))) {
                break waited;
            }
            warn!("still starting: the disk is slow or the machine is overloaded");
        };
        // The node has stopped, so return its error.
        if node.handle.has_stopped() {
            return Err(node.wait().err().unwrap_or_else(stopped));
        }
        let statuses = node.handle.shard_statuses().unwrap_or_default();
        Err(if statuses.iter().any(|status| status.debt.is_some()) {
            NodeError::NotRepaired { data }
        } else {
            NodeError::NoLeader { waited }
        })
    }
}
