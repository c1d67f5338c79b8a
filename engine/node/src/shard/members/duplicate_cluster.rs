//! Stops a new cluster that has taken the place of an older one; see [`duplicate_cluster`].

use std::rc::Rc;
use std::time::Duration;

use ringlite_replica::is_young;

use crate::executor;
use crate::peers::duplicate_cluster;
use crate::peers::handshake::{Hello, Purpose, Verdict};
use crate::shard::Shard;
use crate::storage::Claim;

const REPORT_AGAIN_AFTER: Duration = Duration::from_millis(500);

impl Shard {
    /// Hears who calls: perhaps a cluster to which this node has to give way.
    pub(crate) fn answer_peer(self: &Rc<Self>, asks: &Hello) -> Hello {
        let identity = self.peers.identity();
        let now = identity.now();
        // Those of the first shard: the others learn later that a node has joined.
        let members = self.shards.members().len();
        if let Some(claim) = duplicate_cluster::claim(identity, members, asks, now) {
            self.give_way(claim);
        } else if self.place().is_first()
            && let Some(claim) = duplicate_cluster::recognition(identity, asks, now)
            && self.peers.recognition().own.replace(claim).is_none()
        {
            executor::spawn(Rc::clone(self).report_recognition()).detach();
        }
        let mut answer = self.peers.answer(asks);
        if asks.purpose == Purpose::Recognised && answer.verdict == Verdict::Welcome {
            // A report counts only if the answer tells the sender the same about this node.
            // Otherwise this node could stop later without the sender ever learning of it.
            if self.peers.recognised_by().is_some() {
                self.peers.recognition().others.insert(asks.sender);
                self.give_way_if_all_are_recognised();
            } else {
                answer.verdict = Verdict::NotFormed;
            }
        }
        answer
    }

    /// To whom this node has given way.
    pub(crate) fn claim(&self) -> Option<Claim> {
        self.claim.take()
    }

    /// Tells the other members that this node is recognised, until all are or it is too late.
    async fn report_recognition(self: Rc<Self>) {
        let identity = self.peers.identity();
        while is_young(identity.created, identity.now()) && !self.has_halted() {
            for member in self.peers.unrecognised() {
                if self.peers.recognised_by().is_some()
                    && self.peers.dial(&member, Purpose::Recognised).await.is_ok()
                {
                    self.peers.recognition().others.insert(member.id);
                }
            }
            self.give_way_if_all_are_recognised();
            executor::sleep(REPORT_AGAIN_AFTER).await;
        }
        self.peers.recognition().own = None;
    }

    fn give_way_if_all_are_recognised(&self) {
        let own = self.peers.recognised_by();
        if let Some(claim) = own.filter(|_| self.peers.unrecognised().is_empty()) {
            self.give_way(claim);
        }
    }

    fn give_way(&self, claim: Claim) {
        if self.claim.borrow().is_some() {
            return;
        }
        self.halt(format!(
            "{} lists this node as a member of its cluster, but this node has just started a new \
             cluster with an empty data directory: was its disk replaced, or is it not mounted? It \
             steps aside so that no client writes to an empty database. Mount the disk, or start \
             the node again to rejoin",
            claim.member
        ));
        self.claim.replace(Some(claim));
    }
}
