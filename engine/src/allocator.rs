//! The allocator of the `ringlite` command.

use std::ffi::{c_int, c_long};

/// The C library's allocator asks the kernel for each page that an arena of a pinned thread grows
/// by, which costs more than the rest of a small commit's memory work.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay` of `mimalloc.h`: for how many milliseconds freed memory is kept.
const PURGE_DELAY: c_int = 15;

unsafe extern "C" {
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// Makes it return freed memory at once, instead of after a second.
pub(crate) fn return_memory_promptly() {
    // SAFETY: the call only sets a parameter, before the node has started its threads.
    unsafe { mi_option_set_default(PURGE_DELAY, 0) };
}
