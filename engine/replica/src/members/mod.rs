//! Cluster membership, roles and leadership.

mod capture;
mod changes;
pub mod discovery;
mod duplicate_cluster;
mod full_disks;
mod leadership_transfer;
mod level;
mod roles;
mod secondary_shards;
mod settings;
mod superseded;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringlite_raft::{FormatLevel, NodeId};

use crate::{ClusterNews, Replica, SessionId};
use changes::Goal;
pub use duplicate_cluster::{Caller, OwnCluster, gives_way, is_young};
use full_disks::Disks;
use leadership_transfer::{Handover, HeldBack};
pub use level::FormatLevels;
use secondary_shards::Following;
pub use secondary_shards::{GuidanceStamp, follows};
use settings::Settings;

/// What a replica does about the members of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Members {
    /// What clients want changed.
    goals: Vec<Goal>,
    following: Following,
    /// On the first shard: the nodes that vote in any other shard, as far as this node knows.
    voters_of_other_shards: BTreeSet<NodeId>,
    settings: Settings,
    handover: Option<Handover>,
    /// Requests that wait for the end of the handover.
    held_back: VecDeque<HeldBack>,
    disks: Disks,
    /// The data directories on which `ringlite recover` was run.
    recovered_incarnations: BTreeSet<u64>,
    /// Whether each node was built with change capture, if that is known.
    has_capture: BTreeMap<NodeId, bool>,
    /// The highest format level that each node understands which is connected to this one.
    format_levels_max: BTreeMap<NodeId, FormatLevel>,
}

impl Members {
    /// A node has connected, and understands so much.
    pub(crate) fn connected(&mut self, peer: NodeId, format_level_max: FormatLevel) {
        self.format_levels_max.insert(peer, format_level_max);
    }

    /// Whether requests were held back by a handover that is over.
    pub(crate) fn has_held_back(&self) -> bool {
        self.handover.is_none() && !self.held_back.is_empty()
    }

    /// Whether a request of this session waits for the end of a leadership transfer.
    pub(crate) fn holds_back(&self, session: SessionId) -> bool {
        self.held_back.iter().any(|(id, ..)| id.session == session)
    }
}

impl Replica {
    pub(crate) fn take_news(&mut self, news: ClusterNews) {
        match news {
            ClusterNews::OptionsRecorded => self.options_recorded(),
            ClusterNews::VotersOfOtherShards(ids) => self.members.voters_of_other_shards = ids,
            ClusterNews::Recovered(all) => self.members.recovered_incarnations = all,
            ClusterNews::Capture(reports) => self.members.has_capture.extend(reports),
            ClusterNews::Settings(settings) => self.adopt_settings(settings),
        }
    }

    /// The connection from a node broke.
    pub(crate) fn peer_lost(&mut self, peer: NodeId) {
        self.members.format_levels_max.remove(&peer);
        self.drop_appends_from(peer);
        self.raft.step(ringlite_raft::Input::PeerLost { peer });
    }
}
