//! The known members of the cluster, and the links to them.
//!
//! Membership follows the configuration in the log. There is a link to each member, and to any
//! other node of this cluster while it is connected: a lagging node may be contacted by a leader
//! that it does not know yet, and a removed node queries its status. Raft, not the handshake,
//! decides who is a member.
//!
//! Start with [`Peers`] and [`link`]. A node without a cluster uses [`formation`], [`discovery`],
//! [`joining`] or [`invitation`], and a recovered one [`comparison`].
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#[macro_use(mutation)]
extern crate ringlite_raft;
#[macro_use]
extern crate ringlite_os;

mod branch;
pub mod comparison;
pub mod compression;
pub mod copies;
pub mod discovery;
pub mod duplicate_cluster;
pub mod formation;
mod fragment;
pub mod frame;
pub mod handshake;
pub mod inbox;
pub mod invitation;
pub mod joining;
pub mod lineage;
pub mod link;
pub mod old_cluster;
pub mod other_cluster;
mod outbox;
pub mod pacer;
mod priority;
mod probe;
mod recovered;
pub mod seeds;
mod speed;
mod srv;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{Error, ErrorKind, Result};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use handshake::{Hello, Purpose, Verdict, version_at};
use inbox::Measurements;
use link::PeerLink;
use priority::Ranking;
pub use recovered::RecoveredMembers;
use ringlite_log::branch::Branch;
use ringlite_log::{DataDirectory, Hint, Identity, KnownMember};
use ringlite_os::transport::Transport;
use ringlite_raft::{AppendResult, FormatLevel, Message, NodeId};
use ringlite_replica::Replica;
use ringlite_runtime::executor::{self, Signal};
use ringlite_runtime::stream::Stream;
use ringlite_types::{AddressSyntax, NodeAddress, ShardPlace};
use seeds::Seed;

/// Another node.
struct Peer {
    /// 0 if the member was added in advance, and no node has joined as that member yet.
    incarnation: u64,
    /// Whether it is in the configuration.
    is_member: bool,
    link: Rc<PeerLink>,
}

impl Peer {
    /// Updates the peer's address. Returns the new link if the address has changed.
    fn relink(&mut self, address: &str, shard: u32) -> Option<Rc<PeerLink>> {
        (self.link.peer().address != address).then(|| self.replace_link(address, shard))
    }

    fn replace_link(&mut self, address: &str, shard: u32) -> Rc<PeerLink> {
        let (id, address) = (self.link.peer().id, address.to_owned());
        self.link.close();
        self.link = PeerLink::new(NodeAddress { id, address }, shard);
        Rc::clone(&self.link)
    }
}

/// A connection that a peer has opened.
pub struct Incoming {
    /// The address that the peer advertises, if it is valid.
    address: Option<String>,
    /// Raised when the peer opens a newer connection, so that this one must end.
    superseded: Signal,
    measured: Measurements,
    /// Whether this node's links are metered.
    is_metered: bool,
}

impl Incoming {
    /// Waits until the peer has opened a newer connection.
    async fn superseded(&self) {
        self.superseded.wait().await;
    }
}

/// The other nodes of a shard's cluster.
pub struct Peers {
    identity: Identity,
    branch: Arc<Branch>,
    /// The shard's number, which is the same on all nodes.
    shard: u32,
    /// This node's advertised address.
    address: String,
    transport: Transport,
    /// The format level that the shard's log has reached.
    format_level: Cell<FormatLevel>,
    /// The term of the last entry in the shard's log, once it is known.
    last_term: Cell<Option<u32>>,
    peers: RefCell<BTreeMap<NodeId, Peer>>,
    /// The newest connection that each peer has opened.
    incoming: RefCell<HashMap<NodeId, Rc<Incoming>>>,
    /// The peers' machines and directories, by incarnation; see [`Hello::home`].
    homes: RefCell<BTreeMap<u64, u32>>,
    homes_changed: Signal,
    recovered: RecoveredMembers,
    /// Whether each peer was built with change capture: the reports that have not been taken yet.
    capture_reports: RefCell<Vec<(NodeId, bool)>>,
    ranking: RefCell<Ranking>,
    is_metered: Cell<bool>,
    /// Whether this node was built with change capture.
    has_capture: bool,
}

impl Peers {
    /// Starts with the members in `identity`. The caller must run their links.
    pub fn new(identity: Identity, address: String, shard: u32, transport: Transport) -> Self {
        let members = identity.members.clone();
        let peers = Self {
            peers: RefCell::default(),
            incoming: RefCell::default(),
            homes: RefCell::default(),
            homes_changed: Signal::default(),
            recovered: RecoveredMembers::default(),
            capture_reports: RefCell::default(),
            ranking: RefCell::default(),
            is_metered: Cell::new(false),
            has_capture: true,
            identity,
            branch: Arc::default(),
            shard,
            address,
            transport,
            format_level: Cell::default(),
            last_term: Cell::default(),
        };
        peers.set(&members);
        peers
    }

    /// Sets whether this node was built with change capture, which it reports in handshakes.
    #[must_use]
    pub fn with_capture(mut self, has_capture: bool) -> Self {
        self.has_capture = has_capture;
        self
    }

    /// The shard to which the links belong.
    pub fn place(&self) -> ShardPlace {
        ShardPlace {
            number: self.shard,
            count: self.identity.shards,
        }
    }

    /// How this node connects to others.
    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    /// This node's identity at its start; see also [`cluster`](Self::cluster).
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// All links. Each must be run once.
    pub fn links(&self) -> Vec<Rc<PeerLink>> {
        let peers = self.peers.borrow();
        peers.values().map(|peer| Rc::clone(&peer.link)).collect()
    }

    /// Sets the members. Returns the new links, which the caller must run. The link to a former
    /// member ends when its incoming connection does.
    pub fn set(&self, members: &[KnownMember]) -> Vec<Rc<PeerLink>> {
        for peer in self.peers.borrow_mut().values_mut() {
            peer.is_member = false;
        }
        let mut new = Vec::new();
        for member in members {
            if member.id != self.identity.node {
                new.extend(self.upsert(member, true));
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

    /// Loads the hints about the members that an earlier run has saved, and shares the directory's
    /// branch.
    pub fn with_hints(mut self, directory: &DataDirectory) -> Self {
        self.branch = directory.branch();
        self.homes.replace(directory.load_hint(Hint::PeerHomes));
        let recovered = directory.load_hint(Hint::RecoveredMembers);
        self.recovered.restore(recovered);
        self
    }

    /// The members that have become clusters of their own.
    pub fn recovered(&self) -> &RecoveredMembers {
        &self.recovered
    }

    /// Records whether the peer that accepted a link has change capture.
    fn record_capture(&self, welcome: &Hello) {
        let report = (welcome.sender, !welcome.lacks_capture);
        self.capture_reports.borrow_mut().push(report);
    }

    /// Takes the new reports of whether each peer has change capture.
    pub fn take_capture_reports(&self) -> Vec<(NodeId, bool)> {
        self.capture_reports.take()
    }

    /// Records the home of the peer that accepted a link, and forgets nodes that have left.
    fn record_home(&self, welcome: &Hello) {
        let mut homes = self.homes.borrow_mut();
        if homes.insert(welcome.incarnation, welcome.home) != Some(welcome.home) {
            let peers = self.peers.borrow();
            let is_known = |of: u64| peers.values().any(|peer| peer.incarnation == of);
            homes.retain(|of, _| *of == welcome.incarnation || is_known(*of));
            self.homes_changed.raise();
        }
    }

    /// Waits for a change of the homes, and returns all of them.
    pub async fn changed_homes(&self) -> BTreeMap<u64, u32> {
        self.homes_changed.wait().await;
        self.homes.borrow().clone()
    }

    /// From now on, rejects nodes that do not understand `level`. Such a node stays connected if it
    /// already is, but accepts no more entries. Returns whether the level has risen.
    pub fn set_format_level(&self, level: FormatLevel) -> bool {
        self.format_level.replace(level) < level
    }

    /// Whether a managed cluster may have given the sender's id to the sender's directory, in a
    /// part of the log that this node lacks. A directory that was replaced gets no further entries.
    fn has_newer_log(&self, request: &Hello) -> bool {
        let is_newer = self.last_term.get().is_some_and(|own| request.home > own);
        self.identity.is_managed && is_newer
    }

    /// Whether the application has added a member whose node has yet to join. That node is at the
    /// listed address, even if a removed node with the same id still connects.
    fn awaits_join(&self, is_member: bool, incarnation: u64) -> bool {
        self.identity.is_managed && is_member && incarnation == 0
    }

    /// Adds or updates a peer, and returns its link if that is new. The address that a connected
    /// peer advertises takes precedence: the log has a new address only after a commit, which may
    /// need this very link.
    fn upsert(&self, node: &KnownMember, is_member: bool) -> Option<Rc<PeerLink>> {
        let id = NodeId(node.id);
        let incoming = self.incoming.borrow();
        let caller = incoming.get(&id);
        let advertised = caller.and_then(|caller| caller.address.as_ref());
        let awaits_join = self.awaits_join(is_member, node.incarnation);
        let address = advertised.filter(|_| !awaits_join).unwrap_or(&node.address);
        if let Some(caller) =
            caller.filter(|_| advertised.is_some_and(|advertised| advertised != address))
        {
            caller.superseded.raise();
        }
        let mut peers = self.peers.borrow_mut();
        if let Some(peer) = peers.get_mut(&id) {
            // A removed node that is added again learns of that from the hello of a new link.
            let is_added_again = peer.incarnation != 0 && awaits_join;
            peer.incarnation = node.incarnation;
            peer.is_member = is_member;
            return if is_added_again {
                Some(peer.replace_link(address, self.shard))
            } else {
                peer.relink(address, self.shard)
            };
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

    /// A node's address: for this node the one that it advertises, if any, and for another the one
    /// that its link uses.
    pub fn address_of(&self, id: NodeId) -> Option<NodeAddress> {
        if id.0 == self.identity.node {
            let address = self.address.clone();
            return (!address.is_empty()).then_some(NodeAddress { id, address });
        }
        let peers = self.peers.borrow();
        peers.get(&id).map(|peer| peer.link.peer().clone())
    }

    /// Queues a message for the next flush. A message for an unknown node is dropped, which Raft
    /// tolerates.
    pub fn send(&self, to: NodeId, message: &Message) {
        if let Some(peer) = self.peers.borrow().get(&to) {
            peer.link.send(message);
        }
    }

    /// Sends the messages that are queued for a peer.
    pub fn flush(&self, to: NodeId) {
        if let Some(peer) = self.peers.borrow().get(&to) {
            peer.link.flush();
        }
    }

    /// Sends the messages that are queued for all peers.
    pub fn flush_all(&self) {
        for peer in self.peers.borrow().values() {
            peer.link.flush();
        }
    }

    /// Inspects a message before Raft gets it. After a rejection, a leader resends the log, which
    /// the appends that are still queued would only delay.
    pub fn received(&self, from: NodeId, message: &Message) {
        if let Message::AppendReply { result, .. } = message
            && !matches!(result, AppendResult::Accepted { .. })
        {
            self.discard_appends(from);
        }
    }

    /// Drops the appends that are queued for a peer.
    pub fn discard_appends(&self, to: NodeId) {
        if let Some(peer) = self.peers.borrow().get(&to) {
            peer.link.discard_appends();
        }
    }

    /// Keeps the hellos and the priorities of the links up to date.
    pub fn update(&self, replica: &Replica, now: Instant) {
        if self.identity.is_managed {
            self.last_term.set(replica.last_term().0.try_into().ok());
        }
        if let Some(priority) = self.ranking.borrow_mut().update(replica, now) {
            for (id, peer) in self.peers.borrow().iter() {
                peer.link.set_priority(priority(*id));
            }
        }
    }

    /// Sets whether this node's links are metered, in both directions. Call it before they run.
    pub fn set_metered(&self, is_metered: bool) {
        self.is_metered.set(is_metered);
    }

    /// The peers that should get entries as they are logged, instead of their smaller deltas.
    pub fn fast_links(&self) -> BTreeSet<NodeId> {
        let peers = self.peers.borrow();
        let fast = (peers.iter()).filter(|(_, peer)| !self.is_metered.get() && peer.link.is_fast());
        fast.map(|(id, _)| *id).collect()
    }

    /// Whether all links on which commits depend have a backlog, and not just a slow voter's.
    fn quorum_has_backlog(&self) -> bool {
        let peers = self.peers.borrow();
        let links = peers.values().filter_map(|peer| peer.link.delays_commits());
        links.reduce(|all, one| all && one).unwrap_or(false)
    }

    /// While a peer has a backlog of appends for this node: when it queued those that arrived last.
    pub fn backlog_since(&self, from: NodeId) -> Option<Instant> {
        let incoming = self.incoming.borrow();
        incoming.get(&from)?.measured.backlog_since.get()
    }

    /// Estimates how long `bytes` take on the incoming link from a peer; zero while unknown.
    pub fn transfer_time(&self, from: NodeId, bytes: usize) -> Duration {
        let incoming = self.incoming.borrow();
        let link = incoming.get(&from);
        link.map_or(Duration::ZERO, |link| {
            link.measured.speed.transfer_time(bytes)
        })
    }

    /// This node's hello for `target`.
    pub fn hello(&self, target: NodeId, purpose: Purpose) -> Hello {
        let peers = self.peers.borrow();
        let target_incarnation = peers.get(&target).map_or(0, |peer| peer.incarnation);
        let home = if self.identity.is_managed {
            self.last_term.get()
        } else {
            self.homes.borrow().get(&target_incarnation).copied()
        };
        Hello {
            version_min: version_at(self.format_level.get().max(FormatLevel::OLDEST_SERVED)),
            cluster: self.cluster(),
            address: self.address.clone(),
            target_incarnation,
            home: home.unwrap_or(0),
            shard: self.shard as u16,
            ..hello(&self.identity, target, purpose)
        }
    }

    /// Opens a connection to a node, separate from its link.
    ///
    /// # Errors
    /// The node is unreachable, or rejects this node.
    pub async fn dial(&self, to: &NodeAddress, purpose: Purpose) -> Result<Stream> {
        let request = self.hello(to.id, purpose);
        let (stream, response) = link::dial(to, &request, &self.transport).await?;
        match response.verdict {
            Verdict::Accepted => Ok(stream),
            _ => Err(Error::new(
                ErrorKind::ConnectionAborted,
                response.reason(&request),
            )),
        }
    }

    /// Asks the node at an address to identify itself. If it is a member that was known at another
    /// address, returns the new link to it, or records that it was recovered.
    pub async fn probe(&self, seed: &Seed) -> Option<Rc<PeerLink>> {
        // Any node rejects the target 0, but identifies itself in its response.
        let request = self.hello(NodeId(0), Purpose::Link);
        let (_, response) = link::dial_at(seed, &request, &self.transport).await.ok()?;
        let mut peers = self.peers.borrow_mut();
        let peer = peers.get_mut(&response.sender)?;
        if !peer.is_member || peer.incarnation != response.incarnation {
            return None;
        }
        if response.cluster == request.cluster {
            return peer.relink(seed.address_of(&response.address), self.shard);
        }
        // If the member itself is connected, only a copy of its directory was recovered.
        if !peer.link.is_connected() {
            self.recovered.observe(request.cluster, &response);
        }
        None
    }

    /// Whether the link to some member is down.
    pub fn lacks_a_member(&self) -> bool {
        let peers = self.peers.borrow();
        (peers.values()).any(|peer| peer.is_member && !peer.link.is_connected())
    }

    /// Responds to a hello.
    pub fn respond(&self, request: &Hello) -> Hello {
        let response = self.hello(request.sender, request.purpose);
        let verdict = self.decide(request, &response);
        Hello {
            verdict,
            home: self.identity.home,
            lacks_capture: !self.has_capture,
            ..response
        }
    }

    fn decide(&self, request: &Hello, response: &Hello) -> Verdict {
        let identity = &self.identity;
        let is_me = request.target.0 == identity.node
            && [0, identity.incarnation].contains(&request.target_incarnation);
        let peers = self.peers.borrow();
        let peer = peers.get(&request.sender);
        let known = peer.map_or(0, |peer| peer.incarnation);
        let is_replaced = peer.is_some_and(|peer| {
            if self.awaits_join(peer.is_member, known) {
                peer.link.peer().address != request.address
            } else {
                ![0, request.incarnation].contains(&known)
            }
        });
        if !request.has_common_version(response) {
            Verdict::NoCommonVersion
        } else if !is_me {
            Verdict::NotMe
        } else if request.cluster != 0 && request.cluster != response.cluster {
            Verdict::OtherCluster
        } else if is_replaced && !self.has_newer_log(request) {
            Verdict::OtherIncarnation
        } else if (u32::from(request.shard), u32::from(request.shards))
            != (self.shard, identity.shards)
        {
            Verdict::OtherShards
        } else if request.cluster != 0 && request.extensions != identity.extensions {
            Verdict::OtherExtensions
        } else if request.cluster != 0 && request.lease_promise_ms != identity.lease_promise_ms {
            Verdict::OtherLeases
        } else if formation::has_other_list(identity, request) {
            Verdict::NotMember
        } else if request.cluster != 0 || (request.purpose == Purpose::Formation && known != 0) {
            Verdict::Accepted
        } else if known == 0 {
            Verdict::NotMember
        } else {
            Verdict::NotFormed
        }
    }

    /// Registers the newest connection of an accepted peer. Also returns the link to the peer, if
    /// that is new.
    pub fn accept(&self, request: &Hello) -> (Rc<Incoming>, Option<Rc<PeerLink>>) {
        // A misconfigured node may advertise an invalid address, which must not replace the
        // existing link.
        let address = AddressSyntax::of(self.transport.has_dialer())
            .check(&request.address)
            .is_ok();
        let address = address.then(|| request.address.clone());
        executor::address::forget(&request.address);
        let incoming = Rc::new(Incoming {
            address: address.clone(),
            superseded: Signal::default(),
            measured: Measurements::default(),
            is_metered: self.is_metered.get(),
        });
        let before = self
            .incoming
            .borrow_mut()
            .insert(request.sender, Rc::clone(&incoming));
        if let Some(before) = before {
            before.superseded.raise();
        }
        if let Some(peer) = self.peers.borrow_mut().get_mut(&request.sender) {
            if peer.incarnation != 0 {
                peer.incarnation = request.incarnation;
            }
            let new = address.and_then(|address| peer.relink(&address, self.shard));
            peer.link.redial_now();
            return (incoming, new);
        }
        let caller = KnownMember {
            id: request.sender.0,
            incarnation: request.incarnation,
            address: request.address.clone(),
        };
        (incoming, self.upsert(&caller, false))
    }

    /// Records that a connection has ended. Returns whether it was the peer's newest one, in which
    /// case the peer is lost. The end of an older one may be detected late, and implies nothing
    /// about the peer.
    pub fn ended(&self, from: NodeId, incoming: &Rc<Incoming>) -> bool {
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

/// The hello for `target`, with only the fields that follow from `identity`.
fn hello(identity: &Identity, target: NodeId, purpose: Purpose) -> Hello {
    Hello {
        version_min: version_at(FormatLevel::OLDEST_SERVED),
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
mod tests;
