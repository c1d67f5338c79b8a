//! Makes the process's allocators return freed memory promptly, for `--memory`.
//!
//! Rust code uses mimalloc, and SQLite the C library's allocator. Neither can reuse what the other
//! retains, so after a few large values each would keep its own peak.

use std::ffi::{c_int, c_long};

use libmimalloc_sys as _;

/// `mi_option_purge_delay` of `mimalloc.h`, which the Rust bindings lack.
const PURGE_DELAY: c_int = 15;
const PURGE_DELAY_MS: c_long = 10;

unsafe extern "C" {
    fn mi_option_set(option: c_int, value: c_long);
}

/// Call it before the node's threads start.
pub(crate) fn return_memory_promptly() {
    // SAFETY: the option exists, and no other thread sets options.
    unsafe { mi_option_set(PURGE_DELAY, PURGE_DELAY_MS) };
    // Larger blocks get their own mappings. Setting the threshold also keeps it from rising.
    // SAFETY: the call only sets a parameter.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 256 << 10);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        fn mi_option_get(option: c_int) -> c_long;
    }

    /// A new version of mimalloc could renumber its options.
    #[test]
    fn the_option_has_the_default_of_the_purge_delay() {
        // SAFETY: the call only reads an option.
        assert_eq!(unsafe { mi_option_get(PURGE_DELAY) }, 1_000);
    }
}
