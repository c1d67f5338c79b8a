//! Exchanges the reports by which members compare their logs after a recovery or an import.
//! [`decide`] makes the decisions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future;
use ringlite_log::pending_recovery::PendingRecovery;
use ringlite_log::{DataDirectory, Identity, StorageError};
use ringlite_raft::{EntryId, LogIndex, MEMBERS_MAX, NodeId, Term};
use ringlite_replica::NodeAddress;
use ringlite_replica::comparison::{Decision, Report, decide};
use ringlite_runtime::executor;
use ringlite_runtime::transport::Transport;

use super::formation::SharedIdentity;
use super::handshake::{Hello, Purpose, Verdict};
use super::invitation::Invitations;
use super::{hello, link};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
const DECIDE_INTERVAL: Duration = Duration::from_millis(20);
const LOG_EVERY: Duration = Duration::from_secs(10);
/// The most nodes that are polled because they have polled this one.
const CALLERS_MAX: usize = 2 * MEMBERS_MAX;

/// The state of a node's comparison.
#[derive(Default)]
pub struct Comparison {
    /// The nodes that have polled this one. Its own list of members may be too old to have them.
    callers: RefCell<BTreeMap<NodeId, String>>,
    /// The reports of the reachable nodes, with their incarnations.
    reports: RefCell<BTreeMap<NodeId, (Report, u64)>>,
}

impl Comparison {
    /// The response to a poll; `None` for another hello, or if no recovery is pending.
    pub fn respond(&self, identity: &Identity, request: &Hello) -> Option<Hello> {
        let pending = identity.pending_recovery.as_ref()?;
        if request.purpose != Purpose::Comparison || request.target.0 != identity.node {
            return None;
        }
        let mut callers = self.callers.borrow_mut();
        if callers.len() < CALLERS_MAX {
            callers.insert(request.sender, request.address.clone());
        }
        Some(encode_report(identity, pending))
    }

    /// Compares logs until the directory has become the source, or has yielded to it. `shared` is
    /// the identity with which the node responds to hellos.
    ///
    /// # Errors
    /// The directory cannot be changed.
    pub async fn run(
        self: &Rc<Self>,
        (directory, shared): (&mut DataDirectory, &SharedIdentity),
        (address, transport): (&str, &Transport),
        invitations: &Invitations,
    ) -> Result<(), StorageError> {
        let mut polls = BTreeMap::new();
        let mut logged_at = Instant::now();
        while let Some(pending) = directory.identity().pending_recovery.clone() {
            let own = own_report(directory.identity(), &pending);
            for peer in self.others(own.id, &pending) {
                let request = Hello {
                    address: address.to_owned(),
                    cluster: 0,
                    ..hello(directory.identity(), peer.id, Purpose::Comparison)
                };
                polls.entry(peer.id).or_insert_with(|| {
                    let (comparison, origin) = (Rc::clone(self), origin_of(own, pending.origin));
                    executor::spawn(comparison.poll(peer, request, origin, transport.clone()))
                });
            }
            let reports = self.reports.borrow().clone();
            let others: Vec<_> = reports.values().map(|(report, _)| *report).collect();
            match decide(&own, &pending.voters(), &others) {
                Decision::Pledge(candidate) => directory.pledge_to(candidate)?,
                Decision::Source => {
                    let incarnations = reports.iter().map(|(id, (_, of))| (*id, *of));
                    directory.become_source(&pending, address, incarnations.collect())?;
                    info!("the cluster continues with this node's data");
                }
                Decision::Wait => {
                    let invited = async { Some(invitations.next_for(directory).await) };
                    let paused = async {
                        executor::sleep(DECIDE_INTERVAL).await;
                        None
                    };
                    if let Some(invitation) = future::or(invited, paused).await {
                        directory.yield_to_source(&pending, invitation.sender)?;
                        info!("the cluster continues with another member's data");
                    }
                }
            }
            shared.replace(directory.identity().clone());
            if logged_at.elapsed() >= LOG_EVERY {
                logged_at = Instant::now();
                log_wait(own.id, &pending, &others);
            }
        }
        Ok(())
    }

    /// The nodes to poll.
    fn others(&self, own: NodeId, pending: &PendingRecovery) -> Vec<NodeAddress> {
        let listed = pending.members.iter();
        let mut all = self.callers.borrow().clone();
        all.extend(listed.map(|member| (NodeId(member.id), member.address.clone())));
        all.remove(&own);
        let node = |(id, address)| NodeAddress { id, address };
        all.into_iter().map(node).collect()
    }

    /// Keeps the report of one node up to date.
    async fn poll(
        self: Rc<Self>,
        peer: NodeAddress,
        request: Hello,
        origin: Option<u64>,
        via: Transport,
    ) {
        let mut delay = POLL_INTERVAL;
        loop {
            let started = Instant::now();
            let response = link::dial(&peer, &request, &via).await.ok();
            let report = response.and_then(|(_, response)| decode_report(&response, origin));
            if let Some(report) = report.filter(|(report, _)| report.id == peer.id) {
                self.reports.borrow_mut().insert(peer.id, report);
                delay = POLL_INTERVAL;
            } else {
                self.reports.borrow_mut().remove(&peer.id);
                // As for a link: the application's dialer may serve one call at a time.
                delay = POLL_INTERVAL_MAX.min(delay * 2).max(started.elapsed());
            }
            executor::sleep(delay).await;
        }
    }
}

fn own_report(identity: &Identity, pending: &PendingRecovery) -> Report {
    let id = NodeId(identity.node);
    Report {
        id,
        last: pending.last(),
        is_voter: pending.voters().contains(&id),
        pledge: pending.pledge.map(NodeId),
    }
}

/// A report takes the place of fields that mean nothing without a cluster; see `docs/FORMAT.md`.
fn encode_report(identity: &Identity, pending: &PendingRecovery) -> Hello {
    let report = own_report(identity, pending);
    Hello {
        verdict: Verdict::Accepted,
        cluster: pending.origin.into(),
        incarnation: pending.incarnation,
        target_incarnation: report.last.index.0,
        extensions: report.last.term.0,
        home: report.is_voter.into(),
        ..hello(
            identity,
            report.pledge.unwrap_or_default(),
            Purpose::Comparison,
        )
    }
}

/// The origin of a log; `None` for an empty one, which can be compared with any other.
fn origin_of(report: Report, origin: u64) -> Option<u64> {
    (report.last != EntryId::default()).then_some(origin)
}

/// The report in a response and its sender's incarnation, unless its log has another origin.
fn decode_report(response: &Hello, origin: Option<u64>) -> Option<(Report, u64)> {
    let report = Report {
        id: response.sender,
        last: EntryId {
            term: Term(response.extensions),
            index: LogIndex(response.target_incarnation),
        },
        is_voter: response.home == 1,
        pledge: Some(response.target).filter(|id| id.0 != 0),
    };
    let origins = origin.zip(origin_of(report, response.cluster as u64));
    let is_comparable = origins.is_none_or(|(own, other)| own == other);
    let is_report = response.verdict == Verdict::Accepted && is_comparable;
    is_report.then_some((report, response.incarnation))
}

fn log_wait(own: NodeId, pending: &PendingRecovery, others: &[Report]) {
    let has_reported = |id| id == own || others.iter().any(|report| report.id == id);
    let missing = pending
        .members
        .iter()
        .filter(|it| !has_reported(NodeId(it.id)));
    let missing: Vec<_> = missing.map(|member| member.address.as_str()).collect();
    let remedy = match pending.origin {
        0 => "start them with Ringlite's libdqlite too",
        _ => "start them with a copy of the recovered directory",
    };
    match missing.is_empty() {
        true => warn!("waiting for a member of the cluster to connect to this node"),
        false => warn!(
            "waiting to compare logs with a quorum; no report from {}: {remedy}, or recover the \
             cluster without them",
            missing.join(", ")
        ),
    }
}
