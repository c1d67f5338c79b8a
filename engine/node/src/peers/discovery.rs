//! Performs the DNS lookups and requests of cluster discovery. [`Seeker`] makes the decisions.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_raft::NodeId;
use ringlite_replica::discovery::{Answer, Decision, Newcomer, Obstacle, Pledge, Proposal, Seeker};
use ringlite_replica::member::check_address;

use super::handshake::{Hello, Purpose};
use super::joining::{self, Introduction};
use super::seeds::{Seed, Source};
use super::{hello, link};
use crate::client::ClientError;
use crate::executor;
use crate::storage::{DataDirectory, Identity, KeptPledge, StorageError};
use crate::tls::Tls;

const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// While the name does not resolve, the pause doubles up to this.
const ASK_AGAIN_AFTER_MAX: Duration = Duration::from_secs(2);
/// When a wait is mentioned first, and how often from then on.
const TOLD_AFTER: Duration = Duration::from_secs(1);
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// What a node that seeks tells others of itself.
#[derive(Default)]
pub(crate) struct Seeking(RefCell<Option<(String, Option<Proposal>)>>);

impl Seeking {
    pub(crate) fn goes_on(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Adds it to the answer of a node that has no cluster. Nobody is a target for one that has no
    /// members, so these fields have the proposal.
    pub(crate) fn complete(&self, answer: Hello) -> Hello {
        match &*self.0.borrow() {
            Some((address, proposal)) if answer.cluster == 0 => Hello {
                address: address.clone(),
                target: NodeId(proposal.map_or(0, |proposal| proposal.view)),
                target_incarnation: proposal.map_or(0, |proposal| proposal.attempt),
                ..answer
            },
            _ => answer,
        }
    }
}

/// What the hello of a node says.
fn answer_in(hello: &Hello) -> Answer {
    if hello.cluster != 0 {
        return Answer::Member {
            incarnation: hello.incarnation,
            cluster: hello.cluster,
        };
    }
    if check_address(&hello.address).is_err() {
        return Answer::None;
    }
    Answer::Seeks {
        node: Newcomer {
            address: hello.address.clone(),
            incarnation: hello.incarnation,
        },
        proposal: (hello.target_incarnation != 0).then_some(Proposal {
            view: hello.target.0,
            attempt: hello.target_incarnation,
        }),
    }
}

/// How a node looks for its cluster.
pub(crate) struct Discovery<'a> {
    pub(crate) source: &'a Source,
    pub(crate) expected: usize,
    pub(crate) introduction: &'a Introduction,
    pub(crate) tls: Option<&'a Arc<Tls>>,
}

/// What one look at the name has brought.
struct Round {
    /// Why the name leads nowhere.
    unknown: Option<std::io::Error>,
    heard: Vec<(Seed, std::io::Result<Hello>)>,
}

impl Round {
    /// A dual-stack name has an address of each IP version for every node, but the nodes may listen
    /// on one version only. Addresses of a version on which no node answers are not waited for.
    fn drop_unused_ip_version(&mut self) {
        let is_ipv4 = |seed: &Seed| Some(seed.address.parse::<SocketAddr>().ok()?.is_ipv4());
        let answered = self.heard.iter().filter(|(_, hello)| hello.is_ok());
        let used: Vec<bool> = answered.filter_map(|(seed, _)| is_ipv4(seed)).collect();
        if !used.is_empty() {
            let is_used = |version| used.contains(&version);
            self.heard
                .retain(|(seed, _)| is_ipv4(seed).is_none_or(is_used));
        }
    }

    fn answers(&self) -> Vec<Answer> {
        let hellos = self.heard.iter().map(|(_, hello)| hello.as_ref());
        hellos
            .map(|hello| hello.map_or(Answer::None, answer_in))
            .collect()
    }

    /// Where members of a cluster are.
    fn members(&self) -> Vec<String> {
        let member = |(seed, hello): &(Seed, std::io::Result<Hello>)| {
            let hello = hello.as_ref().ok().filter(|hello| hello.cluster != 0)?;
            Some(seed.address_of(&hello.address).to_owned())
        };
        self.heard.iter().filter_map(member).collect()
    }

    /// The places that were asked, each with what is wrong there.
    fn places(&self) -> String {
        let place = |(seed, hello): &(Seed, std::io::Result<Hello>)| match hello {
            Err(error) => format!("{} (no answer: {error})", seed.address),
            Ok(hello) if answer_in(hello) == Answer::None => {
                format!("{} (started without --discover)", seed.address)
            }
            Ok(_) => seed.address.clone(),
        };
        match (&self.unknown, self.heard.is_empty()) {
            (Some(error), true) => format!("nothing ({error})"),
            _ => self.heard.iter().map(place).collect::<Vec<_>>().join(", "),
        }
    }
}

impl Discovery<'_> {
    /// Goes on until the node has a cluster, and returns the completed identity, or the refusal of
    /// a leader. Nobody may be answered before that identity is durable.
    ///
    /// # Errors
    /// A pledge cannot be kept.
    pub(crate) async fn run(
        &self,
        directory: &mut DataDirectory,
        seeking: &Seeking,
    ) -> Result<Result<Identity, ClientError>, StorageError> {
        let identity = directory.identity();
        let own = Newcomer {
            address: self.introduction.address.clone(),
            incarnation: identity.incarnation,
        };
        let (shards, random) = (identity.shards.max(1), directory.random()?);
        let pledge = identity.pledge.as_ref().map(Pledge::from);
        let mut seeker = Seeker::new(own.clone(), self.expected, shards, pledge, random);
        let show = |seeker: &Seeker| {
            seeking
                .0
                .replace(Some((own.address.clone(), seeker.proposal())));
        };
        show(&seeker);
        let mut told_at = Instant::now() + TOLD_AFTER;
        let mut pause = ASK_AGAIN_AFTER;
        loop {
            let round = self.ask(directory.identity(), seeker.pledge()).await;
            let decision = seeker.decide(&round.answers());
            if decision == Decision::KeepPledge {
                directory.keep_pledge(seeker.pledge().map(KeptPledge::from))?;
            }
            show(&seeker);
            let identity = directory.identity();
            let waits = match decision {
                Decision::KeepPledge => continue,
                Decision::Found(pledge) => return Ok(Ok(founder(identity, &pledge, shards))),
                Decision::Wait(obstacle) => self.explain(&obstacle),
                Decision::Join => {
                    let members = round.members();
                    match joining::introduce(identity, self.introduction, &members, self.tls).await
                    {
                        Err(error) if joining::may_pass(&error) => {
                            format!("admission to the cluster: {error}")
                        }
                        joined => return Ok(joined),
                    }
                }
            };
            if Instant::now() >= told_at {
                told_at = Instant::now() + TOLD_EVERY;
                let (source, places) = (self.source, round.places());
                info!("{source} resolves to {places}; waiting for {waits}");
            }
            pause = match round.unknown {
                Some(_) => ASK_AGAIN_AFTER_MAX.min(pause * 2),
                None => ASK_AGAIN_AFTER,
            };
            executor::sleep(pause).await;
        }
    }

    /// Asks all who are found, at the same time.
    async fn ask(&self, identity: &Identity, pledge: Option<&Pledge>) -> Round {
        let (mut seeds, unknown) = match self.source.look_up().await {
            Ok(seeds) => (seeds, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let proposer = pledge.map(|pledge| Seed::at(&pledge.proposer().address));
        seeds.extend(proposer.filter(|proposer| !seeds.contains(proposer)));
        let asks = Hello {
            address: self.introduction.address.clone(),
            ..hello(identity, NodeId(0), Purpose::Formation)
        };
        let ask = |seed: Seed| {
            let (asks, tls) = (asks.clone(), self.tls.cloned());
            executor::spawn(async move {
                let dialled = link::dial_at(&seed, &asks, tls.as_ref()).await;
                (seed, dialled.map(|(_, answer)| answer))
            })
        };
        let mut heard = Vec::new();
        for asked in seeds.into_iter().map(ask).collect::<Vec<_>>() {
            heard.push(asked.await);
        }
        let mut round = Round { unknown, heard };
        round.drop_unused_ip_version();
        round
    }

    /// Completes "waiting for ...".
    fn explain(&self, obstacle: &Obstacle) -> String {
        match obstacle {
            Obstacle::Silence => "all of these to respond, or to be removed from the name".into(),
            Obstacle::TooFew { found } => {
                format!(
                    "{} nodes (--expect), of which {found} were found",
                    self.expected
                )
            }
            Obstacle::Unlisted => "the name to resolve to this node too".into(),
            Obstacle::Twins(one, other) if one.address == other.address => format!(
                "each node to have its own address: two advertise {} (--advertise-address)",
                one.address
            ),
            Obstacle::Twins(one, other) => format!(
                "each node to have its own data directory: those of {} and {} are copies of one \
                 (empty one of them)",
                one.address, other.address
            ),
            Obstacle::Disagreement => {
                "all of these to find the same nodes, and to have the same --expect and --shards"
                    .into()
            }
            Obstacle::Proposer(proposer) => format!(
                "{}, which may have bootstrapped a cluster with this node (if it is permanently \
                 gone and no node has a cluster, empty all data directories)",
                proposer.address
            ),
            Obstacle::ClusterGone => {
                "the previous cluster (if it is permanently gone, restart this node)".into()
            }
            Obstacle::SeveralClusters => {
                "the name to resolve to one cluster only: these are members of several".into()
            }
        }
    }
}

/// The identity of a node that is one of the first members of a cluster.
fn founder(newcomer: &Identity, pledge: &Pledge, shards: u32) -> Identity {
    let mut formed = newcomer.clone();
    formed.members = KeptPledge::from(pledge).founders;
    let mut members = formed.members.iter();
    let own = members.find(|member| member.incarnation == newcomer.incarnation);
    formed.node = own.expect("a founder is one of the founders").id;
    formed.cluster = Some(pledge.cluster());
    (formed.joins, formed.shards) = (false, shards);
    (formed.pledge, formed.gave_way) = (None, None);
    let addresses: Vec<_> = formed.members.iter().map(|at| &*at.address).collect();
    info!(
        "bootstrapping the cluster with {}; this is node {}",
        addresses.join(", "),
        formed.node
    );
    formed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Claim;

    /// Its next start would set its data aside.
    #[test]
    fn a_founder_has_given_way_to_nobody() {
        let mut newcomer = Identity::new(NodeId(0), 7, Vec::new());
        newcomer.gave_way = Some(Claim {
            member: "old:1".into(),
            is_of_this_directory: true,
            incarnation: 5,
        });
        let founders = [6, 7].map(|incarnation| Newcomer {
            address: format!("new:{incarnation}"),
            incarnation,
        });
        let pledge = Pledge {
            proposal: Proposal {
                view: 1,
                attempt: 2,
            },
            founders: founders.into(),
        };
        let formed = founder(&newcomer, &pledge, 1);
        assert_eq!((formed.node, formed.gave_way), (2, None));
    }
}
