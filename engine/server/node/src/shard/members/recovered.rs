//! Reacts to members on which `ringlite recover` was run.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_raft::NodeId;
use ringlite_replica::{ClusterEvent, Input, Replica};

use crate::shard::handles::Shards;
use crate::shard::replica_handle::ReplicaHandle;
use crate::shard::{Shard, TICK};
use ringlite_log::{DataDirectory, Hint};
use ringlite_peers::Peers;
use ringlite_runtime::executor;

/// How long a sole voter waits at its start for the responses of its members.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(250);

impl Shard {
    /// See [`RecoveredMembers::watch`].
    pub(crate) async fn watch_recovered_members(&self, directory: DataDirectory) {
        let recovered = RecoveredMembers {
            replica: self.replica.clone(),
            peers: Rc::clone(&self.peers),
            shards: self.shards.clone(),
        };
        recovered.watch(directory).await;
    }
}

struct RecoveredMembers {
    replica: ReplicaHandle,
    peers: Rc<Peers>,
    shards: Shards,
}

impl RecoveredMembers {
    /// Keeps the replica informed about recovered members. A sole voter first waits briefly for its
    /// members, since it would otherwise accept writes before it learns of a recovery.
    async fn watch(self, directory: DataDirectory) {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        while self.replica.with(Replica::is_sole_voter)
            && !self.peers.links().iter().all(|link| link.has_dialled())
            && Instant::now() < deadline
        {
            executor::sleep(TICK / 10).await;
        }
        let mut saved: BTreeSet<u64> = directory.load_hint(Hint::RecoveredMembers);
        self.publish();
        executor::spawn(async move {
            loop {
                self.peers.recovered().changed().await;
                self.publish();
                let incarnations = self.peers.recovered().incarnations();
                if self.peers.place().is_first() && saved != incarnations {
                    saved.clone_from(&incarnations);
                    directory
                        .save_hint(Hint::RecoveredMembers, incarnations)
                        .await;
                }
            }
        })
        .detach();
    }

    fn publish(&self) {
        let event = ClusterEvent::Recovered(self.peers.recovered().incarnations());
        self.replica.step(Input::Cluster(event));
        if !self.peers.place().is_first() {
            return;
        }
        let rejection = self.replica.with(Replica::check_not_superseded).err();
        self.shards.set_superseded(rejection.is_some());
        let warning = |NodeId(id): &NodeId| {
            if self.peers.identity().is_managed {
                format!(
                    "a recovery has made node {id} a separate cluster: add this member to that \
                     one, or remove node {id} from this one"
                )
            } else {
                format!(
                    "`ringlite recover` has made node {id} a separate cluster: make sure that \
                     clients use only one of the two, and remove that node from this one"
                )
            }
        };
        let warnings = match rejection {
            Some(rejection) => vec![rejection.to_string()],
            None => Vec::from_iter(
                self.replica
                    .with(Replica::recovered_members)
                    .iter()
                    .map(warning),
            ),
        };
        self.shards.set_warnings("recovered members", warnings);
    }
}
