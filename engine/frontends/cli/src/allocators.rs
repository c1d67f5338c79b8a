//! Makes the allocators return freed memory at once: the program's own, and that of the C library,
//! which SQLite uses.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;

/// Only a binary may refer to its allocator. The Python module, which includes this crate, could
/// not be loaded with mimalloc's thread-local storage.
static OF_PROGRAM: OnceLock<fn() -> &'static AtomicUsize> = OnceLock::new();

pub(crate) fn register(return_promptly: fn() -> &'static AtomicUsize) {
    OF_PROGRAM.get_or_init(|| return_promptly);
}

/// Lets the node return the memory that SQLite has freed.
pub(crate) fn allow_trimming() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call only releases free pages.
    ringlite_sql::memory::set_trim(|| _ = unsafe { libc::malloc_trim(0) });
}

/// Otherwise the process would keep its peak after a few large values, beyond `--memory`.
pub(crate) fn return_memory_promptly() {
    if let Some(return_promptly) = OF_PROGRAM.get() {
        ringlite_sql::memory::count_for_trim(return_promptly());
    }
    // Larger blocks get their own mappings. Setting the threshold also keeps it from rising.
    // SAFETY: the call only sets a parameter.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 256 << 10);
    }
}
