//! Carries the `tracing` context of an asynchronous caller to the thread that runs its closure.

use tracing::{Dispatch, Span, dispatcher};

/// The caller's span and subscriber, unless it is in no span.
pub(crate) struct CallerSpan(Option<(Span, Dispatch)>);

impl CallerSpan {
    pub(crate) fn current() -> Self {
        let span = Some(Span::current()).filter(|span| !span.is_none());
        Self(span.map(|span| (span, dispatcher::get_default(Dispatch::clone))))
    }

    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        match &self.0 {
            Some((span, subscriber)) => {
                dispatcher::with_default(subscriber, || span.in_scope(work))
            }
            None => work(),
        }
    }
}
