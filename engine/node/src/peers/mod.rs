//! The known members of the cluster, and the links to them.
//!
//! Membership follows the configuration in the log. There is a link to each member, and to any
//! other node of this cluster while it is connected: a lagging node may be contacted by a leader
//! that it does not know yet, and a removed node queries its status. Raft, not the handshake,
//! decides who is a member.

pub(crate) mod compression;
pub(crate) mod discovery;
pub(crate) mod duplicate_cluster;
pub(crate) mod formation;
mod fragment;
pub mod frame;
pub(crate) mod handshake;
pub mod inbox;
pub(crate) mod joining;
pub(crate) mod link;
mod outbox;
pub(crate) mod pacer;
mod priority;
mod recovered;
pub mod seeds;
mod speed;
mod srv;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, HashMap};
use std::io::{Error, ErrorKind, Result};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use duplicate_cluster::Recognition;
use handshake::{Hello, Purpose, Verdict, version_at};
use inbox::Measurements;
use link::PeerLink;
use priority::Ranking;
use recovered::RecoveredMembers;
use ringlite_raft::{AppendResult, FormatLevel, Message, NodeId};
use ringlite_replica::{NodeAddress, Replica, ShardPlace, member::check_address};
use seeds::Seed;

use crate::executor::{self, Signal};
use crate::storage::{Claim, DataDirectory, Hint, Identity, KnownMember};
use crate::tls::{Stream, Tls};

/// Another node.
struct Peer {
    /// 0 while no node has taken the place that was made for it.
    incarnation: u64,
    /// Whether the configuration has it.
    is_member: bool,
    link: Rc<PeerLink>,
}

impl Peer {
    /// Takes note of where the peer is reached; returns the link with it if that is a new one.
    fn relink(&mut self, address: &str, shard: u32) -> Option<Rc<PeerLink>> {
        let known = self.link.peer();
        if known.address == address {
            return None;
        }
        let moved = NodeAddress {
            id: known.id,
            address: address.to_owned(),
        };
        self.link.close();
        self.link = PeerLink::new(moved, shard);
        Some(Rc::clone(&self.link))
    }
}

/// A connection that a peer has dialled.
pub(crate) struct Incoming {
    /// Where the peer says that it is reached, if that can be.
    address: Option<String>,
    /// Raised when the connection must end.
    cut: Signal,
    measured: Measurements,
}

impl Incoming {
    /// Waits until the connection must end.
    pub(crate) async fn wait_until_cut(&self) {
        self.cut.wait().await;
    }
}

/// The other nodes of a shard's cluster.
pub struct Peers {
    identity: Identity,
    /// The number of the shard that is linked, which is the same on all nodes.
    shard: u32,
    /// Where this node is reached.
    address: String,
    tls: Option<Arc<Tls>>,
    /// What the log of the shard may hold.
    format_level: Cell<FormatLevel>,
    peers: RefCell<BTreeMap<NodeId, Peer>>,
    /// The newest connection that each peer has dialled.
    incoming: RefCell<HashMap<NodeId, Rc<Incoming>>>,
    /// Where the peers live, by incarnation; see [`Hello::home`].
    homes: RefCell<BTreeMap<u64, u32>>,
    homes_changed: Signal,
    recognition: RefCell<Recognition>,
    recovered: RecoveredMembers,
    /// Which peers were built with change capture, as reported since the last look.
    capture_reports: RefCell<Vec<(NodeId, bool)>>,
    ranking: RefCell<Ranking>,
}

impl Peers {
    /// The peers of a shard that the identity names. Their links have to be run.
    pub fn new(identity: Identity, address: String, shard: u32, tls: Option<Arc<Tls>>) -> Self {
        let members = identity.members.clone();
        let peers = Self {
            peers: RefCell::default(),
            incoming: RefCell::default(),
            homes: RefCell::default(),
            homes_changed: Signal::default(),
            recognition: RefCell::default(),
            recovered: RecoveredMembers::default(),
            capture_reports: RefCell::default(),
            ranking: RefCell::default(),
            identity,
            shard,
            address,
            tls,
            format_level: Cell::default(),
        };
        peers.set(&members);
        peers
    }

    /// The shard that is linked.
    pub fn place(&self) -> ShardPlace {
        ShardPlace {
            number: self.shard,
            count: self.identity.shards,
        }
    }

    /// How connections with other nodes are protected.
    pub fn tls(&self) -> Option<&Arc<Tls>> {
        self.tls.as_ref()
    }

    /// Who this node is.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// All links. Each has to be run once.
    pub(crate) fn links(&self) -> Vec<Rc<PeerLink>> {
        let peers = self.peers.borrow();
        peers.values().map(|peer| Rc::clone(&peer.link)).collect()
    }

    /// The members are these. Returns the links that are new and have to be run. The link with a
    /// node that is no member any more ends with the connection from it.
    pub fn set(&self, members: &[KnownMember]) -> Vec<Rc<PeerLink>> {
        for peer in self.peers.borrow_mut().values_mut() {
            peer.is_member = false;
        }
        let mut new = Vec::new();
        for member in members {
            if member.id != self.identity.node {
                new.extend(self.know(member, true));
            }
        }
        let incoming = self.incoming.borrow();
        self.peers.borrow_mut().retain(|id, peer| {
            let stays = peer.is_member || incoming.contains_key(id);
            if !stays {
                peer.link.close();
            }
            stays
        });
        self.recovered.members_changed();
        new
    }

    /// Starts with what an earlier run has learned about the members.
    pub(crate) fn with_hints(self, directory: &DataDirectory) -> Self {
        self.homes.replace(directory.load_hint(Hint::PeerHomes));
        let recovered = directory.load_hint(Hint::RecoveredMembers);
        self.recovered.restore(recovered);
        self
    }

    pub(crate) fn recovered(&self) -> &RecoveredMembers {
        &self.recovered
    }

    /// Notes whether the sender of a welcome has change capture. Older versions do not report it.
    fn note_capture(&self, welcome: &Hello) {
        if welcome.format_level_max() >= FormatLevel::UNATTENDED {
            let report = (welcome.sender, !welcome.lacks_capture);
            self.capture_reports.borrow_mut().push(report);
        }
    }

    pub(crate) fn take_capture_reports(&self) -> Vec<(NodeId, bool)> {
        self.capture_reports.take()
    }

    /// Notes where the sender of a welcome lives, and forgets nodes that have left.
    fn note_home(&self, welcome: &Hello) {
        let mut homes = self.homes.borrow_mut();
        if homes.insert(welcome.incarnation, welcome.home) != Some(welcome.home) {
            let peers = self.peers.borrow();
            let is_known = |of: u64| peers.values().any(|peer| peer.incarnation == of);
            homes.retain(|of, _| *of == welcome.incarnation || is_known(*of));
            self.homes_changed.raise();
        }
    }

    /// Waits for a change of the homes, and returns all of them.
    pub(crate) async fn changed_homes(&self) -> BTreeMap<u64, u32> {
        self.homes_changed.wait().await;
        self.homes.borrow().clone()
    }

    /// Which members another cluster has recognised.
    pub(crate) fn recognition(&self) -> RefMut<'_, Recognition> {
        self.recognition.borrow_mut()
    }

    /// The claim to this node, while it counts as recognised. It does not once a member has left
    /// that was there at this node's first start: the cluster may be older than its directories.
    pub(crate) fn recognised_by(&self) -> Option<Claim> {
        let peers = self.peers.borrow();
        let stays = |first: &KnownMember| {
            let peer = peers.get(&NodeId(first.id));
            first.id == self.identity.node || peer.is_some_and(|peer| peer.is_member)
        };
        let own = self.recognition.borrow().own.clone();
        own.filter(|_| self.identity.members.iter().all(stays))
    }

    /// The other members that are not known to be recognised.
    pub(crate) fn unrecognised(&self) -> Vec<NodeAddress> {
        let (peers, recognition) = (self.peers.borrow(), self.recognition.borrow());
        let members = peers
            .values()
            .filter(|peer| peer.is_member && peer.incarnation != 0);
        let members = members.map(|peer| peer.link.peer());
        let unrecognised = members.filter(|member| !recognition.others.contains(&member.id));
        unrecognised.cloned().collect()
    }

    /// Refuses nodes from now on that do not understand `level`. Returns whether it has risen. Such
    /// a node stays connected if it is, but takes no more entries.
    pub(crate) fn set_format_level(&self, level: FormatLevel) -> bool {
        self.format_level.replace(level) < level
    }

    /// Takes note of a peer; returns its link if that is a new one. One that is connected knows
    /// best where it is: the log learns of a move only when it can be committed, which may take
    /// this very link.
    fn know(&self, node: &KnownMember, is_member: bool) -> Option<Rc<PeerLink>> {
        let id = NodeId(node.id);
        let incoming = self.incoming.borrow();
        let told = incoming.get(&id).and_then(|caller| caller.address.as_ref());
        let address = told.unwrap_or(&node.address);
        let mut peers = self.peers.borrow_mut();
        if let Some(peer) = peers.get_mut(&id) {
            peer.incarnation = node.incarnation;
            peer.is_member = is_member;
            return peer.relink(address, self.shard);
        }
        let address = address.clone();
        let link = PeerLink::new(NodeAddress { id, address }, self.shard);
        let peer = Peer {
            incarnation: node.incarnation,
            is_member,
            link: Rc::clone(&link),
        };
        peers.insert(id, peer);
        Some(link)
    }

    /// Where a node is reached: this one where it was started to be, if it was told, and another
    /// one where it is linked.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<NodeAddress> {
        if id.0 == self.identity.node {
            let address = self.address.clone();
            return (!address.is_empty()).then_some(NodeAddress { id, address });
        }
        let peers = self.peers.borrow();
        peers.get(&id).map(|peer| peer.link.peer().clone())
    }

    /// Queues a message for the next flush. One for a node that is not known is lost, as messages
    /// may be.
    pub fn send(&self, to: NodeId, message: &Message) {
        if let Some(peer) = self.peers.borrow().get(&to) {
            peer.link.send(message);
        }
    }

    /// Hands what was queued for a peer to its socket.
    pub fn flush(&self, to: NodeId) {
        if let Some(peer) = self.peers.borrow().get(&to) {
            peer.link.flush();
        }
    }

    /// Hands what was queued to the sockets.
    pub(crate) fn flush_all(&self) {
        for peer in self.peers.borrow().values() {
            peer.link.flush();
        }
    }

    /// Looks at a message before Raft gets it. After a rejection a leader sends the log again,
    /// which the appends that are still queued would only delay.
    pub(crate) fn received(&self, from: NodeId, message: &Message) {
        if let Message::AppendReply { result, .. } = message
            && !matches!(result, AppendResult::Accepted { .. })
        {
            self.discard_appends(from);
        }
    }

    /// Drops the appends that are queued for a peer.
    pub(crate) fn discard_appends(&self, to: NodeId) {
        if let Some(peer) = self.peers.borrow().get(&to) {
            peer.link.discard_appends();
        }
    }

    /// Keeps the priorities of the links up to date.
    pub(crate) fn rank(&self, replica: &Replica, now: Instant) {
        if let Some(priority) = self.ranking.borrow_mut().update(replica, now) {
            for (id, peer) in self.peers.borrow().iter() {
                peer.link.set_priority(priority(*id));
            }
        }
    }

    /// Whether all links on which commits depend have a backlog, and not just a slow voter's.
    fn quorum_has_backlog(&self) -> bool {
        let peers = self.peers.borrow();
        let links = peers.values().filter_map(|peer| peer.link.delays_commits());
        links.reduce(|all, one| all && one).unwrap_or(false)
    }

    /// While a peer has a backlog of appends for this node: when it queued those that arrived last.
    pub(crate) fn backlog_since(&self, from: NodeId) -> Option<Instant> {
        let incoming = self.incoming.borrow();
        incoming.get(&from)?.measured.backlog_since.get()
    }

    /// Estimates how long `bytes` take on the incoming link from a peer; zero while unknown.
    pub(crate) fn transfer_time(&self, from: NodeId, bytes: usize) -> Duration {
        let incoming = self.incoming.borrow();
        let link = incoming.get(&from);
        link.map_or(Duration::ZERO, |link| {
            link.measured.speed.transfer_time(bytes)
        })
    }

    /// What this node says to `target`.
    pub(crate) fn hello(&self, target: NodeId, purpose: Purpose) -> Hello {
        let peers = self.peers.borrow();
        let target_incarnation = peers.get(&target).map_or(0, |peer| peer.incarnation);
        let home = self.homes.borrow().get(&target_incarnation).copied();
        Hello {
            version_min: version_at(self.format_level.get()),
            address: self.address.clone(),
            target_incarnation,
            home: home.unwrap_or(0),
            shard: self.shard as u16,
            ..hello(&self.identity, target, purpose)
        }
    }

    /// Connects to a node for something else than its link.
    ///
    /// # Errors
    /// It cannot be reached, or refuses this node.
    pub async fn dial(&self, to: &NodeAddress, purpose: Purpose) -> Result<Stream> {
        let asks = self.hello(to.id, purpose);
        let (stream, answer) = link::dial(to, &asks, self.tls.as_ref()).await?;
        match answer.verdict {
            Verdict::Welcome => Ok(stream),
            _ => Err(Error::new(
                ErrorKind::ConnectionAborted,
                answer.reason(&asks),
            )),
        }
    }

    /// Asks who is at a place. If that is a member which was known elsewhere, returns the new link
    /// with it.
    pub(crate) async fn look_at(&self, seed: &Seed) -> Option<Rc<PeerLink>> {
        // Whoever it is says that nobody was meant, and who it is itself.
        let asks = self.hello(NodeId(0), Purpose::Link);
        let (_, answer) = link::dial_at(seed, &asks, self.tls.as_ref()).await.ok()?;
        let mut peers = self.peers.borrow_mut();
        let peer = peers.get_mut(&answer.sender)?;
        let is_member = Some(answer.cluster) == self.identity.cluster
            && peer.is_member
            && peer.incarnation == answer.incarnation;
        is_member.then(|| peer.relink(seed.address_of(&answer.address), self.shard))?
    }

    /// Answers a hello.
    pub fn answer(&self, asks: &Hello) -> Hello {
        let answer = self.hello(asks.sender, asks.purpose);
        let verdict = self.judge(asks, &answer);
        Hello {
            verdict,
            home: self.identity.home,
            lacks_capture: !cfg!(capture) && asks.format_level_max() >= FormatLevel::UNATTENDED,
            ..answer
        }
    }

    fn judge(&self, asks: &Hello, answer: &Hello) -> Verdict {
        let identity = &self.identity;
        let is_me = asks.target.0 == identity.node
            && [0, identity.incarnation].contains(&asks.target_incarnation);
        let peers = self.peers.borrow();
        let known = peers.get(&asks.sender).map_or(0, |peer| peer.incarnation);
        if !asks.has_common_version(answer) {
            Verdict::NoCommonVersion
        } else if !is_me {
            Verdict::NotMe
        } else if asks.cluster != 0 && Some(asks.cluster) != identity.cluster {
            Verdict::OtherCluster
        } else if ![0, asks.incarnation].contains(&known) {
            Verdict::OtherIncarnation
        } else if (u32::from(asks.shard), u32::from(asks.shards)) != (self.shard, identity.shards) {
            Verdict::OtherShards
        } else if asks.cluster != 0 && asks.extensions != identity.extensions {
            Verdict::OtherExtensions
        } else if asks.cluster != 0 && asks.lease_promise_ms != identity.lease_promise_ms {
            Verdict::OtherLeases
        } else if asks.cluster != 0 || (asks.purpose == Purpose::Formation && known != 0) {
            Verdict::Welcome
        } else if known == 0 {
            Verdict::NotMember
        } else {
            Verdict::NotFormed
        }
    }

    /// Takes note of the newest connection of a peer that is welcome. Also returns the link to the
    /// peer, if that is new.
    pub(crate) fn accept(&self, asks: &Hello) -> (Rc<Incoming>, Option<Rc<PeerLink>>) {
        // A node with a wrong setting names what is no address. That must not cost the link that
        // there is.
        let address = check_address(&asks.address).is_ok();
        let address = address.then(|| asks.address.clone());
        executor::address::forget(&asks.address);
        let incoming = Rc::new(Incoming {
            address: address.clone(),
            cut: Signal::default(),
            measured: Measurements::default(),
        });
        let before = self
            .incoming
            .borrow_mut()
            .insert(asks.sender, Rc::clone(&incoming));
        if let Some(before) = before {
            before.cut.raise();
        }
        if let Some(peer) = self.peers.borrow_mut().get_mut(&asks.sender) {
            let new = address.and_then(|address| peer.relink(&address, self.shard));
            peer.link.redial_now();
            return (incoming, new);
        }
        let caller = KnownMember {
            id: asks.sender.0,
            incarnation: asks.incarnation,
            address: asks.address.clone(),
        };
        (incoming, self.know(&caller, false))
    }

    /// Takes note that a connection has ended. Returns whether it was the newest one of its peer,
    /// which is then lost. (The end of an older one may be noticed late, and says nothing about the
    /// peer.)
    pub(crate) fn ended(&self, from: NodeId, incoming: &Rc<Incoming>) -> bool {
        let mut all = self.incoming.borrow_mut();
        let newest = all.get(&from);
        let is_newest = newest.is_some_and(|newest| Rc::ptr_eq(newest, incoming));
        if is_newest {
            all.remove(&from);
            let mut peers = self.peers.borrow_mut();
            if let Some(peer) = peers.get(&from)
                && !peer.is_member
            {
                peer.link.close();
                peers.remove(&from);
            }
        }
        is_newest
    }
}

/// What `identity` says to `target`, as far as it alone tells.
fn hello(identity: &Identity, target: NodeId, purpose: Purpose) -> Hello {
    Hello {
        version_min: version_at(FormatLevel::default()),
        version_max: version_at(identity.format_level_max),
        purpose,
        verdict: Verdict::None,
        cluster: identity.cluster.unwrap_or(0),
        sender: NodeId(identity.node),
        incarnation: identity.incarnation,
        target,
        target_incarnation: identity.incarnation_of(target),
        home: 0,
        shard: 0,
        shards: identity.shards as u16,
        extensions: identity.extensions,
        lease_promise_ms: identity.lease_promise_ms,
        lacks_capture: false,
        address: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, incarnation: u64) -> KnownMember {
        KnownMember {
            id,
            address: format!("host:{id}"),
            incarnation,
        }
    }

    fn identity(id: u64, members: &[KnownMember]) -> Identity {
        let mut identity = Identity::new(NodeId(id), id * 10, members.to_vec());
        identity.cluster = Some(7);
        identity
    }

    fn three() -> Vec<KnownMember> {
        (1..=3).map(|id| member(id, id * 10)).collect()
    }

    fn peers() -> Peers {
        Peers::new(identity(1, &three()), "host:1".into(), 0, None)
    }

    fn asks(id: u64) -> Hello {
        Peers::new(identity(id, &three()), format!("host:{id}"), 0, None)
            .hello(NodeId(1), Purpose::Link)
    }

    fn verdict(peers: &Peers, asks: &Hello) -> Verdict {
        peers.answer(asks).verdict
    }

    fn addresses(peers: &Peers) -> Vec<String> {
        let links = peers.links();
        links
            .iter()
            .map(|link| link.peer().address.clone())
            .collect()
    }

    #[test]
    fn nodes_of_this_cluster_are_welcome_but_not_with_another_directory() {
        let peers = peers();
        assert_eq!(verdict(&peers, &asks(2)), Verdict::Welcome);
        assert_eq!(verdict(&peers, &asks(9)), Verdict::Welcome);
        let mut with_leases = asks(2);
        with_leases.lease_promise_ms = 250;
        assert_eq!(verdict(&peers, &with_leases), Verdict::OtherLeases);
        let mut with_shards = asks(2);
        with_shards.shards = 2;
        assert_eq!(verdict(&peers, &with_shards), Verdict::OtherShards);
        let of_another_shard = Hello {
            shard: 1,
            ..asks(2)
        };
        assert_eq!(verdict(&peers, &of_another_shard), Verdict::OtherShards);
        let stranger = Hello {
            cluster: 8,
            ..asks(2)
        };
        assert_eq!(verdict(&peers, &stranger), Verdict::OtherCluster);
        let wiped = Hello {
            incarnation: 21,
            cluster: 0,
            purpose: Purpose::Formation,
            ..asks(2)
        };
        assert_eq!(verdict(&peers, &wiped), Verdict::OtherIncarnation);
        let unknown = Hello {
            cluster: 0,
            purpose: Purpose::Formation,
            ..asks(9)
        };
        assert_eq!(verdict(&peers, &unknown), Verdict::NotMember);
        let for_the_old = Hello {
            target_incarnation: 11,
            ..asks(2)
        };
        assert_eq!(verdict(&peers, &for_the_old), Verdict::NotMe);
    }

    #[test]
    fn a_node_that_does_not_understand_the_log_is_refused_whoever_dials() {
        let peers = peers();
        let mut older = identity(2, &three());
        older.format_level_max = FormatLevel(0);
        let older = Peers::new(older, "host:2".into(), 0, None);
        let asks_of = |peers: &Peers, target| peers.hello(NodeId(target), Purpose::Link);
        assert_eq!(verdict(&peers, &asks_of(&older, 1)), Verdict::Welcome);
        assert_eq!(verdict(&older, &asks_of(&peers, 2)), Verdict::Welcome);
        assert!(peers.set_format_level(FormatLevel(1)));
        assert!(!peers.set_format_level(FormatLevel(1)));
        assert_eq!(
            verdict(&peers, &asks_of(&older, 1)),
            Verdict::NoCommonVersion
        );
        assert_eq!(
            verdict(&older, &asks_of(&peers, 2)),
            Verdict::NoCommonVersion
        );
        assert_eq!(verdict(&peers, &asks(2)), Verdict::Welcome);
    }

    #[test]
    fn a_caller_that_is_not_known_can_be_answered_while_it_is_connected() {
        let peers = peers();
        let (incoming, link) = peers.accept(&asks(9));
        assert!(link.is_some());
        assert!(peers.set(&three()).is_empty());
        assert_eq!(addresses(&peers), ["host:2", "host:3", "host:9"]);
        assert!(peers.ended(NodeId(9), &incoming));
        assert_eq!(addresses(&peers), ["host:2", "host:3"]);
    }

    #[test]
    fn only_the_end_of_the_newest_connection_loses_a_peer() {
        let peers = peers();
        let (old, _) = peers.accept(&asks(2));
        let (new, _) = peers.accept(&asks(2));
        assert!(!peers.ended(NodeId(2), &old));
        assert!(peers.ended(NodeId(2), &new));
        assert!(!peers.ended(NodeId(2), &new));
        assert_eq!(addresses(&peers), ["host:2", "host:3"]);
    }

    #[test]
    fn a_member_that_calls_from_elsewhere_is_answered_there_whatever_the_log_says() {
        let peers = peers();
        let moved = Hello {
            address: "elsewhere:2".into(),
            ..asks(2)
        };
        let (incoming, link) = peers.accept(&moved);
        assert!(link.is_some());
        assert!(peers.set(&three()).is_empty());
        assert_eq!(addresses(&peers), ["elsewhere:2", "host:3"]);
        // One that does not say where it is, or nothing that can be.
        for address in ["", "host", "0.0.0.0:3"] {
            let lost = Hello {
                address: address.into(),
                ..asks(3)
            };
            assert!(peers.accept(&lost).1.is_none());
            assert!(peers.set(&three()).is_empty());
        }
        assert!(peers.ended(NodeId(2), &incoming));
        assert_eq!(addresses(&peers), ["elsewhere:2", "host:3"]);
        assert_eq!(peers.set(&three()).len(), 1);
        assert_eq!(addresses(&peers), ["host:2", "host:3"]);
    }

    #[test]
    fn a_member_that_moves_gets_a_new_link_and_one_that_leaves_keeps_it_until_it_hangs_up() {
        let peers = peers();
        let mut moved = three();
        moved[1].address = "elsewhere:2".into();
        let (incoming, _) = peers.accept(&asks(3));
        assert_eq!(peers.set(&moved).len(), 1);
        assert_eq!(addresses(&peers), ["elsewhere:2", "host:3"]);
        peers.set(&moved[..2]);
        assert_eq!(addresses(&peers), ["elsewhere:2", "host:3"]);
        peers.ended(NodeId(3), &incoming);
        assert_eq!(addresses(&peers), ["elsewhere:2"]);
        peers.set(&moved[..1]);
        assert!(addresses(&peers).is_empty());
    }
}
