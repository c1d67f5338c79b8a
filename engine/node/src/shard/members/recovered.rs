//! Reacts to members on which `ringlite recover` was run.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_replica::{ClusterNews, Input, Replica};

use crate::executor;
use crate::shard::{Shard, TICK};
use crate::storage::{DataDirectory, Hint};

/// How long a sole voter waits at its start for the responses of its members.
const GREETING_TIMEOUT: Duration = Duration::from_millis(250);

impl Shard {
    /// Keeps the replica informed about recovered members. A sole voter first waits briefly for its
    /// members, since it would otherwise accept writes before it learns of a recovery.
    pub(crate) async fn watch_recovered_members(self: &Rc<Self>, directory: DataDirectory) {
        let deadline = Instant::now() + GREETING_TIMEOUT;
        while self.with_replica(Replica::is_sole_voter)
            && !self.peers.links().iter().all(|link| link.has_dialled())
            && Instant::now() < deadline
        {
            executor::sleep(TICK / 10).await;
        }
        let mut saved: BTreeSet<u64> = directory.load_hint(Hint::RecoveredMembers);
        self.publish_recovered_members();
        let shard = Rc::clone(self);
        executor::spawn(async move {
            loop {
                shard.peers.recovered().changed().await;
                shard.publish_recovered_members();
                let incarnations = shard.peers.recovered().incarnations();
                if shard.place().is_first() && saved != incarnations {
                    saved.clone_from(&incarnations);
                    directory
                        .save_hint(Hint::RecoveredMembers, incarnations)
                        .await;
                }
            }
        })
        .detach();
    }

    fn publish_recovered_members(&self) {
        let news = ClusterNews::Recovered(self.peers.recovered().incarnations());
        self.answer(Input::Cluster(news));
        if !self.place().is_first() {
            return;
        }
        let rejection = self.with_replica(Replica::check_not_superseded).err();
        self.shards.set_superseded(rejection.is_some());
        let warning = |member: &ringlite_raft::NodeId| {
            format!(
                "`ringlite recover` has made node {} a separate cluster: make sure that clients \
                 use only one of the two, and remove that node from this one",
                member.0
            )
        };
        let warnings = match rejection {
            Some(rejection) => vec![rejection.to_string()],
            None => Vec::from_iter(
                self.with_replica(Replica::recovered_members)
                    .iter()
                    .map(warning),
            ),
        };
        self.shards.set_warnings("recovered members", warnings);
    }
}
