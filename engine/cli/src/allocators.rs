//! Makes the C library's allocator, which SQLite uses, return large blocks at once.

/// Otherwise the process would keep its peak after a few large values, beyond `--memory`.
pub(crate) fn return_memory_promptly() {
    // Larger blocks get their own mappings. Setting the threshold also keeps it from rising.
    // SAFETY: the call only sets a parameter.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 256 << 10);
    }
}
