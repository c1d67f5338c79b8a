//! The part of corosensei's interface that runs use, on the C library's `swapcontext`. Each switch
//! costs a system call. glibc leaves the thread pointer alone, so a context can change its thread.
//! It takes its signal mask along, which is the same in all of a node's threads.

use std::cell::{Cell, UnsafeCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use libc::ucontext_t;

use super::Stack;

pub(crate) enum CoroutineResult<T> {
    Yield(()),
    Return(T),
}

/// Dropping it before its end leaks what is on its stack.
pub(crate) struct Coroutine<T> {
    /// The contexts point into it, so it must not move.
    pauser: Rc<Pauser>,
    result: Rc<Cell<Option<std::thread::Result<T>>>>,
    has_ended: bool,
    stack: Stack,
}

type Body = Box<dyn FnOnce(&Pauser)>;

/// Suspends a coroutine, and returns control to the code that resumed it.
pub(crate) struct Pauser {
    own: UnsafeCell<ucontext_t>,
    parent: UnsafeCell<ucontext_t>,
    body: Cell<Option<Body>>,
    /// What the suspended coroutine wants to run on its parent's stack. It does not unwind.
    call: Cell<Option<*mut dyn FnMut()>>,
}

impl<T: 'static> Coroutine<T> {
    pub(crate) fn with_stack(stack: Stack, body: impl FnOnce(&Pauser, ()) -> T + 'static) -> Self {
        let result = Rc::new(Cell::new(None));
        let own_result = Rc::clone(&result);
        let body = move |pauser: &Pauser| {
            own_result.set(Some(catch_unwind(AssertUnwindSafe(|| body(pauser, ())))));
        };
        // SAFETY: a context has only integers and pointers.
        let [own, parent] = [(); 2].map(|()| UnsafeCell::new(unsafe { std::mem::zeroed() }));
        let pauser = Rc::new(Pauser {
            own,
            parent,
            body: Cell::new(Some(Box::new(body))),
            call: Cell::new(None),
        });
        let (own, address) = (pauser.own.get(), Rc::as_ptr(&pauser).expose_provenance());
        // SAFETY: the stack and the pauser live as long as the context can be resumed. `start` is
        // called with the two integers that follow their count.
        unsafe {
            assert_eq!(libc::getcontext(own), 0);
            ((*own).uc_stack.ss_sp, (*own).uc_stack.ss_size) = stack.mapping();
            (*own).uc_link = pauser.parent.get();
            let start = std::mem::transmute::<extern "C" fn(u32, u32), extern "C" fn()>(start);
            libc::makecontext(own, start, 2, (address >> 32) as u32, address as u32);
        }
        Self {
            pauser,
            result,
            has_ended: false,
            stack,
        }
    }

    pub(crate) fn resume(&mut self, (): ()) -> CoroutineResult<T> {
        assert!(!self.has_ended, "a coroutine was resumed after its end");
        loop {
            // SAFETY: the coroutine is new or suspended.
            unsafe { switch(&self.pauser.parent, &self.pauser.own) };
            let Some(call) = self.pauser.call.take() else {
                break;
            };
            // SAFETY: the closure is on the coroutine's stack, which waits for it.
            unsafe { (*call)() };
        }
        let Some(result) = self.result.take() else {
            return CoroutineResult::Yield(());
        };
        self.has_ended = true;
        CoroutineResult::Return(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    pub(crate) fn into_stack(self) -> Stack {
        assert!(self.has_ended, "the stack of a coroutine is still in use");
        self.stack
    }
}

impl Pauser {
    pub(crate) fn suspend(&self, (): ()) {
        // SAFETY: only the coroutine has its pauser, so the parent waits in `resume`.
        unsafe { switch(&self.own, &self.parent) };
    }

    /// Runs `body` on the stack of the code that has resumed this coroutine.
    pub(crate) fn on_parent_stack<T>(&self, body: impl FnOnce() -> T + Send) -> T {
        let (mut body, mut result) = (Some(body), None);
        let mut call = || result = body.take().map(|it| catch_unwind(AssertUnwindSafe(it)));
        // SAFETY: this only erases the lifetime. `resume` takes the pointer before it returns here.
        let call = unsafe { std::mem::transmute::<&mut dyn FnMut(), *mut dyn FnMut()>(&mut call) };
        self.call.set(Some(call));
        self.suspend(());
        let result = result.expect("the parent has made the call");
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// The first function on a coroutine's stack. When it returns, the parent continues.
extern "C" fn start(high: u32, low: u32) {
    let address = (high as usize) << 32 | low as usize;
    // SAFETY: it is the address of the pauser of the coroutine that is being resumed.
    let pauser = unsafe { &*std::ptr::with_exposed_provenance::<Pauser>(address) };
    if let Some(body) = pauser.body.take() {
        body(pauser);
    }
}

/// Saves the running context in `from`, and continues `to`.
///
/// # Safety
/// `to` has been made or saved, and has not been continued since.
unsafe fn switch(from: &UnsafeCell<ucontext_t>, to: &UnsafeCell<ucontext_t>) {
    // SAFETY: the caller guarantees this.
    assert_eq!(unsafe { libc::swapcontext(from.get(), to.get()) }, 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[inline(never)]
    fn stack_address() -> usize {
        let local = 0_u8;
        std::hint::black_box(&raw const local).addr()
    }

    #[test]
    fn a_coroutine_continues_on_another_thread_and_calls_out_on_its_stack() {
        struct Movable(Coroutine<(std::thread::ThreadId, [usize; 2])>);
        // SAFETY: nothing on its stack is tied to a thread.
        unsafe impl Send for Movable {}
        let mut coroutine = Movable(Coroutine::with_stack(
            Stack::map().unwrap(),
            |pauser, ()| {
                pauser.suspend(());
                let addresses = [stack_address(), pauser.on_parent_stack(stack_address)];
                (std::thread::current().id(), addresses)
            },
        ));
        assert!(matches!(coroutine.0.resume(()), CoroutineResult::Yield(())));
        let other = std::thread::spawn(move || {
            let Movable(mut coroutine) = { coroutine };
            let CoroutineResult::Return((thread, addresses)) = coroutine.resume(()) else {
                panic!("it has not ended");
            };
            assert_eq!(thread, std::thread::current().id());
            let (start, bytes) = coroutine.into_stack().mapping();
            addresses.map(|it| (start.addr()..start.addr() + bytes).contains(&it))
        });
        assert_eq!(other.join().unwrap(), [true, false]);
    }

    #[test]
    fn a_panic_on_the_parents_stack_passes_through_the_coroutine() {
        let mut coroutine = Coroutine::<()>::with_stack(Stack::map().unwrap(), |pauser, ()| {
            pauser.on_parent_stack(|| resume_unwind(Box::new(7)));
        });
        let ended = catch_unwind(AssertUnwindSafe(|| _ = coroutine.resume(())));
        assert_eq!(ended.unwrap_err().downcast_ref(), Some(&7));
        drop(coroutine.into_stack());
    }
}
