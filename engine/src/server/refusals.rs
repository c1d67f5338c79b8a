//! Who is not let in: the log hears of it, and whoever tries passwords is slowed down.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::users::Users;

/// How long the log is silent about a refusal that it has told.
const TOLD_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// The time between two attempts from one address after the second wrong password; it doubles with
/// each of the next ones.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Who would have to wait for longer is refused at once.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long the wrong passwords of an address count.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Of how many addresses, and texts, is known what has become of them.
const KNOWN_MAX: usize = 1_024;

/// What has come from one address.
struct Attempts {
    wrong: u32,
    /// When the next attempt may be looked at.
    next: Instant,
}

/// What an executor refuses.
pub(crate) struct Refusals {
    /// They count them for the whole node.
    users: Arc<Users>,
    /// What the log has told, and when.
    told: RefCell<HashMap<String, Instant>>,
    attempts: RefCell<HashMap<IpAddr, Attempts>>,
}

impl Refusals {
    pub(super) fn new(users: Arc<Users>) -> Self {
        Self {
            users,
            told: RefCell::default(),
            attempts: RefCell::default(),
        }
    }

    /// Somebody is refused. The log hears of it even if he tries again and again.
    pub(crate) fn tell(&self, who: &str, why: &str) {
        self.users.count_refusal();
        let text = format!("{who} is refused: {why}");
        let mut told = self.told.borrow_mut();
        if told
            .get(&text)
            .is_some_and(|at| at.elapsed() < TOLD_AGAIN_AFTER)
        {
            return;
        }
        make_room(&mut told, |at| at.elapsed() < TOLD_AGAIN_AFTER);
        warn!("{text}");
        told.insert(text, Instant::now());
    }

    /// How long a password from an address has to wait; `None`: for too long.
    pub(super) fn pause(&self, address: IpAddr) -> Option<Duration> {
        let mut attempts = self.attempts.borrow_mut();
        let Some(known) = attempts.get_mut(&address) else {
            return Some(Duration::ZERO);
        };
        let now = Instant::now();
        let wait = known.next.saturating_duration_since(now);
        if wait > WAIT_MAX {
            return None;
        }
        known.next = now + wait + pause_after(known.wrong);
        Some(wait)
    }

    /// A password from an address was wrong.
    pub(super) fn note_wrong(&self, address: IpAddr) {
        let mut attempts = self.attempts.borrow_mut();
        let now = Instant::now();
        make_room(&mut attempts, |known| now < known.next + FORGOTTEN_AFTER);
        let known = attempts.entry(address).or_insert(Attempts {
            wrong: 0,
            next: now,
        });
        if now > known.next + FORGOTTEN_AFTER {
            known.wrong = 0;
        }
        known.wrong = known.wrong.saturating_add(1);
        known.next = known.next.max(now + pause_after(known.wrong));
    }
}

fn pause_after(wrong: u32) -> Duration {
    match wrong {
        0 | 1 => Duration::ZERO,
        more => PAUSE_MAX.min(PAUSE_MIN * 2u32.saturating_pow((more - 2).min(16))),
    }
}

/// Forgets what counts no longer, and everything if that is not enough.
fn make_room<K: Eq + std::hash::Hash, V>(known: &mut HashMap<K, V>, counts: impl Fn(&V) -> bool) {
    if known.len() >= KNOWN_MAX {
        known.retain(|_, value| counts(value));
    }
    if known.len() >= KNOWN_MAX {
        known.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn who_tries_passwords_is_slowed_down_from_the_second_on() {
        let refusals = Refusals::new(Arc::default());
        let [one, other] = [1, 2].map(|last| IpAddr::from(Ipv4Addr::new(10, 0, 0, last)));
        refusals.note_wrong(one);
        assert_eq!(refusals.pause(one), Some(Duration::ZERO));
        refusals.note_wrong(one);
        assert!(refusals.pause(one).unwrap() > PAUSE_MIN / 2);
        // All at once, as from a program with many connections.
        let waits: Vec<_> = (0..100).map_while(|_| refusals.pause(one)).collect();
        assert!(waits.is_sorted() && waits.len() < 50, "{waits:?}");
        assert_eq!(refusals.pause(other), Some(Duration::ZERO));
    }
}
