//! A signal that ends threads.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Flag {
    is_raised: Mutex<bool>,
    raised: Condvar,
}

pub(crate) struct Raiser<'a>(&'a Flag);

impl Flag {
    /// The flag is then also raised by a panic, so that a scope's threads end.
    pub(crate) fn raise_on_drop(&self) -> Raiser<'_> {
        Raiser(self)
    }

    /// Sleeps, and returns whether the flag is still down.
    pub(crate) fn stays_down(&self, time: Duration) -> bool {
        let guard = self.is_raised.lock().unwrap();
        let waited = self.raised.wait_timeout_while(guard, time, |it| !*it);
        !*waited.unwrap().0
    }
}

impl Drop for Raiser<'_> {
    fn drop(&mut self) {
        *self.0.is_raised.lock().unwrap() = true;
        self.0.raised.notify_all();
    }
}
