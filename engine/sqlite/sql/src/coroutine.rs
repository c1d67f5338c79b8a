//! Coroutines with their own stacks. They come from corosensei, except on IBM Z, for which it has
//! no code.

mod stack;
#[cfg(any(
    target_arch = "s390x",
    all(test, target_arch = "x86_64", target_env = "gnu")
))]
mod ucontext;

#[cfg(not(target_arch = "s390x"))]
pub(crate) use corosensei::CoroutineResult;
pub(crate) use stack::Stack;
#[cfg(target_arch = "s390x")]
pub(crate) use ucontext::{Coroutine, CoroutineResult, Pauser};

#[cfg(not(target_arch = "s390x"))]
pub(crate) type Coroutine<T> = corosensei::Coroutine<(), (), T, Stack>;

/// Suspends a coroutine, and returns control to the code that resumed it.
#[cfg(not(target_arch = "s390x"))]
pub(crate) type Pauser = corosensei::Yielder<(), ()>;
