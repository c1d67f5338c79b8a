//! Validates a node's backup settings, and merges its retention into the stored one.

use std::time::Duration;

use ringlite_node::startup::BackupSettings;

use crate::clock::Clock;
use crate::manifest::Manifest;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const RETENTION_DEFAULT: Duration = Duration::from_hours(7 * 24);
const FINE_RETENTION_DEFAULT: Duration = Duration::from_hours(24);
const OPTIONS: [&str; 2] = ["--backup-retention", "--backup-fine-retention"];

pub(super) fn check(settings: &BackupSettings) -> Result<(), &'static str> {
    let intervals = |it: &BackupSettings| [it.interval, it.coarse_interval, it.full_interval];
    if intervals(settings).iter().any(|it| *it < INTERVAL_MIN) {
        return Err("each --backup-...interval must be at least 1s");
    }
    if settings.retention.is_some_and(|it| it.is_zero()) {
        return Err("--backup-retention must be more than 0: give a long time to keep everything");
    }
    // The default gives way to a shorter retention.
    let fine = (settings.fine_retention).filter(|it| *it != FINE_RETENTION_DEFAULT);
    if fine > Some(settings.retention.unwrap_or(RETENTION_DEFAULT)) {
        return Err("--backup-fine-retention exceeds --backup-retention: raise that one too");
    }
    let default = BackupSettings::default();
    // Full copies are made at coarse moments.
    if settings.full_interval < settings.coarse_interval
        && settings.full_interval != default.full_interval
    {
        return Err("--backup-full-interval is below --backup-coarse-interval: lower that one too");
    }
    let has_retention =
        fine.is_some() || settings.retention.is_some_and(|it| it != RETENTION_DEFAULT);
    if settings.destination.is_none()
        && (has_retention || intervals(settings) != intervals(&default))
    {
        return Err("the intervals and retention of a backup need --backup-to");
    }
    let has_backup = settings.destination.is_some() || settings.restore_from.is_some();
    if settings.key_file.is_some() && !has_backup {
        Err("--backup-key needs --backup-to or --restore-from")
    } else {
        Ok(())
    }
}

/// Records a node's options in a manifest, and derives what the first format has not stored.
/// Returns what should be logged once the manifest is written.
pub(super) fn apply_retention(
    manifest: &mut Manifest,
    settings: &BackupSettings,
    node: u64,
    is_member: impl Fn(u64) -> bool,
) -> Vec<String> {
    let moments = [&manifest.coarse[..], &[manifest.newest]].concat();
    let fine = &moments[moments.partition_point(|it| *it < manifest.fine_since)..];
    let kinds = [
        (
            &mut manifest.retention,
            settings.retention,
            RETENTION_DEFAULT,
            &moments[..],
        ),
        (
            &mut manifest.fine_retention,
            settings.fine_retention,
            FINE_RETENTION_DEFAULT,
            fine,
        ),
    ];
    let mut notes = Vec::new();
    for (name, (stored, option, default, moments)) in OPTIONS.into_iter().zip(kinds) {
        let before = (!stored.is_unset()).then(|| stored.get());
        stored.apply(node, option, &is_member);
        let is_inferred = stored.is_unset() && stored.infer(default, moments);
        let time = humantime::format_duration(stored.get());
        if is_inferred {
            notes.push(format!(
                "the backup has more history than the default of {name}, so it keeps {time}: set \
                 that option to change this"
            ));
        } else if let Some(before) = before.filter(|before| *before > stored.get()) {
            let before = humantime::format_duration(before);
            notes.push(format!("{name} is shortened from {before} to {time}"));
        }
    }
    if manifest.clock.is_empty() {
        manifest.clock = Clock::infer(&moments, manifest.retention.get());
    }
    notes
}

/// Warnings about options that have no effect.
pub(super) fn disagreements(manifest: &Manifest) -> Vec<String> {
    let stored = [&manifest.retention, &manifest.fine_retention];
    let warnings = OPTIONS
        .into_iter()
        .zip(stored)
        .filter_map(|(name, stored)| {
            let (shorter, longer) = stored.disagreement()?;
            Some(format!(
                "{name} of node {shorter} has no effect, because node {longer} has set {}: restart \
             both with the same value",
                humantime::format_duration(stored.get())
            ))
        });
    warnings.collect()
}
