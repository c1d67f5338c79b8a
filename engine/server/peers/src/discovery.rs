//! Performs the DNS lookups and requests of cluster discovery. [`Seeker`] makes the decisions.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ringlite_log::{DataDirectory, Identity, StorageError, StoredPledge};
use ringlite_os::transport::Transport;
use ringlite_raft::NodeId;
use ringlite_raft::formation::discovery::{
    Answer, Decision, Newcomer, Obstacle, Pledge, Proposal, Seeker,
};
use ringlite_runtime::executor;
use ringlite_types::check_address;
use ringlite_wire::ClientError;

use super::handshake::{Hello, Purpose, Verdict};
use super::joining::{self, Introduction};
use super::seeds::{Seed, Source};
use super::{hello, link};

const RETRY_AFTER: Duration = Duration::from_millis(200);
/// While the name does not resolve, the pause doubles up to this.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(2);
/// When a wait is first logged, and how often after that.
const LOG_AFTER: Duration = Duration::from_secs(1);
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The address and the proposal that a node reports to others during discovery.
#[derive(Default)]
pub struct Seeking {
    report: RefCell<Option<(String, Option<Proposal>)>>,
    /// Whether it takes no part in a bootstrap.
    only_joins: Cell<bool>,
}

impl Seeking {
    /// Whether the node is discovering its cluster.
    pub fn is_active(&self) -> bool {
        self.report.borrow().is_some()
    }

    /// Adds them to the response of a node that has no cluster. Such a node has no members to name
    /// as a target, so the target fields carry the proposal.
    pub fn complete(&self, response: Hello) -> Hello {
        match &*self.report.borrow() {
            Some(_) if response.cluster == 0 && self.only_joins.get() => Hello {
                verdict: Verdict::NotMember,
                ..response
            },
            Some((address, proposal)) if response.cluster == 0 => Hello {
                address: address.clone(),
                target: NodeId(proposal.map_or(0, |proposal| proposal.view)),
                target_incarnation: proposal.map_or(0, |proposal| proposal.attempt),
                ..response
            },
            _ => response,
        }
    }
}

/// Interprets a node's hello for the [`Seeker`].
fn interpret(hello: &Hello) -> Answer {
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

/// The settings with which a node discovers its cluster.
pub struct Discovery<'a> {
    /// The name that lists all nodes.
    pub source: &'a Source,
    /// How many nodes bootstrap the cluster. `None` if this one only joins it.
    pub expected: Option<usize>,
    /// This node's details.
    pub introduction: &'a Introduction,
    /// How to connect to other nodes.
    pub transport: &'a Transport,
}

/// The result of one lookup of the name, and of querying each address.
struct Round {
    /// The error, if the name does not resolve.
    lookup_error: Option<std::io::Error>,
    responses: Vec<(Seed, std::io::Result<Hello>)>,
}

impl Round {
    /// A dual-stack name has an address of each IP version for every node, but the nodes may listen
    /// on one version only. Addresses of a version on which no node responds are not waited for.
    fn drop_unused_ip_version(&mut self) {
        let is_ipv4 = |seed: &Seed| Some(seed.address.parse::<SocketAddr>().ok()?.is_ipv4());
        let responded = self.responses.iter().filter(|(_, hello)| hello.is_ok());
        let used: Vec<bool> = responded.filter_map(|(seed, _)| is_ipv4(seed)).collect();
        if !used.is_empty() {
            let is_used = |version| used.contains(&version);
            self.responses
                .retain(|(seed, _)| is_ipv4(seed).is_none_or(is_used));
        }
    }

    fn answers(&self) -> Vec<Answer> {
        let hellos = self.responses.iter().map(|(_, hello)| hello.as_ref());
        hellos
            .map(|hello| hello.map_or(Answer::None, interpret))
            .collect()
    }

    /// The addresses of the nodes that already belong to a cluster.
    fn members(&self) -> Vec<String> {
        let member = |(seed, hello): &(Seed, std::io::Result<Hello>)| {
            let hello = hello.as_ref().ok().filter(|hello| hello.cluster != 0)?;
            Some(seed.address_of(&hello.address).to_owned())
        };
        self.responses.iter().filter_map(member).collect()
    }

    /// Lists the queried addresses, each with its problem if it has one.
    fn describe_addresses(&self) -> String {
        let place = |(seed, hello): &(Seed, std::io::Result<Hello>)| match hello {
            Err(error) => format!("{} (no answer: {error})", seed.address),
            Ok(hello) if interpret(hello) == Answer::None => {
                format!("{} (started without --discover)", seed.address)
            }
            Ok(_) => seed.address.clone(),
        };
        match (&self.lookup_error, self.responses.is_empty()) {
            (Some(error), true) => format!("nothing ({error})"),
            _ => self
                .responses
                .iter()
                .map(place)
                .collect::<Vec<_>>()
                .join(", "),
        }
    }
}

impl Discovery<'_> {
    /// Runs until the node has a cluster, and returns the completed identity, or a leader's
    /// rejection. The identity must be durable before the node uses it in any response.
    ///
    /// # Errors
    /// A pledge cannot be saved.
    pub async fn run(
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
        seeking.only_joins.set(self.expected.is_none());
        let expected = self.expected.unwrap_or(usize::MAX);
        let mut seeker = Seeker::new(own.clone(), expected, shards, pledge, random);
        let publish = |seeker: &Seeker| {
            seeking
                .report
                .replace(Some((own.address.clone(), seeker.proposal())));
        };
        publish(&seeker);
        let mut log_at = Instant::now() + LOG_AFTER;
        let mut pause = RETRY_AFTER;
        loop {
            let round = self.query(directory.identity(), seeker.pledge()).await;
            let decision = seeker.decide(&round.answers());
            if decision == Decision::KeepPledge {
                directory.save_pledge(seeker.pledge().map(StoredPledge::from))?;
            }
            publish(&seeker);
            let identity = directory.identity();
            let awaited = match decision {
                Decision::KeepPledge => continue,
                Decision::Bootstrap(pledge) => {
                    return Ok(Ok(initial_identity(identity, &pledge, shards)));
                }
                Decision::Wait(obstacle) => self.explain(&obstacle),
                Decision::Join => {
                    let members = round.members();
                    match joining::introduce(identity, self.introduction, &members, self.transport)
                        .await
                    {
                        Err(error) if joining::is_retryable(&error) => {
                            format!("admission to the cluster: {error}")
                        }
                        joined => return Ok(joined),
                    }
                }
            };
            if Instant::now() >= log_at {
                log_at = Instant::now() + LOG_EVERY;
                let (source, describe_addresses) = (self.source, round.describe_addresses());
                info!("{source} resolves to {describe_addresses}; waiting for {awaited}");
            }
            pause = match round.lookup_error {
                Some(_) => RETRY_AFTER_MAX.min(pause * 2),
                None => RETRY_AFTER,
            };
            executor::sleep(pause).await;
        }
    }

    /// Queries all addresses of the name concurrently.
    async fn query(&self, identity: &Identity, pledge: Option<&Pledge>) -> Round {
        let (mut seeds, lookup_error) = match self.source.look_up().await {
            Ok(seeds) => (seeds, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let proposer = pledge.map(|pledge| Seed::at(&pledge.proposer().address));
        seeds.extend(proposer.filter(|proposer| !seeds.contains(proposer)));
        let request = Hello {
            address: self.introduction.address.clone(),
            ..hello(identity, NodeId(0), Purpose::Formation)
        };
        let query = |seed: Seed| {
            let (request, transport) = (request.clone(), self.transport.clone());
            executor::spawn(async move {
                let dialled = link::dial_at(&seed, &request, &transport).await;
                (seed, dialled.map(|(_, response)| response))
            })
        };
        let mut responses = Vec::new();
        for task in seeds.into_iter().map(query).collect::<Vec<_>>() {
            responses.push(task.await);
        }
        let mut round = Round {
            lookup_error,
            responses,
        };
        round.drop_unused_ip_version();
        let only_joins = |it: &Hello| it.cluster == 0 && it.verdict == Verdict::NotMember;
        (round.responses).retain(|(_, hello)| !hello.as_ref().is_ok_and(only_joins));
        round
    }

    /// Completes "waiting for ...".
    fn explain(&self, obstacle: &Obstacle) -> String {
        let Some(expected) = self.expected else {
            return "one cluster, which only nodes with --expect bootstrap".into();
        };
        match obstacle {
            Obstacle::Silence => "all of these to respond, or to be removed from the name".into(),
            Obstacle::TooFew { found } => {
                format!("{expected} nodes (--expect), of which {found} were found")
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

/// The identity of one of a cluster's initial members.
fn initial_identity(newcomer: &Identity, pledge: &Pledge, shards: u32) -> Identity {
    let mut formed = newcomer.clone();
    formed.members = StoredPledge::from(pledge).founders;
    let mut members = formed.members.iter();
    let own = members.find(|member| member.incarnation == newcomer.incarnation);
    formed.node = own.expect("this node is one of the initial members").id;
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
    use ringlite_log::Claim;

    use super::*;

    /// Otherwise its next start would set its data aside.
    #[test]
    fn an_initial_member_keeps_no_claim_of_an_older_cluster() {
        let mut newcomer = Identity::new(NodeId(0), 7, Vec::new());
        newcomer.gave_way = Some(Claim {
            reason: ringlite_log::ClaimReason::Duplicate,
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
        let formed = initial_identity(&newcomer, &pledge, 1);
        assert_eq!((formed.node, formed.gave_way), (2, None));
    }
}
