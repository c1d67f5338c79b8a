//! A shard's view of the other members, and its links to them.

mod capture;
mod duplicate_cluster;
mod recovered;
mod settings;

use std::rc::Rc;
use std::time::Duration;

use ringlite_raft::NodeId;
use ringlite_replica::{
    ClusterNews, Error, Input, NodeAddress, Replica,
    member::Member,
    request::{Request, SessionOptions},
};

use super::{Shard, TICK};
use crate::client::ClientError;
use crate::executor;
use crate::peers::Incoming;
use crate::peers::handshake::Hello;
use crate::peers::joining::{self, Introduction};
use crate::peers::link::{self, PeerLink};
use crate::peers::seeds::Seeds;
use crate::storage;
use crate::tls::Stream;

/// How often a node without a leader looks for the others where it was told to.
const LOOK_FOR_MEMBERS_EVERY: Duration = Duration::from_secs(1);

impl Shard {
    /// This node as the configuration has it; `None` if it is no member.
    pub(crate) fn own_member(&self) -> Option<Member> {
        self.with_replica(Replica::own_member)
    }

    /// The node that leads and serves. Its address comes from the link with it, which knows of a
    /// move before the log does; a spare gets no log at all.
    pub fn leader(&self) -> Option<NodeAddress> {
        let driver = self.driver.borrow();
        let leader = driver.replica().serving_leader()?;
        let known = || driver.replica().leader();
        self.peers.address_of(leader).or_else(known)
    }

    /// Tells the leader, whichever node that is, what has changed about this node.
    pub(crate) async fn introduce(
        &self,
        introduction: &Introduction,
    ) -> std::result::Result<(), ClientError> {
        let identity = self.peers.identity();
        if self.with_replica(Replica::leader_id) == Some(NodeId(identity.node)) {
            // The request does not go by way of this node's address, which may be what has changed.
            let wanted = Request::Members(introduction.wanted(identity));
            let asked = self.ask(self.new_session(), SessionOptions::default(), wanted);
            let refused = |error: Error| ClientError::Failure {
                code: u64::try_from(error.code()).unwrap_or(1),
                message: error.to_string(),
            };
            return asked.reply().await.map(drop).map_err(refused);
        }
        self.introduce_to_leader(introduction).await
    }

    /// The same over the network. Only the leader is asked, and no other member: one that was
    /// recovered leads another cluster.
    async fn introduce_to_leader(&self, introduction: &Introduction) -> Result<(), ClientError> {
        let identity = self.peers.identity();
        let leader = self.leader().map(|leader| leader.address);
        let leader: Vec<String> = leader.into_iter().collect();
        let tls = self.peers.tls();
        joining::introduce(identity, introduction, &leader, tls).await?;
        Ok(())
    }

    /// Takes note of the members, and links with new ones.
    pub(super) fn set_members(self: &Rc<Self>, members: &[Member]) {
        if self.place().is_first() {
            let addresses = members.iter().map(|member| member.address.clone());
            self.shards.set_members(addresses);
            self.publish_settings();
        } else {
            executor::spawn(Rc::clone(self).publish_voters()).detach();
        }
        let described = members
            .iter()
            .map(|member| format!("{} ({})", member.node_address(), member.role));
        let described = described.collect::<Vec<_>>().join(", ");
        // Members also change in ways that no operator reads about.
        if *self.members_told.borrow() != described {
            info!("{}the members are {described}", self.place().prefix());
            self.members_told.replace(described);
        }
        let format_level = self.with_replica(Replica::format_level);
        if self.peers.set_format_level(format_level) {
            info!(
                "{}the format level has risen to {format_level}: versions of Ringlite that do not \
                 support it are rejected",
                self.place().prefix()
            );
        }
        let members: Vec<_> = members.iter().map(storage::KnownMember::from).collect();
        self.run_links(self.peers.set(&members));
    }

    /// Publishes the voters that this shard needs, until its configuration is committed.
    async fn publish_voters(self: Rc<Self>) {
        while !self.has_halted() {
            let voters = self.with_replica(Replica::needed_voters);
            self.shards.set_voters(self.place().number, &voters);
            let raft = self.with_replica(Replica::consensus);
            if raft.configuration_index <= raft.commit {
                return;
            }
            executor::sleep(TICK).await;
        }
    }

    /// Takes what the other shards of the node have published for this one.
    pub(crate) fn follow_other_shards(&self) {
        if self.place().is_first() {
            let voters = ClusterNews::VotersOfOtherShards(self.shards.voters());
            self.push(Input::Cluster(voters));
        } else {
            self.follow_settings();
            self.follow();
        }
    }

    /// Hands leadership over, if this node has it and somebody can take it, and waits for the end
    /// of that.
    pub(crate) async fn hand_over_leadership(&self) {
        self.answer(Input::HandOver);
        self.work.raise();
        while self.with_replica(Replica::is_handing_over) && self.halted.borrow().is_none() {
            executor::sleep(TICK / 10).await;
        }
    }

    /// Takes note that a peer has dialled which is welcome.
    pub(crate) fn accept_peer(self: &Rc<Self>, asks: &Hello) -> Rc<Incoming> {
        let (incoming, new) = self.peers.accept(asks);
        self.push(Input::PeerConnected {
            peer: asks.sender,
            format_level_max: asks.format_level_max(),
        });
        self.run_links(new);
        incoming
    }

    /// Takes the messages of a peer that was accepted, until its connection ends.
    pub(crate) async fn hear_peer(&self, stream: Stream, from: NodeId, incoming: &Rc<Incoming>) {
        let take = |message| {
            self.peers.received(from, &message);
            self.push(Input::Receive { from, message });
        };
        link::receive(stream, from, incoming, take).await;
        // The peer may have dialled another connection meanwhile.
        if self.peers.ended(from, incoming) {
            // Raft starts over with a probe.
            self.peers.discard_appends(from);
            self.push(Input::PeerLost { peer: from });
        }
    }

    /// Runs new links. One of them may be with the leader, whose address is then published anew.
    pub(super) fn run_links(self: &Rc<Self>, links: impl IntoIterator<Item = Rc<PeerLink>>) {
        for link in links {
            executor::spawn_urgent(link.run(Rc::clone(&self.peers))).detach();
            self.published.set(None);
        }
    }

    /// Looks for the members there while no leader is known: all of them may have moved since they
    /// heard of each other.
    pub(crate) async fn look_for_members(self: Rc<Self>, seeds: Seeds) {
        while self.halted.borrow().is_none() {
            executor::sleep(LOOK_FOR_MEMBERS_EVERY).await;
            if self.with_replica(Replica::leader_id).is_none() {
                for seed in seeds.look_up().await {
                    self.run_links(self.peers.look_at(&seed).await);
                }
            }
        }
    }
}
