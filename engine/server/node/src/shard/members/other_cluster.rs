//! Reacts to a `--join` that names another running cluster: an unused node moves there, and any
//! other one warns. A recovered node warns while one of its former members runs.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_log::cluster_id::have_common_origin;
use ringlite_log::{Claim, ClaimReason, DataDirectory, Hint, predecessors};
use ringlite_peers::other_cluster::{Stranger, cluster_at, identify};
use ringlite_peers::seeds::{Seed, Seeds};
use ringlite_runtime::executor;

use crate::shard::commands::ShardCommand;
use crate::shard::{Shard, TICK};

/// The pause between two rounds is a tenth of the node's uptime, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);

async fn pause(started: Instant) {
    let pause = (started.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX);
    let percent = 50 + RandomState::new().hash_one(()) % 100;
    executor::sleep(pause * percent as u32 / 100).await;
}

fn returned_member(node: u64, address: &str) -> String {
    format!(
        "`ringlite recover` was run on node {node}, but its former member at {address} runs again, \
         and the two do not replicate to each other: save any rows that only that member has, and \
         move its directory aside before it rejoins"
    )
}

impl Shard {
    /// Watches the addresses of `--join` or `--discover`. `first_round` gets a message once a round
    /// has ended without a move. `former` are the members that `ringlite recover` has removed.
    pub(crate) async fn watch_seeds(
        self: Rc<Self>,
        seeds: Seeds,
        former: BTreeMap<u64, String>,
        first_round: flume::Sender<()>,
    ) {
        let started = Instant::now();
        while !self.halted.is_raised() {
            let (found, option) = (self.find_stranger(&seeds).await, seeds.option());
            if let Some((seed, _)) = &found
                && self.is_unused().await
            {
                self.try_to_move(seed, option).await;
            } else {
                let warning = found.and_then(|(seed, stranger)| {
                    self.warning(option, &seed.address, stranger, &former)
                });
                self.shards.set_warnings("join", Vec::from_iter(warning));
                // Only the start of the node may be waiting.
                let _ = first_round.try_send(());
            }
            pause(started).await;
        }
    }

    /// Watches the members that `ringlite recover` has removed. They cannot report this node if
    /// they were recovered too, or if it has moved.
    pub(crate) async fn watch_former_members(self: Rc<Self>, directory: DataDirectory) {
        let former: BTreeMap<u64, String> = directory.load_hint(Hint::FormerMembers);
        let predecessors = predecessors::load(directory.root());
        let (node, started) = (self.peers.identity().node, Instant::now());
        while !former.is_empty() && !self.halted.is_raised() {
            let mut warnings = Vec::new();
            for (incarnation, address) in &former {
                let found = match cluster_at(&self.peers, address, *incarnation).await {
                    None => continue,
                    Some(cluster) if have_common_origin(cluster, self.peers.cluster()) => continue,
                    Some(cluster) if predecessors.contains(&(cluster as u64)) => {
                        returned_member(node, address)
                    }
                    Some(_) => format!(
                        "`ringlite recover` was run on node {node} and on its former member at \
                         {address}, which made two clusters: save the data of one, and start it \
                         with an empty data directory and --join"
                    ),
                };
                warnings.push(format!(
                    "{found}. To keep both, stop node {node}, and delete the file former-members \
                     in its data directory"
                ));
            }
            self.shards.set_warnings("former members", warnings);
            pause(started).await;
        }
    }

    /// The first one, so that nodes with the same list choose the same.
    async fn find_stranger(&self, seeds: &Seeds) -> Option<(Seed, Stranger)> {
        // A name may list the nodes of several clusters, as during a migration.
        if matches!(seeds, Seeds::Discovered { .. }) && !self.is_alone() {
            return None;
        }
        let links = self.peers.links();
        for seed in seeds.look_up().await {
            // A link reports who responds at a member's address.
            if links.iter().all(|link| link.peer().address != seed.address)
                && let Some(stranger) = identify(&self.peers, &seed, || self.is_alone()).await
            {
                return Some((seed, stranger));
            }
        }
        None
    }

    fn is_alone(&self) -> bool {
        // A new member may still be replaying the log of a single node.
        self.with_replica(|it| it.members().len() == 1 && it.own_member().is_some())
    }

    /// Whether this node is alone, was never recovered, and has never had a database or a user.
    async fn is_unused(&self) -> bool {
        let identity = self.peers.identity();
        while identity.has_bootstrapped_alone() && self.is_alone() && !self.halted.is_raised() {
            let uses = self.shards.query(ShardCommand::HasBeenUsed).await;
            if uses.contains(&Some(true)) {
                return false;
            }
            if uses.len() == identity.shards as usize && !uses.contains(&None) {
                return self.is_alone();
            }
            // A shard is still starting.
            executor::sleep(TICK).await;
        }
        false
    }

    async fn try_to_move(&self, seed: &Seed, option: &str) {
        let address = &seed.address;
        if !self.moves.ask(&self.peers, seed).await {
            return;
        }
        // A client may have come meanwhile.
        if !self.is_unused().await {
            return self.moves.stay();
        }
        let claim = Claim {
            reason: ClaimReason::Join,
            member: address.clone(),
            is_of_this_directory: false,
            incarnation: self.peers.identity().incarnation,
        };
        let reason = format!(
            "{option} names {address}, which is in another cluster. This node has no data, so it \
             leaves its own cluster, and joins that one when it starts again"
        );
        self.halted.give_way(claim, reason);
    }

    fn warning(
        &self,
        option: &str,
        address: &str,
        stranger: Stranger,
        former: &BTreeMap<u64, String>,
    ) -> Option<String> {
        let node = self.peers.identity().node;
        let found = match stranger {
            Stranger::OtherCluster { incarnation } if former.contains_key(&incarnation) => {
                // `watch_former_members` reports one that is at its former address.
                return (former[&incarnation] != address).then(|| returned_member(node, address));
            }
            Stranger::OtherCluster { .. } => "is in another cluster",
            Stranger::Copy => "runs on a copy of this node's data directory",
        };
        Some(format!(
            "{option} of node {node} names {address}, which {found}, and the two do not replicate \
             to each other: to join it, save this node's data, and start it with an empty data \
             directory. Otherwise correct {option}"
        ))
    }
}
