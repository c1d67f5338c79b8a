//! Makes large requests wait for their turn, before any of their memory is allocated.
//!
//! A request reserves its memory in steps, and fails if a step does not fit. Here it first
//! announces how much it expects to need in all. An announcement soon expires, so that a slow
//! upload keeps from others only the memory that it really has.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use event_listener::Event;
use futures_lite::FutureExt as _;
use ringlite_os::lock;
use ringlite_runtime::executor;

use super::{Consumer, has_room_for, large_budget_bytes};

/// A request that expects to need less never waits.
const WAITING_BYTES_MIN: usize = 64 << 10;
/// After this time a request takes its chance. It may belong to a transaction for whose lock the
/// admitted requests wait, so this is below the default time for which that may be idle.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How long an announcement counts.
const ANNOUNCED_TIME: Duration = Duration::from_millis(500);
/// How often a waiting request checks whether memory has become free in another way.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

static QUEUE: Mutex<Queue> = Mutex::new(Queue::new());
static CHANGED: Event = Event::new();

struct Queue {
    /// The number, the time and the bytes of each announcement, the oldest first.
    announced: VecDeque<(u64, Instant, usize)>,
    /// The numbers of the waiting requests, in order of arrival.
    waiting: BTreeSet<u64>,
    next_number: u64,
}

impl Queue {
    const fn new() -> Self {
        Self {
            announced: VecDeque::new(),
            waiting: BTreeSet::new(),
            next_number: 0,
        }
    }

    fn is_turn_of(&mut self, request: &Admitted) -> bool {
        if self.waiting.first() != Some(&request.number) {
            return false;
        }
        (self.announced).retain(|(_, since, _)| since.elapsed() < ANNOUNCED_TIME);
        let announced_bytes: usize = self.announced.iter().map(|(.., bytes)| bytes).sum();
        let free_bytes = large_budget_bytes().saturating_sub(Consumer::Requests.bytes());
        match announced_bytes {
            // Expectations are generous, and one request may expect the whole budget.
            0 => request.bytes / 2 <= free_bytes,
            _ => announced_bytes + request.bytes <= free_bytes && has_room_for(request.bytes),
        }
    }
}

fn queue() -> MutexGuard<'static, Queue> {
    lock(&QUEUE)
}

/// A request's place in the queue, and afterwards its announcement.
#[derive(Debug)]
pub(super) struct Admitted {
    number: u64,
    bytes: usize,
}

impl Admitted {
    /// Waits until the budget will probably have `bytes` for a request. Needs an executor.
    pub(super) async fn wait(bytes: usize) -> Option<Self> {
        if bytes < WAITING_BYTES_MIN {
            return None;
        }
        let (request, deadline) = (Self::enqueue(bytes), Instant::now() + WAIT_MAX);
        loop {
            let changed = CHANGED.listen();
            let left = deadline.saturating_duration_since(Instant::now());
            if request.enter(left.is_zero()) {
                return Some(request);
            }
            changed.or(executor::sleep(left.min(POLL_INTERVAL))).await;
        }
    }

    pub(super) fn enqueue(bytes: usize) -> Self {
        let mut queue = queue();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.waiting.insert(number);
        let bytes = bytes.min(large_budget_bytes());
        Self { number, bytes }
    }

    /// Announces the request if it is its turn, or if it is overdue.
    pub(super) fn enter(&self, is_overdue: bool) -> bool {
        let mut queue = queue();
        let enters = is_overdue || queue.is_turn_of(self);
        if enters {
            queue.waiting.remove(&self.number);
            (queue.announced).push_back((self.number, Instant::now(), self.bytes));
            drop(queue);
            CHANGED.notify(usize::MAX);
        }
        enters
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut queue = queue();
        queue.waiting.remove(&self.number);
        queue
            .announced
            .retain(|(number, ..)| *number != self.number);
        drop(queue);
        CHANGED.notify(usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::mem::ManuallyDrop;

    use super::*;

    #[test]
    fn requests_enter_in_order_once_announcements_have_ended_or_expired() {
        let mut queue = Queue::new();
        let request = |number, bytes| ManuallyDrop::new(Admitted { number, bytes });
        let (whole, small) = (request(1, large_budget_bytes()), request(2, 1));
        queue.waiting.extend([1, 2]);
        let later = Instant::now() + Duration::from_secs(3_600);
        queue.announced.push_back((0, later, 1));
        assert!(!queue.is_turn_of(&whole) && !queue.is_turn_of(&small));
        queue.announced[0].1 = Instant::now() - ANNOUNCED_TIME;
        assert!(queue.is_turn_of(&whole) && !queue.is_turn_of(&small));
    }
}
