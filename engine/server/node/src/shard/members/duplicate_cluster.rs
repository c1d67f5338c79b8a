//! Stops a new cluster that has taken the place of an older one; see [`duplicate_cluster`]. It also
//! stops the first node of a cluster, if that is reset to the image from which it began.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::shard::halt::Halt;
use crate::shard::handles::Shards;
use ringlite_log::Claim;
use ringlite_log::cluster_id::are_other_branches;
use ringlite_peers::Peers;
use ringlite_peers::duplicate_cluster;
use ringlite_peers::handshake::{Hello, Verdict};
use ringlite_runtime::executor;

/// How long the warning about an image outlasts the last call from the other cluster.
const WARNING_TIME: Duration = Duration::from_secs(5);

pub(in crate::shard) struct DuplicateDetector {
    peers: Rc<Peers>,
    shards: Shards,
    halt: Halt,
    /// Until when the status warns that this node runs on an image.
    warns_until: Cell<Option<Instant>>,
}

impl DuplicateDetector {
    pub(in crate::shard) fn new(peers: &Rc<Peers>, shards: &Shards, halt: &Halt) -> Rc<Self> {
        Rc::new(Self {
            peers: Rc::clone(peers),
            shards: shards.clone(),
            halt: halt.clone(),
            warns_until: Cell::new(None),
        })
    }

    /// Responds to a hello, which may come from an older cluster to which this node must yield.
    pub(in crate::shard) fn respond(self: &Rc<Self>, hello: &Hello) -> Hello {
        let identity = self.peers.identity();
        let now = identity.now();
        // Count the first shard's members, because the other shards learn of a new one later.
        let members = self.shards.members().len();
        if let Some(claim) = duplicate_cluster::claim(identity, members, hello, now) {
            self.yield_to(claim);
        }
        let mut response = self.peers.respond(hello);
        let is_copy = self.peers.is_taken_for_a_copy(hello);
        if is_copy && members == 1 {
            response.verdict = Verdict::OtherCluster;
        }
        let is_lone_stranger = members == 1 && duplicate_cluster::is_claimed(identity, hello);
        if self.peers.place().is_first() && (is_copy || is_lone_stranger) {
            self.report_image(hello);
        }
        response
    }

    /// Stops if this node has always been alone, and the caller is in a branch of its cluster and
    /// has known its host name and directory path. Otherwise the address may have been given to a
    /// cluster that is meant to be separate.
    fn report_image(self: &Rc<Self>, hello: &Hello) {
        let claim = duplicate_cluster::claim_in(hello, self.peers.identity());
        let (node, member) = (self.peers.identity().node, &hello.address);
        if claim.is_of_this_directory
            && self.peers.has_always_been_alone()
            && are_other_branches(hello.cluster, self.peers.cluster())
        {
            let reason = format!(
                "{member} lists this node as a member of its cluster, but this node runs on an \
                 image or a copy of a directory from before that cluster had other members. It \
                 steps aside so that no client writes to outdated data. Start it again to rejoin. \
                 If the others have no quorum without it, first run `ringlite recover` on one of \
                 them"
            );
            return self.halt.give_way(claim, reason);
        }
        let until = Instant::now() + WARNING_TIME;
        let is_warning = self.warns_until.replace(Some(until)).is_some();
        if !is_warning && !self.halt.is_raised() {
            let warning = format!(
                "{member} expects one of its members at the address of node {node}, but is in \
                 another cluster. If node {node} was reset to an image, save its data, and start \
                 it with an empty data directory and --join. If its address was reused, remove \
                 that address from the other cluster"
            );
            self.shards.set_warnings("image", vec![warning]);
            executor::spawn(Rc::clone(self).expire_warning()).detach();
        }
    }

    async fn expire_warning(self: Rc<Self>) {
        let left = |until: Instant| until.checked_duration_since(Instant::now());
        while let Some(time) = self.warns_until.get().and_then(left) {
            executor::sleep(time).await;
        }
        self.warns_until.set(None);
        self.shards.set_warnings("image", Vec::new());
    }

    fn yield_to(&self, claim: Claim) {
        let reason = format!(
            "{} lists this node as a member of its cluster, but this node has just started a new \
             cluster with an empty data directory: was its disk replaced, or is it not mounted? It \
             steps aside so that no client writes to an empty database. Mount the disk, or start \
             the node again to rejoin. If the new cluster is intended, stop the old members, and \
             run `ringlite recover` on this directory before the node starts again",
            claim.member
        );
        self.halt.give_way(claim, reason);
    }
}
