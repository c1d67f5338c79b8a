//! `GET /readyz`: whether the node knows a leader and, with `sync`, has the leader's data.

use std::fmt;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use ringlite_node::startup::NodeHandle;
use ringlite_protocol::status::{MemberRole, ShardStatus};
use ringlite_replica::Impairment;
use ringlite_runtime::executor;
use ringlite_types::NodeId;

use super::Http;
use super::parameters::Parameters;
use super::probes::{self, PROBE_TIME_MAX};
use super::requests::POLL_INTERVAL;
use super::responses::{Response, plain};

/// How long `sync` waits for the node to catch up, unless the request has a `timeout`.
const SYNC_TIME: Duration = Duration::from_millis(500);
/// A member counts as reachable if the leader has received a message from it within this time.
const SILENT_MS_MAX: u64 = 1_000;
const LACKS_FILE: &str = "[+]store not ready: see the node's status";

/// Why a node does not serve requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotReady {
    /// It has not joined its cluster yet, or has stopped.
    NotRunning,
    /// It knows no leader, or has not caught up with the cluster's users yet.
    NoLeader,
    /// Its disk hangs.
    HangingDisk,
    /// Its cluster was recovered without it.
    Superseded,
}

impl fmt::Display for NotReady {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NotRunning => "the node has not joined its cluster yet, or has stopped",
            Self::NoLeader => "the node knows no leader: check that it can reach a quorum",
            Self::HangingDisk => "the node's disk hangs",
            Self::Superseded => "the cluster was recovered without this node: see its status",
        })
    }
}

impl std::error::Error for NotReady {}

pub(super) async fn ready(http: &Http, parameters: &Parameters) -> Response {
    let not_ready = |text: &str| {
        plain(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("[+]node ok\n{text}"),
        )
    };
    let syncs = parameters.has("sync");
    match (parameters.has("noleader"), syncs) {
        (true, true) => {
            return plain(
                StatusCode::BAD_REQUEST,
                "sync needs a leader: omit noleader",
            );
        }
        (true, false) => return plain(StatusCode::OK, "[+]node ok"),
        (false, _) => {}
    }
    let status = http.node.shard_status(0).await;
    let has =
        |impairment| (status.as_ref()).is_some_and(|it| is_impaired(&http.node, it, impairment));
    let lacks_file = || syncs && (has(Impairment::MissingFile) || has(Impairment::WrongFile));
    match check(&http.node, status.as_ref()) {
        Err(NotReady::NotRunning) => return not_ready("[+]store not ready"),
        Err(NotReady::Superseded) => {
            return not_ready("[+]leader was replaced: see the node's status");
        }
        Err(NotReady::HangingDisk) => return not_ready("[+]store not ready: its disk hangs"),
        _ if lacks_file() => return not_ready(LACKS_FILE),
        Err(NotReady::NoLeader) => return not_ready("[+]leader does not exist"),
        Ok(()) => {}
    }
    if syncs && let Err(reason) = sync(http, parameters).await {
        return not_ready(&format!("[+]leader ok\n[+]store ok\n[+]sync {reason}"));
    }
    // The node may have caught up by a snapshot that omits its files.
    if lacks_file() {
        return not_ready(LACKS_FILE);
    }
    let synced = if syncs { "[+]sync ok\n" } else { "" };
    plain(
        StatusCode::OK,
        format!("[+]node ok\n[+]leader ok\n[+]store ok\n{synced}[+]db ok"),
    )
}

/// Checks that the node serves requests, locally or by forwarding them.
pub(super) fn check(node: &NodeHandle, first_shard: Option<&ShardStatus>) -> Result<(), NotReady> {
    let status = first_shard.ok_or(NotReady::NotRunning)?;
    if node.shards.is_superseded() {
        Err(NotReady::Superseded)
    } else if is_impaired(node, status, Impairment::HangingDisk) {
        Err(NotReady::HangingDisk)
    } else if status.leader.is_none() || node.shards.users().is_starting() {
        Err(NotReady::NoLeader)
    } else {
        Ok(())
    }
}

/// Whether any shard of this node has this impairment.
fn is_impaired(node: &NodeHandle, own: &ShardStatus, impairment: Impairment) -> bool {
    let mut shards = node.shards.all().unwrap_or_default().iter();
    shards.any(|shard| shard.impairment_of(NodeId(own.id)) == Some(impairment))
}

/// Waits until every shard has applied what its leader has committed by now.
///
/// The reasons are vague on purpose: this endpoint needs no authentication.
async fn sync(http: &Http, parameters: &Parameters) -> Result<(), &'static str> {
    let time = if parameters.has("timeout") {
        parameters.timeout()
    } else {
        SYNC_TIME
    };
    let deadline = Instant::now() + time;
    let allows_spare = parameters.has("allow_spare");
    for number in 0..http.node.shard_count() {
        let target = loop {
            match commit_to_reach(http, number, allows_spare).await {
                // For example, a node that has just joined is about to be promoted.
                Err(_) if Instant::now() + SYNC_TIME / 2 < deadline => {
                    executor::sleep(SYNC_TIME / 2).await;
                }
                target => break target?,
            }
        };
        let has_data =
            |status: ShardStatus| status.applied_index >= target && status.debt.is_none();
        while !http.node.shard_status(number).await.is_some_and(has_data) {
            if Instant::now() >= deadline {
                return Err("timeout: this node has not applied the leader's commit index yet");
            }
            executor::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// The index that a shard must apply. Only the leader knows it, and this node's role: a spare
/// receives no log, so it does not even know that it has been promoted.
async fn commit_to_reach(
    http: &Http,
    number: usize,
    allows_spare: bool,
) -> Result<u64, &'static str> {
    const NO_LEADER: &str = "failed: the leader is not responding";
    let own = http.node.shard_status(number).await.ok_or(NO_LEADER)?;
    let leader = own.leader.ok_or(NO_LEADER)?;
    if leader.id == own.id {
        return Ok(own.commit_index);
    }
    let status = probes::status_at(http, &leader.address, PROBE_TIME_MAX).await;
    let status = status.ok().flatten().ok_or(NO_LEADER)?;
    // A new leader names itself once its commit index is current.
    let is_current = |shard: &&ShardStatus| shard.id == leader.id && shard.is_serving_leader();
    let status = status.shard(number).filter(is_current).ok_or(NO_LEADER)?;
    let member = status.member(own.id);
    let member = member.filter(|it| it.silent_ms.is_some_and(|ms| ms <= SILENT_MS_MAX));
    let member = member.ok_or("failed: the leader cannot reach this node")?;
    match (member.role, allows_spare) {
        (MemberRole::Spare, true) => Ok(0),
        (MemberRole::Spare, false) => {
            Err("failed: this node is a spare and has no data; see allow_spare")
        }
        _ => Ok(status.commit_index),
    }
}
