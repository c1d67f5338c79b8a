//! The replica's unit of time, in which requests state their timeouts.

/// The length of a tick, which is the replica's unit of time.
pub const TICK_MS: u64 = 10;

/// Converts ticks to milliseconds.
pub fn ticks_to_ms(ticks: u64) -> u64 {
    ticks.saturating_mul(TICK_MS)
}
