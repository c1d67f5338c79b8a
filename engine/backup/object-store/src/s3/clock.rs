//! The time for signatures. It is this machine's until the store rejects a request and reports
//! another time, so that a node with a wrong clock keeps its backup.

use std::sync::Mutex;
use std::time::Instant;

use jiff::fmt::rfc2822::DateTimeParser;
use jiff::{SignedDuration, Timestamp};

/// Stores accept a larger difference, so a smaller one is not the cause of a rejection.
const SKEW_MIN: SignedDuration = SignedDuration::from_mins(1);

#[derive(Default)]
pub(crate) struct Clock {
    /// The store's time at an instant. Unlike an offset, it survives a step of the local clock.
    adopted: Mutex<Option<(Timestamp, Instant)>>,
}

impl Clock {
    pub(crate) fn now(&self) -> Timestamp {
        match *self.adopted.lock().unwrap() {
            Some((time, since)) => time.checked_add(since.elapsed()).unwrap_or(time),
            None => Timestamp::now(),
        }
    }

    /// Adopts the `Date` of a rejection if it is far from the time of the request's signature, and
    /// returns whether it did.
    pub(crate) fn adopt(&self, date: Option<&str>, signed_at: Timestamp) -> bool {
        let time = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        let time = time.filter(|time| time.duration_since(signed_at).abs() >= SKEW_MIN);
        if let Some(time) = time {
            *self.adopted.lock().unwrap() = Some((time, Instant::now()));
        }
        time.is_some()
    }
}
