//! Schedules compaction and retention on the writing node, and records them in the manifest.

use std::time::{Duration, Instant};

use ringlite_node::startup::BackupSettings;

use super::compaction::{write_coarse_file, write_full_copy};
use super::context::{ShardBackup, Task, in_parallel};
use super::retention::Expired;
use crate::chain::Chain;
use crate::error::{Error, Result};
use crate::manifest::{Manifest, Timeline};
use crate::moment::Moment;

/// The checks for due work in each coarse interval. They make no request.
const CHECKS_PER_INTERVAL: u32 = 10;

/// One run gives up at most one in so many moments, so that a wrong clock does little harm.
const EXPIRED_SHARE_MAX: usize = 32;
/// Limits the timelines that are maintained concurrently, whose listings are in memory.
const LISTED_FILES_MAX: u64 = 70_000;

pub(super) fn run(shard: &ShardBackup<'_>, stopping: &flume::Receiver<()>) {
    let interval = shard.context.settings.coarse_interval;
    let check_interval = (interval / CHECKS_PER_INTERVAL).min(Duration::from_secs(60));
    let mut last_run: Option<Instant> = None;
    while stopping.recv_timeout(check_interval) == Err(flume::RecvTimeoutError::Timeout) {
        if shard.handle.readers.leadership().is_stopped() {
            return;
        }
        let Some(manifest) = shard.manifest() else {
            shard.report(Task::Maintenance, None);
            continue;
        };
        // The manifest has the schedule, so that frequent restarts do not postpone the work.
        let last_coarse = manifest.coarse.last();
        let is_due = last_coarse.is_some_and(|last| Moment::now().since(*last) >= interval);
        if is_due && last_run.is_none_or(|last| last.elapsed() >= interval) {
            let began = Instant::now();
            let outcome = maintain(shard, &manifest, Moment::now());
            last_run = Some(began).filter(|_| !matches!(outcome, Err(Error::Unavailable)));
            shard.report(Task::Maintenance, outcome.err().as_ref());
        }
    }
}

/// Makes the manifest's newest state a coarse moment, and deletes what has expired at `now`.
fn maintain(shard: &ShardBackup<'_>, manifest: &Manifest, now: Moment) -> Result<()> {
    let current = || shard.manifest().ok_or(Error::Unavailable);
    let compacted = compact(shard, manifest, now).and_then(|()| copy(shard, manifest, now));
    compacted.and(delete_expired(shard, &*current()?))
}

/// Does `work` for each timeline, and returns the outcomes.
fn for_each<'a>(
    timelines: impl Iterator<Item = &'a Timeline>,
    settings: &BackupSettings,
    work: impl Fn(&Timeline) -> Result<()> + Sync,
) -> Vec<(&'a Timeline, Result<()>)> {
    let fine_time = settings.fine_retention.min(settings.retention);
    let files = (fine_time.as_secs() / settings.interval.as_secs()).max(1);
    let threads = (LISTED_FILES_MAX / files) as usize;
    in_parallel(timelines.collect(), threads, |it| (it, work(it)))
}

fn compact(shard: &ShardBackup<'_>, manifest: &Manifest, now: Moment) -> Result<()> {
    let context = shard.context;
    let timelines = manifest.timelines.iter();
    let due = timelines.filter(|it| !it.is_damaged && it.tip.moment > it.compacted);
    let outcomes = for_each(due, &context.settings, |timeline| {
        write_coarse_file(&Chain::list(&context.store, timeline, &context.scratch)?)
    });
    let mut retained = manifest.clone();
    retained.coarse.push(manifest.newest);
    retained.coarse.dedup();
    expire_moments(&mut retained, &context.settings, now);
    // A coarse moment needs a coarse file of every intact database that has changed.
    let is_complete = outcomes.iter().all(|(_, outcome)| is_final(outcome));
    if is_complete && (!outcomes.is_empty() || retained != *manifest) {
        shard.update(|current| {
            // Another writer may have compacted meanwhile.
            if current.coarse != manifest.coarse || current.fine_since != manifest.fine_since {
                return Err(Error::Unavailable);
            }
            (current.coarse, current.fine_since) = (retained.coarse, retained.fine_since);
            record(current, &outcomes, |timeline, tip| timeline.compacted = tip);
            Ok(())
        })?;
    }
    first_error(outcomes)
}

/// Writes the full copies that are due, at the coarse moment that `manifest` has become.
fn copy(shard: &ShardBackup<'_>, manifest: &Manifest, now: Moment) -> Result<()> {
    let context = shard.context;
    let is_due = |timeline: &&Timeline| {
        let last = timeline.full_copies.last().copied().unwrap_or_default();
        let is_old = now.since(last) >= context.settings.full_interval;
        is_old && last < timeline.tip.moment && timeline.end.is_none() && !timeline.is_damaged
    };
    let due = manifest.timelines.iter().filter(is_due);
    let outcomes = for_each(due, &context.settings, |timeline| {
        write_full_copy(&Chain::list(&context.store, timeline, &context.scratch)?)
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

fn first_error(outcomes: Vec<(&Timeline, Result<()>)>) -> Result<()> {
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

/// Gives up the moments that neither retention period needs. The state at the start of a period
/// stays restorable, however old it is.
fn expire_moments(manifest: &mut Manifest, settings: &BackupSettings, now: Moment) {
    let coarse = &manifest.coarse;
    let advance = |from: usize, period| {
        let later = coarse.partition_point(|it| *it <= now.minus(period));
        let step_max = ((coarse.len() - from) / EXPIRED_SHARE_MAX).max(2);
        later.saturating_sub(1).clamp(from, from + step_max)
    };
    let oldest = advance(0, settings.retention);
    let fine = coarse.partition_point(|it| *it < manifest.fine_since);
    manifest.fine_since = coarse[advance(fine, settings.fine_retention).max(oldest)];
    manifest.coarse.drain(..oldest);
}

fn delete_expired(shard: &ShardBackup<'_>, manifest: &Manifest) -> Result<()> {
    let expired = |timeline: &Timeline| Expired::of(timeline, manifest);
    let due = manifest.timelines.iter().filter(|it| expired(it).is_some());
    let outcomes = for_each(due, &shard.context.settings, |timeline| {
        expired(timeline).map_or(Ok(()), |it| it.delete(timeline, manifest, shard.context))
    });
    if outcomes.iter().any(|(_, outcome)| is_final(outcome)) {
        shard.update(|current| {
            for (timeline, outcome) in &outcomes {
                match (outcome, expired(timeline)) {
                    (Ok(()), Some(expired)) => expired.record(timeline, current),
                    (Err(Error::Damaged(_)), Some(expired)) => {
                        let verified = expired.verified(timeline, manifest);
                        current.find(verified).map(Timeline::mark_damaged);
                    }
                    _ => {}
                }
            }
            Ok(())
        })?;
    }
    first_error(outcomes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// The oldest and the first fine moment, in hours, after expiry with one moment for each hour.
    fn expire(hours: u64, now_hours: u64) -> (u64, u64) {
        let mut manifest = Manifest::new(1, 1);
        manifest.coarse = (0..=hours).map(|hour| Moment(hour * HOUR_MS)).collect();
        manifest.fine_since = Moment((hours - 25) * HOUR_MS);
        let now = Moment(now_hours * HOUR_MS + 1);
        expire_moments(&mut manifest, &BackupSettings::default(), now);
        (
            manifest.coarse[0].0 / HOUR_MS,
            manifest.fine_since.0 / HOUR_MS,
        )
    }

    #[test]
    fn the_start_of_each_retention_period_stays_restorable() {
        assert_eq!(expire(169, 169), (1, 145));
        assert_eq!(expire(100, 100), (0, 76));
    }

    #[test]
    fn a_jump_of_the_clock_expires_little() {
        assert_eq!(expire(169, 100_000), (5, 146));
        assert_eq!(expire(169, 0), (0, 144));
    }
}
