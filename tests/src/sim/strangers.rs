//! Nodes whose disk was replaced, and whose service starts them as ever: each begins an empty
//! cluster of its own at the address of a member, until the others have called there.
//!
//! Nobody writes into such a cluster here: the time until the call is what this is about. What the
//! node does then is what every newcomer does.

use ringlite_replica::{Caller, OwnCluster, is_duplicate};

use super::cluster::Cluster;
use super::tally::Kind;

const CLUSTER: u128 = 1;
const CLUSTER_OF_STRANGER: u128 = 2;
/// When it has begun, on its own clock, in seconds.
const BEGUN: u64 = 1_000_000;

/// Who leads an empty cluster at the address of a member.
pub(super) struct Stranger {
    /// The place of the node that it was in the list of all.
    pub(super) was: usize,
    pub(super) address: String,
}

impl Cluster {
    /// Whoever is called by a member gives way, and asks for a place.
    pub(super) fn call_strangers(&mut self) {
        let strangers = std::mem::take(&mut self.strangers);
        for stranger in strangers {
            if self.is_called(&stranger) {
                self.tally.count(Kind::GaveWay);
                self.send_newcomer(stranger.address);
            } else if self.is_missed(&stranger) {
                self.strangers.push(stranger);
            }
        }
    }

    /// Whether the cluster has the member still whose place a stranger has taken. Nobody calls
    /// where a member was that has been removed since.
    fn is_missed(&self, stranger: &Stranger) -> bool {
        let leader = self.leader();
        let process = leader.and_then(|at| self.nodes[at].process.as_ref());
        process.is_none_or(|process| {
            let members = process.replica().members();
            let mut places = members.iter().filter(|at| at.address == stranger.address);
            places.any(|place| place.incarnation != 0)
        })
    }

    /// Whether a member can reach the address, and knows it as that of another one.
    fn is_called(&self, stranger: &Stranger) -> bool {
        let own = OwnCluster {
            cluster: CLUSTER_OF_STRANGER,
            begun: BEGUN,
            members: 1,
        };
        let links = (0..self.nodes.len()).map(|from| (from, stranger.was));
        let mut open = links.filter(|link| !self.network.is_cut(*link, self.now));
        open.any(|(from, _)| {
            let Some(process) = &self.nodes[from].process else {
                return false;
            };
            let members = process.replica().members();
            let place = members.iter().find(|at| at.address == stranger.address);
            let caller = Caller {
                cluster: CLUSTER,
                means_member: place.is_some_and(|place| place.incarnation != 0),
            };
            is_duplicate(&own, &caller, BEGUN)
        })
    }
}
