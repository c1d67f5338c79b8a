//! The status of a node as JSON, with the names that its clients over the network see.

use ringlite::replica::{MemberStatus, NodeAddress, Status};
use serde_json::{Value, json};

/// That of the first shard. If there are several, it has all of them in `shards`.
pub(crate) fn of_node(shards: &[Status]) -> Value {
    let mut status = shards.first().map(of_shard).unwrap_or_default();
    if shards.len() > 1 {
        status["shards"] = shards.iter().map(of_shard).collect();
    }
    status
}

fn of_shard(status: &Status) -> Value {
    let leader = |at: &NodeAddress| json!({"id": at.id.0, "address": at.address});
    json!({
        "id": status.id.0,
        "role": format!("{:?}", status.role).to_lowercase(),
        "removed": status.removed,
        "term": status.term,
        "leader": status.leader.as_ref().map(leader),
        "commit_index": status.commit.0,
        "applied_index": status.applied.0,
        "last_index": status.last.0,
        "durable_index": status.durable.0,
        "members": status.members.iter().map(of_member).collect::<Value>(),
        "databases": status.databases,
        "sessions": status.sessions,
    })
}

fn of_member(status: &MemberStatus) -> Value {
    let member = &status.member;
    json!({
        "id": member.id.0,
        "address": member.address,
        "role": member.role.to_string(),
        "failure_domain": member.failure_domain,
        "weight": member.weight,
        "matched_index": status.matched.map(|index| index.0),
    })
}
