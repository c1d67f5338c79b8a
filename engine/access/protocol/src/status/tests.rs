//! The status of other versions.

use serde_json::{Value, json};

use super::*;

/// A shard without its optional fields.
fn shard_status() -> Value {
    let member = json!({
        "id": 1, "address": "a:1", "role": "voter", "assigned": "standby", "leader": true,
        "failure_domain": 2, "weight": 3, "joined": true, "matched_index": 4, "lag": 1,
        "silent_ms": null,
    });
    let stage = json!({
        "stage": "local_durable", "count": 4, "mean_us": 735.36, "p50_us": 452.607,
        "p99_us": 1843.199, "max_us": 1843.199,
    });
    json!({
        "id": 1, "role": "precandidate", "removed": false, "term": 2,
        "leader": {"id": 1, "address": "a:1"}, "commit_index": 4, "applied_index": 3,
        "last_index": 5, "durable_index": 5, "debt": {"term": 1, "index": 9}, "lease": true,
        "members": [member], "databases": ["main.db"], "sessions": 1, "stages": [stage],
    })
}

fn with(mut object: Value, fields: &Value) -> Value {
    for (name, value) in fields.as_object().unwrap() {
        object[name] = value.clone();
    }
    object
}

fn read(json: &Value) -> NodeStatus {
    serde_json::from_value(json.clone()).unwrap()
}

#[test]
fn a_status_keeps_every_field() {
    let added = json!({"format_level": 3, "core_held": {"ms": 24, "by": "a task"}});
    let mut first = with(shard_status(), &added);
    first["members"][0]["format_level_max"] = 3.into();
    let shard = |number: u64| with(first.clone(), &json!({"shard": number, "follows": false}));
    let work = json!({
        "database": "main.db", "what": "VACUUM", "stage": "is sent", "seconds": 2,
        "read_bytes": 3, "written_bytes": 4, "sent_bytes": null,
    });
    let of_node = json!({
        "shards": [shard(0), shard(1)], "long_work": [work], "users": false, "refusals": 0,
        "slow_io": "why", "certificate_days_left": 0,
    });
    let mut status = with(first, &of_node);
    status["members"][0]["snapshot"] = json!({"sent_bytes": 1, "bytes": 2});
    assert_eq!(json!(read(&status)), status);
    assert_eq!(read(&status).shard(1).unwrap().shard, Some(1));
}

#[test]
fn fields_and_stages_of_a_newer_version_are_ignored() {
    let mut newer = with(shard_status(), &json!({"new": [1]}));
    newer["members"][0]["new"] = true.into();
    let stage = with(newer["stages"][0].clone(), &json!({"stage": "new"}));
    newer["stages"].as_array_mut().unwrap().push(stage);
    assert_eq!(read(&newer), read(&shard_status()));
}

#[test]
fn a_node_with_one_shard_is_understood() {
    let status: NodeStatus = serde_json::from_str(r#"{"id":1,"shards":null}"#).unwrap();
    assert_eq!(status.shard(0).map(|shard| shard.id), Some(1));
    assert_eq!(json!(status).get("shards"), Some(&json!(null)));
}
