//! The threads that check passwords.
//!
//! Each Argon2 check takes about 20 ms and 19 MiB, to resist guessing. Checks are queued, and run
//! at idle priority off the shards' cores. A successful check is cached in memory, so later
//! connections need no hashing.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use ring::hmac;
use ringlite_os::lock;
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_users::passwords::{PasswordError, check_length};

use super::verification::{interpretations, verify};

/// The length of the thread's queue.
const CHECKS_MAX: usize = 64;
/// On a busy machine, a check at idle priority can take a minute. After this time it is repeated at
/// normal priority, so a flood of wrong passwords takes only a few per cent of a core that way.
const IDLE_CHECK_TIME_MAX: Duration = Duration::from_millis(500);
/// How long the thread of idle priority waits for another check.
const IDLE_THREAD_WAIT: Duration = Duration::from_millis(200);
/// The number of successful checks that are cached.
const CACHED_MAX: usize = 4_096;
/// The number of addresses that are remembered for each.
const ADDRESSES_MAX: usize = 1_024;

/// A password that has been verified.
struct Verified {
    /// Its HMAC.
    tag: hmac::Tag,
    /// The addresses from which it has logged in.
    addresses: HashSet<IpAddr>,
}

struct Check {
    hash: String,
    password: String,
    /// Receives the interpretation of the password that matches.
    correct: flume::Sender<Option<String>>,
}

impl Check {
    fn run(self) {
        let correct = interpretations(&self.password).find(|it| verify(&self.hash, it));
        let _ = self.correct.send(correct.map(str::to_owned));
    }

    /// Lets the `idle` thread run it, or runs it here if that takes too long.
    fn delegate(self, idle: &flume::Sender<Self>) {
        let deadline = Instant::now() + IDLE_CHECK_TIME_MAX;
        let (correct, reply) = flume::bounded(1);
        let copy = Self {
            hash: self.hash.clone(),
            password: self.password.clone(),
            correct,
        };
        // A copy that is not sent is dropped, which ends the wait for its reply.
        drop(idle.send_deadline(copy, deadline));
        match reply.recv_deadline(deadline) {
            Ok(correct) => drop(self.correct.send(correct)),
            Err(_) => self.run(),
        }
    }
}

/// Checks passwords.
pub struct Passwords {
    cores: WorkerCores,
    /// The queue of the thread, which starts on first use and ends when this is dropped.
    checks: OnceLock<flume::Sender<Check>>,
    /// A random key for the cache, so that entries recovered from memory are useless once this
    /// process has ended. Without it, nothing is cached.
    key: Option<hmac::Key>,
    /// By the stored hash.
    cache: Mutex<HashMap<String, Verified>>,
}

impl Passwords {
    /// Checks will run on these cores.
    pub fn new(cores: WorkerCores) -> Self {
        let random = ring::rand::SystemRandom::new();
        Self {
            cores,
            checks: OnceLock::new(),
            key: hmac::Key::generate(hmac::HMAC_SHA256, &random).ok(),
            cache: Mutex::default(),
        }
    }

    /// Whether a password matches a hash, and has logged in from this address before.
    pub(crate) fn is_known_at(&self, address: IpAddr, hash: &str, password: &str) -> bool {
        let has_logged_in = |it: &Verified| it.addresses.contains(&address);
        let has_logged_in = self.cache().get(hash).is_some_and(has_logged_in);
        has_logged_in && self.check_known(hash, password) == Some(true)
    }

    /// Records that the password of this hash has logged in from this address.
    pub(crate) fn remember(&self, address: IpAddr, hash: &str) {
        if let Some(Verified { addresses, .. }) = self.cache().get_mut(hash) {
            if addresses.len() >= ADDRESSES_MAX {
                addresses.clear();
            }
            addresses.insert(address);
        }
    }

    /// Whether a password matches a hash. `None` unless a successful check of that hash is cached.
    fn check_known(&self, hash: &str, password: &str) -> Option<bool> {
        let cached = self.cache().get(hash)?.tag;
        let key = self.key.as_ref()?;
        let is_correct = |text: &str| hmac::verify(key, text.as_bytes(), cached.as_ref()).is_ok();
        Some(interpretations(password).any(is_correct))
    }

    /// Whether a password matches a hash.
    pub(crate) async fn check(
        &self,
        hash: String,
        password: String,
    ) -> Result<bool, PasswordError> {
        check_length(&password)?;
        if let Some(is_correct) = self.check_known(&hash, &password) {
            return Ok(is_correct);
        }
        let (correct, reply) = flume::bounded(1);
        let check = Check {
            hash: hash.clone(),
            password,
            correct,
        };
        let thread = self.checks.get_or_init(|| start(self.cores.clone()));
        // If the queue is full the login waits, since its password may be correct.
        let sent = thread.send_async(check).await;
        sent.map_err(|_| PasswordError::NoThread)?;
        let correct = reply.recv_async().await;
        let correct = correct.map_err(|_| PasswordError::NoThread)?;
        if let (Some(password), Some(key)) = (&correct, &self.key) {
            let mut cache = self.cache();
            if cache.len() >= CACHED_MAX {
                cache.clear();
            }
            cache.entry(hash).or_insert_with(|| Verified {
                tag: hmac::sign(key, password.as_bytes()),
                addresses: HashSet::new(),
            });
        }
        Ok(correct.is_some())
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, HashMap<String, Verified>> {
        lock(&self.cache)
    }
}

fn start(cores: WorkerCores) -> flume::Sender<Check> {
    let (checks, waiting) = flume::bounded::<Check>(CHECKS_MAX);
    spawn("ringlite-login", cores.clone(), move || {
        let mut idle: Option<flume::Sender<Check>> = None;
        // The caller may have disconnected.
        for check in waiting.iter().filter(|it| !it.correct.is_disconnected()) {
            idle.take_if(|idle| idle.is_disconnected());
            match ringlite_sql::memory::limit_bytes() {
                // A check without CPU time would keep its memory, while its repetition needs more.
                Some(_) => check.run(),
                None => check.delegate(idle.get_or_insert_with(|| start_idle(cores.clone()))),
            }
        }
    });
    checks
}

/// Starts the thread of idle priority. It ends when it has no work, because the last thread of an
/// exiting process frees its memory and files, which would take this one minutes on a busy machine.
fn start_idle(cores: WorkerCores) -> flume::Sender<Check> {
    let (idle, delegated) = flume::bounded::<Check>(0);
    spawn("ringlite-argon2", cores, move || {
        // Any other thread on its core takes priority. With only a nice value, this thread would
        // still get time slices of milliseconds. Without privileges it cannot undo this.
        if let Err(error) = ringlite_runtime::machine::priority::make_idle() {
            debug!("cannot lower the priority of password checks: {error}");
        }
        while let Ok(check) = delegated.recv_timeout(IDLE_THREAD_WAIT) {
            check.run();
        }
    });
    idle
}

fn spawn(name: &str, cores: WorkerCores, body: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().name(name.into());
    let spawned = thread.spawn(move || {
        let _logs = cores.move_thread();
        body();
    });
    if let Err(error) = spawned {
        warn!("cannot start a thread that checks passwords: {error}");
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;
    use ringlite_users::{as_typed, hash_password};

    use super::*;

    #[test]
    fn a_password_is_correct_the_second_time_too_and_another_one_is_not() {
        let passwords = Passwords::new(WorkerCores::excluding(None, &[0]));
        let hash = hash_password("Löwe 7").unwrap();
        let check = |password: &str| block_on(passwords.check(hash.clone(), password.into()));
        for (password, expected) in [
            ("löwe 7", false),
            ("Löwe 7", true),
            ("Löwe 7", true),
            ("löwe 7", false),
        ] {
            assert_eq!(check(password).unwrap(), expected, "{password}");
        }
        assert!(matches!(check(""), Err(PasswordError::Length)));
        assert!(matches!(
            check(&"x".repeat(2_000)),
            Err(PasswordError::Length)
        ));
    }

    #[test]
    fn a_password_from_a_file_matches_with_and_without_its_extra_bytes() {
        let saved = "\u{feff}a b \r\n \n";
        assert_eq!(as_typed(saved), "a b ");
        let passwords = Passwords::new(WorkerCores::excluding(None, &[0]));
        for stored in [saved, "a b "] {
            let hash = hash_password(stored).unwrap();
            let check = |text: &str| block_on(passwords.check(hash.clone(), text.into())).unwrap();
            // The later checks use the cache.
            assert!(check(saved) && check(saved) && check(stored), "{stored:?}");
            assert!(!check("a b\n"));
        }
    }

    #[test]
    fn a_password_is_checked_although_the_idle_thread_gets_no_cpu() {
        // It is still busy with an earlier check, or has taken this one and does not finish it.
        for (capacity, password, expected) in [(0, "wrong", None), (1, "right", Some("right"))] {
            let (idle, _starved) = flume::bounded(capacity);
            let (correct, reply) = flume::bounded(1);
            let check = Check {
                hash: hash_password("right").unwrap(),
                password: password.into(),
                correct,
            };
            check.delegate(&idle);
            assert_eq!(reply.try_recv().unwrap().as_deref(), expected);
        }
    }
}
