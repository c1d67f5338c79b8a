//! Limits the bytes of a snapshot in flight by the delay that they cause.
//!
//! TCP fills the queue of a slow link, where heartbeats then wait behind the snapshot. So the
//! window is the measured throughput times the sum of the base round-trip time and a small delay.
//!
//! A delay that varies is not such a queue. It shows while the window is at its minimum: round
//! trips with the same number of chunks in flight then differ, which a queue alone does not cause.

use std::collections::VecDeque;
use std::time::Duration;

use ringlite_log::Position;

/// The queueing delay that a snapshot may add.
const QUEUE_TIME: Duration = Duration::from_millis(40);
/// The mean difference between two round trips, times this, covers the range of a varying delay.
const JITTER_FACTOR: u32 = 5;
/// On a slow link, the allowance for that range becomes a queue too.
const JITTER_ALLOWANCE_MAX: Duration = Duration::from_millis(250);
/// Two blocks: one is on the link while the other is acknowledged.
const WINDOW_BYTES_MIN: usize = 8 << 10;
/// Enough for the default rate at a round-trip time of 15 ms.
const WINDOW_BYTES_MAX: usize = 1 << 20;
/// Bounds the member's backlog of chunks that are tiny on the wire, and the unread responses.
const CHUNKS_MAX: usize = 256;
/// The base round-trip time is measured again this often, with nothing in flight. Otherwise a queue
/// that other traffic has built since would starve the snapshot.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// An unacknowledged chunk.
#[derive(Debug)]
struct Chunk {
    end: Position,
    /// The count of file bytes that acknowledges it.
    total_bytes: u64,
    wire_bytes: usize,
    /// The wire bytes in flight when it was sent, including its own.
    flight_bytes: usize,
    sent_at: Duration,
}

/// Estimates the mean difference between consecutive round trips.
#[derive(Debug, Default)]
struct Jitter {
    mean: Duration,
    /// The last round trip of a chunk that was sent after another one, and of one sent alone.
    previous: [Option<Duration>; 2],
}

impl Jitter {
    fn measure(&mut self, chunk: &Chunk, round_trip: Duration) {
        // That allows for the headers of two chunks.
        if chunk.flight_bytes > WINDOW_BYTES_MIN + WINDOW_BYTES_MIN / 4 {
            return;
        }
        let is_alone = chunk.flight_bytes == chunk.wire_bytes;
        if let Some(previous) = self.previous[usize::from(is_alone)].replace(round_trip) {
            // A single stall, such as a sync at the member, must not count for much.
            let difference = (round_trip.abs_diff(previous)).min(2 * self.mean + QUEUE_TIME / 2);
            self.mean = (3 * self.mean + difference) / 4;
        }
    }

    fn allowance(&self) -> Duration {
        JITTER_ALLOWANCE_MAX.min(JITTER_FACTOR * self.mean)
    }
}

/// The chunks in flight on one connection. Times are measured from any fixed instant.
#[derive(Debug)]
pub(super) struct Window {
    chunks: VecDeque<Chunk>,
    total_bytes: u64,
    flight_bytes: usize,
    window_bytes: usize,
    /// The shortest round-trip time since the last probe.
    base: Duration,
    probe_at: Duration,
    jitter: Jitter,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            chunks: VecDeque::new(),
            total_bytes: 0,
            flight_bytes: 0,
            window_bytes: WINDOW_BYTES_MIN,
            base: Duration::MAX,
            probe_at: Duration::ZERO,
            jitter: Jitter::default(),
        }
    }

    /// The size that the next chunk should have on the wire; `None` until more is acknowledged.
    pub(super) fn chunk_bytes(&mut self, now: Duration) -> Option<usize> {
        if now >= self.probe_at {
            if !self.chunks.is_empty() {
                return None;
            }
            (self.base, self.probe_at) = (Duration::MAX, now + PROBE_EVERY);
            return Some(WINDOW_BYTES_MIN / 2);
        }
        let is_open = self.flight_bytes < self.window_bytes && self.chunks.len() < CHUNKS_MAX;
        is_open.then_some((self.window_bytes / 4).max(WINDOW_BYTES_MIN / 2))
    }

    /// Records a chunk that carries the `file_bytes` before `end`.
    pub(super) fn sent(
        &mut self,
        end: Position,
        file_bytes: usize,
        wire_bytes: usize,
        now: Duration,
    ) {
        self.total_bytes += file_bytes as u64;
        self.flight_bytes += wire_bytes;
        self.chunks.push_back(Chunk {
            end,
            total_bytes: self.total_bytes,
            wire_bytes,
            flight_bytes: self.flight_bytes,
            sent_at: now,
        });
    }

    /// Records the acknowledgement of the oldest chunk, and returns its end. `None` if
    /// `total_bytes` does not match that chunk.
    pub(super) fn acknowledged(&mut self, total_bytes: u64, now: Duration) -> Option<Position> {
        let chunk = self.chunks.pop_front()?;
        self.flight_bytes -= chunk.wire_bytes;
        let round_trip = (now - chunk.sent_at).max(Duration::from_micros(1));
        self.base = self.base.min(round_trip);
        self.jitter.measure(&chunk, round_trip);
        let ratio = (self.base + QUEUE_TIME + self.jitter.allowance()).div_duration_f64(round_trip);
        let wanted = (chunk.flight_bytes as f64 * ratio) as usize;
        // A short delay is no reason to shrink. Growth is limited to doubling per round trip, as a
        // traffic shaper passes the first bytes at full speed.
        let least = if ratio < 1.0 { 0 } else { self.window_bytes };
        self.window_bytes = wanted
            .clamp(least, self.window_bytes + chunk.wire_bytes)
            .clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        (chunk.total_bytes == total_bytes).then_some(chunk.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends for a minute through a link with an unbounded queue, whose round-trip time in
    /// milliseconds depends on the time. Returns the share of the link that was used, and the
    /// longest time that a heartbeat would have been queued.
    fn transfer(bits_per_second: f64, round_trip: impl Fn(Duration) -> u64) -> (f64, Duration) {
        let end = Duration::from_secs(60);
        let mut window = Window::new();
        let mut acknowledgements = VecDeque::new();
        let [mut now, mut idle_at, mut busy, mut queued_max] = [Duration::ZERO; 4];
        while now < end {
            if let Some(bytes) = window.chunk_bytes(now) {
                let time = Duration::from_secs_f64(bytes as f64 * 8.0 / bits_per_second);
                idle_at = idle_at.max(now) + time;
                busy += time;
                queued_max = queued_max.max(idle_at - now);
                window.sent(Position::default(), bytes, bytes, now);
                let due = idle_at + Duration::from_millis(round_trip(now));
                acknowledgements.push_back((due, window.total_bytes));
            } else {
                let (due, total_bytes) = acknowledgements.pop_front().unwrap();
                now = now.max(due);
                window.acknowledged(total_bytes, now).unwrap();
            }
        }
        (busy.div_duration_f64(end), queued_max)
    }

    #[test]
    fn a_slow_link_is_used_without_a_long_queue() {
        for (bits_per_second, round_trip) in [(1e6, 1), (1e6, 100), (1e7, 1), (1e7, 50), (1e8, 20)]
        {
            let (used, queued) = transfer(bits_per_second, |_| round_trip);
            let link = format!("{bits_per_second} bit/s, {round_trip} ms: {used}, {queued:?}");
            // After a probe, a whole window enters the empty link.
            let limit = Duration::from_millis(150 + round_trip);
            assert!(used > 0.85 && queued < limit, "{link}");
        }
    }

    #[test]
    fn a_varying_delay_does_not_starve_the_snapshot() {
        for seed in 0..20 {
            let state = std::cell::Cell::new(seed);
            let delay = || {
                let next = u64::wrapping_mul(state.get(), 6_364_136_223_846_793_005);
                state.set(next.wrapping_add(1_442_695_040_888_963_407));
                10 + (state.get() >> 33) % 100
            };
            let (used, _) = transfer(1e7, |_| delay() + delay());
            assert!(used > 0.7, "seed {seed}: {used}");
        }
    }

    #[test]
    fn a_queue_of_other_traffic_does_not_starve_the_snapshot() {
        let (used, _) = transfer(1e7, |now| if now.as_secs() < 2 { 1 } else { 100 });
        assert!(used > 0.7, "{used}");
    }
}
