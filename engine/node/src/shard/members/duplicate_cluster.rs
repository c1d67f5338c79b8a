//! Stops a new cluster that has taken the place of an older one; see [`duplicate_cluster`].

use std::rc::Rc;
use std::time::Duration;

use ringlite_replica::is_young;

use crate::shard::halt::Halt;
use crate::shard::handles::Shards;
use ringlite_log::Claim;
use ringlite_peers::Peers;
use ringlite_peers::duplicate_cluster;
use ringlite_peers::handshake::{Hello, Purpose, Verdict};
use ringlite_runtime::executor;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);

pub(in crate::shard) struct DuplicateDetector {
    peers: Rc<Peers>,
    shards: Shards,
    halt: Halt,
}

impl DuplicateDetector {
    pub(in crate::shard) fn new(peers: &Rc<Peers>, shards: &Shards, halt: &Halt) -> Rc<Self> {
        Rc::new(Self {
            peers: Rc::clone(peers),
            shards: shards.clone(),
            halt: halt.clone(),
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
        } else if self.peers.place().is_first()
            && let Some(claim) = duplicate_cluster::recognition(identity, hello, now)
            && self.peers.recognition().own.replace(claim).is_none()
        {
            executor::spawn(Rc::clone(self).report_recognition()).detach();
        }
        let mut response = self.peers.respond(hello);
        if hello.purpose == Purpose::Recognised && response.verdict == Verdict::Accepted {
            // A report counts only if the response reports the same about this node. Otherwise this
            // node could stop later without the sender ever learning of it.
            if self.peers.recognised_by().is_some() {
                self.peers.recognition().others.insert(hello.sender);
                self.yield_if_all_are_recognised();
            } else {
                response.verdict = Verdict::NotFormed;
            }
        }
        response
    }

    /// Reports to the other members that the older cluster has recognised this node, until all of
    /// them are recognised or this cluster is no longer young.
    async fn report_recognition(self: Rc<Self>) {
        let identity = self.peers.identity();
        while is_young(identity.created, identity.now()) && !self.halt.is_raised() {
            for member in self.peers.unrecognised() {
                if self.peers.recognised_by().is_some()
                    && self.peers.dial(&member, Purpose::Recognised).await.is_ok()
                {
                    self.peers.recognition().others.insert(member.id);
                }
            }
            self.yield_if_all_are_recognised();
            executor::sleep(REPORT_INTERVAL).await;
        }
        self.peers.recognition().own = None;
    }

    fn yield_if_all_are_recognised(&self) {
        let own = self.peers.recognised_by();
        if let Some(claim) = own.filter(|_| self.peers.unrecognised().is_empty()) {
            self.yield_to(claim);
        }
    }

    fn yield_to(&self, claim: Claim) {
        let reason = format!(
            "{} lists this node as a member of its cluster, but this node has just started a new \
             cluster with an empty data directory: was its disk replaced, or is it not mounted? It \
             steps aside so that no client writes to an empty database. Mount the disk, or start \
             the node again to rejoin",
            claim.member
        );
        self.halt.give_way(claim, reason);
    }
}
