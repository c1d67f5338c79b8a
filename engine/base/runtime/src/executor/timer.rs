//! Timers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use ringlite_os::deadline;

use super::current;
use super::ring::Ring;

/// A timer's deadline, and a sequence number that distinguishes equal deadlines.
type Alarm = (Instant, u64);

/// The pending timers of an executor.
#[derive(Default)]
pub(super) struct Timers {
    sleepers: RefCell<BTreeMap<Alarm, Waker>>,
    slept: Cell<u64>,
    /// All timers up to this time have fired.
    expired_until: Cell<Option<Instant>>,
    /// The earliest deadline for which the ring has a timer.
    armed: Cell<Option<Instant>>,
}

impl Timers {
    /// Wakes the tasks whose deadlines have passed.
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

    /// Makes the ring wake the executor by the next deadline. An armed timer is never cancelled,
    /// because that costs more than one spurious wake-up.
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

/// The future of [`sleep`]. Its time runs from its creation.
pub struct Sleep {
    end: Instant,
    /// The sequence number, assigned at the first poll.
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

/// Awaits `future`, or fails with [`ErrorKind::TimedOut`] after `time`.
pub async fn with_timeout<T>(
    time: Duration,
    future: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = async {
        sleep(time).await;
        Err(ErrorKind::TimedOut.into())
    };
    futures_lite::future::or(future, late).await
}
