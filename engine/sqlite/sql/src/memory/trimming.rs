//! Lets the program return the free memory of the C library's allocator to the system.
//!
//! That allocator keeps free pages between those in use. Only the program may trim it,
//! since that affects its whole process.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::heap_bytes;

/// It is trimmed once the memory in use has shrunk by this much.
const FREED_BYTES_MIN: usize = 1 << 20;
/// Without a memory setting it must also have halved, since trimming can delay a commit.
const FREED_BYTES_MIN_WITHOUT_SETTING: usize = 32 << 20;

static TRIM: OnceLock<fn()> = OnceLock::new();
/// What is in use besides SQLite's heap.
static OTHER_BYTES: OnceLock<&AtomicUsize> = OnceLock::new();
/// The most that was seen in use since it was last trimmed.
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Sets the function that trims the allocator.
pub fn set_trim(trim: fn()) {
    TRIM.get_or_init(|| trim);
}

/// Sets the count of what the program's own allocator takes from it.
pub fn count_for_trim(bytes: &'static AtomicUsize) {
    OTHER_BYTES.get_or_init(|| bytes);
}

/// The function, if it is worth calling now. It blocks for up to a few milliseconds.
pub fn due_trim() -> Option<fn()> {
    let trim = *TRIM.get()?;
    let bytes = heap_bytes() + OTHER_BYTES.get().map_or(0, |it| it.load(Ordering::Relaxed));
    let peak_bytes = PEAK_BYTES.fetch_max(bytes, Ordering::Relaxed);
    let freed_bytes_min = match super::account::limit_bytes() {
        Some(_) => FREED_BYTES_MIN,
        None => FREED_BYTES_MIN_WITHOUT_SETTING.max(bytes),
    };
    (peak_bytes.saturating_sub(bytes) >= freed_bytes_min).then(|| {
        PEAK_BYTES.store(bytes, Ordering::Relaxed);
        trim
    })
}
