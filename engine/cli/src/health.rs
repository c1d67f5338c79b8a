//! The one-line verdict of `ringlite cluster status`.

use std::fmt;

use serde_json::Value;

/// How many voters a cluster has, and how many of them responded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voters {
    total: usize,
    reachable: usize,
}

impl Voters {
    pub(super) fn of(status: &Value) -> Self {
        let voters = || elements(&status["members"]).filter(|member| member["role"] == "voter");
        Self {
            total: voters().count(),
            reachable: voters().filter(|voter| is_reachable(voter)).count(),
        }
    }

    fn quorum(self) -> usize {
        self.total / 2 + 1
    }

    /// How many more voters may fail before the cluster loses its quorum.
    pub(super) fn failures_tolerated(self) -> usize {
        self.reachable.saturating_sub(self.quorum())
    }
}

impl fmt::Display for Voters {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} of {} voters reachable", self.reachable, self.total)
    }
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn is_reachable(member: &Value) -> bool {
    member["reachable"] == true
}

/// Summarises the cluster's health. Returns `None` for the status of a single node, whose members
/// were not probed.
pub(super) fn verdict(status: &Value) -> Option<String> {
    status.get("losses_survived")?;
    if status["removed"] == true {
        return Some("removed: this node is no longer a member of the cluster".into());
    }
    let voters = Voters::of(status);
    let quorum = voters.quorum();
    let Some(leader) = status["leader"]["id"].as_u64() else {
        return Some(match voters.total {
            0 => "unavailable: this node has not joined a cluster yet".into(),
            _ => format!("unavailable: this node knows no leader, {voters}, quorum is {quorum}"),
        });
    };
    let unreachable = || elements(&status["members"]).filter(|member| !is_reachable(member));
    // The cluster may be fine, and its advertised addresses unreachable only from this machine.
    if voters.reachable < quorum || unreachable().any(|member| member["id"] == leader) {
        return Some(format!(
            "unknown: the last known leader is node {leader}, {voters} from here, quorum is \
             {quorum}"
        ));
    }
    let mut problems = String::new();
    let others = unreachable().filter(|member| member["role"] != "voter");
    match others.count() {
        0 => {}
        1 => problems.push_str(", 1 non-voter unreachable"),
        count => problems.push_str(&format!(", {count} non-voters unreachable")),
    }
    let leaderless = elements(&status["shards"]).filter(|shard| shard["leader"].is_null());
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
        "{health}: node {leader} is the leader, {voters}, {tolerated} may fail{problems}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Node 1 is the leader. Each letter is a voter or a standby, in upper case if it is reachable.
    fn status(members: &str) -> Value {
        let members = members.chars().zip(1..).map(|(letter, id): (char, u64)| {
            let is_voter = letter.eq_ignore_ascii_case(&'v');
            let role = if is_voter { "voter" } else { "standby" };
            json!({"id": id, "role": role, "reachable": letter.is_uppercase()})
        });
        json!({"leader": {"id": 1}, "members": Value::from_iter(members), "losses_survived": 0})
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
            let voters = Voters::of(&status(members));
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
            let line = verdict(&status(members)).unwrap();
            assert!(line.starts_with(start) && line.ends_with(end), "{line}");
        }
    }

    #[test]
    fn a_missing_leader_or_a_removed_node_is_never_healthy() {
        let shards = json!([{"leader": {"id": 1}}, {"leader": null}]);
        for (field, value, start) in [
            ("leader", Value::Null, "unavailable"),
            ("removed", true.into(), "removed"),
            ("shards", shards, "degraded"),
        ] {
            let mut status = status("VVV");
            status[field] = value;
            let line = verdict(&status).unwrap();
            assert!(line.starts_with(start), "{line}");
        }
    }

    #[test]
    fn there_is_no_verdict_without_probing() {
        assert_eq!(verdict(&json!({"leader": {"id": 1}})), None);
    }
}
