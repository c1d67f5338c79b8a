//! Follows a cluster that was recovered from this managed node's own. The replica decides.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringlite_log::lineage::origin_of;
use ringlite_log::{Claim, ClaimReason, DataDirectory, Hint};
use ringlite_peers::handshake::Hello;
use ringlite_peers::invitation::Invitations;
use ringlite_peers::lineage;
use ringlite_raft::EntryId;
use ringlite_replica::succession::Decision;

use crate::shard::Shard;

/// The most clusters whose descent is remembered.
const CLUSTERS_MAX: usize = 16;

impl Shard {
    /// Examines the other clusters that connect to this node as one of their members. Each does so
    /// at least once a second.
    pub(crate) async fn watch_successors(
        self: Rc<Self>,
        hellos: Rc<Invitations>,
        directory: DataDirectory,
    ) {
        let mut rejected: BTreeSet<u64> = directory.load_hint(Hint::RejectedRecoveries);
        // Where each has left this node's cluster, if it has.
        let mut known: BTreeMap<u128, Option<EntryId>> = BTreeMap::new();
        loop {
            let hello = hellos.next().await;
            if !known.contains_key(&hello.cluster) {
                let Some(fork) = self.fetch_fork(&hello).await else {
                    continue;
                };
                if known.len() == CLUSTERS_MAX {
                    known.pop_first();
                }
                known.insert(hello.cluster, fork);
            }
            let Some(fork) = known[&hello.cluster] else {
                continue;
            };
            let origin = origin_of(hello.cluster);
            let decision = if rejected.contains(&origin) {
                Decision::Reject
            } else {
                self.with_replica(|replica| replica.succession(fork))
            };
            self.act_on_successor(decision, &hello.address);
            if decision == Decision::Reject && rejected.insert(origin) {
                directory
                    .save_hint(Hint::RejectedRecoveries, rejected.clone())
                    .await;
            }
        }
    }

    /// Returns `None` if the sender does not respond.
    async fn fetch_fork(&self, hello: &Hello) -> Option<Option<EntryId>> {
        let (identity, transport) = (self.peers.identity(), self.peers.transport());
        let lineage = lineage::fetch(identity, &hello.address, Some(hello.cluster), transport);
        Some(lineage.await?.fork_from(origin_of(identity.cluster?)))
    }

    fn act_on_successor(&self, decision: Decision, member: &str) {
        let identity = self.peers.identity();
        let consequence = match decision {
            Decision::Wait => return,
            Decision::Reject => {
                let warning = format!(
                    "a recovery has formed a second cluster, which may lack writes that node {} \
                     has, so that node stays in its own: stop the recovered members, and empty \
                     their directories. To continue with their data instead, do that with the \
                     others",
                    identity.node
                );
                return self.shards.set_warnings("recovery", vec![warning]);
            }
            Decision::Follow => "",
            Decision::FollowAndLoseWrites => {
                ". That cluster may lack this member's newest writes, which are only in that data"
            }
        };
        let claim = Claim {
            reason: ClaimReason::Recovery,
            member: member.to_owned(),
            is_of_this_directory: false,
            incarnation: identity.incarnation,
        };
        let reason = format!(
            "the cluster was recovered at {member}, so this member sets its data aside, and joins \
             again{consequence}"
        );
        self.halted.give_way(claim, reason);
    }
}
