//! Stops a closure on another thread when the future that awaits it is dropped.

use std::sync::{Arc, Mutex};

use ringlite_os::lock;

/// The closure's end.
#[derive(Clone, Default)]
pub(crate) struct Cancellation(Arc<Mutex<State>>);

#[derive(Default)]
enum State {
    #[default]
    Waiting,
    /// The function stops the closure's statements and ends its transaction.
    Running(Box<dyn FnOnce() + Send>),
    Cancelled,
}

/// The future's end. Dropping it cancels.
#[derive(Default)]
pub(crate) struct CancelOnDrop(pub(crate) Cancellation);

impl Cancellation {
    /// Calls `work`, which `stop` can stop from another thread. Returns `None` if it was cancelled
    /// before it returned; `stop` has then been called, unless `work` has not started.
    pub(crate) fn run<T>(
        &self,
        stop: impl FnOnce() + Send + 'static,
        work: impl FnOnce() -> T,
    ) -> Option<T> {
        self.enter(State::Running(Box::new(stop)))?;
        let result = work();
        self.enter(State::Waiting).map(|()| result)
    }

    fn enter(&self, next: State) -> Option<()> {
        let mut state = lock(&self.0);
        (!matches!(*state, State::Cancelled)).then(|| *state = next)
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        // Under the lock, so that the closure's connection has not gone to another user yet.
        let mut state = lock(&self.0.0);
        if let State::Running(stop) = std::mem::replace(&mut *state, State::Cancelled) {
            stop();
        }
    }
}
