//! The webhook's status and warnings. A request may block the delivery for long, so another thread
//! publishes them. All times are monotonic.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ringlite_os::lock;
use ringlite_protocol::status::WebhookStatus;
use ringlite_router::StreamProgress;

use super::report::{CapturePeriod, Loss, Losses};

/// How long an error or a lag lasts before it causes a warning.
const ERROR_WARNING_DELAY: Duration = Duration::from_secs(5);
const LAG_WARNING_DELAY: Duration = Duration::from_secs(30);
/// How long a loss causes a warning. Its count and cause stay in the status.
const LOSS_WARNING_TIME: Duration = Duration::from_secs(3600);
const SIGHTINGS_MAX: usize = 1024;

/// What can fail, independently of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Sending,
    Reading,
    Storing,
    Copying,
}

#[derive(Default)]
pub(super) struct Health(Mutex<Facts>);

#[derive(Default)]
struct Facts {
    /// Each error, and since when its activity has been failing.
    errors: BTreeMap<Activity, (String, Instant)>,
    losses: Losses,
    /// When this node learned of the last loss.
    lost_at: Option<Instant>,
    /// The last batch that this node has delivered, which may not be stored yet.
    delivered: Option<(CapturePeriod, u64)>,
    /// Undelivered batches, and when this node first saw each of them.
    sightings: VecDeque<(u64, Instant)>,
}

impl Health {
    fn facts(&self) -> MutexGuard<'_, Facts> {
        lock(&self.0)
    }

    pub(super) fn fail(&self, activity: Activity, error: &impl ToString) {
        let (errors, error) = (&mut self.facts().errors, error.to_string());
        let (known, _) = (errors.entry(activity)).or_insert((String::new(), Instant::now()));
        if *known != error {
            warn!("the webhook is failing, and retries: {error}");
            *known = error;
        }
    }

    pub(super) fn succeed(&self, activity: Activity) {
        let errors = &mut self.facts().errors;
        if errors.remove(&activity).is_some() && errors.is_empty() {
            info!("the webhook is no longer failing");
        }
    }

    pub(super) fn set_delivered(&self, period: CapturePeriod, batch: u64) {
        self.facts().delivered = Some((period, batch));
    }

    pub(super) fn losses(&self) -> Losses {
        self.facts().losses.clone()
    }

    pub(super) fn lose(&self, loss: Loss) {
        self.facts().lose(loss, 1);
    }

    /// Counts each batch once, and a gap of unknown size as one.
    pub(super) fn lose_gap(&self, loss: Loss, period: CapturePeriod, gap: Range<u64>) {
        let mut facts = self.facts();
        let count = match facts.losses.counted.replace((period, gap.end)) {
            Some((known, end)) if known == period && end >= gap.start => {
                gap.end.saturating_sub(end)
            }
            _ => gap.end.saturating_sub(gap.start).max(1),
        };
        if count > 0 {
            facts.lose(loss, count);
        }
    }

    /// Takes over the losses that any leader has stored. A restore does not lower their count.
    pub(super) fn adopt(&self, stored: &Losses) {
        let mut facts = self.facts();
        if stored.count > facts.losses.count {
            (facts.losses, facts.lost_at) = (stored.clone(), Some(Instant::now()));
        } else if stored.count == facts.losses.count {
            facts.losses.is_recent &= stored.is_recent;
        }
    }

    /// The status, without its destination, and the warnings.
    pub(super) fn assess(
        &self,
        progress: Option<&StreamProgress>,
        is_leader: bool,
        now: Instant,
    ) -> (WebhookStatus, Vec<String>) {
        let mut facts = self.facts();
        let has_lasted = |since: Instant, time| now.saturating_duration_since(since) >= time;
        facts.losses.is_recent &=
            !(facts.lost_at).is_some_and(|at| has_lasted(at, LOSS_WARNING_TIME));
        let pending = progress.map_or(0..0, |it| facts.delivered_in(it)..it.last);
        let lag = facts.lag(&pending, now);
        let mut warnings = Vec::new();
        if (facts.errors.values()).any(|(_, since)| has_lasted(*since, ERROR_WARNING_DELAY)) {
            warnings.push(
                "the webhook is failing: its status and the node's log have the cause".into(),
            );
        }
        if lag >= LAG_WARNING_DELAY {
            warnings.push(format!(
                "the webhook is more than {LAG_WARNING_DELAY:?} behind: check its receiver, and \
                 that all voters have --webhook"
            ));
        }
        // The delivery counts these once the receiver has accepted the request that it retries.
        let has_expired = progress.is_some_and(|it| it.expired > pending.start);
        if has_expired && facts.errors.contains_key(&Activity::Sending) {
            warnings.push(format!("the webhook is losing changes: {}", Loss::Expired));
        }
        if let Some(cause) = (facts.losses.cause.as_ref()).filter(|_| facts.losses.is_recent) {
            warnings.push(format!("the webhook has lost changes: {cause}"));
        }
        let status = WebhookStatus {
            destination: String::new(),
            delivers: is_leader,
            lag_batches: pending.end.saturating_sub(pending.start),
            lag_seconds: lag.as_secs_f64(),
            error: facts.errors.values().next().map(|(error, _)| error.clone()),
            lost_changes: facts.losses.count,
            last_loss: facts.losses.cause.clone(),
        };
        (status, warnings)
    }
}

impl Facts {
    fn lose(&mut self, loss: Loss, count: u64) {
        error!("the webhook has lost changes ({count}): {loss}");
        self.losses.count = self.losses.count.saturating_add(count);
        (self.losses.cause, self.losses.is_recent) = (Some(loss.to_string()), true);
        self.lost_at = Some(Instant::now());
    }

    fn delivered_in(&self, progress: &StreamProgress) -> u64 {
        let stored = progress.delivered.map_or(progress.expired, |it| it.batch);
        let own = self
            .delivered
            .filter(|(period, _)| *period == CapturePeriod::of(progress));
        own.map_or(stored, |(_, batch)| batch.max(stored))
    }

    /// How long the oldest of these batches has waited, as far as this node has seen.
    fn lag(&mut self, pending: &Range<u64>, now: Instant) -> Duration {
        let sightings = &mut self.sightings;
        sightings.retain(|(batch, _)| pending.start < *batch && *batch <= pending.end);
        if !pending.is_empty() && sightings.back().is_none_or(|last| last.0 < pending.end) {
            if sightings.len() == SIGHTINGS_MAX {
                *sightings = sightings.iter().step_by(2).copied().collect();
            }
            sightings.push_back((pending.end, now));
        }
        let oldest = sightings
            .front()
            .map(|(_, at)| now.saturating_duration_since(*at));
        oldest.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(expired: u64, last: u64) -> StreamProgress {
        StreamProgress {
            database: [1, 2],
            nonce: 3,
            expired,
            last,
            delivered: None,
            report: None,
        }
    }

    #[test]
    fn the_lag_is_the_age_of_the_oldest_undelivered_batch() {
        let (health, start) = (Health::default(), Instant::now());
        let assess = |last, seconds| {
            let now = start + Duration::from_secs(seconds);
            let (status, warnings) = health.assess(Some(&progress(0, last)), true, now);
            (status.lag_batches, status.lag_seconds, warnings.len())
        };
        assert_eq!(assess(5, 0), (5, 0.0, 0));
        assert_eq!(assess(8, 20), (8, 20.0, 0));
        assert_eq!(assess(8, 31), (8, 31.0, 1));
        health.set_delivered(CapturePeriod::of(&progress(0, 0)), 5);
        assert_eq!(assess(8, 32), (3, 12.0, 0));
        health.set_delivered(CapturePeriod::of(&progress(0, 0)), 8);
        assert_eq!(assess(8, 99), (0, 0.0, 0));
    }

    #[test]
    fn a_loss_is_counted_once_and_warns_for_an_hour() {
        let (health, period) = (Health::default(), CapturePeriod::of(&progress(0, 0)));
        for gap in [2..7, 2..7, 2..9, 20..21] {
            health.lose_gap(Loss::Expired, period, gap);
        }
        let (stored, follower) = (health.losses(), Health::default());
        let assess = |health: &Health, minutes: u64| {
            health.adopt(&stored);
            let now = Instant::now() + Duration::from_secs(60 * minutes);
            let (status, warnings) = health.assess(None, false, now);
            (
                status.lost_changes,
                status.last_loss.is_some(),
                warnings.len(),
            )
        };
        for health in [&health, &follower] {
            assert_eq!(assess(health, 59), (8, true, 1));
            assert_eq!(assess(health, 61), (8, true, 0));
            health.adopt(&Losses::default());
            assert_eq!(assess(health, 0), (8, true, 0));
        }
    }
}
