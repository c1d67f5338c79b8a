//! The health status shows whatever is wrong for longer than a minute, and nothing afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::consumers::is_unavoidable_loss;
use crate::soak::journal::Time;
use crate::soak::ledger::DATABASES;
use crate::soak::world::World;
use crate::soak::world::troubles::Trouble;

const INTERVAL: Duration = Duration::from_secs(2);
/// A minute, and the time that a node and this observer need to notice its end.
const UNREPORTED_TIME_MAX: Duration = Duration::from_secs(70);

/// Something that is wrong, and a word that a warning about it has. Without a word, the verdict
/// alone has to show it.
type Symptom = (&'static str, Option<&'static str>);

pub(super) fn observe(world: &World<'_>) {
    let mut shown: BTreeMap<Symptom, Time> = BTreeMap::new();
    let (mut round, mut last_summary) = (0, String::new());
    while world.is_quiet.stays_down(INTERVAL) {
        round += 1;
        let symptoms = symptoms(world);
        let overview = world.access.overview(round).unwrap_or_default();
        let (now, summary) = (world.journal.now(), summary(&overview));
        if summary != last_summary {
            world.journal.note(format_args!("  status: {summary}"));
        }
        let is_all_up = overview["status"]["members"]
            .as_array()
            .is_some_and(|members| members.iter().all(|it| it["reachable"] == true));
        for (symptom @ (what, word), since) in symptoms {
            // A member's failure can explain any symptom.
            let is_named = !is_all_up || word.is_none_or(|word| summary.contains(word));
            let shown_at = shown.entry(symptom).or_default();
            if !summary.starts_with("healthy") && is_named {
                *shown_at = now;
            } else if now.saturating_sub(since.max(*shown_at)) > UNREPORTED_TIME_MAX {
                *shown_at = now;
                let what = format_args!("{what} since {since:.0?}, but the status is {summary}");
                world.journal.finding("health", what);
            }
        }
        last_summary = summary;
    }
}

/// What is wrong now, with its start. Most of it is measured, whatever the cause.
fn symptoms(world: &World<'_>) -> Vec<(Symptom, Time)> {
    let missing_since = |database, length| {
        let history = &world.history;
        history.first_write(|call| call.database == database && call.position() > Some(length))
    };
    let undelivered = missing_since(DATABASES[0], world.receiver.ledger_length());
    let mut symptoms = vec![(("the webhook is behind", Some("webhook")), undelivered)];
    for database in DATABASES {
        let unsaved = missing_since(database, world.store.samples.newest_length(database));
        symptoms.push((("the backup is behind", Some("backup")), unsaved));
        let last_write = world.history.last_write(database);
        symptoms.push((("writes fail", None), last_write));
    }
    for (trouble, since) in world.troubles.ongoing() {
        match trouble {
            Trouble::AbsentNode => symptoms.push((("a node is absent", None), Some(since))),
            Trouble::FullDisk(_) => symptoms.push((("a disk is full", Some("disk")), Some(since))),
            _ => {}
        }
    }
    let symptoms = symptoms.into_iter();
    symptoms
        .filter_map(|(it, since)| Some((it, since?)))
        .collect()
}

/// The verdict, followed by the warnings.
fn summary(overview: &Value) -> String {
    let verdict = overview["verdict"].as_str().unwrap_or("no node responds");
    match &overview["status"]["warnings"] {
        Value::Null => verdict.to_owned(),
        warnings => format!("{verdict} {warnings}"),
    }
}

pub(super) fn check_is_healthy(world: &World<'_>) {
    world.expect("healthy again", || {
        let overview = world.access.overview(0)?;
        let summary = summary(&overview);
        // A standby may have replaced the preferred leader. The warning then advises this.
        if let Some((_, advice)) = summary.split_once("`ringlite cluster assign ADDR ")
            && let Some((node, _)) = advice.split_once(" voter`")
        {
            let addresses = world.access.addresses.join(",");
            world.administer(&["cluster", "assign", &addresses, node, "voter"]);
        }
        let is_healthy = match overview["status"]["warnings"].as_array().map(Vec::as_slice) {
            None => summary.starts_with("healthy"),
            Some([only]) => is_unavoidable_loss(world, only) && !summary.contains("unreachable"),
            Some(_) => false,
        };
        if is_healthy { Ok(()) } else { Err(summary) }
    });
}
