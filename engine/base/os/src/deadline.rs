//! Deadline arithmetic.

use std::time::{Duration, Instant};

/// The instant `time` from now.
pub fn after(time: Duration) -> Instant {
    // A longer timeout is practically infinite, and could overflow `Instant`.
    Instant::now() + time.min(Duration::from_secs(u32::MAX.into()))
}

/// Divides `time` among sequential attempts, one for each item. Each attempt gets an equal share of
/// the time that remains when it starts.
pub fn attempts<T>(all: &[T], time: Duration) -> impl Iterator<Item = (&T, Duration)> {
    let begun = Instant::now();
    let counts = (1..=u32::try_from(all.len()).unwrap_or(u32::MAX)).rev();
    let part = move |count| time.saturating_sub(begun.elapsed()) / count;
    all.iter()
        .zip(counts)
        .map(move |(one, count)| (one, part(count)))
}
