//! Deadline arithmetic.

use std::time::{Duration, Instant};

/// The moment that is `time` from now on.
pub fn after(time: Duration) -> Instant {
    // One without an end in this century needs no more, and the clock may go no further.
    Instant::now() + time.min(Duration::from_secs(u32::MAX.into()))
}

/// Attempts one after the other within `time`, each with an equal part of what is left of that.
pub(crate) fn attempts<T>(all: &[T], time: Duration) -> impl Iterator<Item = (&T, Duration)> {
    let begun = Instant::now();
    let counts = (1..=u32::try_from(all.len()).unwrap_or(u32::MAX)).rev();
    let part = move |count| time.saturating_sub(begun.elapsed()) / count;
    all.iter()
        .zip(counts)
        .map(move |(one, count)| (one, part(count)))
}
