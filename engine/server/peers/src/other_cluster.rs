//! Finds out whether an address of `--join` or `--discover` belongs to another cluster, and agrees
//! on which of two unused nodes moves to the other.
//!
//! A node that wants to move first asks its target to stay. It asks only while it has given no such
//! promise itself, and gives none while it asks. So its target does not move too, however the nodes
//! name each other. Two that ask at the same moment reject each other, and retry after random
//! pauses.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ringlite_log::cluster_id::have_common_origin;
use ringlite_raft::NodeId;

use super::handshake::{Hello, Purpose, Verdict};
use super::seeds::Seed;
use super::{Peers, link};

/// The value of `home` that turns a probe into a request to stay.
const ASKS_TO_STAY: u32 = 1;
/// The value of `target_incarnation` in the response to a probe, if the node has a leader.
const HAS_LEADER: u64 = u64::MAX;
/// By then the other node has no cluster any more, so that no node can move to it.
const PROMISE_TIME: Duration = Duration::from_secs(10);

/// A running node that is not one of this node's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stranger {
    /// It belongs to another cluster.
    OtherCluster {
        /// The id of its data directory.
        incarnation: u64,
    },
    /// It runs on a copy of this node's data directory.
    Copy,
}

/// Asks the node at an address to identify itself. Returns `None` if it does not respond, has no
/// cluster, or is this node or one of its members.
///
/// A cluster that has grown under an older version has the id of its first node's clones. So if
/// this node `is_alone`, a member with its id and a leader has joined a clone. One without a leader
/// may have been removed.
pub async fn identify(peers: &Peers, seed: &Seed, is_alone: impl Fn() -> bool) -> Option<Stranger> {
    let (identity, response) = (peers.identity(), probe(peers, seed, 0).await?);
    let is_own = response.cluster == peers.cluster();
    // A node that is still starting reports no address.
    let is_elsewhere = ![peers.address.as_str(), ""].contains(&response.address.as_str());
    if response.incarnation == identity.incarnation
        && have_common_origin(response.cluster, peers.cluster())
    {
        return is_elsewhere.then_some(Stranger::Copy);
    }
    let has_joined_clone = response.target_incarnation == HAS_LEADER && is_alone();
    let incarnation = response.incarnation;
    (response.cluster != 0 && (!is_own || has_joined_clone))
        .then_some(Stranger::OtherCluster { incarnation })
}

/// The cluster of the node at an address, if it runs on the data directory `incarnation`.
pub async fn cluster_at(peers: &Peers, address: &str, incarnation: u64) -> Option<u128> {
    let response = probe(peers, &Seed::at(address), 0).await?;
    (response.incarnation == incarnation && response.cluster != 0).then_some(response.cluster)
}

/// Completes the response of a member that knows its leader, if the hello is a probe.
pub fn report_leader(request: &Hello, response: &mut Hello) {
    if (request.purpose, request.target) == (Purpose::Link, NodeId(0)) {
        response.target_incarnation = HAS_LEADER;
    }
}

/// Any node rejects the target 0, but identifies itself in its response.
async fn probe(peers: &Peers, seed: &Seed, home: u32) -> Option<Hello> {
    let request = Hello {
        home,
        ..peers.hello(NodeId(0), Purpose::Link)
    };
    let dialled = link::dial_at(seed, &request, peers.transport()).await;
    Some(dialled.ok()?.1)
}

/// This node's part in the agreement.
#[derive(Default)]
pub struct Moves {
    /// Whether it is asking, or has got its promise.
    is_leaving: Cell<bool>,
    stays_until: Cell<Option<Instant>>,
}

impl Moves {
    /// Asks the node at an address to stay. Returns whether this node may move to it.
    pub async fn ask(&self, peers: &Peers, seed: &Seed) -> bool {
        if self.stays_until.get() > Some(Instant::now()) {
            return false;
        }
        self.is_leaving.set(true);
        let response = probe(peers, seed, ASKS_TO_STAY).await;
        // The format levels are checked when this node joins, with an empty directory.
        let promises = [Verdict::NotMe, Verdict::NoCommonVersion];
        let is_promised =
            response.is_some_and(|it| promises.contains(&it.verdict) && it.cluster != 0);
        self.is_leaving.set(is_promised);
        is_promised
    }

    /// This node does not move after all.
    pub fn stay(&self) {
        self.is_leaving.set(false);
    }

    /// Gives or rejects the promise, if a hello asks for it.
    pub fn respond(&self, request: &Hello, response: &mut Hello) {
        if (request.purpose, request.target, request.home)
            != (Purpose::Link, NodeId(0), ASKS_TO_STAY)
        {
            return;
        }
        if self.is_leaving.get() {
            response.verdict = Verdict::NotFormed;
        } else {
            self.stays_until.set(Some(Instant::now() + PROMISE_TIME));
        }
    }
}
