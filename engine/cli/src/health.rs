//! The one-line verdict of `ringlite cluster status`.

use ringlite_node::status::{MemberStatus, NodeStatus};

pub(super) fn is_reachable(member: &MemberStatus) -> bool {
    member.probe.is_some_and(|probe| probe.reachable)
}

/// Summarises the cluster's health. Returns `None` for the status of a single node, whose members
/// were not probed.
pub(super) fn verdict(status: &NodeStatus) -> Option<String> {
    status.losses_survived?;
    if status.first.removed {
        return Some("removed: this node is no longer a member of the cluster".into());
    }
    let voters = status.first.voters(is_reachable);
    let quorum = voters.quorum();
    let count = format!("{} of {} voters reachable", voters.reachable, voters.total);
    let Some(leader) = status.first.leader.as_ref().map(|leader| leader.id) else {
        return Some(match voters.total {
            0 => "unavailable: this node has not joined a cluster yet".into(),
            _ => format!("unavailable: this node knows no leader, {count}, quorum is {quorum}"),
        });
    };
    let unreachable = || status.first.members.iter().filter(|it| !is_reachable(it));
    // The cluster may be fine, and its advertised addresses unreachable only from this machine.
    if voters.reachable < quorum || unreachable().any(|member| member.id == leader) {
        return Some(format!(
            "unknown: the last known leader is node {leader}, {count} from here, quorum is \
             {quorum}"
        ));
    }
    let mut problems = String::new();
    let others = unreachable().filter(|member| !member.is_voter());
    match others.count() {
        0 => {}
        1 => problems.push_str(", 1 non-voter unreachable"),
        count => problems.push_str(&format!(", {count} non-voters unreachable")),
    }
    let leaderless = status.shards.iter().filter(|shard| shard.leader.is_none());
    match leaderless.count() {
        0 => {}
        1 => problems.push_str(", 1 shard without a leader"),
        count => problems.push_str(&format!(", {count} shards without a leader")),
    }
    let health = match problems.is_empty() && voters.reachable == voters.total {
        true => "healthy",
        false => "degraded",
    };
    let tolerated = match voters.failures_tolerated() {
        0 => "none".to_owned(),
        count => count.to_string(),
    };
    Some(format!(
        "{health}: node {leader} is the leader, {count}, {tolerated} may fail{problems}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn typed(json: Value) -> NodeStatus {
        serde_json::from_value(json).unwrap()
    }

    /// Node 1 is the leader. Each letter is a voter or a standby, in upper case if it is reachable.
    fn status(members: &str) -> Value {
        let members = members.chars().zip(1..).map(|(letter, id): (char, u64)| {
            let is_voter = letter.eq_ignore_ascii_case(&'v');
            let role = if is_voter { "voter" } else { "standby" };
            json!({"id": id, "role": role, "reachable": letter.is_uppercase()})
        });
        let leader = json!({"id": 1, "address": "a:1"});
        json!({"leader": leader, "members": Value::from_iter(members), "losses_survived": 0})
    }

    #[test]
    fn failures_are_tolerated_while_a_quorum_remains() {
        for (members, tolerated) in [
            ("VS", 0),
            ("VVVS", 1),
            ("VVvS", 0),
            ("Vvv", 0),
            ("VVVVV", 2),
        ] {
            let voters = typed(status(members)).first.voters(is_reachable);
            assert_eq!(voters.failures_tolerated(), tolerated, "{members}");
        }
    }

    #[test]
    fn the_verdict_follows_the_reachable_members() {
        for (members, start, end) in [
            ("V", "healthy", "1 of 1 voters reachable, none may fail"),
            ("VVVS", "healthy", "3 of 3 voters reachable, 1 may fail"),
            ("VVv", "degraded", "2 of 3 voters reachable, none may fail"),
            ("VVVs", "degraded", "1 may fail, 1 non-voter unreachable"),
            ("Vvv", "unknown", "reachable from here, quorum is 2"),
            ("vVV", "unknown", "reachable from here, quorum is 2"),
        ] {
            let line = verdict(&typed(status(members))).unwrap();
            assert!(line.starts_with(start) && line.ends_with(end), "{line}");
        }
    }

    #[test]
    fn a_missing_leader_or_a_removed_node_is_never_healthy() {
        let shards = json!([{"leader": {"id": 1, "address": "a:1"}}, {"leader": null}]);
        for (field, value, start) in [
            ("leader", Value::Null, "unavailable"),
            ("removed", true.into(), "removed"),
            ("shards", shards, "degraded"),
        ] {
            let mut status = status("VVV");
            status[field] = value;
            let line = verdict(&typed(status)).unwrap();
            assert!(line.starts_with(start), "{line}");
        }
    }

    #[test]
    fn there_is_no_verdict_without_probing() {
        assert_eq!(verdict(&NodeStatus::default()), None);
    }
}
