//! Exchanges the reports by which members compare their logs after a recovery or an import.
//! [`decide`] makes the decisions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future;
use ringlite_log::lineage::{DQLITE_ORIGIN, LogEnd};
use ringlite_log::pending_recovery::PendingRecovery;
use ringlite_log::{DataDirectory, Identity, StorageError};
use ringlite_os::transport::Transport;
use ringlite_raft::formation::comparison::{Decision, Report, decide};
use ringlite_raft::{EntryId, LogIndex, MEMBERS_MAX, NodeId, Term};
use ringlite_runtime::executor;
use ringlite_types::NodeAddress;

use super::formation::SharedIdentity;
use super::handshake::{Hello, Purpose, Verdict};
use super::invitation::Invitations;
use super::{hello, lineage, link};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
const DECIDE_INTERVAL: Duration = Duration::from_millis(20);
/// How long a node waits for members that may have newer data, before it does without them.
const STRAGGLERS_WAIT: Duration = Duration::from_secs(10);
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
    /// The nodes whose logs have diverged from this one's since an earlier recovery.
    diverged: RefCell<BTreeSet<NodeId>>,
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
        let (started, mut logged_at) = (Instant::now(), Instant::now());
        while let Some(pending) = directory.identity().pending_recovery.clone() {
            let own = own_report(directory.identity(), &pending);
            for peer in self.others(own.id, &pending) {
                polls.entry(peer.id).or_insert_with(|| {
                    let poller = Poller {
                        identity: directory.identity().clone(),
                        log: pending.log,
                        address: address.to_owned(),
                        transport: transport.clone(),
                    };
                    executor::spawn(Rc::clone(self).poll(peer, poller))
                });
            }
            let reports = self.reports.borrow().clone();
            let others: Vec<_> = reports.values().map(|(report, _)| *report).collect();
            let is_early = started.elapsed() < STRAGGLERS_WAIT;
            let lacks_report = |id: &NodeId| *id != own.id && !reports.contains_key(id);
            let may_be_stale = pending.voters().iter().any(lacks_report)
                || others.iter().any(|report| report.last > own.last);
            let rival =
                (pending.voters().into_iter()).find(|id| self.diverged.borrow().contains(id));
            let is_newer_voter =
                |it: &Report| it.last > own.last && pending.voters().contains(&it.id);
            let may_lose_writes = rival.is_some() || others.iter().any(is_newer_voter);
            let waits = pending.is_requested && (is_early && may_be_stale || may_lose_writes);
            let decision = match decide(&own, &pending.voters(), &others) {
                Decision::Pledge(candidate) if candidate == own.id && waits => Decision::Wait,
                decision => decision,
            };
            match decision {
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
                        consider(&invitation, directory, &pending, is_early, transport).await?;
                    }
                }
            }
            shared.replace(directory.identity().clone());
            if logged_at.elapsed() >= LOG_EVERY {
                logged_at = Instant::now();
                match rival {
                    Some(rival) => log_divergence(rival),
                    None => log_wait(own.id, &pending, &others),
                }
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
    async fn poll(self: Rc<Self>, peer: NodeAddress, poller: Poller) {
        let mut delay = POLL_INTERVAL;
        loop {
            let started = Instant::now();
            let response = poller.fetch_report(&peer).await;
            self.reports.borrow_mut().remove(&peer.id);
            if let Some((report, relation)) = response {
                self.diverged.borrow_mut().remove(&peer.id);
                match relation {
                    Relation::Comparable => _ = self.reports.borrow_mut().insert(peer.id, report),
                    Relation::Diverged => _ = self.diverged.borrow_mut().insert(peer.id),
                    Relation::Unrelated => {}
                }
                delay = POLL_INTERVAL;
            } else {
                // As for a link: the application's dialer may serve one call at a time.
                delay = POLL_INTERVAL_MAX.min(delay * 2).max(started.elapsed());
            }
            executor::sleep(delay).await;
        }
    }
}

/// Yields to the cluster that has sent an invitation. If that lacks a part of this node's log, it
/// may be a rival or an abandoned recovery, so this node's own comparison gets some time first.
async fn consider(
    invitation: &Hello,
    directory: &mut DataDirectory,
    pending: &PendingRecovery,
    is_early: bool,
    transport: &Transport,
) -> Result<(), StorageError> {
    let (address, cluster) = (&invitation.address, Some(invitation.cluster));
    let lineage = lineage::fetch(directory.identity(), address, cluster, transport).await;
    // The source of an import has every committed entry, and no lineage.
    let is_safe =
        !pending.is_requested || lineage.is_some_and(|it| it.is_empty() || it.covers(pending.log));
    if !is_safe && is_early {
        return Ok(());
    }
    directory.yield_to_source(pending, invitation.sender)?;
    if is_safe {
        info!("the cluster continues with another member's data");
    } else {
        warn!(
            "the cluster at {address} has formed without this member, and may lack its newest \
             writes: they are kept in the subdirectory replaced-{:016x}",
            pending.incarnation
        );
    }
    Ok(())
}

/// How another node's log relates to this node's.
enum Relation {
    /// Their last entries say which is more recent.
    Comparable,
    /// They have a common ancestor, but each may have writes that the other lacks.
    Diverged,
    Unrelated,
}

/// What a node needs to get the reports of others.
struct Poller {
    identity: Identity,
    log: LogEnd,
    address: String,
    transport: Transport,
}

impl Poller {
    /// A node's report and its incarnation, if it has one.
    async fn fetch_report(&self, peer: &NodeAddress) -> Option<((Report, u64), Relation)> {
        let request = Hello {
            address: self.address.clone(),
            cluster: 0,
            ..hello(&self.identity, peer.id, Purpose::Comparison)
        };
        let (_, response) = link::dial(peer, &request, &self.transport).await.ok()?;
        let report = decode_report(&response).filter(|report| report.id == peer.id)?;
        let log = LogEnd::new(response.cluster as u64, report.last);
        Some((
            (report, response.incarnation),
            self.relation_to(log, peer).await?,
        ))
    }

    /// Two logs are comparable if they have the same origin, or if one cluster has continued the
    /// other's log. Returns `None` if the node no longer responds.
    async fn relation_to(&self, other: LogEnd, peer: &NodeAddress) -> Option<Relation> {
        let (own, own_lineage) = (self.log, &self.identity.lineage);
        let is_imported =
            |from: LogEnd, to: LogEnd| from.origin == DQLITE_ORIGIN && to.follows_import();
        if own.origin == other.origin
            || own.is_empty()
            || other.is_empty()
            || is_imported(own, other)
            || is_imported(other, own)
        {
            return Some(Relation::Comparable);
        }
        if own.origin == DQLITE_ORIGIN || other.origin == DQLITE_ORIGIN {
            return Some(Relation::Unrelated);
        }
        let lineage = lineage::fetch(&self.identity, &peer.address, None, &self.transport).await?;
        let is_shared = |log: &LogEnd| {
            log.origin != DQLITE_ORIGIN
                && (log.origin == own.origin || own_lineage.fork_from(log.origin).is_some())
        };
        Some(if own_lineage.covers(other) || lineage.covers(own) {
            Relation::Comparable
        } else if lineage.0.iter().chain([&other]).any(is_shared) {
            Relation::Diverged
        } else {
            Relation::Unrelated
        })
    }
}

fn own_report(identity: &Identity, pending: &PendingRecovery) -> Report {
    let id = NodeId(identity.node);
    Report {
        id,
        last: pending.log.last(),
        is_voter: pending.voters().contains(&id),
        pledge: pending.pledge.map(NodeId),
    }
}

/// A report takes the place of fields that mean nothing without a cluster; see `docs/FORMAT.md`.
fn encode_report(identity: &Identity, pending: &PendingRecovery) -> Hello {
    let report = own_report(identity, pending);
    Hello {
        verdict: Verdict::Accepted,
        cluster: pending.log.origin.into(),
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

/// The report in a response, if it is one.
fn decode_report(response: &Hello) -> Option<Report> {
    let report = Report {
        id: response.sender,
        last: EntryId {
            term: Term(response.extensions),
            index: LogIndex(response.target_incarnation),
        },
        is_voter: response.home == 1,
        pledge: Some(response.target).filter(|id| id.0 != 0),
    };
    (response.verdict == Verdict::Accepted).then_some(report)
}

fn log_divergence(rival: NodeId) {
    warn!(
        "cannot tell whether this member or member {rival} has the newer data, because both have \
         continued since an earlier recovery separated them: recover again, with only the members \
         whose data you want as voters"
    );
}

fn log_wait(own: NodeId, pending: &PendingRecovery, others: &[Report]) {
    let has_reported = |id| id == own || others.iter().any(|report| report.id == id);
    let missing = pending
        .members
        .iter()
        .filter(|it| !has_reported(NodeId(it.id)));
    let missing: Vec<_> = missing.map(|member| member.address.as_str()).collect();
    let remedy = match pending.log.origin {
        DQLITE_ORIGIN => "start them with Ringlite's libdqlite too",
        _ => "start them with a copy of the recovered directory",
    };
    if missing.is_empty() {
        warn!("waiting for a member of the cluster to connect to this node");
    } else {
        warn!(
            "waiting to compare logs with a quorum; no report from {}: {remedy}, or recover the \
             cluster without them",
            missing.join(", ")
        );
    }
}
