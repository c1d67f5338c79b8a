//! Bootstraps exactly one cluster from nodes that find each other by a DNS name.
//!
//! A [`Seeker`] works in rounds. In each it resolves the name, queries every address, and derives a
//! [`Decision`] from the responses. The next round starts only when that is carried out.
//!
//! 1. If enough newcomers are found, and all respond, the one with the lowest address makes a
//!    [`Proposal`].
//! 2. Each other newcomer that finds exactly the same set durably records a [`Pledge`].
//! 3. When all have pledged, the proposer bootstraps the cluster. The others see that, and follow.
//!
//! The proposer abandons its proposal when it finds a different set or restarts, and never revives
//! one. A pledge binds until its proposer is seen without the proposal. So a node bootstraps at
//! most one cluster, whatever the name server returns to each node. Two clusters can form only from
//! two groups of the expected size, if the name shows each group without the other.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::Xxh3;

/// A node that has no cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Newcomer {
    /// Its advertised address.
    pub address: String,
    /// The incarnation of its data directory.
    pub incarnation: u64,
}

/// An attempt to bootstrap a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// A digest of the newcomers that the proposer has found, and of the settings that all must
    /// share.
    pub view: u64,
    /// Distinguishes it from all other proposals of its proposer. Never 0.
    pub attempt: u64,
}

/// A node's promise to support one proposal, and no other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pledge {
    /// The proposal.
    pub proposal: Proposal,
    /// The initial members, whose ids count from 1. The first is the proposer.
    pub founders: Vec<Newcomer>,
}

impl Pledge {
    /// The id that the cluster will have.
    pub fn cluster(&self) -> u128 {
        u128::from(self.proposer().incarnation) << 64 | u128::from(self.proposal.attempt)
    }

    /// The node that made the proposal.
    pub fn proposer(&self) -> &Newcomer {
        &self.founders[0]
    }
}

/// The response from one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// No valid response.
    None,
    /// A node that is also looking for its cluster.
    Seeks {
        /// Its identity.
        node: Newcomer,
        /// The proposal that it has made or pledged to.
        proposal: Option<Proposal>,
    },
    /// A member of a cluster.
    Member {
        /// The incarnation of its data directory.
        incarnation: u64,
        /// Its cluster.
        cluster: u128,
    },
}

/// The action that a node must take after a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Wait for the next round.
    Wait(Obstacle),
    /// Store [`Seeker::pledge`] durably, before responding to another node.
    KeepPledge,
    /// Durably become an initial member of this cluster, before responding to another node.
    Bootstrap(Pledge),
    /// Request to join from the members that have responded.
    Join,
}

/// The reason why a node waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// An address did not respond.
    Silence,
    /// Fewer newcomers were found than are expected.
    TooFew {
        /// The number that was found.
        found: usize,
    },
    /// The node itself was not found.
    Unlisted,
    /// Two newcomers have one address, or copies of one data directory.
    Twins(Newcomer, Newcomer),
    /// The newcomers do not all find the same set yet.
    Disagreement,
    /// The proposer to which this node has pledged has not decided yet.
    Proposer(Newcomer),
    /// A cluster exists, but none of its members responds now.
    ClusterGone,
    /// Members of several clusters were found.
    SeveralClusters,
}

#[derive(Clone, Debug)]
enum State {
    Searching,
    Proposing(Proposal),
    Pledged(Pledge),
    /// It has seen a cluster, and will not bootstrap another one.
    Joining,
}

/// A node that looks for its cluster.
#[derive(Clone, Debug)]
pub struct Seeker {
    own: Newcomer,
    expected: usize,
    shards: u32,
    attempt: u64,
    state: State,
}

impl Seeker {
    /// A seeker that bootstraps a cluster of `expected` nodes with this many `shards`, unless it
    /// finds one. `pledge` is its stored pledge, and `random` must be new for each start.
    pub fn new(
        own: Newcomer,
        expected: usize,
        shards: u32,
        pledge: Option<Pledge>,
        random: u64,
    ) -> Self {
        assert!(expected > 0, "a cluster has a member");
        Self {
            own,
            expected,
            shards,
            attempt: random,
            state: pledge.map_or(State::Searching, State::Pledged),
        }
    }

    /// The proposal that it reports to other nodes.
    pub fn proposal(&self) -> Option<Proposal> {
        match &self.state {
            State::Proposing(proposal) => Some(*proposal),
            State::Pledged(pledge) => Some(pledge.proposal),
            State::Searching | State::Joining => None,
        }
    }

    /// The pledge that binds it. Each round must query the proposer, even if the name omits it.
    pub fn pledge(&self) -> Option<&Pledge> {
        match &self.state {
            State::Pledged(pledge) => Some(pledge),
            _ => None,
        }
    }

    /// Decides from the responses of a round, one for each address.
    pub fn decide(&mut self, answers: &[Answer]) -> Decision {
        let cluster = |answer: &Answer| match answer {
            Answer::Member { cluster, .. } => Some(*cluster),
            _ => None,
        };
        let clusters: BTreeSet<u128> = answers.iter().filter_map(cluster).collect();
        if let Some(pledge) = self.pledge().cloned() {
            return self.follow_pledge(pledge, answers, &clusters);
        }
        if !clusters.is_empty() {
            self.state = State::Joining;
        }
        match (&self.state, clusters.len()) {
            (State::Joining, 0) => Decision::Wait(Obstacle::ClusterGone),
            (State::Joining, 1) => Decision::Join,
            (State::Joining, _) => Decision::Wait(Obstacle::SeveralClusters),
            _ => self.seek(answers).unwrap_or_else(|obstacle| {
                self.state = State::Searching;
                Decision::Wait(obstacle)
            }),
        }
    }

    fn follow_pledge(
        &mut self,
        pledge: Pledge,
        answers: &[Answer],
        clusters: &BTreeSet<u128>,
    ) -> Decision {
        // A sole founder replaces the high bits of the id when a second member joins.
        let is_founded = (clusters.iter()).any(|it| *it as u64 == pledge.cluster() as u64);
        // This node may have returned at another address.
        let is_own = |founder: &Newcomer| founder.incarnation == self.own.incarnation;
        if is_founded && pledge.founders.iter().any(is_own) {
            return Decision::Bootstrap(pledge);
        }
        let proposer = pledge.proposer();
        let has_given_up = |answer: &Answer| match answer {
            Answer::None => mutation!(PledgeEndsWithSilence),
            Answer::Seeks { node, proposal } => {
                node.incarnation == proposer.incarnation && *proposal != Some(pledge.proposal)
            }
            Answer::Member { incarnation, .. } => *incarnation == proposer.incarnation,
        };
        if !is_founded && !answers.iter().any(has_given_up) {
            return Decision::Wait(Obstacle::Proposer(proposer.clone()));
        }
        self.state = if clusters.is_empty() {
            State::Searching
        } else {
            State::Joining
        };
        Decision::KeepPledge
    }

    fn seek(&mut self, answers: &[Answer]) -> Result<Decision, Obstacle> {
        let found = self.newcomers(answers)?;
        let view = self.digest(&found);
        let founders = found.iter().take(self.expected);
        let founders = founders.map(|(node, _)| (*node).clone()).collect();
        let (first, proposed) = found[0];
        if *first != self.own {
            let proposal = proposed.filter(|proposal| proposal.view == view);
            let proposal = proposal.ok_or(Obstacle::Disagreement)?;
            self.state = State::Pledged(Pledge { proposal, founders });
            return Ok(Decision::KeepPledge);
        }
        let proposal = match self.state {
            State::Proposing(proposal) if proposal.view == view => proposal,
            _ => {
                self.attempt = self.attempt.wrapping_add(1).max(1);
                let attempt = self.attempt;
                Proposal { view, attempt }
            }
        };
        self.state = State::Proposing(proposal);
        let has_pledged = |(_, pledged): &(_, Option<Proposal>)| {
            *pledged == Some(proposal) || mutation!(FoundedWithoutPledges)
        };
        Ok(if found[1..].iter().all(has_pledged) {
            Decision::Bootstrap(Pledge { proposal, founders })
        } else {
            Decision::Wait(Obstacle::Disagreement)
        })
    }

    /// All newcomers that were found, ordered by address, if they can bootstrap a cluster.
    fn newcomers<'a>(
        &self,
        answers: &'a [Answer],
    ) -> Result<Vec<(&'a Newcomer, Option<Proposal>)>, Obstacle> {
        let seeks = |answer: &'a Answer| match answer {
            Answer::Seeks { node, proposal } => Ok((node, *proposal)),
            _ => Err(Obstacle::Silence),
        };
        let mut found = answers.iter().map(seeks).collect::<Result<Vec<_>, _>>()?;
        found.sort_by_key(|(node, _)| *node);
        // A name may resolve to several addresses of one node.
        found.dedup_by_key(|(node, _)| *node);
        for (position, (node, _)) in found.iter().enumerate() {
            let is_twin = |other: &&Newcomer| {
                other.address == node.address || other.incarnation == node.incarnation
            };
            if let Some(twin) = found[..position].iter().map(|at| at.0).find(is_twin) {
                return Err(Obstacle::Twins(twin.clone(), (*node).clone()));
            }
        }
        if found.len() < self.expected {
            return Err(Obstacle::TooFew { found: found.len() });
        }
        if found.iter().any(|(node, _)| **node == self.own) {
            Ok(found)
        } else {
            Err(Obstacle::Unlisted)
        }
    }

    fn digest(&self, found: &[(&Newcomer, Option<Proposal>)]) -> u64 {
        let mut hash = Xxh3::new();
        hash.update(&(self.expected as u64).to_le_bytes());
        hash.update(&self.shards.to_le_bytes());
        for (node, _) in found {
            hash.update(&node.incarnation.to_le_bytes());
            hash.update(&(node.address.len() as u64).to_le_bytes());
            hash.update(node.address.as_bytes());
        }
        hash.digest()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> Newcomer {
        Newcomer {
            address: format!("host{number}:1"),
            incarnation: number * 10,
        }
    }

    fn seeker(number: u64) -> Seeker {
        Seeker::new(node(number), 2, 1, None, 100)
    }

    fn answer(seeker: &Seeker) -> Answer {
        Answer::Seeks {
            node: seeker.own.clone(),
            proposal: seeker.proposal(),
        }
    }

    fn member(cluster: u128) -> Answer {
        Answer::Member {
            incarnation: 99,
            cluster,
        }
    }

    #[test]
    fn a_seeker_reports_why_it_waits() {
        let [one, two, three] = [1, 2, 3].map(|number| answer(&seeker(number)));
        let twin = Newcomer {
            incarnation: 11,
            ..node(1)
        };
        let of_twin = Answer::Seeks {
            node: twin.clone(),
            proposal: None,
        };
        for (answers, obstacle) in [
            (vec![], Obstacle::TooFew { found: 0 }),
            (vec![&one, &one], Obstacle::TooFew { found: 1 }),
            (vec![&one, &two, &Answer::None], Obstacle::Silence),
            (vec![&two, &three], Obstacle::Unlisted),
            (vec![&one, &of_twin], Obstacle::Twins(node(1), twin)),
            (vec![&one, &two], Obstacle::Disagreement),
            (vec![&member(7), &member(8)], Obstacle::SeveralClusters),
        ] {
            let answers: Vec<_> = answers.into_iter().cloned().collect();
            assert_eq!(seeker(1).decide(&answers), Decision::Wait(obstacle));
        }
    }

    #[test]
    fn a_node_that_has_seen_a_cluster_bootstraps_no_other() {
        let mut alone = Seeker::new(node(1), 1, 1, None, 100);
        let answers = [answer(&alone)];
        assert!(matches!(
            alone.clone().decide(&answers),
            Decision::Bootstrap(_)
        ));
        assert_eq!(alone.decide(&[member(7)]), Decision::Join);
        let gone = Decision::Wait(Obstacle::ClusterGone);
        assert_eq!(alone.decide(&answers), gone);
    }

    #[test]
    fn a_node_pledges_only_if_its_view_and_settings_match() {
        let mut first = seeker(1);
        first.decide(&[answer(&first), answer(&seeker(2))]);
        let answers = [answer(&first), answer(&seeker(2)), answer(&seeker(3))];
        assert_eq!(seeker(2).decide(&answers[..2]), Decision::KeepPledge);
        let waits = Decision::Wait(Obstacle::Disagreement);
        assert_eq!(seeker(2).decide(&answers), waits);
        for (expected, shards) in [(1, 1), (2, 4)] {
            let mut other = Seeker::new(node(2), expected, shards, None, 100);
            assert_eq!(other.decide(&answers[..2]), waits);
        }
    }
}
