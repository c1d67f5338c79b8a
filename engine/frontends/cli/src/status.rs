//! `ringlite cluster status`: probes the members, and prints the status as tables or JSON.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use ringlite_os::printable::shorten;
use ringlite_protocol::status::{
    BackupStatus, LongWork, MemberStatus, NodeStatus, ShardStatus, StoredSettings, WebhookStatus,
};
use ringlite_types::statistics::{RunningStatement, StatementTotal};
use ringlite_wire::{Client, ClientError, ClientOptions};
use serde_json::{Value, json};

use super::output::{Format, print_json, print_table};
use super::tls;

/// For the node whose status is requested.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// A cancellation is most needed on a node that is busy.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(15);
/// For each probe of a member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// The tables show fewer statements than the JSON, and less of their text.
const PRINTED_TOTALS_MAX: usize = 10;
const PRINTED_CHARACTERS_MAX: usize = 150;

/// The status of the first node in a comma-separated list that responds, with the leader's view of
/// the members and a probe of each. It warns if a node in the list is in another cluster.
pub(crate) fn collect(list: &str) -> Result<NodeStatus, ClientError> {
    let listed = list.split(',').map(str::trim);
    let mut addresses = listed.filter(|address| !address.is_empty());
    let mut address = addresses.next().unwrap_or(list);
    let mut status = loop {
        match request(address, STATUS_TIMEOUT) {
            Ok(status) => break status,
            Err(error) => address = addresses.next().ok_or(error)?,
        }
    };
    let leader = status.first.leader.as_ref().map(|leader| &leader.address);
    if let Some(leader) = leader.filter(|leader| *leader != address)
        && let Ok(of_leader) = request(leader, MEMBER_TIMEOUT)
        && status.may_share_cluster(&of_leader)
    {
        status.first.members = of_leader.first.members;
        // Transactions run on the leader, but each node checkpoints them independently.
        let work = of_leader.long_work.into_iter().flatten();
        if let Some(own) = &mut status.long_work {
            own.extend(work.filter(|work| work.stage != LongWork::CHECKPOINTING));
        }
    }
    let members = Vec::from_iter(status.first.members.iter().map(|it| &*it.address));
    let others = Vec::from_iter(addresses.filter(|address| !members.contains(address)));
    let responses = probe(&members);
    for (other, response) in others.iter().zip(probe(&others)) {
        if response.is_some_and(|response| !status.may_share_cluster(&response)) {
            status.warnings.push(format!(
                "{other} belongs to another cluster than {address}, so a client with both \
                 addresses may write to either. Was a node started without --join?"
            ));
        }
    }
    status.add_probes(&Vec::from_iter(responses.into_iter().flatten()));
    Ok(status)
}

/// Requests the status of these nodes concurrently.
fn probe(addresses: &[&str]) -> Vec<Option<NodeStatus>> {
    thread::scope(|scope| {
        let addresses = addresses.iter();
        let probes = addresses.map(|it| scope.spawn(|| request(it, MEMBER_TIMEOUT).ok()));
        let probes = Vec::from_iter(probes).into_iter();
        Vec::from_iter(probes.map(|probe| probe.join().ok()?))
    })
}

fn request(address: &str, timeout: Duration) -> Result<NodeStatus, ClientError> {
    connect(address, timeout)?.node_status_with_totals()
}

fn connect(address: &str, timeout: Duration) -> Result<Client, ClientError> {
    let options = ClientOptions {
        connect_timeout: timeout,
        request_timeout: timeout,
        ..ClientOptions::default()
    };
    tls::connect_to(address, options)
}

/// Cancels a statement on whichever member runs it. Returns false if none does.
pub(crate) fn cancel_statement(addresses: &[String], id: u64) -> Result<bool, ClientError> {
    let (mut addresses, mut first_error) = (addresses.to_vec(), None);
    let (given, mut next) = (addresses.len(), 0);
    while let Some(address) = addresses.get(next) {
        let mut members = Vec::new();
        let is_cancelled = connect(address, CANCEL_TIMEOUT).and_then(|mut node| {
            if next < given {
                members = node.node_status()?.first.members;
            }
            node.stop_statement(id)
        });
        match is_cancelled {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => first_error = first_error.or(Some(error)),
        }
        for member in members {
            if !addresses.contains(&member.address) {
                addresses.push(member.address);
            }
        }
        next += 1;
    }
    first_error.map_or(Ok(false), Err)
}

/// The tables are a summary, and the JSON has all fields.
pub(crate) fn print_status(
    out: &mut impl Write,
    status: &NodeStatus,
    format: Format,
) -> io::Result<()> {
    if format == Format::Json {
        print_json(out, &json!(status))?;
        return out.flush();
    }
    if let Some(verdict) = status.verdict() {
        writeln!(out, "{verdict}")?;
    }
    for warning in &status.warnings {
        writeln!(out, "warning: {warning}")?;
    }
    let long_work = status.long_work.as_deref().unwrap_or_default();
    print_columns(out, &MEMBER_COLUMNS, &status.first.members)?;
    print_columns(out, &WORK_COLUMNS, long_work)?;
    print_columns(out, &RUNNING_COLUMNS, &status.running_statements)?;
    print_columns(out, &BACKUP_COLUMNS, status.backup.as_slice())?;
    print_columns(out, &WEBHOOK_COLUMNS, status.webhook.as_slice())?;
    print_columns(out, &NODE_COLUMNS, std::slice::from_ref(status))?;
    print_columns(out, &SETTING_COLUMNS, status.settings.as_slice())?;
    print_columns(out, &CAUSE_COLUMNS, &mean_causes(&status.first))?;
    print_columns(out, &SHARD_COLUMNS, &status.shards)?;
    let totals = status.statement_totals.chunks(PRINTED_TOTALS_MAX).next();
    print_columns(out, &TOTAL_COLUMNS, totals.unwrap_or_default())?;
    out.flush()
}

/// The header of a column, and its cell in a row; `None` for an empty cell.
type Column<T> = (&'static str, fn(&T) -> Option<String>);

const NODE_COLUMNS: [Column<NodeStatus>; 7] = [
    ("node", |status| text(status.first.id)),
    ("role", |status| text(status.first.role)),
    ("term", |status| text(status.first.term)),
    ("commit", |status| text(status.first.commit_index)),
    ("databases", |status| {
        let counts = status.shards.iter().map(|shard| shard.databases.len());
        text(counts.sum::<usize>().max(status.first.databases.len()))
    }),
    ("version", |status| text(&status.build.as_ref()?.version)),
    ("format", |status| text(status.first.format_level)),
];

const CAUSE_COLUMNS: [Column<(String, u64)>; 2] = [
    ("slowest 1% of commits", |(cause, _)| {
        text(cause.replace('_', " "))
    }),
    ("mean µs", |(_, mean_us)| text(mean_us)),
];

/// The mean time that a slow commit has spent on each cause, the longest first.
fn mean_causes(shard: &ShardStatus) -> Vec<(String, u64)> {
    let slow = shard.slow_commits.iter().filter(|slow| slow.count > 0);
    let means = slow.flat_map(|slow| {
        let causes = slow.causes_us.iter();
        causes.map(|(cause, time_us)| (cause.clone(), time_us / slow.count))
    });
    let mut means: Vec<_> = means.collect();
    means.sort_by_key(|(_, mean_us)| std::cmp::Reverse(*mean_us));
    means
}

const SHARD_COLUMNS: [Column<ShardStatus>; 11] = [
    ("shard", |shard| text(shard.shard)),
    ("role", |shard| text(shard.role)),
    ("leader", |shard| text(shard.leader.as_ref()?.id)),
    ("term", |shard| text(shard.term)),
    ("commit", |shard| text(shard.commit_index)),
    ("applied", |shard| text(shard.applied_index)),
    ("last", |shard| text(shard.last_index)),
    ("databases", |shard| text(shard.databases.len())),
    ("sessions", |shard| text(shard.sessions)),
    ("follows", |shard| {
        text(if shard.follows? { "yes" } else { "not yet" })
    }),
    ("format", |shard| text(shard.format_level)),
];

const BACKUP_COLUMNS: [Column<BackupStatus>; 4] = [
    ("backup to", |backup| text(&backup.destination)),
    ("age", |backup| {
        Some(format!("{:.0} s", backup.age_seconds?))
    }),
    ("uploaded", |backup| size(Some(backup.uploaded_bytes))),
    ("error", |backup| backup.error.clone()),
];

const WEBHOOK_COLUMNS: [Column<WebhookStatus>; 6] = [
    ("webhook to", |webhook| text(&webhook.destination)),
    ("lag", |it| Some(format!("{:.0} s", it.lag_seconds))),
    ("batches", |webhook| text(webhook.lag_batches)),
    ("error", |webhook| webhook.error.clone()),
    ("lost", |webhook| unless_zero(webhook.lost_changes)),
    ("last loss", |webhook| webhook.last_loss.clone()),
];

const SETTING_COLUMNS: [Column<StoredSettings>; 5] = [
    ("voters", |settings| text(settings.voters)),
    ("standbys", |settings| text(settings.standbys)),
    ("voter gone after", |settings| {
        let time = Duration::from_millis(settings.voter_gone_after_ms);
        Some(humantime::format_duration(time).to_string())
    }),
    ("spread", |settings| text(settings.spread)),
    ("foreign keys", |settings| text(settings.foreign_keys)),
];

const MEMBER_COLUMNS: [Column<MemberStatus>; 11] = [
    ("id", |member| text(member.id)),
    ("address", |member| text(&member.address)),
    ("role", |member| text(member.role)),
    ("assigned", |member| {
        if member.read_replica {
            text("read replica")
        } else {
            text(member.assigned)
        }
    }),
    ("state", |member| Some(state(member))),
    ("lag", |member| text(member.lag)),
    ("applied", |member| text(member.probe?.applied_index)),
    ("domain", |member| unless_zero(member.failure_domain)),
    ("weight", |member| unless_zero(member.weight)),
    ("priority", |member| text(member.leader_priority?)),
    ("format max", |member| text(member.format_level_max)),
];

const WORK_COLUMNS: [Column<LongWork>; 7] = [
    ("long-running", |work| text(&work.what)),
    ("in", |work| text(&work.database)),
    ("stage", |work| text(&work.stage)),
    ("seconds", |work| text(work.seconds)),
    ("read", |work| size(work.read_bytes)),
    ("written", |work| size(work.written_bytes)),
    ("sent", |work| size(work.sent_bytes)),
];

const RUNNING_COLUMNS: [Column<RunningStatement>; 7] = [
    ("statement id", |it| text(it.id)),
    ("node", |it| text(it.node)),
    ("in", |it| text(&it.database)),
    ("user", |it| it.user.clone()),
    ("state", |it| {
        let state = if it.idle { "idle" } else { "running" };
        Some(format!("{state} for {:.1} s", it.seconds))
    }),
    ("write lock", |it| {
        Some(format!("{:.1} s", it.lock_seconds?))
    }),
    ("sql", |it| text(shorten(&it.sql, PRINTED_CHARACTERS_MAX))),
];

const TOTAL_COLUMNS: [Column<StatementTotal>; 7] = [
    ("statement", |it| {
        text(shorten(&it.sql, PRINTED_CHARACTERS_MAX))
    }),
    ("in", |it| text(&it.database)),
    ("calls", |it| text(it.calls)),
    ("total ms", |it| milliseconds(it.time_us)),
    ("max ms", |it| milliseconds(it.max_time_us)),
    ("lock ms", |it| milliseconds(it.lock_wait_us)),
    ("pages", |it| text(it.pages_written)),
];

/// Prints a table without its empty columns.
fn print_columns<T>(out: &mut impl Write, columns: &[Column<T>], rows: &[T]) -> io::Result<()> {
    let mut columns = columns.to_vec();
    columns.retain(|(_, cell)| rows.iter().any(|row| cell(row).is_some()));
    if columns.is_empty() {
        return Ok(());
    }
    let header: Vec<_> = columns.iter().map(|(name, _)| *name).collect();
    let rows = rows.iter().map(|row| {
        let cells = columns.iter().map(|(_, cell)| cell(row));
        cells
            .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
            .collect()
    });
    print_table(out, &header, rows)
}

/// A value as it appears in the JSON, without quotes.
fn text(value: impl serde::Serialize) -> Option<String> {
    match serde_json::to_value(value).ok()? {
        Value::Null => None,
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    }
}

fn size(bytes: Option<u64>) -> Option<String> {
    Some(bytesize::ByteSize(bytes?).to_string())
}

fn milliseconds(microseconds: u64) -> Option<String> {
    Some(format!("{:.1}", microseconds as f64 / 1e3))
}

fn unless_zero(number: u64) -> Option<String> {
    (number != 0).then(|| number.to_string())
}

/// The `state` column of a member.
fn state(member: &MemberStatus) -> String {
    const SILENT_MS: u64 = 1_000;
    let is_unreachable = member.probe.is_some_and(|probe| !probe.reachable);
    if !member.joined {
        return "not joined".into();
    }
    if member.leader && !is_unreachable {
        return "leader".into();
    }
    if let Some(snapshot) = member.snapshot {
        let percent = (100 * snapshot.sent_bytes / snapshot.bytes.max(1)).min(99);
        return format!("receiving snapshot: {percent} %");
    }
    match member.silent_ms {
        Some(ms) if ms >= SILENT_MS => format!("offline for {} s", ms / 1_000),
        _ if is_unreachable => "unreachable".into(),
        _ => (member.impairment.as_ref()).map_or("online".into(), |it| it.replace('_', " ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(status: Value, format: Format) -> String {
        let mut out = Vec::new();
        print_status(&mut out, &serde_json::from_value(status).unwrap(), format).unwrap();
        String::from_utf8(out).unwrap()
    }

    fn status_of_two() -> Value {
        serde_json::json!({
            "id": 1,
            "role": "leader",
            "term": 4,
            "members": [
                {"id": 1, "address": "a:1", "role": "voter", "leader": true, "joined": true,
                 "matched_index": 90, "lag": 0, "applied_index": 90, "failure_domain": 0,
                 "weight": 0, "silent_ms": 0, "reachable": true},
                {"id": 2, "address": "b:1", "role": "standby", "assigned": "spare", "leader": false,
                 "joined": true,
                 "matched_index": 80, "lag": 10, "applied_index": null, "failure_domain": 7,
                 "weight": 3, "silent_ms": 12_345, "reachable": false},
            ],
        })
    }

    #[test]
    fn the_table_shows_the_leader_and_how_long_a_member_is_offline() {
        let text = print(status_of_two(), Format::Table);
        for words in [
            "leader",
            "offline for 12 s",
            "standby",
            "spare",
            "b:1",
            "term",
        ] {
            assert!(text.contains(words), "{words:?} in\n{text}");
        }
        assert!(!text.contains("members"), "{text}");
        assert!(text.find("b:1") < text.find("term"), "{text}");
    }

    #[test]
    fn the_tables_are_short_and_have_no_empty_column() {
        let mut status = status_of_two();
        let stage = |name: &str| {
            serde_json::json!({"stage": name, "count": 2, "mean_us": 301.312, "p50_us": 208.895,
                               "p99_us": 395.263, "max_us": 395.263})
        };
        status["stages"] = ["submit", "local_durable"].map(stage).into();
        let members = status["members"].as_array_mut().unwrap();
        members.remove(1);
        let text = print(status, Format::Table);
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        assert!(text.lines().count() <= 12, "{text}");
        for empty in ["assigned", "domain", "weight"] {
            assert!(!text.contains(empty), "{empty} in\n{text}");
        }
    }

    #[test]
    fn the_table_shows_which_shard_has_not_followed_yet() {
        let mut status = status_of_two();
        status["shards"] = serde_json::json!([
            {"shard": 0, "role": "leader", "follows": true},
            {"shard": 1, "role": "follower", "follows": false},
        ]);
        let text = print(status, Format::Table);
        let line = |role: &str| text.lines().rfind(|line| line.contains(role)).unwrap();
        assert!(line("follower").contains("not yet"), "{text}");
        assert!(
            !line("shard").contains("not yet") && line("shard").contains("follows"),
            "{text}"
        );
        assert_eq!(text.matches("not yet").count(), 1, "{text}");
    }

    #[test]
    fn the_json_includes_the_probes() {
        let json: Value = serde_json::from_str(&print(status_of_two(), Format::Json)).unwrap();
        assert_eq!(json["members"][0]["applied_index"], 90);
        assert_eq!(json["members"][1]["reachable"], false);
        assert_eq!(json["members"][1].get("applied_index"), Some(&Value::Null));
    }
}
