//! The allocator of the `ringlite` command.
//!
//! It is mimalloc. The C library's allocator asks the kernel for each page that an arena of a
//! pinned thread grows by, which costs more than the rest of a small commit's memory work.
//!
//! But mimalloc keeps the free blocks next to a used one, for each thread and size, and large
//! blocks of many sizes made it hold three times the memory that was in use. So with `--memory`
//! they come from the C library, which merges free blocks and can return their pages.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use mimalloc::MiMalloc;
use mimalloc::sys::{mi_any_heap_contains, mi_option_purge_delay, mi_option_set_default};

struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// A block above this size is large.
const SMALL_BYTES_MAX: usize = 1 << 10;

static RETURNS_PROMPTLY: AtomicBool = AtomicBool::new(false);
/// The size of the blocks that came from the C library.
static SYSTEM_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Makes it return freed memory at once, and returns the count of what it takes from the C library.
pub(crate) fn return_memory_promptly() -> &'static AtomicUsize {
    RETURNS_PROMPTLY.store(true, Ordering::Relaxed);
    // SAFETY: the call only sets a parameter, before the node has started its threads.
    unsafe { mi_option_set_default(mi_option_purge_delay, 0) };
    &SYSTEM_BYTES
}

#[inline]
fn belongs_to_system(bytes: usize) -> bool {
    bytes > SMALL_BYTES_MAX && RETURNS_PROMPTLY.load(Ordering::Relaxed)
}

/// A large block from before [`return_memory_promptly`] is mimalloc's.
#[inline]
fn came_from_system(block: *mut u8, layout: Layout) -> bool {
    // SAFETY: the function accepts any address.
    belongs_to_system(layout.size()) && !unsafe { mi_any_heap_contains(block.cast()) }
}

/// Counts a block of the C library that replaces one of `old_bytes`, unless it is null.
fn counted(block: *mut u8, old_bytes: usize, bytes: usize) -> *mut u8 {
    if !block.is_null() {
        SYSTEM_BYTES.fetch_add(bytes.wrapping_sub(old_bytes), Ordering::Relaxed);
    }
    block
}

// SAFETY: each block is resized and freed by the allocator that it came from.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the requirements are the caller's.
        unsafe {
            if belongs_to_system(layout.size()) {
                counted(System.alloc(layout), 0, layout.size())
            } else {
                MiMalloc.alloc(layout)
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the requirements are the caller's.
        unsafe {
            if belongs_to_system(layout.size()) {
                counted(System.alloc_zeroed(layout), 0, layout.size())
            } else {
                MiMalloc.alloc_zeroed(layout)
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the requirements are the caller's, and cover the new layout.
        unsafe {
            match (came_from_system(block, layout), belongs_to_system(bytes)) {
                (false, false) => MiMalloc.realloc(block, layout, bytes),
                (true, true) => counted(System.realloc(block, layout, bytes), layout.size(), bytes),
                _ => {
                    let moved =
                        self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, bytes.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the requirements are the caller's.
        unsafe {
            if came_from_system(block, layout) {
                SYSTEM_BYTES.fetch_sub(layout.size(), Ordering::Relaxed);
                System.dealloc(block, layout);
            } else {
                MiMalloc.dealloc(block, layout);
            }
        }
    }
}
