//! `GET /status`, `/nodes` and `/leader`: the cluster in the form that rqlite's clients expect.

use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_protocol::status::{MemberStatus, ShardStatus};
use ringlite_replica::Status;
use ringlite_runtime::executor;
use ringlite_types::Account;
use serde_json::{Value, json};

use super::parameters::Parameters;
use super::probes::{self, PROBE_TIME_MAX};
use super::{Http, readiness};

/// The status of the shard that holds a database.
pub(super) async fn status_of(http: &Http, database: &str) -> Option<Status> {
    http.node.shards.of(database)?.status().await
}

/// The status of the first shard. If this node does not keep up with the log, as a spare never
/// does, the members are those that the leader reports.
async fn status_with_members(http: &Http, parameters: &Parameters) -> Option<ShardStatus> {
    let mut status = http.node.shard_status(0).await?;
    let timeout = parameters.timeout().min(PROBE_TIME_MAX);
    if http.node.shards.all()?.first()?.readers.lags()
        && let Some(leader) = &status.leader
        && let Ok(Some(of_leader)) = probes::status_at(http, &leader.address, timeout).await
        && of_leader.first.is_serving_leader()
    {
        status.members = of_leader.first.members;
    }
    Some(status)
}

/// A member in `/nodes` and `/leader`.
#[derive(Debug, serde::Serialize)]
struct NodeView {
    id: String,
    api_addr: String,
    addr: String,
    version: &'static str,
    voter: bool,
    reachable: bool,
    leader: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The round-trip time in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_s: Option<String>,
}

fn node(http: &Http, member: &MemberStatus) -> NodeView {
    let scheme = http.node.transport.tls().map_or("http", |_| "https");
    NodeView {
        id: member.id.to_string(),
        api_addr: format!("{scheme}://{}", member.address),
        addr: member.address.clone(),
        version: env!("CARGO_PKG_VERSION"),
        voter: member.is_voter(),
        reachable: true,
        leader: member.leader,
        error: None,
        time: None,
        time_s: None,
    }
}

/// Probes each member from this node. Returns an object keyed by id, or a list with `ver=2`.
pub(super) async fn nodes(http: &Rc<Http>, parameters: &Parameters) -> Value {
    let timeout = parameters.timeout().min(PROBE_TIME_MAX);
    let status = status_with_members(http, parameters)
        .await
        .unwrap_or_default();
    let mut probes = Vec::new();
    for member in status.members {
        if parameters.has("nonvoters") || member.is_voter() {
            let is_own = member.id == status.id;
            let probe = probe(Rc::clone(http), member, is_own, timeout);
            probes.push(executor::spawn(probe));
        }
    }
    let mut nodes = Vec::new();
    for probe in probes {
        nodes.push(probe.await);
    }
    if parameters.get("ver") == Some("2") {
        return json!({"nodes": nodes});
    }
    let by_id = nodes.iter().map(|node| (node.id.clone(), json!(node)));
    Value::Object(by_id.collect())
}

/// A member with its round-trip time, or with the reason why it is not reachable.
async fn probe(http: Rc<Http>, member: MemberStatus, is_own: bool, timeout: Duration) -> NodeView {
    let started = Instant::now();
    let error = if is_own {
        None
    } else {
        match probes::status_at(&http, &member.address, timeout).await {
            Ok(Some(status)) if status.first.id != member.id => {
                Some("another node responds at this address".to_owned())
            }
            result => result.err(),
        }
    };
    let time = error.is_none().then(|| started.elapsed());
    NodeView {
        reachable: error.is_none(),
        error,
        time: time.map(|time| time.as_secs_f64()),
        time_s: time.map(|time| format!("{time:?}")),
        ..node(&http, &member)
    }
}

/// The leader, if there is one, probed as for `/nodes`.
pub(super) async fn leader(http: &Rc<Http>, parameters: &Parameters) -> Option<Value> {
    let status = status_with_members(http, parameters).await?;
    let member = status.members.into_iter().find(|member| member.leader)?;
    let is_own = member.id == status.id;
    let timeout = parameters.timeout().min(PROBE_TIME_MAX);
    Some(json!(probe(Rc::clone(http), member, is_own, timeout).await))
}

pub(super) async fn status(http: &Http, account: Account, parameters: &Parameters) -> Value {
    let status = status_with_members(http, parameters).await;
    let extensions = http
        .node
        .extensions
        .iter()
        .filter_map(|extension| extension.path.file_name());
    let extensions: Vec<_> = extensions.map(|name| name.to_string_lossy()).collect();
    let all = json!({
        "backup": http.node.shards.backup(account),
        "build": ringlite_node::version::build(),
        "extensions": {"names": extensions},
        "http": {"tls": http.node.transport.tls().is_some()},
        "memory": http.node.shards.memory(),
        "node": {"id": status.as_ref().map(|status| status.id.to_string())},
        "store": store(http, status.as_ref()),
        "warnings": http.node.shards.warnings(),
        "webhook": http.node.shards.webhook(account),
    });
    let Some(key) = parameters.get("key") else {
        return all;
    };
    let part = key.split('.').try_fold(&all, |at, name| at.get(name));
    part.cloned().unwrap_or(json!({}))
}

/// The `store` object of the status. There is no `status` before the node has joined a cluster.
fn store(http: &Http, status: Option<&ShardStatus>) -> Value {
    let leader = status.and_then(|status| status.leader.as_ref()).map_or(
        json!({"addr": "", "node_id": ""}),
        |leader| json!({"addr": leader.address, "node_id": leader.id.to_string()}),
    );
    let members = status.iter().flat_map(|status| &status.members);
    let own = status.and_then(|status| status.member(status.id));
    let nodes = members.map(|member| {
        let suffrage = if member.is_voter() {
            "voter"
        } else {
            "nonvoter"
        };
        json!({"id": member.id.to_string(), "addr": member.address, "suffrage": suffrage})
    });
    let settings = http.node.shards.settings();
    let foreign_keys = if settings.is_none_or(|settings| settings.enforces_foreign_keys()) {
        "enabled"
    } else {
        "disabled"
    };
    json!({
        "addr": own.map_or("", |own| &own.address),
        "fsm_index": status.map_or(0, |status| status.applied_index),
        "leader": leader,
        "node_id": status.map(|status| status.id.to_string()),
        "nodes": nodes.collect::<Vec<_>>(),
        "raft": {
            "state": status.map(|status| format!("{:?}", status.role)),
            "term": status.map(|status| status.term),
            "commit_index": status.map(|status| status.commit_index),
            "applied_index": status.map(|status| status.applied_index),
            "last_log_index": status.map(|status| status.last_index),
            "voter": own.is_some_and(MemberStatus::is_voter),
        },
        "ready": readiness::check(&http.node, status).is_ok(),
        "sqlite3": {"version": rusqlite::version(), "fk_constraints": foreign_keys},
    })
}
