//! Bounds the depth of SQLite's recursion, on every thread.
//!
//! SQLite limits the depth of one expression or compound SELECT. But it joins them without a limit:
//! through common table expressions, views, generated columns, triggers and virtual tables.
//!
//! Every call of SQLite that can recurse therefore runs on a `Stack` of known size: that of its
//! run's coroutine, or a spare one of its thread ([`guarded`]). The *limit* is one sixteenth of
//! that stack. Beyond the limit, SQLite's allocations fail and its authorizer denies, and after
//! either SQLite unwinds. The rest of the stack is the margin for recursions that call neither:
//!
//! - A recursion that follows a name allocates at each name: it copies the definition, or opens a
//!   cursor or a frame. Code generation calls the authorizer at each SELECT. These stop at the
//!   limit. Lookaside memory delays that by at most its few hundred slots, which are all in use.
//! - A tree grows beyond its text only at its leaves, in a recursion that allocates there. So a
//!   walk with the smallest frames (`substExpr`) reaches every leaf within the limit. The largest
//!   frames (`sqlite3ExprCodeTarget`) are about five times as large. A walk that starts at the
//!   limit thus ends within 6 sixteenths.
//! - The parser builds its trees without recursion, and misses some nesting when it checks their
//!   depth. [`check_text`] rejects a text whose trees could take more than 4 sixteenths.
//! - Virtual tables close each other, each with a small fraction of what it holds of the heap.
//! - JSON, full-text queries, patterns and b-trees have depth limits that need less than 1 MiB.
//!
//! The third point covers only a text that passes [`check_text`]. SQL that an application or an
//! extension gives to SQLite directly, or that is in the schema of a restored file, can still
//! exhaust the margin: with 200,000 levels of row values, in about half a megabyte of text.

mod allocator;
mod text;

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

pub(crate) use allocator::warn_if_replaced;
use ringlite_types::Error;
use rusqlite::{Connection, ffi};
pub(crate) use text::{EXPRESSION_DEPTH_MAX, PARSER_DEPTH_MAX};

use crate::coroutine::{Coroutine, CoroutineResult, Pauser, Stack};

/// The limit is the size of the stack divided by this.
const LIMIT_DIVISOR: usize = 16;
/// The trees of one text may take the size of the stack divided by this.
const TEXT_DIVISOR: usize = 4;
/// An unused stack keeps this much memory. Ordinary statements need less.
const KEPT_BYTES: usize = 128 << 10;
/// Above this estimate for a text, which is generous, it counts as having used more.
const DEEP_TEXT_BYTES: usize = 1 << 20;

/// The state of a coroutine's stack.
#[derive(Clone, Copy)]
struct Usage {
    /// Its highest address, where it starts.
    base: usize,
    bytes: usize,
    pauser: *const Pauser,
    /// Whether more than [`KEPT_BYTES`] have been used.
    was_deep: bool,
    /// Whether SQLite has exceeded the limit since the last [`take_error`].
    was_too_deep: bool,
}

impl Usage {
    const NONE: Self = Self {
        base: 0,
        bytes: 0,
        pauser: std::ptr::null(),
        was_deep: false,
        was_too_deep: false,
    };

    /// The bytes above the caller's frame. `None` if that is on another stack.
    fn depth_bytes(&self) -> Option<usize> {
        let local = 0_u8;
        let depth_bytes = self.base.wrapping_sub((&raw const local).addr());
        (depth_bytes < self.bytes).then_some(depth_bytes)
    }
}

// No function that uses these is inlined: its caller may be a run that continues on another thread,
// and must not keep their addresses.
thread_local! {
    /// That of the innermost coroutine that this thread executes.
    static USAGE: Cell<Usage> = const { Cell::new(Usage::NONE) };
    /// The stack for the next call of [`guarded`].
    static SPARE: Cell<Option<Stack>> = const { Cell::new(None) };
}

#[inline(never)]
fn update<T>(change: impl FnOnce(&mut Usage) -> T) -> T {
    let mut usage = USAGE.get();
    let result = change(&mut usage);
    USAGE.set(usage);
    result
}

#[inline(never)]
fn is_guarded() -> bool {
    USAGE.get().depth_bytes().is_some()
}

/// Whether the caller is beyond the limit, in which case it must make SQLite fail.
#[inline(never)]
pub(crate) fn is_exceeded() -> bool {
    let usage = USAGE.get();
    let Some(depth_bytes) = usage.depth_bytes().filter(|bytes| *bytes > KEPT_BYTES) else {
        return false;
    };
    let is_exceeded = depth_bytes > usage.bytes / LIMIT_DIVISOR;
    update(|usage| {
        usage.was_deep = true;
        usage.was_too_deep |= is_exceeded;
    });
    is_exceeded
}

/// The error for a call that has just failed, if it has exceeded the limit. SQLite itself reports
/// "out of memory" or "not authorized".
pub fn take_error() -> Option<Error> {
    update(|usage| std::mem::take(&mut usage.was_too_deep)).then(too_deep)
}

fn too_deep() -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_TOOBIG,
        message: "the statement is nested too deeply: shorten its chains of expressions, common \
                  table expressions, views, generated columns, triggers or virtual tables, or \
                  store intermediate results in a table"
            .into(),
    }
}

/// A coroutine in which SQLite's depth is limited.
pub(crate) struct GuardedCoroutine<T: 'static> {
    coroutine: Coroutine<T>,
    usage: Usage,
}

impl<T> GuardedCoroutine<T> {
    pub(crate) fn new(stack: Stack, body: impl FnOnce(&Pauser) -> T + 'static) -> Self {
        allocator::wrap();
        let (start, bytes) = stack.mapping();
        let usage = Usage {
            base: start.addr() + bytes,
            bytes,
            ..Usage::NONE
        };
        let coroutine = Coroutine::with_stack(stack, |pauser: &Pauser, ()| {
            update(|usage| usage.pauser = pauser);
            body(pauser)
        });
        Self { coroutine, usage }
    }

    /// Executes it until it pauses, which gives `None`, or ends.
    pub(crate) fn resume(&mut self) -> Option<T> {
        struct SwapBack<'a>(&'a mut Usage);
        impl Drop for SwapBack<'_> {
            fn drop(&mut self) {
                update(|usage| std::mem::swap(usage, self.0));
            }
        }
        update(|usage| std::mem::swap(usage, &mut self.usage));
        let _swap_back = SwapBack(&mut self.usage);
        match self.coroutine.resume(()) {
            CoroutineResult::Yield(()) => None,
            CoroutineResult::Return(result) => Some(result),
        }
    }

    /// The stack of a coroutine that has ended, if it is worth keeping.
    pub(crate) fn into_stack(self) -> Option<Stack> {
        let mut stack = self.coroutine.into_stack();
        if self.usage.was_deep {
            stack.release_beyond(KEPT_BYTES);
        }
        stack.has_full_size().then_some(stack)
    }
}

/// Runs `body` on this thread, on a stack where SQLite's depth is limited. Every call of SQLite
/// that may load a schema, or compile, step, reset, finalize or close, belongs in such a body.
pub fn guarded<T>(body: impl FnOnce() -> T) -> T {
    if is_guarded() {
        return body();
    }
    let (mut body, mut result) = (Some(body), None);
    on_spare_stack(&mut || result = body.take().map(|body| body()));
    result.expect("the body has run")
}

#[inline(never)]
fn on_spare_stack(body: &mut dyn FnMut()) {
    // `try_with` fails while the thread exits.
    let spare = SPARE.try_with(Cell::take).ok().flatten();
    let stack = match spare.map_or_else(Stack::map, Ok) {
        Ok(stack) => stack,
        Err(error) => {
            warn!("cannot allocate a stack for SQLite, so its depth is not limited: {error}");
            return body();
        }
    };
    // SAFETY: this only erases the lifetime. The coroutine ends within this function, because its
    // pauser is used only by `on_thread_stack`.
    let body = unsafe { std::mem::transmute::<&mut dyn FnMut(), &'static mut dyn FnMut()>(body) };
    let mut coroutine = GuardedCoroutine::new(stack, move |_| body());
    coroutine.resume().expect("it cannot pause");
    update(|usage| usage.was_too_deep |= coroutine.usage.was_too_deep);
    let stack = coroutine.into_stack();
    let _ = SPARE.try_with(|spare| spare.set(stack));
}

/// Runs an application's callback on the thread's own stack, whose bounds an interpreter may check.
/// It must not pause a run.
pub(crate) fn on_thread_stack<T>(body: impl FnOnce() -> T) -> T {
    struct SameThread<F>(F);
    // SAFETY: `on_parent_stack` runs the closure on the calling thread, before it returns.
    unsafe impl<F> Send for SameThread<F> {}
    if !is_guarded() {
        return body();
    }
    // SAFETY: the caller is on the stack of the coroutine that has stored its pauser there.
    let pauser = unsafe { &*update(|usage| usage.pauser) };
    let body = SameThread(body);
    // The braces make the closure capture the wrapper, and not only its field.
    pauser.on_parent_stack(move || ({ body }.0)())
}

/// Checks the first statement of `sql` before it is compiled. It reads only a long text.
///
/// # Errors
/// The text is nested too deeply.
pub fn check_text(sql: &str) -> Result<(), Error> {
    guarded(|| {
        let bytes_max = update(|usage| usage.bytes) / TEXT_DIVISOR;
        if bytes_max == 0 || sql.len() <= bytes_max / text::LEVEL_BYTES {
            return Ok(());
        }
        let bytes = text::stack_bytes(sql);
        // A walk that allocates nothing would not be noticed.
        update(|usage| usage.was_deep |= bytes > DEEP_TEXT_BYTES);
        (bytes <= bytes_max).then_some(()).ok_or_else(too_deep)
    })
}

/// Gives an authorizer that enforces the limit to a connection that has none.
pub fn add_authorizer(connection: &Connection) {
    type Name = *const c_char;
    extern "C" fn check(_: *mut c_void, _: c_int, _: Name, _: Name, _: Name, _: Name) -> c_int {
        if is_exceeded() {
            ffi::SQLITE_DENY
        } else {
            ffi::SQLITE_OK
        }
    }
    // SAFETY: the connection is open, and the callback uses none of its arguments.
    unsafe { ffi::sqlite3_set_authorizer(connection.handle(), Some(check), std::ptr::null_mut()) };
}

/// Drops a connection, or its owner, within [`guarded`]. Closing recurses through the schema, and
/// through virtual tables that have read each other.
#[derive(Clone, Debug)]
pub struct GuardedDrop<T>(ManuallyDrop<T>);

impl<T> From<T> for GuardedDrop<T> {
    fn from(value: T) -> Self {
        Self(ManuallyDrop::new(value))
    }
}

impl<T> Deref for GuardedDrop<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for GuardedDrop<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T> Drop for GuardedDrop<T> {
    fn drop(&mut self) {
        // SAFETY: this is the last use of the value.
        guarded(|| unsafe { ManuallyDrop::drop(&mut self.0) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recurses until the limit, and returns the address of the last frame.
    #[inline(never)]
    fn descend() -> usize {
        let frame = std::hint::black_box([1_u8; 512]);
        if is_exceeded() {
            frame.as_ptr().addr()
        } else {
            std::hint::black_box(descend())
        }
    }

    fn is_resident(address: usize) -> bool {
        let page = std::ptr::without_provenance_mut(address & !(rustix::param::page_size() - 1));
        let mut state = 0;
        // SAFETY: the call writes one byte for the one page.
        assert_eq!(unsafe { libc::mincore(page, 1, &raw mut state) }, 0);
        state & 1 == 1
    }

    #[test]
    fn the_memory_of_a_deep_call_is_returned() {
        let deepest = guarded(|| Some(descend()).filter(|address| is_resident(*address)));
        assert!(!is_resident(deepest.unwrap()));
        assert_eq!([take_error(), take_error()], [Some(too_deep()), None]);
    }

    #[test]
    fn a_callback_runs_on_the_stack_of_the_thread_and_may_use_sqlite_again() {
        let callback = || (is_guarded(), guarded(is_guarded));
        let (inner, after) = guarded(|| (on_thread_stack(callback), is_guarded()));
        assert_eq!((inner, after, is_guarded()), ((false, true), true, false));
    }

    #[test]
    fn the_owner_of_a_connection_is_dropped_within_the_guard() {
        struct Owner;
        impl Drop for Owner {
            fn drop(&mut self) {
                assert!(is_guarded());
            }
        }
        drop(GuardedDrop::from(Owner));
    }

    #[test]
    fn a_panic_passes_through() {
        let panic = || on_thread_stack(|| std::panic::resume_unwind(Box::new(7)));
        let ended = std::panic::catch_unwind(|| guarded::<()>(panic));
        assert_eq!(ended.unwrap_err().downcast_ref(), Some(&7));
        assert!(!is_guarded() && guarded(is_guarded));
    }

    #[test]
    fn the_limit_holds_although_sqlite_was_used_first() {
        drop(Connection::open_in_memory().unwrap());
        assert!(allocator::is_wrapped());
    }
}
