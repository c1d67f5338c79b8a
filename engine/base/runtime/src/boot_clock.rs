//! The time since the machine booted. Unlike the wall clock, it cannot be set.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use xxhash_rust::xxh3::xxh3_64;

/// The time since boot. Unlike `Instant`, it includes the time that the machine was suspended.
pub fn uptime() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    // The kernel's value is never negative, and its nanoseconds are less than a second.
    let nanoseconds = time.tv_nsec.unsigned_abs() as u32;
    Duration::new(time.tv_sec.unsigned_abs(), nanoseconds)
}

/// Identifies this clock: the machine's boot, and the offset of a time namespace. Uptimes are
/// comparable if their ids are equal.
pub fn id() -> u64 {
    static ID: LazyLock<u64> = LazyLock::new(|| {
        let offsets = std::fs::read("/proc/self/timens_offsets").unwrap_or_default();
        match std::fs::read("/proc/sys/kernel/random/boot_id") {
            Ok(id) => xxh3_64(&[id, offsets].concat()),
            Err(_) => RandomState::new().hash_one(()),
        }
    });
    *ID
}
