//! `ringlite cluster status|add|assign|remove|transfer`: showing and changing the membership.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use ringlite_node::client::{Client, ClientError, ClientOptions};
use ringlite_node::wire::{Role, ServerEntry};
use serde_json::Value;

use super::cluster::ClusterError;
use super::health::{Voters, verdict};
use super::output::{Format, print_json, print_object_table, print_table};
use super::{Nodes, tls};

/// For the node whose status is asked for.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// For each of the members that are asked how far they are.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// A member that the leader has not heard of for longer takes no part. A heartbeat is answered
/// every 50 ms.
const SILENT_MS_MAX: u64 = 2_000;
/// A change is asked for again if the leader changes meanwhile; removing the leader takes two.
const ATTEMPTS: usize = 5;

/// A member's role on the command line.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum RoleArgument {
    /// Stores all data and votes
    Voter,
    /// Stores all data, and can be promoted to voter immediately
    Standby,
    /// Stores no data
    Spare,
    /// Clear the assignment, and let the leader choose the role
    Auto,
}

impl From<RoleArgument> for Option<Role> {
    fn from(role: RoleArgument) -> Self {
        match role {
            RoleArgument::Voter => Some(Role::Voter),
            RoleArgument::Standby => Some(Role::Standby),
            RoleArgument::Spare => Some(Role::Spare),
            RoleArgument::Auto => None,
        }
    }
}

/// A change of the members.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Add { address: String, id: u64 },
    Assign { member: String, role: RoleArgument },
    Remove { member: String },
    Transfer { to: Option<String> },
}

/// Makes the change, through the leader.
pub(super) fn change(nodes: &Nodes, change: &Change) -> Result<(), ClusterError> {
    let options = ClientOptions {
        // The leader waits for a member to catch up, and says so if it does not.
        request_timeout: Duration::from_secs(60),
        ..ClientOptions::default()
    };
    let mut client = nodes.leader_with(options)?;
    for attempt in 1.. {
        match change_once(&mut client, change) {
            Err(ClusterError::Client(error)) if error.is_not_leader() && attempt < ATTEMPTS => {
                client.reconnect()?;
            }
            // A leader that was asked before, and left then, has removed it.
            Err(ClusterError::NoMember { .. })
                if attempt > 1 && matches!(change, Change::Remove { .. }) =>
            {
                return Ok(());
            }
            // Or has added it.
            Err(ClusterError::Client(ClientError::Failure { message, .. }))
                if attempt > 1
                    && matches!(change, Change::Add { .. })
                    && message.ends_with("is a member already") =>
            {
                return Ok(());
            }
            result => return result,
        }
    }
    Ok(())
}

fn change_once(client: &mut Client, change: &Change) -> Result<(), ClusterError> {
    match change {
        Change::Add { address, id } => client.add_member(*id, address)?,
        Change::Assign { member, role } => {
            let id = find(client, member)?.id;
            client.assign_role(id, *role)?;
        }
        Change::Remove { member } => {
            let id = find(client, member)?.id;
            client.remove_member(id)?;
        }
        Change::Transfer { to } => {
            let to = match to {
                Some(member) => find(client, member)?.id,
                None => 0,
            };
            client.transfer_leadership(to)?;
        }
    }
    Ok(())
}

/// The member that an id or an address names.
fn find(client: &mut Client, name: &str) -> Result<ServerEntry, ClusterError> {
    let members = client.cluster()?;
    let id = name.parse().ok();
    let mut found = members.iter().cloned();
    found
        .find(|member| Some(member.id) == id || member.address == name)
        .ok_or_else(|| ClusterError::NoMember {
            name: name.to_owned(),
            members: members
                .iter()
                .map(|member| format!("{} at {}", member.id, member.address))
                .collect::<Vec<_>>()
                .join(", "),
        })
}

/// The state of the node at `address`, and of all members as the leader sees them and as they say
/// themselves.
pub(crate) fn status(address: &str) -> Result<Value, ClientError> {
    let mut status = ask(address, STATUS_TIMEOUT)?;
    let leader = status["leader"]["address"].as_str().map(str::to_owned);
    if let Some(leader) = leader.filter(|leader| leader != address)
        && let Ok(of_leader) = ask(&leader, MEMBER_TIMEOUT)
    {
        status["members"] = of_leader["members"].clone();
        // Transactions run there, and each node files them by itself.
        let work = of_leader["long_work"].as_array().into_iter().flatten();
        let running = work.filter(|work| work["stage"] != "is filed").cloned();
        if let Some(own) = status["long_work"].as_array_mut() {
            own.extend(running);
        }
    }
    if let Some(members) = status["members"].as_array_mut() {
        thread::scope(|scope| {
            for member in members {
                scope.spawn(|| {
                    let address = member["address"].as_str().unwrap_or_default();
                    let own = ask(address, MEMBER_TIMEOUT).ok();
                    let applied = own.map(|own| own["applied_index"].clone());
                    let silent_ms = member["silent_ms"].as_u64();
                    let takes_part = silent_ms.is_none_or(|silent| silent <= SILENT_MS_MAX);
                    member["reachable"] = (applied.is_some() && takes_part).into();
                    member["applied_index"] = applied.unwrap_or(Value::Null);
                });
            }
        });
    }
    status["losses_survived"] = Voters::of(&status).failures_tolerated().into();
    Ok(status)
}

/// The state of a node that may not be there.
fn ask(address: &str, timeout: Duration) -> Result<Value, ClientError> {
    let options = ClientOptions {
        connect_timeout: timeout,
        request_timeout: timeout,
        ..ClientOptions::default()
    };
    tls::connect_to(address, options)?.status()
}

/// Prints what [`status`] has found.
pub(crate) fn print_status(out: &mut impl Write, status: &Value, format: Format) -> io::Result<()> {
    if format == Format::Json {
        print_json(out, status)?;
        return out.flush();
    }
    let mut own = status.clone();
    let mut take = |name| match own.as_object_mut().and_then(|own| own.remove(name)) {
        Some(Value::Array(objects)) => objects,
        _ => Vec::new(),
    };
    let (stages, shards, members) = (take("stages"), take("shards"), take("members"));
    let long_work = take("long_work");
    let settings = own.as_object_mut().and_then(|own| own.remove("settings"));
    if let Some(verdict) = verdict(status) {
        writeln!(out, "{verdict}")?;
    }
    print_columns(out, &MEMBER_COLUMNS, &members)?;
    print_columns(out, &WORK_COLUMNS, &long_work)?;
    print_object_table(out, &own)?;
    print_columns(out, &SETTING_COLUMNS, settings.as_slice())?;
    print_columns(out, &STAGE_COLUMNS, &stages)?;
    print_columns(out, &SHARD_COLUMNS, &shards)?;
    out.flush()
}

/// The header of a column, and what it has of an object; `None` if that is nothing.
type TableColumn = (&'static str, fn(&Value) -> Option<String>);

/// What the stages of commits have taken, in microseconds.
const STAGE_COLUMNS: [TableColumn; 6] = [
    ("stage", |stage| text(&stage["stage"])),
    ("count", |stage| text(&stage["count"])),
    ("mean µs", |stage| microseconds(&stage["mean_us"])),
    ("p50 µs", |stage| microseconds(&stage["p50_us"])),
    ("p99 µs", |stage| microseconds(&stage["p99_us"])),
    ("max µs", |stage| microseconds(&stage["max_us"])),
];

/// What the node is in each of its shards, and whether that has followed the last change of the
/// members.
const SHARD_COLUMNS: [TableColumn; 11] = [
    ("shard", |shard| text(&shard["shard"])),
    ("role", |shard| text(&shard["role"])),
    ("leader", |shard| text(&shard["leader"]["id"])),
    ("term", |shard| text(&shard["term"])),
    ("commit", |shard| text(&shard["commit_index"])),
    ("applied", |shard| text(&shard["applied_index"])),
    ("last", |shard| text(&shard["last_index"])),
    ("databases", |shard| {
        Some(shard["databases"].as_array()?.len().to_string())
    }),
    ("sessions", |shard| text(&shard["sessions"])),
    ("follows", |shard| {
        let follows = shard["follows"].as_bool()?;
        Some(if follows { "yes" } else { "not yet" }.to_owned())
    }),
    ("format", |shard| text(&shard["format_level"])),
];

/// The cluster-wide settings.
const SETTING_COLUMNS: [TableColumn; 5] = [
    ("voters", |settings| text(&settings["voters"])),
    ("standbys", |settings| text(&settings["standbys"])),
    ("voter gone after", |settings| {
        let time = Duration::from_millis(settings["voter_gone_after_ms"].as_u64()?);
        Some(humantime::format_duration(time).to_string())
    }),
    ("spread", |settings| text(&settings["spread"])),
    ("foreign keys", |settings| text(&settings["foreign_keys"])),
];

const MEMBER_COLUMNS: [TableColumn; 10] = [
    ("id", |member| text(&member["id"])),
    ("address", |member| text(&member["address"])),
    ("role", |member| text(&member["role"])),
    ("assigned", |member| text(&member["assigned"])),
    ("state", |member| Some(state(member))),
    ("lag", |member| text(&member["lag"])),
    ("applied", |member| text(&member["applied_index"])),
    ("domain", |member| unless_zero(&member["failure_domain"])),
    ("weight", |member| unless_zero(&member["weight"])),
    ("format max", |member| text(&member["format_level_max"])),
];

/// What keeps databases busy for long, and how far it has got.
const WORK_COLUMNS: [TableColumn; 7] = [
    ("long-running", |work| text(&work["what"])),
    ("in", |work| text(&work["database"])),
    ("stage", |work| text(&work["stage"])),
    ("seconds", |work| text(&work["seconds"])),
    ("read", |work| size(&work["read_bytes"])),
    ("written", |work| size(&work["written_bytes"])),
    ("sent", |work| size(&work["sent_bytes"])),
];

/// Prints a line for each object, without the columns that have nothing of any.
fn print_columns(
    out: &mut impl Write,
    columns: &[TableColumn],
    objects: &[Value],
) -> io::Result<()> {
    let mut columns = columns.to_vec();
    columns.retain(|(_, of)| objects.iter().any(|object| of(object).is_some()));
    if columns.is_empty() {
        return Ok(());
    }
    let header: Vec<_> = columns.iter().map(|(name, _)| *name).collect();
    let rows = objects.iter().map(|object| {
        let cells = columns.iter().map(|(_, of)| of(object));
        cells
            .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
            .collect()
    });
    print_table(out, &header, rows)
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

fn size(value: &Value) -> Option<String> {
    Some(bytesize::ByteSize(value.as_u64()?).to_string())
}

fn microseconds(value: &Value) -> Option<String> {
    Some(format!("{:.0}", value.as_f64()?))
}

fn unless_zero(value: &Value) -> Option<String> {
    text(value).filter(|text| text != "0")
}

/// The `state` column of a member.
fn state(member: &Value) -> String {
    const SILENT_MS: u64 = 1_000;
    let silent_ms = member["silent_ms"].as_u64();
    if member["joined"] == false {
        return "not joined".into();
    }
    if member["leader"] == true && member["reachable"] != false {
        return "leader".into();
    }
    let copied = |name| member["snapshot"][name].as_u64();
    if let (Some(sent), Some(bytes)) = (copied("sent_bytes"), copied("bytes")) {
        let percent = (100 * sent / bytes.max(1)).min(99);
        return format!("receiving snapshot: {percent} %");
    }
    match silent_ms {
        Some(ms) if ms >= SILENT_MS => format!("offline for {} s", ms / 1_000),
        _ if member["reachable"] == false => "unreachable".into(),
        _ => "online".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn the_table_tells_who_leads_and_since_when_another_one_is_gone() {
        let mut out = Vec::new();
        print_status(&mut out, &status_of_two(), Format::Table).unwrap();
        let text = String::from_utf8(out).unwrap();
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

    /// The stages were one cell, thousands of characters wide.
    #[test]
    fn the_table_has_a_line_for_each_stage_and_no_column_that_is_empty() {
        let mut status = status_of_two();
        let stage = |name: &str| {
            serde_json::json!({"stage": name, "count": 2, "mean_us": 301.312, "p50_us": 208.895,
                               "p99_us": 395.263, "max_us": 395.263})
        };
        status["stages"] = ["submit", "local_durable"].map(stage).into();
        let members = status["members"].as_array_mut().unwrap();
        members.remove(1);
        let mut out = Vec::new();
        print_status(&mut out, &status, Format::Table).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        let line = text.lines().find(|line| line.contains("local_durable"));
        assert!(line.unwrap().contains(" 209 "), "{text}");
        for empty in ["assigned", "domain", "weight"] {
            assert!(!text.contains(empty), "{empty} in\n{text}");
        }
    }

    /// Whoever was told to leave a removed node running looks for the end of that.
    #[test]
    fn the_table_tells_which_shard_has_not_followed_yet() {
        let mut status = status_of_two();
        status["shards"] = serde_json::json!([
            {"shard": 0, "role": "leader", "follows": true},
            {"shard": 1, "role": "follower", "follows": false},
        ]);
        let mut out = Vec::new();
        print_status(&mut out, &status, Format::Table).unwrap();
        let text = String::from_utf8(out).unwrap();
        let line = |role: &str| text.lines().find(|line| line.contains(role)).unwrap();
        assert!(line("follower").contains("not yet"), "{text}");
        assert!(
            !line("shard").contains("not yet") && line("shard").contains("follows"),
            "{text}"
        );
        assert_eq!(text.matches("not yet").count(), 1, "{text}");
    }

    #[test]
    fn the_json_is_what_was_found() {
        let mut out = Vec::new();
        print_status(&mut out, &status_of_two(), Format::Json).unwrap();
        let read: Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(read, status_of_two());
    }
}
