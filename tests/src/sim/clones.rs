//! Clusters grow from images of single nodes, while their nodes are cloned, reset to images, and
//! moved to each other's addresses.
//!
//! The handshake and the detection of copies are real. Replication is not simulated: a number
//! stands for each history, and nodes with different histories must never accept each other.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringlite_log::cluster_id::with_branch;
use ringlite_log::{Identity, KnownMember};
use ringlite_os::transport::Transport;
use ringlite_peers::Peers;
use ringlite_peers::copies::Copies;
use ringlite_peers::handshake::{Purpose, Verdict};
use ringlite_raft::NodeId;

use super::random::Random;
use super::tally::{Kind, Tally};

const ADDRESSES: u64 = 8;
const STEPS: u64 = 200;
/// The rounds of connections after which two copies must be reported.
const ROUNDS_OF_COPIES: u32 = 3;

#[derive(Clone)]
struct Directory {
    identity: Identity,
    /// The members in its log.
    members: Vec<KnownMember>,
    history: u64,
}

impl Directory {
    fn start(&self, address: &str) -> Peers {
        let peers = Peers::new(
            self.identity.clone(),
            address.into(),
            0,
            Transport::default(),
        );
        peers.set(&self.members);
        peers
    }

    fn as_member(&self, address: &str) -> KnownMember {
        KnownMember {
            id: self.identity.node,
            address: address.to_owned(),
            incarnation: self.identity.incarnation,
        }
    }
}

struct Site {
    /// The running nodes by address.
    nodes: BTreeMap<String, Directory>,
    images: Vec<Directory>,
    random: Random,
}

pub(super) fn run(seed: u64, tally: &mut Tally) {
    let mut random = Random::new(seed.rotate_left(16));
    let mut identity = Identity::new(NodeId(1), random.number(), Vec::new());
    identity.cluster = Some(with_branch(random.number().into(), random.number()));
    let mut image = Directory {
        identity,
        members: Vec::new(),
        history: 0,
    };
    image.members = vec![image.as_member("factory:1")];
    image.identity.members.clone_from(&image.members);
    let mut site = Site {
        nodes: BTreeMap::new(),
        images: vec![image],
        random,
    };
    for _ in 0..STEPS {
        let (one, other) = (site.address(), site.address());
        match site.random.below(8) {
            0 => site.start_image(&one),
            1 => site.take_image(&one),
            2 => site.move_node(&one, &other),
            3 => site.clone_member(&one, tally),
            _ => site.join(&one, &other),
        }
        site.connect_all(tally);
    }
}

impl Site {
    fn address(&mut self) -> String {
        format!("host{}:1", self.random.below(ADDRESSES))
    }

    /// It replaces whatever ran at the address, and accepts writes.
    fn start_image(&mut self, address: &str) {
        let chosen = self.random.below(self.images.len() as u64) as usize;
        let mut directory = self.images[chosen].clone();
        directory.history = self.random.number();
        directory.members = vec![directory.as_member(address)];
        self.nodes.insert(address.to_owned(), directory);
    }

    fn take_image(&mut self, address: &str) {
        let alone = self.nodes.get(address).filter(|it| it.members.len() == 1);
        self.images.extend(alone.cloned());
    }

    fn move_node(&mut self, from: &str, to: &str) {
        if let Some(directory) = self.nodes.remove(from) {
            let (history, member) = (directory.history, directory.as_member(to));
            self.nodes.insert(to.to_owned(), directory);
            self.set_member(history, &member);
        }
    }

    fn set_member(&mut self, history: u64, member: &KnownMember) {
        for node in self.nodes.values_mut().filter(|it| it.history == history) {
            node.members.retain(|it| it.id != member.id);
            node.members.push(member.clone());
        }
    }

    /// A new node joins, unless the leader crashes after it has saved its branch.
    fn join(&mut self, address: &str, leader: &str) {
        let Some(directory) = self.nodes.get_mut(leader).filter(|_| address != leader) else {
            return;
        };
        let peers = directory.start(leader);
        if peers.has_always_been_alone() {
            let cluster = with_branch(peers.cluster(), self.random.number());
            directory.identity.cluster = Some(cluster);
        }
        if self.random.per_mille(300) {
            return;
        }
        let mut joined = directory.clone();
        // Ids follow from log indexes, so those of two histories are sometimes equal.
        let highest = joined.members.iter().map(|it| it.id).max();
        joined.identity.node = highest.unwrap_or(0) + self.random.between(1, 2);
        (joined.identity.incarnation, joined.identity.joins) = (self.random.number(), true);
        let (history, member) = (joined.history, joined.as_member(address));
        joined.identity.members = [&joined.members[..], std::slice::from_ref(&member)].concat();
        self.nodes.insert(address.to_owned(), joined);
        self.set_member(history, &member);
    }

    /// A copy of a member runs for a while, and every other member must report that.
    fn clone_member(&self, address: &str, tally: &mut Tally) {
        let Some(original) = self.nodes.get(address) else {
            return;
        };
        let copies = [address, "clone:1"].map(|address| original.start(address));
        let is_witness =
            |(at, it): &(&String, &Directory)| it.history == original.history && *at != address;
        for (at, witness) in self.nodes.iter().filter(is_witness) {
            let (peers, mut seen, mut now) = (witness.start(at), Copies::default(), Instant::now());
            for copy in (0..ROUNDS_OF_COPIES).flat_map(|_| &copies) {
                let hello = copy.hello(NodeId(witness.identity.node), Purpose::Link);
                assert_eq!(peers.respond(&hello).verdict, Verdict::Accepted);
                seen.observe(hello.sender, &hello.address, now);
                now += Duration::from_secs(1);
            }
            assert_eq!(seen.found(now).count(), 1, "a clone is not reported");
            tally.count(Kind::CloneReported);
        }
    }

    fn connect_all(&self, tally: &mut Tally) {
        let nodes = self.nodes.iter();
        let running = BTreeMap::from_iter(nodes.map(|(at, it)| (at, (it, it.start(at)))));
        for (caller, peers) in running.values() {
            let others = caller.members.iter();
            for member in others.filter(|it| it.id != caller.identity.node) {
                let Some((called, responder)) = running.get(&member.address) else {
                    continue;
                };
                let hello = peers.hello(NodeId(member.id), Purpose::Link);
                let is_meant = called.identity.incarnation == member.incarnation;
                let has_diverged = called.history != caller.history;
                assert_eq!(
                    responder.respond(&hello).verdict == Verdict::Accepted,
                    is_meant && !has_diverged,
                    "a node accepts another history, or rejects its own"
                );
                let is_reported = responder.is_taken_for_a_copy(&hello);
                let is_due = has_diverged && !called.identity.joins;
                assert_eq!(is_reported, is_due, "report of an image");
                tally.add(Kind::ImageRejected, is_reported.into());
            }
        }
    }
}
