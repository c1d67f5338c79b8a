//! Makes SQLite's allocations fail beyond the depth limit.
//!
//! Any allocation may fail, so this depends on no internals of SQLite. The allocator can be changed
//! only before SQLite is initialised, which an application may do before it starts a node. So it is
//! wrapped when the program or library is loaded. Other stacks than ours are not affected.

use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::sync::{Once, OnceLock};

use rusqlite::ffi;

use super::{LIMIT_DIVISOR, Usage, is_exceeded, update};

/// The allocator behind the hooks.
struct Allocator {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    reallocate: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
}

static INNER: OnceLock<Allocator> = OnceLock::new();

// SAFETY: the loader calls the functions of this section. This one needs no runtime of Rust.
#[unsafe(link_section = ".init_array")]
#[used]
static AT_LOAD: extern "C" fn() = wrap;

/// Installs the hooks once, unless SQLite is initialised.
pub(super) extern "C" fn wrap() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // A linker takes from a static library only the objects that are referred to.
        std::hint::black_box(&AT_LOAD);
        let mut methods = MaybeUninit::<ffi::sqlite3_mem_methods>::zeroed();
        // SAFETY: SQLite fills the structure, or fails if it is initialised. Zeros are valid in it.
        let mut methods = unsafe {
            ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, methods.as_mut_ptr());
            methods.assume_init()
        };
        let inner = (methods.xMalloc.replace(allocate)).zip(methods.xRealloc.replace(reallocate));
        if let Some((allocate, reallocate)) = inner {
            INNER.get_or_init(|| Allocator {
                allocate,
                reallocate,
            });
            // SAFETY: SQLite copies the structure. Old and new methods accept each other's blocks.
            unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw mut methods) };
        }
    });
}

/// Whether an allocation fails on a stack that seems to be half full. It initialises SQLite.
pub(super) fn is_wrapped() -> bool {
    const BYTES: usize = LIMIT_DIVISOR << 20;
    // SAFETY: this may be called at any time.
    unsafe { ffi::sqlite3_initialize() };
    let mut usage = Usage::NONE;
    (usage.base, usage.bytes) = ((&raw const usage).addr().wrapping_add(BYTES / 2), BYTES);
    update(|current| std::mem::swap(current, &mut usage));
    // SAFETY: the block is freed once, and may be null.
    unsafe { ffi::sqlite3_free(ffi::sqlite3_malloc(1)) };
    update(|current| std::mem::replace(current, usage)).was_too_deep
}

/// Logs it once if the hooks are missing.
pub(crate) fn warn_if_replaced() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if !is_wrapped() {
            warn!(
                "a deeply nested statement can overflow the stack, because the application has \
                 replaced SQLite's allocator, or used SQLite before it loaded Ringlite: wrap the \
                 existing allocator instead, and load Ringlite first"
            );
        }
    });
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    match INNER.get() {
        // SAFETY: the argument is SQLite's.
        Some(inner) if !is_exceeded() => unsafe { (inner.allocate)(bytes) },
        _ => std::ptr::null_mut(),
    }
}

unsafe extern "C" fn reallocate(block: *mut c_void, bytes: c_int) -> *mut c_void {
    match INNER.get() {
        // SAFETY: the arguments are SQLite's, and the block is one of the inner allocator.
        Some(inner) if !is_exceeded() => unsafe { (inner.reallocate)(block, bytes) },
        _ => std::ptr::null_mut(),
    }
}
