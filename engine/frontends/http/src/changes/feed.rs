//! Reads and encodes new changes once, for all consumers that have caught up with a stream.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use ringlite_changes::ChangeCursor;
use ringlite_node::shard::handles::Shards;
use ringlite_router::{ChangeReader, Polled};
use ringlite_runtime::executor;

use super::super::bodies::SLICE_BYTES;
use super::events::{self, Event};
use super::permissions;

/// A consumer that is further behind reads for itself.
const RECENT_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Consumers are woken in groups, so that many of them leave the CPU to commits. Each then gets
/// more events in one write.
const GROUP_SIZE: usize = 8;
const GROUP_INTERVAL: Duration = Duration::from_millis(2);

/// The feeds that have consumers, by their stream.
#[derive(Default)]
pub(in super::super) struct Feeds(RefCell<HashMap<u64, Weak<Feed>>>);

pub(super) struct Feed {
    /// The batch before the first of `recent`.
    start: Cell<u64>,
    recent: RefCell<VecDeque<Event>>,
    recent_bytes: Cell<usize>,
    has_ended: Cell<bool>,
    /// Counts the intervals without a change.
    idle_intervals: Cell<u64>,
    advanced: event_listener::Event,
}

pub(super) enum Offer {
    /// Events, and the cursor after them.
    Events(Vec<Event>, ChangeCursor),
    /// Nothing has happened for a while.
    Idle,
    /// The feed no longer has the next event, or has failed.
    Gone,
}

impl Feeds {
    /// The feed of a reader's stream. If there is none, the reader becomes it.
    pub(super) fn join(
        &self,
        cursor: ChangeCursor,
        reader: ChangeReader,
        shards: &Shards,
        database: &str,
    ) -> Rc<Feed> {
        let mut all = self.0.borrow_mut();
        let known = all.get(&reader.stream()).and_then(Weak::upgrade);
        if let Some(feed) = known.filter(|feed| !feed.has_ended.get()) {
            return feed;
        }
        let feed = Rc::new(Feed {
            start: Cell::new(cursor.batch),
            recent: RefCell::default(),
            recent_bytes: Cell::new(0),
            has_ended: Cell::new(false),
            idle_intervals: Cell::new(0),
            advanced: event_listener::Event::new(),
        });
        all.retain(|_, feed| feed.strong_count() > 0);
        all.insert(reader.stream(), Rc::downgrade(&feed));
        executor::spawn(Rc::clone(&feed).run(reader, shards.clone(), database.to_owned())).detach();
        feed
    }
}

impl Feed {
    /// Waits for the events after a cursor.
    pub(super) async fn next(&self, cursor: ChangeCursor) -> Offer {
        let idle_intervals = self.idle_intervals.get();
        loop {
            if let Some(offer) = self.after(cursor) {
                return offer;
            }
            if self.idle_intervals.get() != idle_intervals {
                return Offer::Idle;
            }
            self.advanced.listen().await;
        }
    }

    fn after(&self, cursor: ChangeCursor) -> Option<Offer> {
        let Some(skipped) = cursor.batch.checked_sub(self.start.get()) else {
            return Some(Offer::Gone);
        };
        let (recent, mut bytes) = (self.recent.borrow(), 0);
        // A large event is shared rather than copied.
        let fits = |event: &&Event| {
            let is_first = bytes == 0;
            bytes += event.bytes();
            is_first || bytes <= SLICE_BYTES
        };
        let events = Vec::from_iter(
            recent
                .iter()
                .skip(usize::try_from(skipped).unwrap_or(usize::MAX))
                .take_while(fits)
                .cloned(),
        );
        match events.last().and_then(|last| last.cursor) {
            Some(cursor) => Some(Offer::Events(events, cursor)),
            None => self.has_ended.get().then_some(Offer::Gone),
        }
    }

    /// Follows the stream while it has consumers. After an error, each finds it for itself.
    async fn run(self: Rc<Self>, mut reader: ChangeReader, shards: Shards, database: String) {
        let mut woken_at = Instant::now();
        while Rc::strong_count(&self) > 1
            && let Ok((Some(polled), next)) = events::poll(reader, READ_BYTES).await
        {
            reader = next;
            match polled {
                Polled::Ready(events) => match permissions::catch_up(&shards, &database).await {
                    Ok(()) => self.append(events),
                    Err(_) => break,
                },
                Polled::Pending(rise) => {
                    let left = KEEP_ALIVE_INTERVAL.saturating_sub(woken_at.elapsed());
                    let risen = async {
                        rise.wait().await;
                        Ok(())
                    };
                    if executor::with_timeout(left, risen).await.is_ok() && !left.is_zero() {
                        continue;
                    }
                    self.idle_intervals.update(|count| count + 1);
                    // A large event would keep its memory until the next change.
                    self.trim(RECENT_BYTES_MAX - 1);
                }
            }
            woken_at = Instant::now();
            self.wake_consumers().await;
        }
        self.trim(RECENT_BYTES_MAX - 1);
        self.has_ended.set(true);
        self.wake_consumers().await;
    }

    fn append(&self, events: Vec<Event>) {
        let added: usize = events.iter().map(Event::bytes).sum();
        self.trim(RECENT_BYTES_MAX.saturating_sub(added));
        self.recent_bytes.update(|bytes| bytes + added);
        self.recent.borrow_mut().extend(events);
    }

    /// Forgets the oldest events.
    fn trim(&self, bytes_max: usize) {
        let mut recent = self.recent.borrow_mut();
        while self.recent_bytes.get() > bytes_max
            && let Some(oldest) = recent.pop_front()
        {
            self.recent_bytes.update(|bytes| bytes - oldest.bytes());
            self.start.update(|start| start + 1);
        }
    }

    async fn wake_consumers(&self) {
        for group in 0..self.advanced.total_listeners().div_ceil(GROUP_SIZE) {
            if group > 0 {
                executor::sleep(GROUP_INTERVAL).await;
            }
            self.advanced.notify_additional(GROUP_SIZE);
        }
    }
}
