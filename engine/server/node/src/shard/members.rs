//! A shard's view of the other members, and its links to them.

mod capture;
mod duplicate_cluster;
mod health;
mod introduction;
mod leader_priority;
mod other_cluster;
mod recovered;
mod settings;
mod successor;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

pub(super) use capture::CaptureSupport;
pub(super) use duplicate_cluster::DuplicateDetector;
pub(super) use health::Health;
use ringlite_entries::Member;
use ringlite_log::KnownMember;
use ringlite_peers::copies::Copies;
use ringlite_peers::handshake::Hello;
use ringlite_peers::link::{self, PeerLink};
use ringlite_peers::seeds::Seeds;
use ringlite_peers::{Incoming, Peers};
use ringlite_raft::{MemberRole, Membership, NodeId};
use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor;
use ringlite_runtime::stream::Stream;

use super::halt::Halt;
use super::handles::Shards;
use super::replica_handle::ReplicaHandle;
use super::{Shard, TICK};

/// How often a node without a leader searches its seed addresses for the other members.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the links in line with the configuration, and passes their events to the replica.
pub(super) struct Members {
    /// The member list that was last logged.
    logged: RefCell<String>,
    has_logged_removal: Cell<bool>,
    has_new_links: Cell<bool>,
    copies: RefCell<Copies>,
    has_reported_copies: Cell<bool>,
    fast_links: RefCell<BTreeSet<NodeId>>,
    replica: ReplicaHandle,
    peers: Rc<Peers>,
    shards: Shards,
    halt: Halt,
}

impl Members {
    pub(super) fn new(
        replica: &ReplicaHandle,
        peers: &Rc<Peers>,
        shards: &Shards,
        halt: &Halt,
    ) -> Rc<Self> {
        Rc::new(Self {
            logged: RefCell::default(),
            has_logged_removal: Cell::new(false),
            has_new_links: Cell::new(false),
            copies: RefCell::default(),
            has_reported_copies: Cell::new(false),
            fast_links: RefCell::default(),
            replica: replica.clone(),
            peers: Rc::clone(peers),
            shards: shards.clone(),
            halt: halt.clone(),
        })
    }

    /// Adopts a new configuration, and connects to its new members.
    pub(super) fn set(self: &Rc<Self>, members: &[Member]) {
        if !self.peers.place().is_first() {
            executor::spawn(Rc::clone(self).publish_voters()).detach();
        }
        let described = members
            .iter()
            .map(|member| format!("{} ({})", member.node_address(), member.role));
        let described = described.collect::<Vec<_>>().join(", ");
        // The configuration also changes in details that are not logged.
        if *self.logged.borrow() != described {
            info!("{}the members are {described}", self.peers.place().prefix());
            self.logged.replace(described);
        }
        let format_level = self.replica.with(Replica::format_level);
        if self.peers.set_format_level(format_level) {
            info!(
                "{}the format level is {format_level}: versions of Ringlite that do not support \
                 it are rejected",
                self.peers.place().prefix()
            );
        }
        if let Some(members) = self.members_to_link(members) {
            self.run_links(self.peers.set(&members));
        }
    }

    /// The members to keep links to; `None` to keep the present links.
    ///
    /// A configuration without this node may be from before it joined. Its addresses may then be
    /// those of an image, and in a managed cluster its ids may have meant other nodes. Since
    /// each link of a managed cluster passes through the application, only its voters connect to
    /// all members.
    fn members_to_link(&self, members: &[Member]) -> Option<Vec<KnownMember>> {
        let needs_all = match self.replica.with(Replica::consensus).membership {
            _ if !self.replica.with(Replica::has_been_member) => return None,
            _ if !self.peers.identity().is_managed => true,
            Membership::Member(role) => role == MemberRole::Voter,
            Membership::Outside | Membership::Removed => return None,
        };
        let linked = members
            .iter()
            .filter(|it| needs_all || it.role == MemberRole::Voter);
        Some(linked.map(KnownMember::from).collect())
    }

    /// Publishes the voters that this shard needs, until its configuration is committed.
    async fn publish_voters(self: Rc<Self>) {
        while !self.halt.is_raised() {
            let voters = self.replica.with(Replica::needed_voters);
            self.shards.set_voters(self.peers.place().number, &voters);
            let raft = self.replica.with(Replica::consensus);
            if raft.configuration_index <= raft.commit {
                return;
            }
            executor::sleep(TICK).await;
        }
    }

    /// Logs once that this node was removed from the cluster. Called with each tick.
    pub(super) fn report_own_removal(&self) {
        if self.replica.with(Replica::is_removed) && !self.has_logged_removal.replace(true) {
            let prefix = self.peers.place().prefix();
            let remedy = if self.peers.identity().is_managed {
                "add it again"
            } else {
                "start it with an empty data directory and --join"
            };
            warn!(
                "{prefix}this node was removed from the cluster: it no longer serves requests \
                 and can be stopped; to bring it back, {remedy}"
            );
        }
    }

    /// Warns about members that run twice. Called with each tick.
    pub(super) fn report_copies(&self) {
        let warning = |(NodeId(id), [one, other]): (NodeId, [&str; 2])| {
            format!(
                "node {id} runs twice, at {one} and at {other}, on copies of one data directory, \
                 which can lose commits: stop the copy, save any data that only it has, and start \
                 it with an empty data directory and --join"
            )
        };
        let warnings = Vec::from_iter(self.copies.borrow().found(Instant::now()).map(warning));
        if self.has_reported_copies.replace(!warnings.is_empty()) || !warnings.is_empty() {
            self.shards.set_warnings("copies", warnings);
        }
    }

    /// Tells the replica which links are fast, if that has changed.
    pub(super) fn report_fast_links(&self) {
        let fast = self.peers.fast_links();
        if self.fast_links.replace(fast.clone()) != fast {
            self.replica.push(Input::FastLinks(fast));
        }
    }

    /// Registers the link of a peer whose hello was accepted.
    pub(super) fn accept(&self, hello: &Hello) -> Rc<Incoming> {
        let (incoming, new) = self.peers.accept(hello);
        if self.peers.place().is_first() {
            (self.copies.borrow_mut()).observe(hello.sender, &hello.address, Instant::now());
        }
        self.replica.push(Input::PeerConnected {
            peer: hello.sender,
            format_level_max: hello.format_level_max(),
        });
        self.run_links(new);
        incoming
    }

    /// Receives the messages of an accepted peer until its connection ends.
    pub(super) async fn receive(&self, stream: Stream, from: NodeId, incoming: &Rc<Incoming>) {
        let deliver = |message| {
            self.peers.received(from, &message);
            self.replica.push(Input::Receive { from, message });
        };
        link::receive(stream, from, incoming, deliver).await;
        // The peer may have opened another connection in the meantime.
        if self.peers.ended(from, incoming) {
            // Raft starts over with a probe.
            self.peers.discard_appends(from);
            self.replica.push(Input::PeerLost { peer: from });
        }
    }

    /// Starts the tasks of new links.
    pub(super) fn run_links(&self, links: impl IntoIterator<Item = Rc<PeerLink>>) {
        for link in links {
            executor::spawn_urgent(link.run(Rc::clone(&self.peers))).detach();
            self.has_new_links.set(true);
        }
    }

    /// Whether a link was started since the last call.
    pub(super) fn take_has_new_links(&self) -> bool {
        self.has_new_links.take()
    }

    /// Searches the seed addresses for members whenever no leader is known, since all members may
    /// have changed their addresses since they were last in contact. A sole voter also searches for
    /// a missing member, which may have been recovered at another address.
    async fn search(&self, seeds: &Seeds) {
        let mut has_waited = false;
        while !self.halt.is_raised() {
            let is_lost = has_waited && self.replica.with(Replica::leader_id).is_none();
            if is_lost || self.replica.with(Replica::is_sole_voter) && self.peers.lacks_a_member() {
                for seed in seeds.look_up().await {
                    self.run_links(self.peers.probe(&seed).await);
                }
            }
            executor::sleep(SEARCH_INTERVAL).await;
            has_waited = true;
        }
    }
}

impl Shard {
    /// See [`Members::search`].
    pub(crate) async fn look_for_members(self: Rc<Self>, seeds: Seeds) {
        self.members.search(&seeds).await;
    }
}
