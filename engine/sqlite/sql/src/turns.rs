//! Lets work that needs much memory for a short time run one after another: statements with large
//! values, and password checks. Otherwise each would get a part of what it needs, and all fail.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ringlite_os::lock;

/// After this time the next one starts anyway, since the first may be waiting for it.
const TURN_MAX: Duration = Duration::from_secs(2);

static QUEUE: Mutex<Queue> = Mutex::new(Queue::new());

struct Queue {
    /// The first has the turn.
    numbers: BTreeSet<u64>,
    next_number: u64,
    /// When the second was first seen waiting for it.
    awaited_since: Option<Instant>,
}

impl Queue {
    const fn new() -> Self {
        Self {
            numbers: BTreeSet::new(),
            next_number: 0,
            awaited_since: None,
        }
    }

    fn enqueue(&mut self) -> u64 {
        self.next_number += 1;
        self.numbers.insert(self.next_number);
        self.next_number
    }

    fn has_come(&mut self, number: u64, now: Instant) -> bool {
        let Some(&first) = self.numbers.first().filter(|first| **first < number) else {
            return true;
        };
        if now >= *self.awaited_since.get_or_insert(now) + TURN_MAX {
            self.remove(first);
        }
        self.numbers.first() == Some(&number)
    }

    fn remove(&mut self, number: u64) {
        if self.numbers.first() == Some(&number) {
            self.awaited_since = None;
        }
        self.numbers.remove(&number);
    }
}

fn queue() -> MutexGuard<'static, Queue> {
    lock(&QUEUE)
}

/// A place in the queue. Dropping it ends the turn.
#[derive(Debug)]
pub(crate) struct Turn(u64);

impl Turn {
    pub(crate) fn enqueue() -> Self {
        Self(queue().enqueue())
    }

    pub(crate) fn has_come(&self) -> bool {
        queue().has_come(self.0, Instant::now())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        queue().remove(self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_come_in_order_once_the_earlier_one_has_ended_or_expired() {
        let (mut queue, now) = (Queue::new(), Instant::now());
        let numbers = [(); 3].map(|()| queue.enqueue());
        let have_come = |queue: &mut Queue, now| numbers.map(|it| queue.has_come(it, now));
        assert_eq!(have_come(&mut queue, now), [true, false, false]);
        assert_eq!(have_come(&mut queue, now + TURN_MAX), [true, true, false]);
        queue.remove(numbers[0]);
        assert!(!queue.has_come(numbers[2], now + TURN_MAX));
        queue.remove(numbers[1]);
        assert!(queue.has_come(numbers[2], now + TURN_MAX));
    }
}
