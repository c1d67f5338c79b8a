//! Nodes that know only a name become one cluster: in any order of starts, with crashes, new
//! addresses, lost and late answers, and a name server that tells each of them something else.

use ringlite_raft::formation::discovery::{Answer, Decision, Newcomer, Pledge, Seeker};

use super::random::Random;
use super::tally::{Kind, Tally};

/// So many first starts are tried for each seed.
const STARTS: u64 = 10;
const EXPECTED: usize = 3;
/// With one more, two groups could each be shown without the other.
const NODES_MAX: u64 = 2 * EXPECTED as u64 - 1;
/// How long it may take once nothing goes wrong any more.
const HEALING: u64 = 200;

/// What a data directory holds.
enum Kept {
    Seeks(Option<Pledge>),
    Founded(Pledge),
    Joined(u128),
}

struct Node {
    own: Newcomer,
    kept: Kept,
    process: Option<Process>,
    starts_at: u64,
    /// Whom the name leads to, for this node.
    shown: Vec<usize>,
}

struct Process {
    seeker: Seeker,
    /// Who has still to be reached in this round, and when.
    asking: Vec<(usize, u64)>,
    answers: Vec<Answer>,
    decides_at: Option<u64>,
}

struct Start {
    nodes: Vec<Node>,
    random: Random,
    now: u64,
    /// Until then things go wrong: so many of a thousand.
    storm_until: u64,
    faults_per_mille: u64,
}

pub(super) fn run(seed: u64, tally: &mut Tally) {
    let mut random = Random::new(!seed);
    for _ in 0..STARTS {
        let count = random.one_of(&[EXPECTED as u64, EXPECTED as u64 + 1, NODES_MAX]);
        let mut start = Start::new(count, random.fork());
        while start.nodes.iter().any(|node| node.cluster().is_none()) {
            start.step();
            start.check();
        }
        tally.count(match start.nodes.len() {
            EXPECTED => Kind::Discovered,
            _ => Kind::DiscoveredAmongMore,
        });
    }
}

impl Node {
    fn is(&self, newcomer: &Newcomer) -> bool {
        self.own.incarnation == newcomer.incarnation
    }

    fn cluster(&self) -> Option<u128> {
        match &self.kept {
            Kept::Seeks(_) => None,
            Kept::Founded(pledge) => Some(pledge.cluster()),
            Kept::Joined(cluster) => Some(*cluster),
        }
    }

    fn answer(&self) -> Answer {
        match (&self.process, self.cluster()) {
            (None, _) => Answer::None,
            (Some(_), Some(cluster)) => Answer::Member {
                incarnation: self.own.incarnation,
                cluster,
            },
            (Some(process), None) => Answer::Seeks {
                node: self.own.clone(),
                proposal: process.seeker.proposal(),
            },
        }
    }
}

impl Start {
    fn new(count: u64, mut random: Random) -> Self {
        let storm_until = random.one_of(&[20, 300, 3_000]);
        let node = |number| Node {
            own: Newcomer {
                address: format!("node{number}:9000"),
                incarnation: random.number(),
            },
            kept: Kept::Seeks(None),
            process: None,
            starts_at: random.below(storm_until / 4),
            shown: Vec::new(),
        };
        Self {
            nodes: (0..count).map(node).collect(),
            faults_per_mille: random.one_of(&[0, 20, 100]),
            random,
            now: 0,
            storm_until,
        }
    }

    fn fails(&mut self) -> bool {
        self.now < self.storm_until && self.random.per_mille(self.faults_per_mille)
    }

    fn step(&mut self) {
        self.now += 1;
        assert!(
            self.now < self.storm_until + HEALING,
            "nodes that find each other do not become a cluster"
        );
        self.change_name();
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            if node.process.is_none() && node.starts_at <= self.now {
                let pledge = match &node.kept {
                    Kept::Seeks(pledge) => pledge.clone(),
                    _ => None,
                };
                let random = self.random.number();
                node.process = Some(Process {
                    seeker: Seeker::new(node.own.clone(), EXPECTED, 1, pledge, random),
                    asking: Vec::new(),
                    answers: Vec::new(),
                    decides_at: None,
                });
            } else if node.process.is_some() && self.fails() && self.random.per_mille(200) {
                self.crash(at);
            } else if self.nodes[at].cluster().is_none() {
                self.seek(at);
            }
        }
    }

    /// Some nodes are told of each other, and keep that until they are told something else.
    fn change_name(&mut self) {
        let is_healed = self.now >= self.storm_until;
        if is_healed || self.random.per_mille(150) {
            let all = 0..self.nodes.len();
            let shown: Vec<_> = all
                .filter(|_| is_healed || self.random.per_mille(600))
                .collect();
            for at in &shown {
                self.nodes[*at].shown.clone_from(&shown);
            }
        }
    }

    fn crash(&mut self, at: usize) {
        self.nodes[at].process = None;
        self.nodes[at].starts_at = self.now + self.random.between(1, 30);
        if self.random.per_mille(100) {
            self.nodes[at].own.address = format!("node{}:9000", self.random.number());
        }
    }

    /// A node goes on with its round.
    fn seek(&mut self, at: usize) {
        let mut heard: Vec<_> = self.nodes.iter().map(Node::answer).collect();
        for answer in &mut heard {
            if self.fails() {
                *answer = Answer::None;
            }
        }
        let mut asked = self.nodes[at].shown.clone();
        let proposer = self.nodes[at].process.as_ref().and_then(|process| {
            let proposer = process.seeker.pledge()?.proposer();
            self.nodes.iter().position(|node| node.is(proposer))
        });
        asked.extend(proposer);
        let (now, random) = (self.now, &mut self.random);
        let Some(process) = &mut self.nodes[at].process else {
            return;
        };
        let Some(decides_at) = process.decides_at else {
            process.asking = asked
                .iter()
                .map(|at| (*at, now + random.between(1, 3)))
                .collect();
            process.decides_at = Some(now + random.one_of(&[3, 3, 4, 20]));
            return;
        };
        let reached = process.asking.extract_if(.., |(_, due)| *due <= now);
        process
            .answers
            .extend(reached.map(|(at, _)| heard[at].clone()));
        if decides_at <= now {
            process.decides_at = None;
            let answers = std::mem::take(&mut process.answers);
            let decision = process.seeker.decide(&answers);
            let pledge = process.seeker.pledge().cloned();
            if self.fails() {
                self.crash(at);
            } else {
                self.carry_out(at, decision, pledge, &answers);
            }
        }
    }

    fn carry_out(&mut self, at: usize, what: Decision, pledge: Option<Pledge>, heard: &[Answer]) {
        let cluster = |answer: &Answer| match answer {
            Answer::Member { cluster, .. } => Some(*cluster),
            _ => None,
        };
        self.nodes[at].kept = match what {
            Decision::Wait(_) => return,
            Decision::KeepPledge => Kept::Seeks(pledge),
            Decision::Bootstrap(pledge) => Kept::Founded(pledge),
            Decision::Join => Kept::Joined(heard.iter().find_map(cluster).expect("a member")),
        };
    }

    /// There is one cluster at the most, and each of its founders is one, or will be.
    fn check(&self) {
        let founded = self.nodes.iter().find_map(|node| match &node.kept {
            Kept::Founded(pledge) => Some(pledge),
            _ => None,
        });
        let Some(founded) = founded else {
            return;
        };
        assert_eq!(founded.founders.len(), EXPECTED);
        for node in &self.nodes {
            let is_other = |cluster| cluster != founded.cluster();
            assert!(!node.cluster().is_some_and(is_other), "two clusters");
            let stands_by = match &node.kept {
                Kept::Founded(pledge) | Kept::Seeks(Some(pledge)) => pledge == founded,
                Kept::Seeks(None) | Kept::Joined(_) => false,
            };
            let is_founder = founded.founders.iter().any(|founder| node.is(founder));
            assert!(
                stands_by || !is_founder,
                "a founder is free to found another cluster"
            );
        }
    }
}
