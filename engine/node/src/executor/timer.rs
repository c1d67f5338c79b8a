//! Timers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::current;
use super::ring::Ring;
use crate::deadline;

/// When a sleep ends, and its number among those that end then.
type Alarm = (Instant, u64);

/// All that sleep on an executor.
#[derive(Default)]
pub(super) struct Timers {
    sleepers: RefCell<BTreeMap<Alarm, Waker>>,
    slept: Cell<u64>,
    /// All sleepers up to this time have been woken.
    expired_until: Cell<Option<Instant>>,
    /// When the ring's timer fires that fires first.
    armed: Cell<Option<Instant>>,
}

impl Timers {
    /// Wakes those whose time has come.
    pub(super) fn expire(&self) {
        let mut sleepers = self.sleepers.borrow_mut();
        if sleepers.is_empty() {
            return;
        }
        let now = Instant::now();
        self.expired_until.set(Some(now));
        while let Some(first) = sleepers.first_entry()
            && first.key().0 <= now
        {
            first.remove().wake();
        }
    }

    /// Has the ring wake the executor in time. A timer that is armed stays so, as it costs more to
    /// take it back than to wake once in vain.
    pub(super) fn arm(&self, ring: &dyn Ring) {
        let sleepers = self.sleepers.borrow();
        let Some((&(first, _), _)) = sleepers.first_key_value() else {
            return;
        };
        let now = Instant::now();
        let is_in_time = |armed| now < armed && armed <= first;
        if !self.armed.get().is_some_and(is_in_time) {
            ring.set_timer(first.saturating_duration_since(now));
            self.armed.set(Some(first));
        }
    }
}

/// A sleep, from when it was made on.
pub struct Sleep {
    end: Instant,
    /// Its number, once it is waited for.
    number: Option<u64>,
    /// The waker that it has registered.
    waker: Option<Waker>,
}

/// Sleeps for `time`.
pub fn sleep(time: Duration) -> Sleep {
    Sleep {
        end: deadline::after(time),
        number: None,
        waker: None,
    }
}

impl Sleep {
    /// Whether `waker` is registered, and the timer has not expired.
    fn is_registered(&self, waker: &Waker) -> bool {
        self.waker.as_ref().is_some_and(|own| own.will_wake(waker))
            && current().timers.expired_until.get() < Some(self.end)
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        // A timeout is polled with the future that it guards, so avoid the clock and the map.
        if self.is_registered(context.waker()) {
            return Poll::Pending;
        }
        if Instant::now() >= self.end {
            return Poll::Ready(());
        }
        let executor = current();
        let timers = &executor.timers;
        let number = *self.number.get_or_insert_with(|| {
            timers.slept.set(timers.slept.get() + 1);
            timers.slept.get()
        });
        let waker = self.waker.insert(context.waker().clone()).clone();
        timers
            .sleepers
            .borrow_mut()
            .insert((self.end, number), waker);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.number
            && let Some(executor) = super::current_if_any()
        {
            let waker = executor
                .timers
                .sleepers
                .borrow_mut()
                .remove(&(self.end, number));
            drop(waker);
        }
    }
}

/// What `does` comes to, if it does within `time`.
pub async fn in_time<T>(
    time: Duration,
    does: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = async {
        sleep(time).await;
        Err(ErrorKind::TimedOut.into())
    };
    futures_lite::future::or(does, late).await
}
