//! Publishes which members are impaired, and warns about what no other part reports.

use std::cell::Cell;

use ringlite_raft::NodeId;
use ringlite_replica::{Impairment, Replica};

use crate::shard::handles::Shards;
use crate::shard::replica_handle::ReplicaHandle;
use ringlite_peers::Peers;

/// The subjects of the last warnings.
#[derive(Default)]
pub(in crate::shard) struct Health {
    lacks_file: Cell<bool>,
    preferred_standby: Cell<Option<NodeId>>,
}

impl Health {
    /// Called with each tick.
    pub(in crate::shard) fn update(&self, replica: &ReplicaHandle, peers: &Peers, shards: &Shards) {
        let (place, node) = (peers.place(), peers.identity().node);
        let impairments = replica.with(Replica::impairments);
        let lacks_file = impairments.get(&NodeId(node)) == Some(&Impairment::MissingFile);
        shards.at(place).set_impairments(impairments);
        if self.lacks_file.replace(lacks_file) != lacks_file {
            let prefix = place.prefix();
            let warning = lacks_file.then(|| {
                format!(
                    "{prefix}node {node} lacks the file of a database, and stops if it is elected: \
                     start it with an empty data directory and --join. Do not put an older copy in \
                     the file's place, which would corrupt the database on all nodes"
                )
            });
            shards.set_warnings(&format!("{prefix}files"), Vec::from_iter(warning));
        }
        let standby = replica.with(Replica::preferred_standby);
        if self.preferred_standby.replace(standby) != standby {
            let warning = standby.map(|NodeId(id)| {
                format!(
                    "node {id} has the highest leader priority, but cannot lead as a standby: run \
                     `ringlite cluster assign ADDR {id} voter`"
                )
            });
            shards.set_warnings("priority", Vec::from_iter(warning));
        }
    }
}
