//! The stack of a coroutine.

use std::ffi::c_void;
use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::mm::{
    Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect, munmap,
};
use rustix::process::{Resource, getrlimit};

/// The size of a stack. Only touched pages take memory. SQLite's depth limit is then 8 MiB, the
/// usual stack of a main thread.
const FULL_BYTES: usize = 128 << 20;
/// The same if address space is scarce. The limit is then 2 MiB, the usual stack of other threads.
const SCARCE_FULL_BYTES: usize = 32 << 20;
const SCARCE_ADDRESS_BYTES: u64 = 64 << 30;
/// The size of further stacks, once a quarter of the address space is in stacks.
const SMALL_BYTES: usize = 4 << 20;

/// The size of all stacks.
static MAPPED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// About how much this process can map.
static ADDRESS_BYTES: LazyLock<u64> = LazyLock::new(|| {
    // The kernel puts the stacks of threads near the top of the address space.
    let local = 0_u8;
    let bytes = ((&raw const local).addr() as u64).next_power_of_two();
    // Without overcommit, untouched pages count as memory too.
    let overcommit = std::fs::read("/proc/sys/vm/overcommit_memory").unwrap_or_default();
    let memory = overcommit.starts_with(b"2").then(rustix::system::sysinfo);
    let memory = memory.map(|it| (it.totalram as usize as u64) * u64::from(it.mem_unit));
    let limits = [getrlimit(Resource::As).current, memory];
    limits.into_iter().flatten().fold(bytes, u64::min)
});

fn full_bytes() -> usize {
    if *ADDRESS_BYTES < SCARCE_ADDRESS_BYTES {
        SCARCE_FULL_BYTES
    } else {
        FULL_BYTES
    }
}

/// A stack with a guard page below it.
///
/// Unlike corosensei's it is mapped as a stack, so the kernel does not count it against
/// `RLIMIT_DATA`. A few mostly untouched stacks would otherwise use up such a limit.
pub(crate) struct Stack {
    guard_page: NonZeroUsize,
    bytes: usize,
}

impl Stack {
    pub(crate) fn map() -> std::io::Result<Self> {
        let mapped_bytes = MAPPED_BYTES.load(Ordering::Relaxed) as u64;
        if mapped_bytes < *ADDRESS_BYTES / 4
            && let Ok(stack) = Self::map_bytes(full_bytes())
        {
            return Ok(stack);
        }
        Self::map_bytes(SMALL_BYTES)
    }

    fn map_bytes(usable_bytes: usize) -> std::io::Result<Self> {
        let page_bytes = rustix::param::page_size();
        let bytes = page_bytes + usable_bytes;
        let flags = MapFlags::PRIVATE | MapFlags::GROWSDOWN | MapFlags::NORESERVE;
        // SAFETY: the kernel chooses the address, so no other mapping is affected.
        let start =
            unsafe { mmap_anonymous(std::ptr::null_mut(), bytes, ProtFlags::empty(), flags)? };
        let Some(guard_page) = NonZeroUsize::new(start.expose_provenance()) else {
            unreachable!("the kernel maps nothing at address 0")
        };
        MAPPED_BYTES.fetch_add(bytes, Ordering::Relaxed);
        let stack = Self { guard_page, bytes };
        let writable = MprotectFlags::READ | MprotectFlags::WRITE;
        // SAFETY: the ranges are the new mapping, with and without its first page.
        unsafe {
            // An application's `mlockall` or huge pages would give memory to untouched parts.
            // The first call fails only for a locked mapping.
            if madvise(start, bytes, Advice::LinuxDontNeed) == Err(rustix::io::Errno::INVAL) {
                let _ = rustix::mm::munlock(start, bytes);
            }
            let _ = madvise(start, bytes, Advice::LinuxNoHugepage);
            mprotect(start.byte_add(page_bytes), usable_bytes, writable)?;
        }
        Ok(stack)
    }

    /// The start and the size of its memory, including the guard page.
    pub(crate) fn mapping(&self) -> (*mut c_void, usize) {
        let start = std::ptr::with_exposed_provenance_mut(self.guard_page.get());
        (start, self.bytes)
    }

    /// False if it was mapped during a shortage.
    pub(crate) fn has_full_size(&self) -> bool {
        self.bytes >= full_bytes()
    }

    /// Returns its memory to the kernel, except for the first `kept_bytes`, which are whole pages.
    pub(crate) fn release_beyond(&mut self, kept_bytes: usize) {
        let (start, bytes) = self.mapping();
        // SAFETY: the range is part of this value's mapping, which no coroutine uses.
        let _ = unsafe { madvise(start, bytes - kept_bytes, Advice::LinuxDontNeed) };
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        let (start, bytes) = self.mapping();
        // SAFETY: the mapping is this value's, and no coroutine uses it any more.
        let _ = unsafe { munmap(start, bytes) };
        MAPPED_BYTES.fetch_sub(bytes, Ordering::Relaxed);
    }
}

// SAFETY: both ends are page-aligned, and an overflow hits the guard page. The mapping cannot grow,
// because its lowest page is inaccessible.
#[cfg(not(target_arch = "s390x"))]
unsafe impl corosensei::stack::Stack for Stack {
    fn base(&self) -> NonZeroUsize {
        self.guard_page.saturating_add(self.bytes)
    }

    fn limit(&self) -> NonZeroUsize {
        self.guard_page
    }
}
