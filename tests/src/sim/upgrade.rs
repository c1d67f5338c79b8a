//! Upgrades under the storm. From a level that is served, any start may be the first one of the
//! next version. From an older level, all nodes are stopped for it.

use ringlite_entries::Member;
use ringlite_raft::{FormatLevel, NodeId};
use ringlite_replica::Input;

use super::cluster::Cluster;
use super::invariants::format_level;
use super::tally::Kind;

/// How many of a thousand starts bring the newer version.
const UPGRADES_PER_MILLE: u64 = 400;
/// The same where that stops the whole cluster.
const STOPS_PER_MILLE: u64 = 100;
/// The level of the newer version. It adds no format.
pub(super) const NEXT_LEVEL: FormatLevel = FormatLevel(FormatLevel::NEWEST.0 + 1);

impl Cluster {
    /// A node is about to start, perhaps with the newer version.
    pub(super) fn perhaps_upgrade(&mut self, at: usize) {
        let per_mille = if self.is_too_old(at) {
            STOPS_PER_MILLE
        } else {
            UPGRADES_PER_MILLE
        };
        if self.is_stormy && self.random.per_mille(per_mille) {
            self.upgrade(at);
        }
    }

    fn is_too_old(&self, at: usize) -> bool {
        self.nodes[at].format_level_max < FormatLevel::OLDEST_SERVED
    }

    /// Upgrades a node that does not run. If it is too old, the others stop and are upgraded too.
    fn upgrade(&mut self, at: usize) {
        if !self.is_too_old(at) {
            let before = std::mem::replace(&mut self.nodes[at].format_level_max, NEXT_LEVEL);
            return self
                .tally
                .add(Kind::Upgraded, u64::from(before < NEXT_LEVEL));
        }
        self.tally.count(Kind::ClusterUpgraded);
        self.newcomers.upgrade();
        let runs = |other: &usize| self.nodes[*other].process.is_some();
        let running = Vec::from_iter((0..self.nodes.len()).filter(runs));
        running.iter().for_each(|other| self.crash(*other, false));
        for node in &mut self.nodes {
            node.format_level_max = NEXT_LEVEL;
        }
        running.into_iter().for_each(|other| self.start(other));
    }

    /// The version of a node that is about to join: the cluster's, or else either of the two.
    pub(super) fn version_of_newcomer(&mut self) -> FormatLevel {
        let either = self.random.one_of(&[FormatLevel::NEWEST, NEXT_LEVEL]);
        if self.is_too_old(0) {
            self.nodes[0].format_level_max
        } else {
            either
        }
    }

    /// Something of `from` reaches a node: if the connection is a new one, it has begun with a
    /// hello.
    pub(super) fn greet(&mut self, from: usize, to: usize) {
        let (peer, format_level_max) = (self.nodes[from].id, self.nodes[from].format_level_max);
        if let Some(process) = &mut self.nodes[to].process
            && self.connected.insert((from, to))
        {
            process.inbox.push_back(Input::PeerConnected {
                peer,
                format_level_max,
            });
            let fast = (1..=self.settings.fast_ids).map(NodeId);
            process.inbox.push_back(Input::FastLinks(fast.collect()));
        }
    }

    /// Checks the newest configuration that a node holds.
    pub(super) fn check_format_level(&self, at: usize) {
        let node = &self.nodes[at];
        let Some(configuration) = node.told.configuration() else {
            return;
        };
        let members = configuration.members().iter();
        let understood =
            members.filter_map(|member| Some((member.id, self.understood_by(member)?)));
        let own = (node.id, node.format_level_max);
        format_level::check(configuration.format_level(), understood.chain([own]));
    }

    /// What the version of a member understands; `None` for a place that no node has taken. By its
    /// directory, as a newcomer may not know its id yet.
    fn understood_by(&self, member: &ringlite_raft::Member) -> Option<FormatLevel> {
        let member = Member::of(member).expect("a context of ours");
        if member.incarnation == 0 {
            return None;
        }
        let mut nodes = self.nodes.iter();
        let node = nodes.find(|node| node.identity.incarnation == member.incarnation);
        Some(node.map_or_else(
            || self.newcomers.format_level_max(member.incarnation),
            |node| node.format_level_max,
        ))
    }

    /// The rest is upgraded, one node after the other: then the level has to rise, if all members
    /// are there.
    pub(super) fn finish_upgrade(&mut self) {
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            if node.process.is_some() && node.format_level_max < NEXT_LEVEL {
                self.crash(at, false);
                self.upgrade(at);
                self.start(at);
                let leads = |cluster: &mut Cluster| cluster.leader().is_some();
                self.settle("a leader after an upgrade", leads);
            }
        }
        self.settle("the format level", |cluster| cluster.has_risen());
    }

    /// Whether the level is as high as it can be: a member that is gone holds it.
    fn has_risen(&self) -> bool {
        let leader = self.leader().map(|leader| &self.nodes[leader].told);
        let Some(known) = leader.and_then(|told| told.configuration()) else {
            return false;
        };
        let is_gone = |member: &ringlite_raft::Member| {
            let at = self.position(member.id);
            at.is_none_or(|at| self.nodes[at].process.is_none())
        };
        known.format_level() == NEXT_LEVEL || known.members().iter().any(is_gone)
    }
}
