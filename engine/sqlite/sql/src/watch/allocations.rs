//! SQLite's allocator as a point at which a run can pause.
//!
//! SQLite calls no hook within one instruction of its virtual machine, and hardly any while it
//! expands views. But it allocates before it builds a large value, and constantly while it
//! compiles. So a large allocation moves a run off the event loop before the value exists, and a
//! series of small ones checks the clock.
//!
//! With a memory setting the hooks also enforce the heap limit. SQLite would fail an allocation
//! before it calls them, although the run could wait for others to free their memory. A small run
//! may exceed the limit a little, so that it does not fail because of others.
//!
//! The hooks wrap SQLite's existing allocator. They depend on SQLite's internals, and are installed
//! only for the versions in [`AUDITED_SOURCES`]. They also can be installed only before SQLite is
//! initialised: a Rust application that uses the same SQLite before it starts a node runs without
//! them.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::mem::MaybeUninit;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};
use std::sync::{Once, OnceLock};

use rusqlite::ffi;

use super::Watch;
use super::offload::LARGE_BYTES;

/// The source ids of the SQLite versions whose allocator may pause. Before adding one, check in its
/// `sqlite3.c` that:
///
/// - only `mallocWithAlarm`, `sqlite3Malloc`, `sqlite3Realloc` and `sqlite3_free` call `xMalloc`,
///   `xRealloc` and `xFree`, and hold `mem0.mutex` meanwhile exactly if `bMemstat` is set;
/// - they keep nothing that this mutex guards across the call, except for the checked heap limit;
/// - [`OTHER_MUTEXES`] has every other static mutex that SQLite itself locks, and
///   `sqlite3_mutex_try` fails for one that the calling thread holds;
/// - a session holds no dynamic mutex while it allocates. Those of a connection, a shared cache, a
///   named in-memory database and the unix VFS's WAL index are never used, and the unix VFS's
///   `pLockMutex` (for `VACUUM INTO`) is not held across an allocation;
/// - SQLite uses no thread-local storage.
const AUDITED_SOURCES: [&CStr; 1] = [
    // 3.54.1
    c"2026-10-16 14:45:20 555e07ef33f69a0957d24d8e555b702464a131d6f1607f4c3c1e4551e8e6ca76",
];

/// The clock is checked whenever [`LARGE_BYTES`] have been allocated in total, where each
/// allocation counts as at least this size. A short statement never gets there.
const COUNTED_BYTES_MIN: usize = 1 << 10;
/// While the heap is half full, a run that has grown by this much counts as large.
const GROWN_BYTES_MAX: isize = 64 << 10;
/// Runs that are below the limit divided by this may exceed it, together by twice that amount.
const SMALL_RUN_DIVISOR: isize = 16;

/// SQLite's static mutexes, except that of its allocator.
const OTHER_MUTEXES: [c_int; 8] = [
    ffi::SQLITE_MUTEX_STATIC_MAIN,
    ffi::SQLITE_MUTEX_STATIC_OPEN,
    ffi::SQLITE_MUTEX_STATIC_PRNG,
    ffi::SQLITE_MUTEX_STATIC_LRU,
    ffi::SQLITE_MUTEX_STATIC_PMEM,
    ffi::SQLITE_MUTEX_STATIC_VFS1,
    ffi::SQLITE_MUTEX_STATIC_VFS2,
    ffi::SQLITE_MUTEX_STATIC_VFS3,
];

/// The allocator behind the hooks.
struct Allocator {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    reallocate: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

static INNER: OnceLock<Allocator> = OnceLock::new();

/// Whether SQLite holds its allocator's mutex while it calls a hook. It does if it counts memory.
static IS_CALLED_LOCKED: AtomicBool = AtomicBool::new(false);

/// The size of all blocks. SQLite's own count cannot be read within a hook.
static USED_BYTES: AtomicIsize = AtomicIsize::new(0);
/// The large blocks of [`reading_committed`], which leave the limit to others.
static EXEMPT_BYTES: AtomicIsize = AtomicIsize::new(0);
/// The limit that the hooks enforce.
static LIMIT_BYTES: AtomicIsize = AtomicIsize::new(isize::MAX);

thread_local! {
    /// Whether runs pause at allocations on this thread. The simulator's must not: the number of
    /// allocations depends on other threads.
    static IS_ENABLED: Cell<bool> = const { Cell::new(false) };
    /// The watch of the run that this thread executes, or null.
    static RUNNING: Cell<*const Watch> = const { Cell::new(std::ptr::null()) };
    /// Bytes allocated since the run was resumed or the clock was checked.
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
    /// Bytes allocated and not freed since the run was resumed, while the heap was half full.
    static GROWN: Cell<isize> = const { Cell::new(0) };
    /// Whether the run has requested a block above the limit since it was resumed.
    static IS_OVERSIZED: Cell<bool> = const { Cell::new(false) };
    /// Within [`reading_committed`]: this thread's part of [`EXEMPT_BYTES`].
    static EXEMPT: Cell<Option<isize>> = const { Cell::new(None) };
}

/// Installs the hooks, unless SQLite is already initialised or is not an audited version.
pub(in super::super) fn install() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if !is_audited() {
            debug!("this SQLite has not been audited: allocations do not pause statements");
            return;
        }
        if wrap_allocator().is_none() {
            debug!("SQLite is already in use: allocations do not pause statements");
            return;
        }
        // SAFETY: these calls are allowed at any time, and the block is freed once.
        let counts_memory = unsafe {
            let block = ffi::sqlite3_malloc(1);
            let used = ffi::sqlite3_memory_used();
            ffi::sqlite3_free(block);
            used > 0
        };
        IS_CALLED_LOCKED.store(counts_memory, Ordering::Relaxed);
    });
}

/// Makes the hooks fail allocations beyond this total. Returns false if there are no hooks.
pub(in super::super) fn enforce_limit(bytes: usize) -> bool {
    LIMIT_BYTES.fetch_min(bytes.try_into().unwrap_or(isize::MAX), Ordering::Relaxed);
    IS_CALLED_LOCKED.load(Ordering::Relaxed)
}

/// That total, if there is a memory setting.
pub(super) fn enforced_limit() -> Option<usize> {
    let bytes = LIMIT_BYTES.load(Ordering::Relaxed);
    (bytes < isize::MAX).then_some(bytes as usize)
}

/// Whether SQLite is the bundled library, in an audited version. A system library may have patches
/// or other options, even with the same source id.
fn is_audited() -> bool {
    // SAFETY: this returns a static string, and does not initialise SQLite.
    let source = unsafe { CStr::from_ptr(ffi::sqlite3_sourceid()) };
    option_env!("SQLITE_SOURCE").is_some() && AUDITED_SOURCES.contains(&source)
}

fn wrap_allocator() -> Option<()> {
    let mut methods = MaybeUninit::<ffi::sqlite3_mem_methods>::zeroed();
    // SAFETY: SQLite fills the structure, or fails if it is initialised. Zeros are valid in it.
    let mut methods = unsafe {
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, methods.as_mut_ptr());
        methods.assume_init()
    };
    let inner = Allocator {
        allocate: methods.xMalloc.replace(allocate)?,
        reallocate: methods.xRealloc.replace(reallocate)?,
        free: methods.xFree.replace(free)?,
        size: methods.xSize?,
    };
    INNER.set(inner).ok()?;
    // SAFETY: SQLite copies the structure. Old and new methods accept each other's blocks, so a
    // thread that initialises SQLite at this moment may see any mix of them.
    let code = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw mut methods) };
    (code == ffi::SQLITE_OK).then_some(())
}

/// From now on runs pause at allocations while the calling thread executes them.
pub(in super::super) fn enable_on_this_thread() {
    IS_ENABLED.set(true);
}

/// Calls `resume`, which executes the run of `watch` on this thread until it pauses or ends.
pub(in super::super) fn while_running<T>(watch: &Watch, resume: impl FnOnce() -> T) -> T {
    struct Restore(*const Watch);
    impl Drop for Restore {
        fn drop(&mut self) {
            RUNNING.set(self.0);
        }
    }
    if !IS_ENABLED.get() {
        return resume();
    }
    ALLOCATED.set(0);
    GROWN.set(0);
    IS_OVERSIZED.set(false);
    let _restore = Restore(RUNNING.replace(watch));
    resume()
}

/// Calls `read` without the limit that the `memory` setting puts on SQLite's heap, since committed
/// rows must never become unreadable. It must read one row at a time, outside a run.
pub fn reading_committed<T>(read: impl FnOnce() -> T) -> T {
    struct Restore(Option<isize>);
    impl Drop for Restore {
        fn drop(&mut self) {
            EXEMPT_BYTES.fetch_sub(EXEMPT.replace(self.0).unwrap_or(0), Ordering::Relaxed);
        }
    }
    let _restore = Restore(EXEMPT.replace(Some(0)));
    read()
}

/// Counts a block that replaces one of `old_bytes`. Either size may be 0.
fn count_block(old_bytes: c_int, bytes: c_int) {
    /// Not inlined, like [`watch_to_consult`].
    #[inline(never)]
    fn count_if_exempt(growth: isize) {
        if let Some(before) = EXEMPT.get() {
            EXEMPT.set(Some(before + growth));
            EXEMPT_BYTES.fetch_add(growth, Ordering::Relaxed);
        }
    }
    USED_BYTES.fetch_add((bytes - old_bytes) as isize, Ordering::Relaxed);
    let large = |bytes: c_int| isize::from(bytes as usize >= LARGE_BYTES) * bytes as isize;
    if large(bytes) != large(old_bytes) {
        count_if_exempt(large(bytes) - large(old_bytes));
    }
}

/// Whether this thread's last allocation failure would also have happened with an empty heap.
#[inline(never)]
pub(in super::super) fn take_oversized() -> bool {
    IS_OVERSIZED.take()
}

/// The state of a run that decides whether its allocations may fail.
#[derive(Default)]
pub(super) struct HeapUse {
    /// Whether this is a compile outside a coroutine, which is aborted when its time is over.
    is_trial: AtomicBool,
    /// About how much the run has allocated while the heap was half full.
    grown_bytes: AtomicIsize,
}

impl HeapUse {
    fn is_trial(&self) -> bool {
        self.is_trial.load(Ordering::Relaxed)
    }

    fn set_trial(&self, is_trial: bool) {
        self.is_trial.store(is_trial, Ordering::Relaxed);
    }

    fn grown_bytes(&self) -> isize {
        self.grown_bytes.load(Ordering::Relaxed)
    }

    fn grow(&self, bytes: isize) {
        self.grown_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn reset_growth(&self) {
        self.grown_bytes.store(0, Ordering::Relaxed);
    }
}

impl Watch {
    /// Calls `compile`, which cannot pause and whose failure does no harm. Its allocations fail
    /// once its time is over.
    pub(in super::super) fn trial<T>(&self, compile: impl FnOnce() -> T) -> T {
        self.heap_use.set_trial(true);
        let compiled = while_running(self, compile);
        self.heap_use.set_trial(false);
        compiled
    }
}

/// The watch of the current run, if an allocation of `bytes` is a reason to consult it.
///
/// Not inlined: the caller may continue on another thread, and must not keep the address of this
/// thread's variables.
#[inline(never)]
fn watch_to_consult<'run>(bytes: usize) -> Option<&'run Watch> {
    // SAFETY: the pointer is set only while the run executes, and the run's session keeps its
    // watch alive on whichever thread it continues.
    let watch = unsafe { RUNNING.get().as_ref() }?;
    let allocated = ALLOCATED.get() + bytes.max(COUNTED_BYTES_MIN);
    let is_due = allocated >= LARGE_BYTES;
    ALLOCATED.set(if is_due { 0 } else { allocated });
    (is_due && !std::thread::panicking()).then_some(watch)
}

/// Records a change of the heap's size. Returns whether the run has grown much under pressure.
fn note_growth(bytes: isize) -> bool {
    /// Not inlined, like [`watch_to_consult`].
    #[inline(never)]
    fn add(bytes: isize) -> bool {
        let grown = GROWN.get() + bytes;
        GROWN.set(if grown < GROWN_BYTES_MAX { grown } else { 0 });
        grown >= GROWN_BYTES_MAX
    }
    used_bytes() > LIMIT_BYTES.load(Ordering::Relaxed) / 2 && add(bytes)
}

/// Lets the current run pause before an SQL function of ours processes this many bytes.
pub(in super::super) fn before_processing(bytes: usize) {
    if let Some(watch) = watch_to_consult(bytes)
        && watch.should_pause_before(bytes)
    {
        watch.pause();
    }
}

/// Lets the current run pause before SQLite allocates `bytes`, `growth` more than before. Returns
/// whether the allocation may still succeed.
fn before_allocating(bytes: c_int, growth: c_int) -> bool {
    let is_growing = note_growth(growth as isize);
    let bytes = (bytes.max(0) as usize).max(usize::from(is_growing) * LARGE_BYTES);
    let Some(watch) = watch_to_consult(bytes) else {
        return true;
    };
    if watch.heap_use.is_trial() {
        return !watch.must_stop();
    }
    let (pauses, growth) = (watch.should_pause_before(bytes), growth.max(0));
    if is_growing {
        watch.heap_use.grow(GROWN_BYTES_MAX.max(growth as isize));
    }
    let waits = watch.needs_turn(used_bytes() as usize, growth as usize, is_growing);
    if !(pauses || waits) || !holds_no_other_mutex() {
        return true;
    }
    unlocked(|| {
        if pauses {
            watch.pause();
        }
        if waits {
            watch.await_turn();
        }
        // SQLite checked its limit before the pause, and other runs have allocated since.
        // SAFETY: both calls are allowed at any time; -1 only reads the limit.
        let (limit, used) = unsafe {
            (
                ffi::sqlite3_hard_heap_limit64(-1),
                ffi::sqlite3_memory_used(),
            )
        };
        limit == 0 || used + i64::from(growth) < limit
    })
}

/// False also if another thread happens to hold one: the next check then tries again.
fn holds_no_other_mutex() -> bool {
    let is_free = |id| {
        // SAFETY: static mutexes exist once SQLite is initialised. They are not recursive, so the
        // attempt fails if this thread holds one.
        unsafe {
            let mutex = ffi::sqlite3_mutex_alloc(id);
            let is_free = ffi::sqlite3_mutex_try(mutex) == ffi::SQLITE_OK;
            if is_free {
                ffi::sqlite3_mutex_leave(mutex);
            }
            is_free
        }
    };
    OTHER_MUTEXES.into_iter().all(is_free)
}

/// Runs `body` within a hook without the allocator's mutex, which every thread's SQL needs.
fn unlocked<T>(body: impl FnOnce() -> T) -> T {
    if !IS_CALLED_LOCKED.load(Ordering::Relaxed) {
        return body();
    }
    // SAFETY: SQLite holds this mutex around each hook. It guards only the statistics, which SQLite
    // updates wholly before or wholly after the call (`mallocWithAlarm`, `sqlite3Realloc`,
    // `sqlite3_free`). The thread that returns to SQLite holds it again.
    unsafe {
        let mutex = ffi::sqlite3_mutex_alloc(ffi::SQLITE_MUTEX_STATIC_MEM);
        ffi::sqlite3_mutex_leave(mutex);
        let result = body();
        ffi::sqlite3_mutex_enter(mutex);
        result
    }
}

/// Lets the current run pause, and then has `allocate` replace a block of `old_bytes` if it fits.
fn counted(
    inner: &Allocator,
    (old_bytes, bytes): (c_int, c_int),
    allocate: impl FnOnce() -> *mut c_void,
) -> *mut c_void {
    let growth = bytes - old_bytes;
    if !before_allocating(bytes, growth) || !fits(bytes as isize, growth as isize) {
        return std::ptr::null_mut();
    }
    let block = allocate();
    if !block.is_null() {
        // SAFETY: the block is one of the inner allocator.
        count_block(old_bytes, unsafe { (inner.size)(block) });
    }
    block
}

/// Whether the heap may grow by `growth` for a block of `bytes`.
fn fits(bytes: isize, growth: isize) -> bool {
    let limit = LIMIT_BYTES.load(Ordering::Relaxed);
    let excess = used_bytes() + growth - limit;
    excess <= 0 || growth <= 0 || may_exceed(limit, excess, bytes)
}

/// Not inlined, like [`watch_to_consult`].
#[inline(never)]
fn may_exceed(limit: isize, excess: isize, bytes: isize) -> bool {
    let excess = excess - EXEMPT_BYTES.load(Ordering::Relaxed);
    if excess <= 0 || EXEMPT.get().is_some() {
        return true;
    }
    IS_OVERSIZED.set(bytes > limit);
    // SAFETY: as in `watch_to_consult`.
    let watch = unsafe { RUNNING.get().as_ref() };
    let grown = watch.map_or(0, |it| it.heap_use.grown_bytes());
    let small = limit / SMALL_RUN_DIVISOR;
    excess <= 2 * small && bytes.max(grown) <= small
}

fn used_bytes() -> isize {
    USED_BYTES.load(Ordering::Relaxed).max(0)
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    INNER.get().map_or(std::ptr::null_mut(), |inner| {
        // SAFETY: the argument is SQLite's.
        counted(inner, (0, bytes), || unsafe { (inner.allocate)(bytes) })
    })
}

unsafe extern "C" fn reallocate(block: *mut c_void, bytes: c_int) -> *mut c_void {
    // SAFETY: the arguments are SQLite's, and the block is one of the inner allocator.
    INNER.get().map_or(std::ptr::null_mut(), |inner| unsafe {
        let sizes = ((inner.size)(block), bytes);
        counted(inner, sizes, || (inner.reallocate)(block, bytes))
    })
}

unsafe extern "C" fn free(block: *mut c_void) {
    let Some(inner) = INNER.get() else {
        return;
    };
    // SAFETY: the block is one of the inner allocator, and SQLite frees it once.
    unsafe {
        let bytes = (inner.size)(block);
        note_growth(-(bytes as isize));
        count_block(bytes, 0);
        match usize::try_from(bytes) {
            // Unmapping tens of megabytes takes milliseconds.
            Ok(LARGE_BYTES..) => unlocked(|| (inner.free)(block)),
            _ => (inner.free)(block),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_bundled_sqlite_has_been_audited() {
        assert!(
            super::is_audited(),
            "audit SQLite {} as AUDITED_SOURCES describes, and add its source id",
            rusqlite::version()
        );
    }
}
