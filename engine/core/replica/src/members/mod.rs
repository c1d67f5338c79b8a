//! Cluster membership, roles and leadership.

mod capture;
mod changes;
mod duplicate_cluster;
mod full_disks;
mod held_requests;
mod leadership_transfer;
mod level;
mod lost_voter;
mod managed;
mod preferred_leader;
mod reports;
mod roles;
mod secondary_shards;
mod settings;
mod slow_disk;
pub mod succession;
mod superseded;

use std::collections::BTreeSet;

use ringlite_raft::NodeId;

use capture::CaptureSupport;
use changes::Goal;
pub(crate) use changes::{Progress, check_newcomer};
pub use duplicate_cluster::{Caller, OwnCluster, is_duplicate};
use full_disks::Disks;
use held_requests::HeldRequests;
use leadership_transfer::LeadershipTransfer;
pub(crate) use leadership_transfer::{Progress as TransferProgress, Purpose, successor_timed_out};
pub use level::FormatLevels;
pub(crate) use level::PeerLevels;
pub(crate) use lost_voter::VERIFICATION_TICKS;
pub use preferred_leader::Hold;
use preferred_leader::Preference;
pub(crate) use preferred_leader::preferred_standby;
use reports::Reports;
pub use reports::{Impairment, MemberReport};
use secondary_shards::Following;
pub(crate) use secondary_shards::WantedTransfer;
pub use secondary_shards::{GuidanceStamp, follows};
use settings::Settings;
use slow_disk::DiskLag;
use superseded::Recovered;

/// The state of membership and leadership decisions. The fields of each sub-part are private to its
/// file.
#[derive(Debug, Default)]
pub(crate) struct Members {
    /// The pending membership requests.
    goals: Vec<Goal>,
    pub(crate) following: Following,
    /// On the first shard: the nodes that vote in any other shard, as far as this node knows.
    voters_of_other_shards: BTreeSet<NodeId>,
    pub(crate) settings: Settings,
    pub(crate) transfer: LeadershipTransfer,
    pub(crate) held: HeldRequests,
    pub(crate) preference: Preference,
    pub(crate) reports: Reports,
    pub(crate) leader_presence: succession::LeaderPresence,
    pub(crate) disks: Disks,
    pub(crate) disk_lag: DiskLag,
    pub(crate) recovered: Recovered,
    pub(crate) capture: CaptureSupport,
    pub(crate) levels: PeerLevels,
}

impl Members {
    pub(crate) fn set_voters_of_other_shards(&mut self, voters: BTreeSet<NodeId>) {
        self.voters_of_other_shards = voters;
    }
}
