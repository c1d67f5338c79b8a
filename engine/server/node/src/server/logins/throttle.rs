//! Limits the rate at which one address can guess passwords.
//!
//! From its second wrong guess on, an address gets one check at a time, with a growing pause after
//! each wrong one. A correct password causes no pause. Neither does a wrong password that was
//! checked before, since that is no new guess: a misconfigured client does not delay the others at
//! its address.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The pause after the second wrong guess. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// How long wrong guesses count after the last pause has ended.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Concurrent checks for an address that is not throttled.
const CHECKS_MAX: usize = 64;
/// Different passwords that may wait for one user, who has only one correct password.
const WAITING_PER_USER_MAX: usize = 8;
/// Different credentials that may wait during a pause.
const WAITING_MAX: usize = 256;
/// How many wrong credentials are remembered.
const REMEMBERED_MAX: usize = 64;

/// A user name and a password, as keyed hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Credentials {
    pub(super) user: u64,
    pub(super) password: u64,
}

/// Whether a password may be checked.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Yes. Call [`Throttle::leave`] afterwards.
    Check,
    /// Not yet. Try again, or call [`Throttle::leave`].
    Wait,
    /// Too many guesses are waiting.
    Reject,
}

/// The login attempts of one address. The caller submits equal credentials one at a time.
pub(super) struct Throttle {
    wrong_guesses: u32,
    paused_until: Instant,
    checking: Vec<Credentials>,
    /// In order of arrival.
    waiting: Vec<Credentials>,
    /// How often each was presented.
    known_wrong: HashMap<Credentials, u32>,
}

impl Throttle {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            wrong_guesses: 0,
            paused_until: now,
            checking: Vec::new(),
            waiting: Vec::new(),
            known_wrong: HashMap::new(),
        }
    }

    /// Whether there are wrong guesses that still count.
    pub(super) fn has_wrong_guesses(&self, now: Instant) -> bool {
        self.wrong_guesses > 0 && now <= self.paused_until + FORGOTTEN_AFTER
    }

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    /// If these credentials are known to be wrong, returns by how long to delay the rejection.
    pub(super) fn repeat(&mut self, credentials: Credentials) -> Option<Duration> {
        let count = self.known_wrong.get_mut(&credentials)?;
        let delay = pause_after(*count);
        *count = count.saturating_add(1);
        Some(delay)
    }

    pub(super) fn admit(&mut self, credentials: Credentials, now: Instant) -> Admission {
        if !self.has_wrong_guesses(now) {
            self.wrong_guesses = 0;
        }
        let may_check = if pause_after(self.wrong_guesses).is_zero() {
            self.checking.len() < CHECKS_MAX
        } else {
            !self.is_paused(now)
                && self.checking.is_empty()
                && self.next().is_none_or(|next| next == credentials)
        };
        if may_check {
            self.leave(credentials);
            self.checking.push(credentials);
            return Admission::Check;
        }
        if !self.waiting.contains(&credentials) {
            let waiting = self.waiting.iter();
            let rivals = waiting.filter(|other| other.user == credentials.user);
            let is_full = self.is_paused(now) && self.waiting.len() >= WAITING_MAX;
            if is_full || rivals.count() >= WAITING_PER_USER_MAX {
                return Admission::Reject;
            }
            self.waiting.push(credentials);
        }
        Admission::Wait
    }

    /// Users whose passwords nobody has got wrong go first.
    fn next(&self) -> Option<Credentials> {
        let is_clean = |waiting: &&Credentials| {
            let mut wrong = self.known_wrong.keys();
            wrong.all(|wrong| wrong.user != waiting.user)
        };
        let clean = self.waiting.iter().find(is_clean);
        clean.or(self.waiting.first()).copied()
    }

    /// Ends a check, or the wait for one.
    pub(super) fn leave(&mut self, credentials: Credentials) {
        self.checking.retain(|other| *other != credentials);
        self.waiting.retain(|other| *other != credentials);
    }

    pub(super) fn record_wrong(&mut self, credentials: Credentials, now: Instant) {
        if self.known_wrong.len() >= REMEMBERED_MAX {
            self.known_wrong.clear();
        }
        self.known_wrong.insert(credentials, 1);
        self.wrong_guesses = self.wrong_guesses.saturating_add(1);
        self.paused_until = now + pause_after(self.wrong_guesses);
    }
}

fn pause_after(wrong_guesses: u32) -> Duration {
    match wrong_guesses {
        0 | 1 => Duration::ZERO,
        more => PAUSE_MAX.min(PAUSE_MIN * 2u32.pow((more - 2).min(16))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(user: u64, password: u64) -> Credentials {
        Credentials { user, password }
    }

    /// Makes `count` wrong guesses for user 0 as fast as allowed. Returns the time of the last.
    fn guess(throttle: &mut Throttle, count: u64, mut now: Instant) -> Instant {
        for password in 0..count {
            let guess = credentials(0, password);
            while throttle.admit(guess, now) != Admission::Check {
                now += PAUSE_MIN;
            }
            throttle.record_wrong(guess, now);
            throttle.leave(guess);
        }
        now
    }

    #[test]
    fn guesses_slow_down_to_one_in_eight_seconds_and_are_forgotten() {
        let start = Instant::now();
        for (count, milliseconds) in [(2, 0), (3, 250), (7, 7_750), (17, 87_750)] {
            let end = guess(&mut Throttle::new(start), count, start);
            assert_eq!((end - start).as_millis(), milliseconds);
        }
        let mut throttle = Throttle::new(start);
        let later = guess(&mut throttle, 9, start) + 2 * FORGOTTEN_AFTER;
        assert_eq!(guess(&mut throttle, 2, later), later);
    }

    #[test]
    fn a_repeated_wrong_password_delays_only_its_sender() {
        let now = Instant::now();
        let mut throttle = Throttle::new(now);
        guess(&mut throttle, 1, now);
        let delays = (0..100).map(|_| throttle.repeat(credentials(0, 0)).unwrap());
        assert_eq!(delays.max(), Some(PAUSE_MAX));
        assert_eq!(throttle.admit(credentials(0, 1), now), Admission::Check);
    }

    #[test]
    fn other_users_overtake_waiting_guesses_without_speeding_them_up() {
        let start = Instant::now();
        let mut throttle = Throttle::new(start);
        let now = guess(&mut throttle, 9, start);
        let flood = (100..200).map(|password| throttle.admit(credentials(0, password), now));
        let waiting = flood.filter(|admission| *admission == Admission::Wait);
        assert_eq!(waiting.count(), WAITING_PER_USER_MAX);
        let others = || (1..100).map(|user| credentials(user, 0));
        assert!(others().all(|other| throttle.admit(other, now) == Admission::Wait));

        let now = now + PAUSE_MAX;
        for other in others() {
            assert_eq!(throttle.admit(credentials(0, 100), now), Admission::Wait);
            assert_eq!(throttle.admit(other, now), Admission::Check);
            throttle.leave(other);
        }
        assert_eq!(throttle.admit(credentials(0, 100), now), Admission::Check);
        assert_eq!(throttle.admit(credentials(0, 101), now), Admission::Wait);
    }

    #[test]
    fn any_number_of_users_may_log_in_concurrently() {
        let now = Instant::now();
        let mut throttle = Throttle::new(now);
        let mut admissions = (0..1_000).map(|user| throttle.admit(credentials(user, 0), now));
        assert!(admissions.all(|admission| admission != Admission::Reject));
    }
}
