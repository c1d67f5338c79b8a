//! A simulated link: it keeps the order in each direction, delays messages, and can break.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ringlite::internals::machine::{Carryover, Destination, Environment};
use ringlite_replica::Input;
use ringlite_types::{RequestId, SessionId};

use crate::sim::clock::UNIT_MICROSECONDS;
use crate::sim::random::Random;

/// Messages on their way, with their times of arrival.
pub(super) struct Pipe<T>(VecDeque<(u64, T)>);

impl<T> Default for Pipe<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> Pipe<T> {
    pub(super) fn send(&mut self, message: T, now: u64, random: &mut Random) {
        let delay = random.one_of(&[0, 0, 0, 0, 0, 0, 1, 3, 12]);
        self.0.push_back((now + delay, message));
    }

    pub(super) fn receive(&mut self, now: u64) -> Option<T> {
        let (_, message) = self.0.pop_front_if(|(due, _)| *due <= now)?;
        Some(message)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A link with one session. It outlives its caller's interest until the leader has got its end.
pub(super) struct Link {
    pub(super) node: usize,
    pub(super) session: SessionId,
    pub(super) to_leader: Pipe<Input>,
    requests: u64,
}

impl Link {
    pub(super) fn new(node: usize, session: SessionId) -> Self {
        Self {
            node,
            session,
            to_leader: Pipe::default(),
            requests: 0,
        }
    }

    pub(super) fn destination(&self) -> Destination {
        Destination::Remote(self.session.0)
    }

    pub(super) fn new_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId {
            session: self.session,
            serial: self.requests,
        }
    }

    /// Loses some of the newest messages. The others may arrive after their retries.
    pub(super) fn lose_tail(&mut self, random: &mut Random) {
        let messages = &mut self.to_leader.0;
        messages.truncate(random.below(messages.len() as u64 + 1) as usize);
        let delay = random.one_of(&[0, 0, 10, 100]);
        messages.iter_mut().for_each(|(due, _)| *due += delay);
    }
}

/// What the machine sees of a caller's link.
pub(super) struct Surroundings {
    pub(super) session: Option<Destination>,
    /// The machine uses only the differences between times.
    pub(super) start: Instant,
    pub(super) now: u64,
}

impl Environment for Surroundings {
    fn session(&mut self, _: &Carryover) -> Option<Destination> {
        self.session
    }

    fn now(&self) -> Instant {
        self.start + duration_of(self.now)
    }
}

pub(super) fn duration_of(units: u64) -> Duration {
    Duration::from_micros(units * UNIT_MICROSECONDS)
}

pub(super) fn units_of(time: Duration) -> u64 {
    (time.as_micros() as u64).div_ceil(UNIT_MICROSECONDS)
}
