//! `GET /status`, `/nodes` and `/leader`: the cluster in the form that rqlite's clients expect.

use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_node::executor;
use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::shard::handles::ShardHandle;
use ringlite_raft::MemberRole;
use ringlite_replica::{MemberStatus, Status};
use serde_json::{Map, Value, json};

use super::parameters::Parameters;
use super::probes::{self, PROBE_TIME_MAX};
use super::{Http, readiness};

/// Where the first shard stands.
pub(super) async fn first_status(http: &Http) -> Option<Status> {
    status_at(http.node.shards.all()?.first()?).await
}

/// Where the shard of a database stands.
pub(super) async fn status_of(http: &Http, database: &str) -> Option<Status> {
    status_at(http.node.shards.of(database)?).await
}

pub(super) async fn status_at(shard: &ShardHandle) -> Option<Status> {
    let (reply, status) = flume::bounded(1);
    shard.commands.send(ShardCommand::Status(reply)).ok()?;
    status.recv_async().await.ok()
}

fn node(http: &Http, member: &MemberStatus, status: &Status) -> Value {
    let member = &member.member;
    let scheme = if http.node.tls.is_some() {
        "https"
    } else {
        "http"
    };
    json!({
        "id": member.id.0.to_string(),
        "api_addr": format!("{scheme}://{}", member.address),
        "addr": member.address,
        "version": env!("CARGO_PKG_VERSION"),
        "voter": member.role == MemberRole::Voter,
        "reachable": true,
        "leader": status.leader.as_ref().is_some_and(|leader| leader.id == member.id),
    })
}

/// The members, each probed from this node: an object by their ids, or with `ver=2` a list.
pub(super) async fn nodes(http: &Rc<Http>, parameters: &Parameters) -> Value {
    let timeout = parameters.timeout().min(PROBE_TIME_MAX);
    let status = first_status(http).await;
    let mut probes = Vec::new();
    for (status, member) in status
        .iter()
        .flat_map(|it| it.members.iter().map(move |at| (it, at)))
    {
        if parameters.has("nonvoters") || member.member.role == MemberRole::Voter {
            let (node, is_own) = (node(http, member, status), member.member.id == status.id);
            let probe = probe(Rc::clone(http), member.clone(), node, is_own, timeout);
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
    let by_id = nodes.into_iter().map(|node| {
        let id = node["id"].as_str().unwrap_or_default().to_owned();
        (id, node)
    });
    Value::Object(by_id.collect::<Map<_, _>>())
}

/// Adds the round-trip time to a member's `node` object, or the reason why it is not reachable.
async fn probe(
    http: Rc<Http>,
    member: MemberStatus,
    mut node: Value,
    is_own: bool,
    timeout: Duration,
) -> Value {
    let member = member.member;
    let started = Instant::now();
    let error = match is_own {
        true => None,
        false => match probes::status_at(&http, &member.address, timeout).await {
            Ok(status) if status.is_null() || status["id"] == member.id.0 => None,
            Ok(_) => Some("another node responds at this address".to_owned()),
            Err(error) => Some(error),
        },
    };
    if let Some(error) = error {
        node["reachable"] = false.into();
        node["error"] = error.into();
    } else {
        let time = started.elapsed();
        node["time"] = time.as_secs_f64().into();
        node["time_s"] = format!("{time:?}").into();
    }
    node
}

/// The leader, if there is one.
pub(super) async fn leader(http: &Http) -> Option<Value> {
    let status = first_status(http).await?;
    let leader = status.leader.as_ref()?.id;
    let member = status.members.iter().find(|at| at.member.id == leader)?;
    Some(node(http, member, &status))
}

pub(super) async fn status(http: &Http, parameters: &Parameters) -> Value {
    let status = first_status(http).await;
    let extensions = http
        .node
        .extensions
        .iter()
        .filter_map(|extension| extension.path.file_name());
    let extensions: Vec<_> = extensions.map(|name| name.to_string_lossy()).collect();
    let all = json!({
        "build": {"version": env!("CARGO_PKG_VERSION")},
        "extensions": {"names": extensions},
        "http": {"tls": http.node.tls.is_some()},
        "node": {"id": status.as_ref().map(|status| status.id.0.to_string())},
        "store": store(http, status.as_ref()),
    });
    let Some(key) = parameters.get("key") else {
        return all;
    };
    let part = key.split('.').try_fold(&all, |at, name| at.get(name));
    part.cloned().unwrap_or(json!({}))
}

/// The `store` object of the status. There is no `status` before the node has joined a cluster.
fn store(http: &Http, status: Option<&Status>) -> Value {
    let leader = status.and_then(|status| status.leader.as_ref()).map_or(
        json!({"addr": "", "node_id": ""}),
        |leader| json!({"addr": leader.address, "node_id": leader.id.0.to_string()}),
    );
    let members = status
        .iter()
        .flat_map(|status| &status.members)
        .map(|at| &at.member);
    let own = members
        .clone()
        .find(|member| status.is_some_and(|status| status.id == member.id));
    let nodes = members.map(|member| {
        let suffrage = if member.role == MemberRole::Voter {
            "voter"
        } else {
            "nonvoter"
        };
        json!({"id": member.id.0.to_string(), "addr": member.address, "suffrage": suffrage})
    });
    let settings = http.node.shards.settings();
    let foreign_keys = match settings.is_none_or(|settings| settings.enforces_foreign_keys()) {
        true => "enabled",
        false => "disabled",
    };
    json!({
        "addr": own.map_or("", |own| &own.address),
        "fsm_index": status.map_or(0, |status| status.applied.0),
        "leader": leader,
        "node_id": status.map(|status| status.id.0.to_string()),
        "nodes": nodes.collect::<Vec<_>>(),
        "raft": {
            "state": status.map(|status| format!("{:?}", status.role)),
            "term": status.map(|status| status.term),
            "commit_index": status.map(|status| status.commit.0),
            "applied_index": status.map(|status| status.applied.0),
            "last_log_index": status.map(|status| status.last.0),
            "voter": own.is_some_and(|own| own.role == MemberRole::Voter),
        },
        "ready": status.is_some_and(|status| readiness::is_ready(http, status)),
        "sqlite3": {"version": rusqlite::version(), "fk_constraints": foreign_keys},
    })
}
