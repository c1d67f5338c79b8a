//! `GET /readyz`: whether the node knows a leader and, with `sync`, has the leader's data.

use std::time::{Duration, Instant};

use hyper::StatusCode;
use ringlite_node::executor;
use ringlite_node::shard::handles::ShardHandle;
use ringlite_replica::Status;
use serde_json::Value;

use super::parameters::Parameters;
use super::probes::{self, PROBE_TIME_MAX};
use super::replies::{Answer, plain};
use super::requests::LOOK_AGAIN_AFTER;
use super::{Http, cluster};

/// How long `sync` waits for the node to catch up, unless the request has a `timeout`.
const SYNC_TIME: Duration = Duration::from_millis(500);
/// The leader reaches a member that it has heard from within this time.
const SILENT_MS_MAX: u64 = 1_000;

pub(super) async fn ready(http: &Http, parameters: &Parameters) -> Answer {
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
    let Some(status) = cluster::first_status(http).await else {
        return not_ready("[+]store not ready");
    };
    if !is_ready(http, &status) {
        return not_ready("[+]leader does not exist");
    }
    if syncs && let Err(reason) = sync(http, parameters).await {
        return not_ready(&format!("[+]leader ok\n[+]store ok\n[+]sync {reason}"));
    }
    let synced = if syncs { "[+]sync ok\n" } else { "" };
    plain(
        StatusCode::OK,
        format!("[+]node ok\n[+]leader ok\n[+]store ok\n{synced}[+]db ok"),
    )
}

/// Whether the node serves requests, by itself or by forwarding them.
pub(super) fn is_ready(http: &Http, first_shard: &Status) -> bool {
    first_shard.leader.is_some() && !http.node.shards.users().is_starting()
}

/// Waits until every shard has applied what its leader has committed by now.
///
/// The reasons are vague on purpose: this endpoint needs no authentication.
async fn sync(http: &Http, parameters: &Parameters) -> Result<(), &'static str> {
    let time = match parameters.has("timeout") {
        true => parameters.timeout(),
        false => SYNC_TIME,
    };
    let deadline = Instant::now() + time;
    let allows_spare = parameters.has("allow_spare");
    for (number, shard) in http
        .node
        .shards
        .all()
        .unwrap_or_default()
        .iter()
        .enumerate()
    {
        let target = loop {
            match commit_to_reach(http, number, shard, allows_spare).await {
                // For example, a node that has just joined is about to be promoted.
                Err(_) if Instant::now() + SYNC_TIME / 2 < deadline => {
                    executor::sleep(SYNC_TIME / 2).await;
                }
                target => break target?,
            }
        };
        let has_data = |status: Status| status.applied.0 >= target && status.debt.is_none();
        while !cluster::status_at(shard).await.is_some_and(has_data) {
            if Instant::now() >= deadline {
                return Err("timeout: this node has not applied the leader's commit index yet");
            }
            executor::sleep(LOOK_AGAIN_AFTER).await;
        }
    }
    Ok(())
}

/// The index that a shard must apply. Only the leader knows it, and this node's role: a spare
/// receives no log, so it does not even know that it has been promoted.
async fn commit_to_reach(
    http: &Http,
    number: usize,
    shard: &ShardHandle,
    allows_spare: bool,
) -> Result<u64, &'static str> {
    const NO_LEADER: &str = "failed: the leader does not respond";
    let own = cluster::status_at(shard).await.ok_or(NO_LEADER)?;
    let leader = own.leader.ok_or(NO_LEADER)?;
    if leader.id == own.id {
        return Ok(own.commit.0);
    }
    let status = probes::status_at(http, &leader.address, PROBE_TIME_MAX).await;
    let status = status.map_err(|_| NO_LEADER)?;
    let status = status["shards"].get(number).unwrap_or(&status);
    // A new leader names itself once its commit index is current.
    if status["id"] != leader.id.0 || status["leader"]["id"] != leader.id.0 {
        return Err(NO_LEADER);
    }
    let is_reached = |member: &&Value| {
        let silent_ms = member["silent_ms"].as_u64();
        member["id"] == own.id.0 && silent_ms.is_some_and(|silent_ms| silent_ms <= SILENT_MS_MAX)
    };
    let member = status["members"]
        .as_array()
        .and_then(|members| members.iter().find(is_reached));
    let member = member.ok_or("failed: the leader does not reach this node")?;
    match (member["role"] == "spare", allows_spare) {
        (true, true) => Ok(0),
        (true, false) => Err("failed: this node is a spare and has no data; see allow_spare"),
        (false, _) => status["commit_index"].as_u64().ok_or(NO_LEADER),
    }
}
