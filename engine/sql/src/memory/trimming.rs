//! Lets the program return the memory that SQLite has freed to the system.
//!
//! The C library's allocator keeps free pages between those in use. Only the program may trim it,
//! since that affects its whole process.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::heap_bytes;

/// It is trimmed once SQLite's heap has shrunk by this much.
const FREED_BYTES_MIN: usize = 1 << 20;

static TRIM: OnceLock<fn()> = OnceLock::new();
/// The largest size of the heap that was seen since it was last trimmed.
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Sets the function that trims the allocator.
pub fn set_trim(trim: fn()) {
    TRIM.get_or_init(|| trim);
}

/// That function, if it is worth calling now. It blocks for up to a few milliseconds.
pub fn due_trim() -> Option<fn()> {
    let (trim, bytes) = (*TRIM.get()?, heap_bytes());
    let peak_bytes = PEAK_BYTES.fetch_max(bytes, Ordering::Relaxed);
    (peak_bytes >= bytes + FREED_BYTES_MIN).then(|| {
        PEAK_BYTES.store(bytes, Ordering::Relaxed);
        trim
    })
}
