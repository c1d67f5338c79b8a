//! Password hashes, and the thread that verifies them.
//!
//! Each Argon2 check takes about 20 ms and 19 MiB, to resist guessing. One low-priority thread runs
//! them, off the shards' cores. A successful check is cached in memory, so later connections are
//! accepted immediately.

use std::collections::HashMap;
use std::sync::{Mutex, OnceLock, PoisonError};

use argon2::password_hash::{PasswordVerifier as _, phc::PasswordHash};
use argon2::{Argon2, Params};
use ring::hmac;
use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

use crate::machine::cores::WorkerCores;

/// The length of the thread's queue.
const CHECKS_MAX: usize = 64;
/// How many proofs are kept.
const PROOFS_MAX: usize = 4_096;
/// Whatever somebody has put into the table of users: a check takes no more than this.
const MEMORY_KIB_MAX: u32 = 64 << 10;
const ROUNDS_MAX: u32 = 8;
const LANES_MAX: u32 = 4;
/// The longest password, in bytes.
const PASSWORD_BYTES_MAX: usize = 1_024;

/// Why a password cannot be taken, or checked.
#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    #[error("a password must have 1 to {PASSWORD_BYTES_MAX} bytes")]
    Length,
    #[error("the thread that checks passwords is not running")]
    NoThread,
}

pub(super) fn check_length(password: &str) -> Result<(), PasswordError> {
    match (1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        true => Ok(()),
        false => Err(PasswordError::Length),
    }
}

/// The password in the text of a file: without a byte order mark, and without the line ending and
/// blank lines after it.
pub fn as_typed(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}');
    let end = text.trim_end().len();
    let line_end = text[end..].find(['\r', '\n']);
    &text[..line_end.map_or(text.len(), |offset| end + offset)]
}

/// What a client may mean by a password. One from a file can have extra bytes, and earlier versions
/// stored those as part of the password.
fn readings(password: &str) -> impl Iterator<Item = &str> {
    let typed = Some(as_typed(password)).filter(|typed| *typed != password);
    std::iter::once(password).chain(typed)
}

/// Whether a password is the one that `hash` was made of.
fn verify(hash: &str, password: &str) -> bool {
    let Ok(hash) = PasswordHash::new(hash) else {
        return false;
    };
    let is_bounded = Params::try_from(&hash).is_ok_and(|params| {
        params.m_cost() <= MEMORY_KIB_MAX
            && params.t_cost() <= ROUNDS_MAX
            && params.p_cost() <= LANES_MAX
    });
    is_bounded
        && Argon2::default()
            .verify_password(password.as_bytes(), &hash)
            .is_ok()
}

struct Check {
    hash: String,
    password: String,
    /// Gets the reading of the password that is correct.
    correct: flume::Sender<Option<String>>,
}

/// Checks passwords.
pub(crate) struct Passwords {
    cores: WorkerCores,
    /// The way to the thread, once there was a need for it. It ends with this.
    checks: OnceLock<flume::Sender<Check>>,
    /// Nobody can make use of proofs that are found in memory once this process has ended.
    /// Without it there are none.
    key: Option<hmac::Key>,
    /// By what is kept of the password.
    proofs: Mutex<HashMap<String, hmac::Tag>>,
}

impl Passwords {
    pub(crate) fn new(cores: WorkerCores) -> Self {
        let random = ring::rand::SystemRandom::new();
        Self {
            cores,
            checks: OnceLock::new(),
            key: hmac::Key::generate(hmac::HMAC_SHA256, &random).ok(),
            proofs: Mutex::default(),
        }
    }

    /// Whether a password is the one that `hash` was made of, if it was right before.
    pub(crate) fn check_known(&self, hash: &str, password: &str) -> Option<bool> {
        let proof = self.proofs().get(hash).copied()?;
        let key = self.key.as_ref()?;
        let is_correct = |text: &str| hmac::verify(key, text.as_bytes(), proof.as_ref()).is_ok();
        Some(readings(password).any(is_correct))
    }

    /// Whether a password is the one that `hash` was made of.
    pub(crate) async fn check(
        &self,
        hash: String,
        password: String,
    ) -> Result<bool, PasswordError> {
        check_length(&password)?;
        if let Some(is_right) = self.check_known(&hash, &password) {
            return Ok(is_right);
        }
        let (correct, answer) = flume::bounded(1);
        let check = Check {
            hash: hash.clone(),
            password,
            correct,
        };
        let thread = self.checks.get_or_init(|| start(self.cores.clone()));
        // If the queue is full the login waits, since its password may be correct.
        let sent = thread.send_async(check).await;
        sent.map_err(|_| PasswordError::NoThread)?;
        let correct = answer.recv_async().await;
        let correct = correct.map_err(|_| PasswordError::NoThread)?;
        if let (Some(password), Some(key)) = (&correct, &self.key) {
            let mut proofs = self.proofs();
            if proofs.len() >= PROOFS_MAX {
                proofs.clear();
            }
            proofs.insert(hash, hmac::sign(key, password.as_bytes()));
        }
        Ok(correct.is_some())
    }

    fn proofs(&self) -> std::sync::MutexGuard<'_, HashMap<String, hmac::Tag>> {
        self.proofs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn start(cores: WorkerCores) -> flume::Sender<Check> {
    let (checks, waiting) = flume::bounded::<Check>(CHECKS_MAX);
    let spawned = std::thread::Builder::new()
        .name("ringlite-login".into())
        .spawn(move || {
            let _logs = cores.settle();
            // Whoever else has something to do on its core goes first. A nice thread would still
            // have milliseconds of its own.
            let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
            let own = thread_native_id();
            if let Err(error) = set_thread_priority_and_policy(own, ThreadPriority::Min, idle) {
                debug!("cannot lower the priority of password checks: {error:?}");
            }
            while let Ok(check) = waiting.recv() {
                // Whoever asked may have gone away.
                if !check.correct.is_disconnected() {
                    let correct = readings(&check.password).find(|it| verify(&check.hash, it));
                    let _ = check.correct.send(correct.map(str::to_owned));
                }
            }
        });
    if let Err(error) = spawned {
        warn!("cannot start the thread that checks passwords: {error}");
    }
    checks
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;

    use super::*;
    use crate::users::hash_password;

    #[test]
    fn a_password_is_right_the_second_time_too_and_another_one_is_not() {
        let passwords = Passwords::new(WorkerCores::beside(None, &[0]));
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
        let passwords = Passwords::new(WorkerCores::beside(None, &[0]));
        for stored in [saved, "a b "] {
            let hash = hash_password(stored).unwrap();
            let check = |text: &str| block_on(passwords.check(hash.clone(), text.into())).unwrap();
            // The later checks use the cache.
            assert!(check(saved) && check(saved) && check(stored), "{stored:?}");
            assert!(!check("a b\n"));
        }
    }

    #[test]
    fn what_is_kept_of_a_password_costs_no_more_than_a_bound_to_check() {
        let kept = hash_password("x").unwrap();
        assert!(verify(&kept, "x"));
        let greedy = kept.replace("m=19456", "m=4194304");
        assert_ne!(greedy, kept);
        assert!(!verify(&greedy, "x"));
        assert!(!verify("x", "x"));
    }
}
