//! Schedules the writing node's audits, compaction and retention, and records them in the manifest.

use std::time::{Duration, Instant};

use super::audit;
use super::compaction::{write_coarse_file, write_full_copy};
use super::context::{ShardBackup, Task, in_parallel};
use super::retention::Expired;
use crate::chain::Chain;
use crate::error::{Error, Result};
use crate::manifest::{Manifest, Timeline};
use crate::moment::Moment;

/// The checks for due work in each coarse interval. They make no request.
const CHECKS_PER_INTERVAL: u32 = 10;

/// An idle writer stores the time that has passed this often, so that a restart loses little of it.
const SEEN_INTERVAL: Duration = Duration::from_hours(1);
/// Limits the timelines that are maintained concurrently, whose listings are in memory.
const LISTED_FILES_MAX: u64 = 70_000;
/// An audit lists this many unchanged timelines, in rotation.
const LISTED_IDLE_MAX: usize = 256;

type Outcomes<'a> = Vec<(&'a Timeline, Result<()>)>;

pub(super) fn run(shard: &ShardBackup<'_>, stopping: &flume::Receiver<()>) {
    let interval = shard.context.settings.coarse_interval;
    let check_interval = (interval / CHECKS_PER_INTERVAL).min(Duration::from_secs(60));
    let (mut last_run, mut rotation) = (None::<Instant>, 0);
    loop {
        let remaining = last_run.and_then(|last| interval.checked_sub(last.elapsed()));
        let waited = stopping.recv_timeout(remaining.unwrap_or(interval).min(check_interval));
        if waited != Err(flume::RecvTimeoutError::Timeout)
            || shard.handle.readers.leadership().is_stopped()
        {
            return;
        }
        let Some(manifest) = shard.manifest() else {
            shard.report(Task::Maintenance, None);
            continue;
        };
        // The manifest has the schedule, so that frequent restarts do not postpone the work.
        let is_old = |last: &Moment| is_older(shard, &manifest, *last, interval);
        let is_first_due = || manifest.coarse.last().is_some_and(is_old);
        if last_run.map_or_else(is_first_due, |last| last.elapsed() >= interval) {
            let began = Instant::now();
            let outcome = maintain(shard, &mut rotation);
            let is_retried = matches!(outcome, Err(Error::Unavailable | Error::Unreadable(_)));
            last_run = if is_retried { last_run } else { Some(began) };
            shard.report(Task::Maintenance, outcome.err().as_ref());
        }
    }
}

/// For scheduling, where being early does no harm: either clock suffices, so downtime counts.
fn is_older(shard: &ShardBackup<'_>, manifest: &Manifest, moment: Moment, time: Duration) -> bool {
    let by_wall_clock = Moment::now().since(manifest.clock.time_of(moment));
    by_wall_clock.max(manifest.clock.age(moment, shard.now(manifest))) >= time
}

/// Each step runs even if the one before has failed: in a full store, only deleting can succeed.
fn maintain(shard: &ShardBackup<'_>, rotation: &mut usize) -> Result<()> {
    shard.check_claim()?;
    let current = || {
        shard
            .manifest()
            .filter(|it| it.oldest().is_some())
            .ok_or(Error::Unavailable)
    };
    let audited = audit(shard, &*current()?, rotation);
    let compacted = current().and_then(|it| compact(shard, &it).and_then(|()| copy(shard, &it)));
    let expired = current().and_then(|it| expire(shard, &it));
    let deleted = current().and_then(|it| delete_expired(shard, &it));
    audited.and(compacted).and(expired).and(deleted)
}

/// Does the `work` of a job for each timeline, and returns the outcomes.
fn for_each<'a>(
    timelines: impl Iterator<Item = &'a Timeline>,
    (shard, manifest, job): (&ShardBackup<'_>, &Manifest, &str),
    work: impl Fn(&Timeline) -> Result<()> + Sync,
) -> Outcomes<'a> {
    let fine_time = manifest.fine_retention.get().min(manifest.retention.get());
    let files = (fine_time.as_secs() / shard.context.settings.interval.as_secs()).max(1);
    let threads = (LISTED_FILES_MAX / files) as usize;
    in_parallel(timelines.collect(), threads, |it| {
        (
            it,
            shard.escalate(format!("{job} {}", it.directory()), work(it)),
        )
    })
}

fn list<'a>(shard: &ShardBackup<'a>, timeline: &'a Timeline) -> Result<Chain<'a>> {
    Chain::list(&shard.context.store, timeline, &shard.context.scratch)
}

/// Marks the current timelines whose tip cannot be restored, which makes the writer replace them.
fn audit(shard: &ShardBackup<'_>, manifest: &Manifest, rotation: &mut usize) -> Result<()> {
    let current = (manifest.timelines.iter()).filter(|it| it.end.is_none() && !it.is_damaged);
    if *rotation >= current.clone().count() {
        *rotation = 0;
    }
    let opened = Vec::from_iter(current.clone().skip(*rotation).take(audit::OPENED_MAX));
    let count = current.clone().count();
    let first = *rotation / audit::OPENED_MAX * LISTED_IDLE_MAX % count.max(1);
    let listed = current.enumerate().filter_map(|(place, it)| {
        let has_its_turn = (place + count - first) % count < LISTED_IDLE_MAX;
        (has_its_turn || it.tip.moment > it.compacted || opened.contains(&it)).then_some(it)
    });
    let outcomes = for_each(listed, (shard, manifest, "audit"), |timeline| {
        audit::check(&list(shard, timeline)?, opened.contains(&timeline))
    });
    if !(outcomes.iter()).any(|(_, outcome)| matches!(outcome, Err(Error::Unreadable(_)))) {
        *rotation += audit::OPENED_MAX;
    }
    mark_damaged(shard, outcomes)
}

fn mark_damaged(shard: &ShardBackup<'_>, outcomes: Outcomes<'_>) -> Result<()> {
    if (outcomes.iter()).any(|(_, outcome)| matches!(outcome, Err(Error::Damaged(_)))) {
        shard.update(|current| {
            record(current, &outcomes, |_, _| {});
            Ok(())
        })?;
    }
    first_error(outcomes)
}

/// Makes the manifest's newest state a coarse moment.
fn compact(shard: &ShardBackup<'_>, manifest: &Manifest) -> Result<()> {
    let timelines = manifest.timelines.iter();
    let due = timelines.filter(|it| !it.is_damaged && it.tip.moment > it.compacted);
    let outcomes = for_each(due, (shard, manifest, "compact"), |timeline| {
        write_coarse_file(
            &list(shard, timeline)?,
            manifest.clock.time_of(timeline.tip.moment),
        )
    });
    // A coarse moment needs a coarse file of every intact database that has changed.
    if !outcomes.iter().all(|(_, outcome)| is_final(outcome)) {
        return mark_damaged(shard, outcomes);
    }
    if !outcomes.is_empty() || manifest.coarse.last() != Some(&manifest.newest) {
        shard.update(|current| {
            // Another writer may have compacted meanwhile.
            if current.coarse != manifest.coarse {
                return Err(Error::Unavailable);
            }
            current.coarse.push(manifest.newest);
            current.coarse.dedup();
            record(current, &outcomes, |timeline, tip| timeline.compacted = tip);
            Ok(())
        })?;
    }
    first_error(outcomes)
}

/// Writes the full copies that are due, at the coarse moment that `manifest` has become.
fn copy(shard: &ShardBackup<'_>, manifest: &Manifest) -> Result<()> {
    let is_due = |timeline: &&Timeline| {
        let last = timeline.full_copies.last().copied().unwrap_or_default();
        let is_old = is_older(shard, manifest, last, shard.context.settings.full_interval);
        is_old && last < timeline.tip.moment && timeline.end.is_none() && !timeline.is_damaged
    };
    let due = manifest.timelines.iter().filter(is_due);
    let outcomes = for_each(due, (shard, manifest, "copy"), |timeline| {
        write_full_copy(
            &list(shard, timeline)?,
            manifest.clock.time_of(timeline.tip.moment),
        )
    });
    if outcomes.iter().any(|(_, outcome)| is_final(outcome)) {
        shard.update(|current| {
            record(current, &outcomes, |timeline, tip| {
                let is_newest = timeline.full_copies.last() < Some(&tip);
                timeline.full_copies.extend(is_newest.then_some(tip));
            });
            Ok(())
        })?;
    }
    first_error(outcomes)
}

/// Whether an outcome would be the same in another attempt.
fn is_final(outcome: &Result<()>) -> bool {
    matches!(outcome, Ok(()) | Err(Error::Damaged(_)))
}

/// An unreadable object comes first, because it makes the next run start sooner.
fn first_error(mut outcomes: Outcomes<'_>) -> Result<()> {
    outcomes.sort_by_key(|(_, outcome)| !matches!(outcome, Err(Error::Unreadable(_))));
    outcomes.into_iter().try_for_each(|(_, outcome)| outcome)
}

/// Marks the damaged timelines, and calls `done` with each other one and the tip of its work.
fn record(
    manifest: &mut Manifest,
    outcomes: &[(&Timeline, Result<()>)],
    done: impl Fn(&mut Timeline, Moment),
) {
    for (timeline, outcome) in outcomes {
        match (manifest.find(timeline), outcome) {
            (Some(current), Ok(())) => done(current, timeline.tip.moment),
            (Some(current), Err(Error::Damaged(_))) => current.mark_damaged(),
            _ => {}
        }
    }
}

fn expire(shard: &ShardBackup<'_>, manifest: &Manifest) -> Result<()> {
    let (mut retained, now) = (manifest.clone(), shard.now(manifest));
    expire_moments(&mut retained, now);
    let is_aging = manifest.coarse.len() > 1;
    if retained == *manifest && !(is_aging && now.since(manifest.clock.seen) >= SEEN_INTERVAL) {
        return Ok(());
    }
    shard.update(|current| {
        expire_moments(current, shard.now(current));
        Ok(())
    })
}

/// Gives up the moments that neither retention period needs. The state at the start of a period
/// stays restorable, however old it is.
fn expire_moments(manifest: &mut Manifest, now: Moment) {
    let start_of = |period| {
        let is_older = |moment: &Moment| manifest.clock.age(*moment, now) >= period;
        manifest.coarse.partition_point(is_older).saturating_sub(1)
    };
    let oldest = start_of(manifest.retention.get());
    let fine = start_of(manifest.fine_retention.get()).max(oldest);
    if let Some(fine_since) = manifest.coarse.get(fine) {
        manifest.fine_since = manifest.fine_since.max(*fine_since);
        manifest.coarse.drain(..oldest);
        manifest.clock.forget_before(manifest.coarse[0]);
    }
}

fn delete_expired(shard: &ShardBackup<'_>, manifest: &Manifest) -> Result<()> {
    let outcomes = delete_files(shard, manifest);
    if outcomes.iter().any(|(_, outcome)| is_final(outcome)) {
        shard.update(|current| {
            record_deletions(manifest, &outcomes, current);
            Ok(())
        })?;
    }
    first_error(outcomes)
}

/// Deletes what has expired before the manifest says so, for a store that is too full to accept it.
/// The caller has just read the manifest, and writes it next.
pub(super) fn free_space(shard: &ShardBackup<'_>, manifest: &mut Manifest) {
    expire_moments(manifest, shard.now(manifest));
    let expired = manifest.clone();
    record_deletions(&expired, &delete_files(shard, &expired), manifest);
}

fn delete_files<'a>(shard: &ShardBackup<'_>, manifest: &'a Manifest) -> Outcomes<'a> {
    let expired = |timeline: &Timeline| Expired::of(timeline, manifest);
    let due = manifest.timelines.iter().filter(|it| expired(it).is_some());
    for_each(due, (shard, manifest, "delete"), |timeline| {
        expired(timeline).map_or(Ok(()), |it| it.delete(timeline, manifest, shard.context))
    })
}

fn record_deletions(manifest: &Manifest, outcomes: &Outcomes<'_>, current: &mut Manifest) {
    for (timeline, outcome) in outcomes {
        match (outcome, Expired::of(timeline, manifest)) {
            (Ok(()), Some(expired)) => expired.record(timeline, current),
            (Err(Error::Damaged(_)), Some(expired)) => {
                let verified = expired.verified(timeline, manifest);
                current.find(verified).map(Timeline::mark_damaged);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use ringlite_node::startup::BackupSettings;

    use super::*;
    use crate::continuous::settings::apply_retention;

    const HOUR_MS: u64 = 3_600_000;

    /// The oldest and the first fine moment after expiry at the newest one, all in hours.
    fn expire(hours: impl Iterator<Item = u64>) -> (u64, u64) {
        let mut manifest = Manifest::new(1, 1);
        manifest.coarse = hours.map(|hour| Moment(hour * HOUR_MS)).collect();
        manifest.newest = *manifest.coarse.last().unwrap();
        let settings = BackupSettings {
            retention: Some(Duration::from_hours(168)),
            fine_retention: Some(Duration::from_hours(24)),
            ..BackupSettings::default()
        };
        apply_retention(&mut manifest, &settings, 1, |_| true);
        let now = manifest.newest;
        expire_moments(&mut manifest, now);
        (
            manifest.coarse[0].0 / HOUR_MS,
            manifest.fine_since.0 / HOUR_MS,
        )
    }

    #[test]
    fn the_start_of_each_retention_period_stays_restorable() {
        assert_eq!(expire(0..=169), (1, 145));
        assert_eq!(expire(0..=100), (0, 76));
    }

    #[test]
    fn a_jump_in_a_manifest_without_a_clock_expires_nothing() {
        assert_eq!(expire((0..=169).chain([100_000])), (1, 145));
    }
}
