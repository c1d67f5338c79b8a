//! The health of a cluster, from the statuses of its members.

use ringlite_types::statistics::{RunningStatement, StatementTotal};

use super::{MemberStatus, NodeStatus, Probe};

impl MemberStatus {
    /// Whether it was probed and found reachable.
    fn is_reachable(&self) -> bool {
        self.probe.is_some_and(|probe| probe.reachable)
    }
}

impl NodeStatus {
    /// Whether the two nodes may be in one cluster. A node of another one may run at a member's
    /// address, with the same id.
    pub fn may_share_cluster(&self, other: &Self) -> bool {
        let clusters = self.cluster.as_ref().zip(other.cluster.as_ref());
        clusters.is_none_or(|(own, other)| own == other)
    }

    /// Records which members have responded with a status, and adds their warnings and statements.
    pub fn add_probes(&mut self, responses: &[NodeStatus]) {
        let responses = Vec::from_iter(
            responses
                .iter()
                .filter(|it| self.may_share_cluster(it))
                .cloned(),
        );
        for member in &mut self.first.members {
            let own = responses.iter().find(|own| own.first.id == member.id);
            let views = responses
                .iter()
                .flat_map(|it| it.shards.iter().chain([&it.first]));
            let mut impairments = views.filter_map(|it| it.member(member.id)?.impairment.clone());
            member.impairment = member.impairment.take().or_else(|| impairments.next());
            member.probe = Some(Probe {
                reachable: own.is_some() && !member.is_silent(),
                applied_index: own.map(|own| own.first.applied_index),
            });
        }
        self.warnings
            .extend(responses.iter().flat_map(|own| own.warnings.clone()));
        self.warnings.sort();
        self.warnings.dedup();
        // The responses lack this node if the caller cannot reach its advertised address.
        let others = responses.iter().filter(|it| it.first.id != self.first.id);
        let all = Vec::from_iter(others.chain([&*self]));
        (self.running_statements, self.statement_totals) = (
            RunningStatement::ranked(all.iter().flat_map(|it| it.running_statements.clone())),
            StatementTotal::ranked(all.iter().flat_map(|it| it.statement_totals.clone())),
        );
        let webhooks = responses.iter().filter_map(|own| own.webhook.as_ref());
        if let Some(webhook) = webhooks.max_by_key(|webhook| webhook.delivers) {
            self.webhook = Some(webhook.clone());
        }
        let voters = self.first.voters(MemberStatus::is_reachable);
        // A removed node may list members that the cluster no longer has.
        self.losses_survived = Some(if self.first.removed {
            0
        } else {
            voters.failures_tolerated()
        });
    }

    /// Summarises the cluster's health. Returns `None` for the status of a single node, whose
    /// members were not probed.
    pub fn verdict(&self) -> Option<String> {
        self.losses_survived?;
        if self.first.removed {
            return Some("removed: this node is no longer a member of the cluster".into());
        }
        let voters = self.first.voters(MemberStatus::is_reachable);
        let quorum = voters.quorum();
        let count = format!("{} of {} voters reachable", voters.reachable, voters.total);
        let Some(leader) = self.first.leader.as_ref().map(|leader| leader.id) else {
            return Some(match voters.total {
                0 => "unavailable: this node has not joined a cluster yet".into(),
                _ => format!("unavailable: this node knows no leader, {count}, quorum is {quorum}"),
            });
        };
        let unreachable = || self.first.members.iter().filter(|it| !it.is_reachable());
        // The cluster may be fine, and its advertised addresses unreachable only from this machine.
        if voters.reachable < quorum || unreachable().any(|member| member.id == leader) {
            return Some(format!(
                "unknown: the last known leader is node {leader}, {count} from here, quorum is \
             {quorum}"
            ));
        }
        let mut problems = String::new();
        match voters.impaired {
            0 => {}
            1 => problems.push_str(", 1 voter impaired"),
            count => problems.push_str(&format!(", {count} voters impaired")),
        }
        let others = unreachable().filter(|member| !member.is_voter());
        match others.count() {
            0 => {}
            1 => problems.push_str(", 1 non-voter unreachable"),
            count => problems.push_str(&format!(", {count} non-voters unreachable")),
        }
        let leaderless = self.shards.iter().filter(|shard| shard.leader.is_none());
        match leaderless.count() {
            0 => {}
            1 => problems.push_str(", 1 shard without a leader"),
            count => problems.push_str(&format!(", {count} shards without a leader")),
        }
        match self.warnings.len() {
            0 => {}
            1 => problems.push_str(", 1 warning"),
            count => problems.push_str(&format!(", {count} warnings")),
        }
        let health = if problems.is_empty() && voters.reachable == voters.total {
            "healthy"
        } else {
            "degraded"
        };
        let tolerated = match voters.failures_tolerated() {
            0 => "none".to_owned(),
            count => count.to_string(),
        };
        Some(format!(
            "{health}: node {leader} is the leader, {count}, {tolerated} may fail{problems}"
        ))
    }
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
            let voters = typed(status(members))
                .first
                .voters(MemberStatus::is_reachable);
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
            let line = typed(status(members)).verdict().unwrap();
            assert!(line.starts_with(start) && line.ends_with(end), "{line}");
        }
    }

    #[test]
    fn a_missing_leader_a_removed_node_or_a_warning_is_never_healthy() {
        let shards = json!([{"leader": {"id": 1, "address": "a:1"}}, {"leader": null}]);
        for (field, value, start) in [
            ("leader", Value::Null, "unavailable"),
            ("removed", true.into(), "removed"),
            ("shards", shards, "degraded"),
            ("warnings", json!(["the backup is failing"]), "degraded"),
        ] {
            let mut status = status("VVV");
            status[field] = value;
            let line = typed(status).verdict().unwrap();
            assert!(line.starts_with(start), "{line}");
        }
    }

    #[test]
    fn a_voter_that_is_impaired_in_any_shard_does_not_count() {
        let shard = json!({"members": [{"id": 3, "impairment": "missing_file"}]});
        let responses = [
            json!({"id": 1}),
            json!({"id": 2}),
            json!({"id": 3, "shards": [{}, shard]}),
        ];
        let mut status = typed(status("VVV"));
        status.add_probes(&responses.map(typed));
        assert_eq!(status.losses_survived, Some(0));
        let line = status.verdict().unwrap();
        assert!(line.starts_with("degraded") && line.ends_with("none may fail, 1 voter impaired"));
    }

    #[test]
    fn there_is_no_verdict_without_probing() {
        assert_eq!(NodeStatus::default().verdict(), None);
    }
}
